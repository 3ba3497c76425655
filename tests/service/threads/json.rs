//! Handlers that return their answer.

use std::sync::Barrier;

use harness::BOUND;

use super::{Running, SERVICE, Stage, is_warning, reason_of};

#[test]
fn an_error_bad_json_and_an_answer_that_cannot_be_sent_refuse_the_question() {
    let stage = Stage::new();
    let service = stage.service().options(|server| server.max_message(100));
    let running = Running::start(service, |service| {
        service.serve_json(|(count, divisor): (usize, f64)| match count {
            0 => Err("no count".into()),
            _ => Ok(vec![1.0 / divisor; count]),
        });
        Ok(())
    });
    assert_eq!(reason_of(stage.ask("[0, 1]")), "no count");
    assert!(reason_of(stage.ask("[1,")).contains("EOF"));
    assert!(reason_of(stage.ask("[1, 0]")).starts_with("the answer cannot be encoded"));
    assert!(reason_of(stage.ask("[100, 1]")).starts_with("the answer is larger"));
    assert_eq!(stage.ask("[2, 4]").unwrap().msg, "[0.25,0.25]");
    stage.stop(running).unwrap();
}

#[test]
fn one_way_messages_are_skipped_with_few_warnings_that_name_serve() {
    let stage = Stage::new();
    let (running, log) = Running::start_with_log(stage.service(), |service| {
        let mut total = 0;
        service.serve_json(|amount: u32| {
            total += amount;
            Ok(total)
        });
        Ok(())
    });
    stage.deliver(["1"; 100]);
    assert_eq!(stage.ask("5").unwrap().msg, "5");
    stage.stop(running).unwrap();

    let skip = "server 1 skips a one-way message from peer 2";
    let warnings: Vec<_> = log.try_iter().filter(|line| is_warning(line, skip)).collect();
    assert_eq!(warnings.len(), 10);
    assert!(warnings[0]["message"].as_str().unwrap().ends_with("`serve`"));
}

#[test]
fn parallel_handlers_answer_at_once_and_a_panic_names_the_caller_of_serve_json() {
    let stage = Stage::new();
    let running = Running::start(stage.service(), |service| {
        let meeting = Barrier::new(3);
        service.serve_json_parallel(3, |number: u32| {
            assert_ne!(number, 13, "an unlucky number");
            meeting.wait();
            Ok(number * 2)
        });
        Ok(())
    });
    let (caller, results) = stage.client.asker().calls();
    for number in 0..3 {
        caller.start_json(number, &[SERVICE], &number, BOUND).unwrap();
    }
    for (number, answer) in results.iter().take(3) {
        assert_eq!(answer.unwrap().parse_json::<u32>().unwrap(), number * 2);
    }

    assert_eq!(reason_of(stage.ask("13")), "the handler has panicked");
    let error = running.result().unwrap_err().to_string();
    assert!(error.starts_with("the handler at tests/service/threads/json.rs:"), "{error}");
}
