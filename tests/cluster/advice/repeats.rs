//! `sending.md`, guarantee 3: a unique id in each message reveals the repeats after a crash.

use std::collections::HashSet;
use std::ops::Range;
use std::sync::{Arc, Mutex};
use std::thread::{self, JoinHandle};

use harness::{BOUND, poll};
use raft_cluster::{Asker, Envelope, Mailbox, Sender, Server};

use crate::support::{Cluster, ONE, TWO, await_connection, finish, try_shut_down, until_end};

const THREADS: usize = 4;

/// The amount in the question. Amounts up to this one are sent before the crash.
const ASKED: u32 = 100;

/// The number of deposits, which have the amounts below it.
const DEPOSITS: u32 = 200;

/// A message: a unique id, and an amount.
type Deposit = (u128, u32);

fn deposit(amount: u32) -> Deposit {
    (fastrand::u128(..), amount)
}

/// The receiver's database, which survives a crash. Holding its lock stands for a transaction.
#[derive(Default)]
struct Store {
    handled: HashSet<u128>,
    amounts: Vec<u32>,
    repeats: usize,
}

impl Store {
    fn handle(&mut self, envelope: &Envelope) {
        let (id, amount): Deposit = envelope.parse_json().unwrap();
        if self.handled.insert(id) {
            self.amounts.push(amount);
        } else {
            self.repeats += 1;
        }
    }
}

/// Starts threads that share the inbox until it ends.
fn spawn_readers(
    mailbox: &Mailbox,
    server: &Server,
    store: &Arc<Mutex<Store>>,
) -> Vec<JoinHandle<()>> {
    let spawn_reader = |_| {
        let inbox = mailbox.inbox.clone();
        let asker = server.asker();
        let store = Arc::clone(store);
        thread::spawn(move || {
            for envelope in until_end(&inbox) {
                store.lock().unwrap().handle(&envelope);
                if envelope.is_question() {
                    // This fails if the crash comes first, and the caller then asks again.
                    let _ = asker.answer(&envelope, "done");
                }
            }
        })
    };
    (0..THREADS).map(spawn_reader).collect()
}

/// Sends one deposit for each amount, from several threads that each use both outboxes.
fn send_deposits(outboxes: &[Sender<Envelope>; 2], amounts: Range<u32>) {
    thread::scope(|scope| {
        for thread in 0..THREADS {
            let share = amounts.clone().skip(thread).step_by(THREADS);
            scope.spawn(move || {
                for (amount, outbox) in share.zip(outboxes.iter().cycle()) {
                    outbox.send(Envelope::json(TWO, &deposit(amount)).unwrap()).unwrap();
                }
            });
        }
    });
}

/// Asks until a process confirms the deposit. The unique id makes each retry safe.
fn ask_until_confirmed(asker: &Asker, amount: u32) {
    let question = serde_json::to_vec(&deposit(amount)).unwrap();
    let ask = || asker.ask(TWO, question.clone(), BOUND);
    poll("the deposit to be confirmed", ask, Result::is_ok).unwrap();
}

#[test]
fn unique_ids_skip_exactly_the_repeats_despite_threads_outboxes_and_a_question() {
    let cluster = Cluster::simulated(2);
    let store = Arc::new(Mutex::new(Store::default()));
    let [(one, sender), (two, receiver)] = cluster.start_all();
    await_connection(&sender, (&one, &two));
    let outboxes = [one.outbox.clone(), sender.outbox_to(TWO).unwrap()];
    let mut threads = spawn_readers(&two, &receiver, &store);

    // The receiver handles everything, but its acknowledgements and its answer are lost.
    cluster.network().cut_one_way(TWO, ONE);
    let asker = sender.asker();
    let call = thread::spawn(move || ask_until_confirmed(&asker, ASKED));
    send_deposits(&outboxes, 0..ASKED);
    let before_crash = ASKED as usize + 1;
    let count_handled = || store.lock().unwrap().amounts.len();
    poll("the deposits to be handled", count_handled, |count| *count == before_crash);
    receiver.abort();
    cluster.network().heal();

    let (two, receiver) = cluster.start(TWO);
    threads.extend(spawn_readers(&two, &receiver, &store));
    send_deposits(&outboxes, ASKED + 1..DEPOSITS);
    call.join().unwrap();
    finish(sender);
    receiver.drain(BOUND);
    for thread in threads {
        thread.join().unwrap();
    }
    try_shut_down(receiver).unwrap();

    let mut store = store.lock().unwrap();
    store.amounts.sort_unstable();
    assert_eq!(store.amounts, Vec::from_iter(0..DEPOSITS));
    assert_eq!(store.repeats, before_crash);
}
