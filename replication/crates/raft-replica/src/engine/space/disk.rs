//! Compares the free space of a disk with the needs of its server.

use crate::storage::{DiskSpace, DiskUsage};

#[derive(Debug, Default)]
pub(super) struct Disk {
    /// The last measurement of the disk. Its free space is reduced by the size of each entry that
    /// has been written to the log since the measurement.
    usage: DiskUsage,
    /// The total space that is available to this server's data: the free space, plus the size of
    /// the latest snapshot and of the entries after it. The value is not updated while a snapshot
    /// is being written, because the temporary files would make it too small.
    capacity_bytes: u64,
    /// The level is `AlmostFull` when the free space falls to this many bytes.
    reserved_bytes: u64,
    level: Level,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Level {
    #[default]
    Ample,
    /// The free space is close to the reserve. If the state keeps growing, the disk will soon be
    /// `AlmostFull`.
    Low,
    /// The server has only its reserved space left.
    AlmostFull,
}

/// The sizes, in bytes, that decide whether the free space of a disk counts as ample, low or almost
/// full.
#[derive(Clone, Copy, Debug)]
pub(super) struct Needs {
    /// The disk space that is reserved for log entries during a shortage.
    pub reserve: u64,
    /// The size of the latest snapshot. The server needs about this much free space, because it
    /// writes the next snapshot before it deletes the latest one.
    pub snapshot: u64,
    /// The size of the entries after the latest snapshot. These entries may have added as many
    /// bytes to the state, so the next snapshot may be larger by this amount.
    pub entries: u64,
    /// Whether a snapshot is being written or has just been written. During that time, the disk may
    /// hold two snapshots, or log segments that are about to be deleted.
    pub is_compacting: bool,
}

impl Disk {
    pub(super) fn level(&self) -> Level {
        self.level
    }

    pub(super) fn free_bytes(&self) -> Option<u64> {
        self.usage.space.map(|space| space.free_bytes)
    }

    pub(super) fn reserved_bytes(&self) -> u64 {
        self.reserved_bytes
    }

    pub(super) fn handle_measured(&mut self, usage: DiskUsage) {
        self.usage = usage;
    }

    /// Subtracts `bytes` of newly written log entries from the free space. This cannot wait for the
    /// next measurement, because a fast disk can fill the whole reserve between two measurements.
    pub(super) fn handle_logged(&mut self, bytes: u64) {
        if let Some(space) = &mut self.usage.space {
            space.free_bytes = space.free_bytes.saturating_sub(bytes);
        }
    }

    pub(super) fn update(&mut self, needs: Needs) {
        let Some(DiskSpace { total_bytes, free_bytes }) = self.usage.space else {
            *self = Self { usage: self.usage, ..Self::default() };
            return;
        };
        // Count the compacted log segments that are kept for lagging followers as free space,
        // because the server deletes them before it needs their space.
        let free_bytes = free_bytes.saturating_add(self.usage.history_bytes);
        // Limit the reserve to a quarter of the disk, so that a small disk does not count as almost
        // full while it is still empty.
        let reserve = needs.reserve.min(total_bytes / 4);
        let needs = Needs { reserve, ..needs };
        self.reserved_bytes = needs.reserved_bytes();
        if !needs.is_compacting {
            self.capacity_bytes = free_bytes.saturating_add(needs.snapshot + needs.entries);
        }
        // While a snapshot is being written, the free space drops, but it recovers when the old
        // snapshot is deleted. So base the level on `lasting_bytes`, the space that will be free
        // afterwards. The exception is when the actual free space has already fallen to the reserve
        // for the log: the disk is then almost full in any case.
        let lasting_bytes = self.capacity_bytes.saturating_sub(needs.snapshot + needs.entries);
        let reached = if free_bytes <= needs.reserve {
            Level::AlmostFull
        } else {
            needs.level_at(lasting_bytes.max(free_bytes))
        };
        // The level gets worse immediately, but improves only when the actual free space exceeds
        // the threshold by a margin. This hysteresis keeps the level from flapping.
        let margin = needs.reserve / 4;
        let kept = self.level.min(needs.level_at(free_bytes.saturating_sub(margin)));
        self.level = reached.max(kept);
    }
}

impl Needs {
    fn reserved_bytes(self) -> u64 {
        self.reserve + self.snapshot
    }

    fn level_at(self, free_bytes: u64) -> Level {
        let almost_full_at = self.reserved_bytes();
        let low_at = almost_full_at + self.reserve + self.snapshot / 4 + self.entries;
        if free_bytes <= almost_full_at {
            Level::AlmostFull
        } else if free_bytes <= low_at {
            Level::Low
        } else {
            Level::Ample
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Level::{AlmostFull, Ample, Low};
    use super::*;

    const IDLE: Needs = Needs { reserve: 40, snapshot: 100, entries: 5, is_compacting: false };
    const COMPACTING: Needs = Needs { is_compacting: true, ..IDLE };

    fn measure(disk: &mut Disk, free_bytes: u64, needs: Needs) -> Level {
        let space = Some(DiskSpace { total_bytes: 1_000, free_bytes });
        disk.handle_measured(DiskUsage { space, ..disk.usage });
        disk.update(needs);
        disk.level()
    }

    #[test]
    fn a_level_ends_only_with_a_margin() {
        let mut disk = Disk::default();
        let levels =
            [211, 210, 141, 140, 150, 151, 220, 221].map(|free| measure(&mut disk, free, IDLE));
        assert_eq!(levels, [Ample, Low, Low, AlmostFull, AlmostFull, Low, Low, Ample]);
    }

    #[test]
    fn a_snapshot_may_take_its_space_but_not_the_reserve() {
        let mut disk = Disk::default();
        measure(&mut disk, 211, IDLE);
        let levels = [41, 40, 150, 151].map(|free| measure(&mut disk, free, COMPACTING));
        assert_eq!(levels, [Ample, AlmostFull, AlmostFull, Low]);
    }

    #[test]
    fn entries_do_not_take_the_space_of_a_snapshot_that_is_under_way() {
        let mut disk = Disk::default();
        measure(&mut disk, 211, IDLE);
        assert_eq!(measure(&mut disk, 100, Needs { entries: 76, ..COMPACTING }), AlmostFull);
    }

    #[test]
    fn old_segments_count_as_free_space() {
        let mut disk = Disk::default();
        disk.usage.history_bytes = 35;
        assert_eq!(
            [176, 106, 105].map(|free| measure(&mut disk, free, IDLE)),
            [Ample, Low, AlmostFull]
        );
    }

    #[test]
    fn entries_count_before_the_next_measurement() {
        let mut disk = Disk::default();
        measure(&mut disk, 300, IDLE);
        disk.handle_logged(160);
        disk.update(IDLE);
        assert_eq!(disk.level(), AlmostFull);
    }
}
