//! Runs the examples that users start from as processes, beside peers that misbehave.
//!
//! With `--test programs`, Cargo does not rebuild the examples: see [`harness::example`].

mod elections;
mod farm;
mod peer;
mod program;
mod scenarios;

/// Turns each row into a test, such as `service::survives_junk`, which calls the scenario of that
/// name with the program.
macro_rules! table {
    ($($module:ident: $program:ident { $($(#[$slow:meta])? $scenario:ident,)* })*) => {$(
        mod $module {$(
            #[test]
            $(#[$slow])?
            fn $scenario() {
                crate::scenarios::$scenario(crate::program::Program::$program);
            }
        )*}
    )*};
}

table! {
    service: Service {
        survives_junk,
        survives_a_flood,
        survives_a_restart_of_its_peer,
        stops_beside_a_peer_that_never_reads,
        stops_beside_a_dead_peer,
        handles_its_whole_inbox_before_it_stops,
        fails_if_its_handler_panics,
        #[ignore = "slow; `.ci/nightly` runs it"]
        waits_for_a_handler_that_hangs,
        #[cfg(target_os = "linux")]
        loses_no_message_if_its_start_lacks_threads,
        does_not_quit_at_the_first_ctrl_c,
        quits_at_a_second_ctrl_c,
        ignores_a_second_sigterm,
    }
    producer: Producer {
        survives_junk,
        survives_a_flood,
        loses_no_input_while_its_peer_restarts,
        #[ignore = "slow; `.ci/nightly` runs it"]
        stops_beside_a_peer_that_never_reads,
        #[ignore = "slow; `.ci/nightly` runs it"]
        stops_beside_a_dead_peer,
        #[ignore = "slow; `.ci/nightly` runs it"]
        fails_its_stop_if_its_last_line_is_undelivered,
        fails_if_its_input_is_unreadable,
        fails_if_a_signal_also_ends_its_input,
        does_not_send_a_line_that_a_signal_has_cut,
        sends_a_last_line_without_a_newline,
        sends_no_byte_order_mark_or_line_end,
        does_not_quit_at_the_first_ctrl_c,
        quits_at_a_second_ctrl_c,
        #[ignore = "slow; `.ci/nightly` runs it"]
        ignores_a_second_sigterm,
    }
    election: Election {
        survives_junk,
        survives_a_flood,
        survives_a_restart_of_its_peer,
        #[ignore = "slow; `.ci/nightly` runs it"]
        stops_beside_a_peer_that_never_reads,
        #[ignore = "slow; `.ci/nightly` runs it"]
        stops_beside_a_dead_peer,
        fails_if_its_handler_panics,
        does_not_quit_at_the_first_ctrl_c,
        quits_at_a_second_ctrl_c,
        ignores_a_second_sigterm,
    }
}
