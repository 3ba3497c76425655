//! The examples that need no input end without an error.

use std::process::Stdio;

use harness::{Finished, Process, Site, command, example};

/// Runs an example as a program, and returns the lines of its stdout.
fn output_of(name: &str) -> Vec<String> {
    let Finished { code, stdout, stderr } = Process::spawn(&mut command(example(name))).finish();
    assert_eq!(code, Some(0), "{stderr:#?}");
    stdout
}

#[test]
fn the_word_count_counts_each_word_at_one_server() {
    let mut lines = output_of("word_count");
    lines.sort();
    let expected = "be 20000, dream 10000, is 10000, not 10000, or 10000, question 10000, \
                    sleep 10000, that 10000, the 10000, to 40000";
    assert_eq!(lines.join(", "), expected);
}

#[test]
fn the_word_count_names_a_process_that_is_killed() {
    let site = Site::of(&[1, 2, 3]);
    let start = |pid, input| {
        Process::spawn(site.command(example("word_count")).args(["--pid", pid]).stdin(input))
    };
    // Server 2 keeps waiting for its input.
    let mut victim = start("2", Stdio::piped());
    let others = [start("1", Stdio::null()), start("3", Stdio::null())];
    for process in others.iter().chain([&victim]) {
        process.stderr.until("has begun");
    }
    victim.kill();

    for mut process in others {
        let finished = process.finish();
        assert_eq!(finished.code, Some(1));
        assert!(finished.text().contains("server 2 is gone"), "{finished:?}");
    }
}

#[test]
fn the_pipeline_adds_up_every_result() {
    assert_eq!(output_of("pipeline"), ["the squares of 1 to 1000 add up to 333833500"]);
}

#[test]
fn the_boss_adds_up_every_result() {
    assert_eq!(output_of("boss"), ["there are 9592 primes below 100000"]);
}

/// The example itself asserts that each tally is complete.
#[test]
fn late_subscribers_of_the_publisher_miss_no_vote() {
    let lines = output_of("publisher");
    let [_, late] = &lines[..] else { panic!("{lines:#?}") };
    let votes: u32 = late.split(' ').nth(4).unwrap().parse().unwrap();
    assert!(votes >= 200, "the second subscriber lacks the votes before its start: {late}");
}

#[test]
fn with_tokio_delivers_every_message_in_both_directions() {
    assert_eq!(output_of("with_tokio"), ["the servers have received 30000 and 30000 messages"]);
}
