//! The history of all operations, and the model that Porcupine checks it against.
//!
//! A history is linearizable if that of each counter is (Herlihy and Wing, 1990, theorem 1).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use anyhow::{Result, bail};
use nix::time::{ClockId, clock_gettime};
use porcupine_rs::{Model, Operation, check_operations};
use serde::{Deserialize, Serialize};

use crate::counters::{Add, Added, Key};

/// Returns the nanoseconds of a clock that all processes share.
pub fn now() -> Result<i64> {
    let time = Duration::from(clock_gettime(ClockId::CLOCK_MONOTONIC)?);
    Ok(i64::try_from(time.as_nanos())?)
}

/// A report from a writer or a reader. The times are from [`now`].
#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum Record {
    /// Precedes the proposal, because the process may be killed before the response.
    Invoked {
        add: Add,
        begun: i64,
    },
    Answered {
        add: Add,
        response: Added,
        ended: i64,
    },
    /// The write must never take effect. A writer reports this and its responses in the order of
    /// its writes.
    Refused {
        add: Add,
    },
    Read {
        sums: BTreeMap<Key, u64>,
        begun: i64,
        ended: i64,
    },
}

#[derive(Debug, Default)]
pub struct History {
    counters: BTreeMap<Key, Vec<Operation<Counter>>>,
    /// When the writes without a response began.
    unanswered: BTreeMap<Add, i64>,
    /// How many writes of each writer were refused.
    refusals: BTreeMap<u32, u32>,
}

impl History {
    pub fn record(&mut self, record: Record) {
        match record {
            Record::Invoked { add, begun } => {
                self.unanswered.insert(add, begun);
            }
            Record::Answered { add, response, ended } => {
                let begun = self.unanswered.remove(&add).expect("a server reports in order");
                let count = add.number - self.refusals.get(&add.writer).unwrap_or(&0);
                self.push(add.key, Step::Add { add, count, response }, begun, ended);
            }
            Record::Refused { add } => {
                self.unanswered.remove(&add);
                *self.refusals.entry(add.writer).or_default() += 1;
            }
            Record::Read { sums, begun, ended } => {
                for (key, sum) in sums {
                    self.push(key, Step::Read(sum), begun, ended);
                }
            }
        }
    }

    /// Records a read of all counters after all responses. It shows writes that were lost later.
    pub fn record_final_state(&mut self, mut sums: BTreeMap<Key, u64>) {
        for key in self.counters.keys() {
            sums.entry(*key).or_default();
        }
        self.record(Record::Read { sums, begun: i64::MAX, ended: i64::MAX });
    }

    /// Returns a summary, or the operations on the first counter that is not linearizable.
    pub fn check(mut self) -> Result<String> {
        let unanswered = std::mem::take(&mut self.unanswered);
        for (&add, &begun) in &unanswered {
            let previous = Add { number: add.number - 1, ..add };
            let after = unanswered.contains_key(&previous).then_some(previous);
            // A write that never returns can take effect after all reads, which is the same as
            // never.
            self.push(add.key, Step::Unanswered { add, after }, begun, i64::MAX);
        }
        // Porcupine's own partitioning would start a thread for each counter.
        for (key, operations) in &self.counters {
            if !check_operations(operations) {
                let lines: Vec<_> = operations.iter().map(describe).collect();
                bail!("NOT linearizable: {key:?} has these operations:\n{}", lines.join("\n"));
            }
        }
        let operations: usize = self.counters.values().map(Vec::len).sum();
        let (counters, unknown) = (self.counters.len(), unanswered.len());
        Ok(format!("{operations} operations on {counters} counters, {unknown} of unknown outcome"))
    }

    fn push(&mut self, key: Key, op: Step, call_time: i64, return_time: i64) {
        let operation = Operation { op, call_time, return_time, client_id: None, metadata: None };
        self.counters.entry(key).or_default().push(operation);
    }
}

fn describe(operation: &Operation<Counter>) -> String {
    format!("{}..{} {:?}", operation.call_time, operation.return_time, operation.op)
}

/// The sequential specification of a counter.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
struct Counter {
    sum: u64,
    /// The writes that took effect, although they got no response.
    unanswered: BTreeSet<Add>,
}

#[derive(Clone, Copy, Debug)]
enum Step {
    Add {
        add: Add,
        /// How many writes of the writer must be applied after this one.
        count: u32,
        response: Added,
    },
    /// The writes of a process take effect in order, so Porcupine tries prefixes, not all subsets.
    Unanswered {
        add: Add,
        after: Option<Add>,
    },
    Read(u64),
}

impl Model for Counter {
    type State = Self;
    type Op = Step;
    type Metadata = ();

    fn init() -> Self {
        Self::default()
    }

    fn step(state: &Self, step: &Step) -> (bool, Self) {
        let mut next = state.clone();
        let is_legal = match *step {
            Step::Add { add, count, response } => {
                next.sum = add.add_to(state.sum);
                response == Added { sum: next.sum, count }
            }
            Step::Unanswered { add, after } => {
                next.sum = add.add_to(state.sum);
                next.unanswered.insert(add);
                after.is_none_or(|previous| state.unanswered.contains(&previous))
            }
            Step::Read(sum) => sum == state.sum,
        };
        (is_legal, next)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::counters::Counters;

    const MILLISECOND: i64 = 1_000_000;

    /// A service whose state a test can corrupt, and its history.
    #[derive(Default)]
    struct Service {
        state: Counters,
        history: History,
        now: i64,
    }

    impl Service {
        fn tick(&mut self) -> i64 {
            self.now += 1;
            self.now
        }

        fn invoke(&mut self, writer: u32, number: u32) -> Add {
            let begun = self.tick();
            let add = Add { key: Key::at(begun), writer, number };
            self.history.record(Record::Invoked { add, begun });
            add
        }

        fn answer(&mut self, add: Add) {
            let (response, ended) = (self.state.add(add), self.tick());
            self.history.record(Record::Answered { add, response, ended });
        }

        fn write(&mut self, writer: u32, number: u32) -> Add {
            let add = self.invoke(writer, number);
            self.answer(add);
            add
        }

        fn read(&mut self, sums: BTreeMap<Key, u64>) {
            let (begun, ended) = (self.tick(), self.tick());
            self.history.record(Record::Read { sums, begun, ended });
        }
    }

    fn is_linearizable(run: impl FnOnce(&mut Service)) -> bool {
        let mut service = Service::default();
        run(&mut service);
        service.history.record_final_state(service.state.sums());
        service.history.check().is_ok()
    }

    #[test]
    fn an_unanswered_write_takes_effect_at_most_once() {
        let verdicts = [0, 1, 2].map(|times| {
            is_linearizable(|service| {
                let add = service.invoke(1, 1);
                service.write(2, 1);
                for _ in 0..times {
                    service.state.add(add);
                }
            })
        });
        assert_eq!(verdicts, [true, true, false]);
    }

    #[test]
    fn a_refused_write_must_not_take_effect() {
        let verdicts = [0, 1].map(|times| {
            is_linearizable(|service| {
                let add = service.invoke(1, 1);
                service.history.record(Record::Refused { add });
                service.write(1, 2);
                for _ in 0..times {
                    service.state.add(add);
                }
            })
        });
        assert_eq!(verdicts, [true, false]);
    }

    #[test]
    fn a_lost_write_is_found_although_its_counter_is_never_used_again() {
        assert!(!is_linearizable(|service| {
            service.write(1, 1);
            service.state = Counters::default();
        }));
    }

    #[test]
    fn a_doubled_write_does_not_pass_for_an_unanswered_one() {
        assert!(!is_linearizable(|service| {
            let add = service.write(1, 1);
            service.invoke(1, 2);
            service.state.add(add);
        }));
    }

    #[test]
    fn a_read_may_miss_a_write_only_until_the_response() {
        let verdicts = [Service::invoke, Service::write].map(|write| {
            is_linearizable(|service| {
                service.write(1, 1);
                let copy = service.state.clone();
                service.now += 10 * MILLISECOND;
                write(service, 1, 2);
                service.read(copy.sample(Key::at(0)));
            })
        });
        assert_eq!(verdicts, [true, false]);
    }

    #[test]
    fn a_read_that_misses_what_an_earlier_read_saw_is_found() {
        assert!(!is_linearizable(|service| {
            let add = service.invoke(1, 1);
            service.state.add(add);
            service.read(service.state.sample(add.key));
            service.read(Counters::default().sample(add.key));
        }));
    }

    #[test]
    fn only_writes_of_different_processes_may_overtake_each_other() {
        let verdicts = [(2, 1), (1, 2)].map(|(writer, number)| {
            is_linearizable(|service| {
                let first = service.invoke(1, 1);
                service.now += 10 * MILLISECOND;
                service.write(writer, number);
                service.answer(first);
            })
        });
        assert_eq!(verdicts, [true, false]);
    }
}
