//! Calls that do not block.

use std::assert_matches;
use std::thread;
use std::time::Duration;

use harness::{BOUND, within_bound};
use raft_cluster::crossbeam_channel::select;
use raft_cluster::{Bytes, Event, NoAnswer, Pid};

use crate::support::{Cluster, DAY, ONE, TWO, await_event, receive, shut_down, until_end};

#[test]
fn each_call_of_each_thread_gets_its_own_result_and_then_the_channel_ends() {
    const CALLS: u32 = 2_000;
    let [(_one, server_one), (two, server_two)] = Cluster::new(2).start_all();
    let (caller, results) = server_one.asker().calls();
    for numbers in [0..CALLS / 2, CALLS / 2..CALLS] {
        let caller = caller.clone();
        thread::spawn(move || {
            for number in numbers {
                caller.start_json(number, &[TWO], &number, BOUND).unwrap();
            }
        });
    }
    drop(caller);

    let asker = server_two.asker();
    for _ in 0..CALLS {
        let question = receive(&two);
        asker.answer_json(&question, &(question.parse_json::<u32>().unwrap() * 2)).unwrap();
    }
    let parse = |(key, answer): (u32, Result<raft_cluster::Envelope, _>)| {
        (key, answer.unwrap().parse_json::<u32>().unwrap())
    };
    let mut answers: Vec<_> =
        within_bound("the results end", move || results.into_iter().map(parse).collect());
    answers.sort_unstable();
    assert_eq!(answers, Vec::from_iter((0..CALLS).map(|number| (number, number * 2))));
}

#[test]
fn a_call_to_a_peer_that_never_starts_times_out_with_a_diagnosis() {
    let (_one, server_one) = Cluster::new(2).start(ONE);
    let (caller, results) = server_one.asker().calls();
    caller.start("patient", &[TWO], "anyone?", DAY);
    caller.start("hasty", &[TWO], "anyone?", Duration::from_millis(10));
    let (key, result) = select! {
        recv(results) -> result => result.unwrap(),
        default(BOUND) => panic!("no call times out"),
    };
    assert_eq!(key, "hasty");
    assert_matches!(result, Err(NoAnswer::TimedOut { diagnosis: Some(_), .. }));
}

#[test]
fn a_call_that_cannot_begin_gets_its_result_too() {
    let (_one, server_one) = Cluster::simulated(2).start(ONE);
    let (caller, results) = server_one.asker().calls();
    let error_of = |peers: &[Pid]| {
        caller.start((), peers, "get", DAY);
        results.try_recv().unwrap().1.unwrap_err()
    };
    assert_matches!(error_of(&[ONE]), NoAnswer::AskedSelf { .. });
    assert_matches!(error_of(&[Pid::new(9)]), NoAnswer::NoSuchPeer { .. });
    shut_down(server_one);
    assert_matches!(error_of(&[TWO]), NoAnswer::Ended { may_have_run: false, .. });
}

#[test]
fn dropping_the_results_withholds_the_questions_that_wait() {
    let cluster = Cluster::simulated(2);
    let (_one, server_one) = cluster.start(ONE);
    let (abandoned, results) = server_one.asker().calls();
    abandoned.start((), &[TWO], "before", DAY);
    drop(results);
    abandoned.start((), &[TWO], "after", DAY);
    let (caller, _results) = server_one.asker().calls();
    caller.start((), &[TWO], "wanted", DAY);

    let (two, _server_two) = cluster.start(TWO);
    assert_eq!(receive(&two).msg, "wanted");
}

#[test]
fn an_open_call_keeps_the_server_running_without_any_outbox() {
    let cluster = Cluster::simulated(2);
    let (one, server_one) = cluster.start(ONE);
    let (caller, results) = server_one.asker().calls();
    caller.start((), &[TWO], "still there?", DAY);
    drop(caller);
    drop(one.outbox);

    let (two, server_two) = cluster.start(TWO);
    server_two.asker().answer(&receive(&two), "yes").unwrap();
    let answers: Vec<_> = until_end(&results).map(|((), answer)| answer.unwrap().msg).collect();
    assert_eq!(answers, ["yes"]);
    await_event(&server_two, |event| matches!(event, Event::Left { finished: true, .. }));
}

/// Without a limit on the open questions, the peer's outbox would refuse most of these answers.
#[test]
fn the_peer_has_space_for_the_large_answers_to_any_number_of_calls() {
    let cluster = Cluster::simulated(2);
    let [(_one, server_one), (two, server_two)] = cluster.start_all();
    let (caller, results) = server_one.asker().calls();
    for _ in 0..600 {
        caller.start((), &[TWO], "chunk", DAY);
    }
    drop(caller);
    let reader = thread::spawn(move || until_end(&results).filter(|(_, it)| it.is_ok()).count());

    let asker = server_two.asker();
    let chunk = Bytes::from(vec![0; 256 << 10]);
    for _ in 0..600 {
        asker.answer(&receive(&two), chunk.clone()).unwrap();
    }
    assert_eq!(reader.join().unwrap(), 600);
}
