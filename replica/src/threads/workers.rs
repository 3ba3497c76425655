//! The loops of the threads that work for the engine.

use std::collections::VecDeque;
use std::io::{self, Write};
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::Arc;
use std::thread;
use std::time::Duration;

use crossbeam_channel::{Receiver, Sender};

use crate::engine::jobs::{ApplyJob, Done, LogJob, SnapshotJob};
use crate::event::Event;
use crate::machine::{Snapshot, StateMachine};
use crate::storage::{Files, Upkeep};
use crate::threads::links::Links;
use crate::threads::{Common, Failure};
use crate::workers::{ApplyWorker, LogProgress, LogWorker, NO_ROOM, SnapshotWorker};

/// How often the log notes what was synced.
const UPKEEP: Duration = Duration::from_millis(100);

/// Writes the log until the engine has ended, or the disk fails.
pub(super) fn write_log<F: Files>(
    mut worker: LogWorker<F>,
    jobs: &Receiver<LogJob>,
    written: &Sender<()>,
    links: &Links,
    common: &Common,
) {
    let (mut waiting, mut is_full) = (VecDeque::new(), false);
    while let Ok(job) = jobs.recv() {
        waiting.push_back(job);
        loop {
            waiting.extend(jobs.try_iter());
            match worker.run(&mut waiting) {
                Ok(LogProgress::Done(done, packets)) => {
                    for (to, packet) in packets {
                        links.send(to, &packet);
                    }
                    is_full = false;
                    common.finish(done);
                    let _ = written.try_send(());
                }
                Ok(LogProgress::NoRoom(_)) if common.has_ended() => return,
                Ok(LogProgress::NoRoom(error)) => {
                    if !std::mem::replace(&mut is_full, true) {
                        common.report(Event::DiskFull(error.to_string()));
                    }
                    // The upkeep may have files to delete.
                    let _ = written.try_send(());
                    thread::sleep(NO_ROOM);
                }
                Ok(LogProgress::Idle) => break,
                Err(error) => return common.fail(Failure::Log(error)),
            }
        }
    }
}

/// Does the upkeep of the log, soon after it has changed.
pub(super) fn keep_up<F: Files>(mut upkeep: Upkeep<F>, written: &Receiver<()>) {
    while written.recv().is_ok() {
        // An error does not affect the log, and the next attempt comes soon.
        while upkeep.run().unwrap_or(false) {}
        thread::sleep(UPKEEP);
    }
}

/// Applies entries until the engine has ended, or the state machine fails.
pub(super) fn apply<M: StateMachine, F: Files>(
    mut worker: ApplyWorker<M, F>,
    jobs: &Receiver<ApplyJob>,
    common: &Common,
) {
    for job in jobs.iter().take_while(|_| !common.has_ended()) {
        let result = catch_unwind(AssertUnwindSafe(|| worker.run(job)));
        let Ok(result) = result else {
            let entry = worker.applied() + 1;
            return common.fail(Failure::StateMachine(entry));
        };
        match result {
            Ok((done, responses)) => {
                if let Done::Applied { index, .. } = done {
                    common.reads.note_applied(index);
                }
                common.submissions.answer(responses);
                common.finish(done);
            }
            Err(error) => return common.fail(Failure::Restore(error)),
        }
    }
}

/// Writes, reads and receives snapshots until the engine has ended.
pub(super) fn handle_snapshots<F: Files>(
    mut worker: SnapshotWorker<F>,
    jobs: &Receiver<SnapshotJob>,
    common: &Arc<Common>,
) {
    for mut job in jobs.iter().take_while(|_| !common.has_ended()) {
        if let SnapshotJob::Create(header, snapshot) = job {
            let common = Arc::clone(common);
            let snapshot = Snapshot::new(move |file| {
                let mut file = UntilEnd { file, common, error: None };
                snapshot.write_to(&mut file)?;
                // A `BufWriter` in the closure ignores the error of its last write when it is dropped.
                file.check()
            });
            job = SnapshotJob::Create(header, snapshot);
        }
        if let Some(done) = worker.run(job) {
            common.finish(done);
        }
    }
}

/// A file that fails once the server has stopped, so that a large snapshot does not delay the shutdown.
struct UntilEnd<'a> {
    file: &'a mut dyn Write,
    common: Arc<Common>,
    error: Option<io::ErrorKind>,
}

impl UntilEnd<'_> {
    fn check(&self) -> io::Result<()> {
        if self.common.has_ended() {
            return Err(io::Error::other("the server has stopped"));
        }
        self.error.map_or(Ok(()), |kind| Err(kind.into()))
    }
}

impl Write for UntilEnd<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.check()?;
        self.file.write(bytes).inspect_err(|error| self.error = Some(error.kind()))
    }

    fn flush(&mut self) -> io::Result<()> {
        self.file.flush()
    }
}

#[cfg(test)]
mod tests {
    use crossbeam_channel::unbounded;
    use raft_cluster::Pid;

    use super::*;
    use crate::entry::{Position, Timestamp};
    use crate::membership::DiskId;
    use crate::sessions::Sessions;
    use crate::snapshot::SnapshotHeader;
    use crate::storage::Inspection;
    use crate::storage::simulated::SimulatedDisk;

    #[test]
    fn a_shutdown_publishes_no_truncated_snapshot() {
        let (report, reports) = unbounded();
        let common = Arc::new(Common::new(unbounded().0, report, unbounded().0));
        let server = Arc::clone(&common);
        let snapshot = Snapshot::new(move |file| {
            server.end();
            io::BufWriter::new(file).write_all(b"state")
        });
        let header = SnapshotHeader {
            at: Position { term: 1, index: 1 },
            time: Timestamp::default(),
            membership: Arc::default(),
            sessions: Sessions::default(),
        };
        let (sender, jobs) = unbounded();
        sender.send(SnapshotJob::Create(header, snapshot)).unwrap();
        drop(sender);
        let files = SimulatedDisk::new(1_024).start_process();
        let (storage, ..) = Inspection::new(files, Pid::new(1), DiskId(1)).unwrap().open().unwrap();
        handle_snapshots(SnapshotWorker::new(storage.snapshots()), &jobs, &common);
        assert!(matches!(reports.try_recv(), Ok(Done::NotCreated(_))));
    }
}
