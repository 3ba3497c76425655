//! The seven guarantees of `docs/sending.md`, each in a module of its own, in the same order.

mod order;

mod exactly_once;

mod restarts;

mod no_silent_loss;

mod bounded_memory;

mod late_start;

mod bounded_shutdown;
