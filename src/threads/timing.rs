//! How the two threads read the time, and how they wait.
//!
//! [`clock`] gives the time since the server started, and [`suspension`] detects that the process
//! did not run for a while. [`busy_poll`] decides whether the idle output thread polls or sleeps.
//! [`back_off`] reduces contention on the inbox and the outboxes, which the two threads share with
//! the application.

pub(crate) mod back_off;
pub(crate) mod busy_poll;
pub(crate) mod clock;
pub(crate) mod suspension;
