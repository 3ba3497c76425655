//! The recipes of the book, apart from its tutorial, its counter and its page on pipelines.

use std::collections::HashMap;
use std::thread;

use harness::{BOUND, Site, wait_until};
use raft_cluster::crossbeam_channel::TryRecvError;
use raft_cluster::{Envelope, NoAnswer, Service, Stop};

use crate::calls_calls_in_a_select_loop::forward;
use crate::calls_many_calls_at_once::sum_of_squares;
use crate::calls_several_methods::{Request, serve_values};
use crate::services_overload::serve_or_shed;
use crate::{JOBS_JOBS, ONE, Peer, THREE, TWO, await_success};

#[test]
fn an_overloaded_service_refuses_questions_until_only_50_wait_and_keeps_its_messages() {
    let site = Site::of(&[1, 2]);
    let stop = Stop::new();
    let service = Service::new(&site.config(), ONE, stop.clone());
    let running = thread::spawn(move || {
        let mut messages = Vec::new();
        let result = service.run(|service| {
            wait_until(|| service.inbox.len() == 101);
            serve_or_shed(service, |envelope| {
                if envelope.is_question() {
                    service.asker.answer(&envelope, "done")?;
                } else {
                    messages.push(envelope.msg);
                }
                Ok(())
            });
            Ok(())
        });
        result.map(|()| messages)
    });

    let client = Peer::start(&site, TWO);
    client.tell(ONE, "hello");
    let (caller, results) = client.server.asker().calls();
    for ahead_of in (0..100).rev() {
        caller.start(ahead_of, &[ONE], "work", BOUND);
    }
    for (ahead_of, result) in results.iter().take(100) {
        match result {
            Ok(_) => assert!(ahead_of <= 50),
            Err(NoAnswer::Refused { reason, .. }) => {
                assert!(ahead_of > 50 && reason == "overloaded");
            }
            Err(error) => panic!("{error}"),
        }
    }
    stop.request();
    assert_eq!(running.join().unwrap().unwrap(), ["hello"]);
}

#[test]
fn each_server_of_the_job_adds_up_all_pids() {
    let site = Site::of(&[1, 2, 3]);
    for server in ["1", "2", "3"].map(|pid| JOBS_JOBS.start_with(&site, &[pid])) {
        assert_eq!(await_success(server), ["the pids add up to 6"]);
    }
}

#[test]
fn of_two_methods_with_the_same_fields_only_the_named_one_runs() {
    let site = Site::of(&[1, 2]);
    let stop = Stop::new();
    let service = Service::new(&site.config(), ONE, stop.clone());
    let running = thread::spawn(move || {
        service.run(|service| {
            serve_values(service, &mut HashMap::from([("a".to_owned(), "1".to_owned())]));
            Ok(())
        })
    });

    let client = Peer::start(&site, TWO);
    let get = &Request::Get { key: "a".to_owned() };
    let delete = &Request::Delete { key: "a".to_owned() };
    let ask = |request| client.server.asker().ask_json::<Option<String>>(ONE, request, BOUND);
    let answers = [get, get, delete, get].map(|request| ask(request).unwrap());
    assert_eq!(answers.each_ref().map(Option::as_deref), [Some("1"), Some("1"), Some("1"), None]);
    stop.request();
    running.join().unwrap().unwrap();
}

#[test]
fn the_sum_of_squares_keeps_30_calls_open() {
    let site = Site::of(&[1, 2]);
    let client = Peer::start(&site, ONE);
    let squarer = Peer::start(&site, TWO);
    let asker = client.server.asker();
    assert_eq!(sum_of_squares(&asker, TWO, &[]).unwrap(), 0);

    let sum = thread::spawn(move || sum_of_squares(&asker, TWO, &Vec::from_iter(1..=100)));
    let mut open = Vec::new();
    for left in (1..=100).rev() {
        while open.len() < left.min(30) {
            open.push(squarer.receive());
        }
        assert!(squarer.mailbox.inbox.is_empty(), "more than 30 calls are open");
        let question = open.pop().unwrap();
        let number: u64 = question.parse_json().unwrap();
        squarer.server.asker().answer_json(&question, &(number * number)).unwrap();
    }
    assert_eq!(sum.join().unwrap().unwrap(), 338_350);
}

#[test]
fn the_sum_of_squares_names_a_number_whose_call_fails() {
    let site = Site::of(&[1, 2]);
    let client = Peer::start(&site, ONE);
    let squarer = Peer::start(&site, TWO);
    let asker = client.server.asker();
    let sum = thread::spawn(move || sum_of_squares(&asker, TWO, &[7]));
    squarer.server.asker().refuse(&squarer.receive(), "unlucky").unwrap();
    assert!(sum.join().unwrap().unwrap_err().to_string().starts_with("no square of 7: "));
}

#[test]
fn the_select_loop_completes_the_calls_that_are_open_when_its_inbox_ends() {
    let site = Site::of(&[1, 2, 3]);
    let source = Peer::start(&site, ONE);
    let store = Peer::start(&site, THREE);
    let records = Vec::from_iter((0..100).map(|number| number.to_string()));
    for record in &records {
        source.mailbox.outbox.send(Envelope::to(TWO, record.clone())).unwrap();
    }

    let stop = Stop::new();
    let mut stored = Vec::new();
    let result = Service::new(&site.config(), TWO, stop.clone()).run(|service| {
        let store = &store;
        let stop = &stop;
        service.spawn(move || {
            let asker = store.server.asker();
            for _ in 0..80 {
                asker.answer(&store.receive(), "stored")?;
            }
            let open = Vec::from_iter((0..20).map(|_| store.receive()));
            stop.request();
            wait_until(|| service.inbox.try_recv() == Err(TryRecvError::Disconnected));
            for question in open {
                asker.answer(&question, "stored")?;
            }
            Ok(())
        });
        forward(service, THREE, |record, result| {
            assert_eq!(result.unwrap().msg, "stored");
            stored.push(record.msg);
        });
        Ok(())
    });
    result.unwrap();
    assert_eq!(stored, records);
}
