//! Ends a process, and checks what it leaves.

use super::{NEVER, Process};
use crate::report::PeerReport;
use crate::sim::audit::Audit;
use crate::sim::message::Record;
use crate::sim::plan::LINGER;
use crate::sim::world::Context;

impl Process {
    /// Ends the output thread, which sends the last frames and returns undelivered envelopes.
    pub(super) fn end(&mut self, world: &mut Context<'_>) {
        let Some(mut output) = self.output.logic.take() else { return };
        let acknowledged = output.take_acknowledged();
        let reports = output.end(world.now);
        self.output.due = NEVER;
        self.check_output(acknowledged, world);
        let gave_up = reports.iter().any(|report| !report.undelivered.is_empty());
        let patient = self.lingered.is_some_and(|lingered| lingered >= LINGER);
        assert!(!gave_up || patient, "{} stops waiting after {:?}", self.id, self.lingered);
        for PeerReport { pid, undelivered } in &reports {
            let left: Vec<_> = undelivered.iter().map(Record::of).collect();
            world.audit.check_undelivered(self.id, *pid, &left);
        }
        self.kill(world.audit);
    }

    /// Reads the rest of the inbox, since an envelope that entered it counts as received.
    pub(in crate::sim) fn kill(&mut self, audit: &mut Audit) {
        self.read(usize::MAX, audit);
        if !self.app.lost_some {
            audit.check_acknowledged(self.id);
        }
    }
}
