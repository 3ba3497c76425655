//! The simulation finds and shrinks the typical mistakes of a machine on disk, and passes a correct one.

use std::cell::Cell;
use std::time::{Duration, SystemTime};

use redb::{ReadableTable, ReadableTableMetadata, TableDefinition, WriteTransaction};

use super::*;
use crate::machine::Entry;

/// The end of each lease, in seconds since 1970.
const ENDS: TableDefinition<u8, u64> = TableDefinition::new("ends");
const COUNT: TableDefinition<(), u64> = TableDefinition::new("count");

const NO_BUG: u8 = 0;
const STATE_OUTSIDE: u8 = 1;
const WRITES_IN_DEADLINE: u8 = 2;
const EXPIRES_NOTHING: u8 = 3;
const OPENS_TWICE: u8 = 4;

thread_local! {
    static GRANTS: Cell<u64> = const { Cell::new(0) };
}

struct Leases<const BUG: u8>;

impl<const BUG: u8> DiskMachine for Leases<BUG> {
    type Command = u8;
    type Response = u64;

    fn apply(tx: &WriteTransaction, key: u8, entry: &Entry) -> Result<u64, redb::Error> {
        let mut ends = tx.open_table(ENDS)?;
        ends.insert(key, seconds(entry.time) + 30)?;
        GRANTS.set(GRANTS.get() + 1);
        match BUG {
            STATE_OUTSIDE => Ok(GRANTS.get()),
            OPENS_TWICE if key == 3 => Ok(tx.open_table(ENDS)?.len()?),
            _ => Ok(ends.len()?),
        }
    }

    fn deadline(tx: &WriteTransaction) -> Result<Option<SystemTime>, redb::Error> {
        if BUG == WRITES_IN_DEADLINE {
            let mut table = tx.open_table(COUNT)?;
            let count = table.get(())?.map_or(0, |count| count.value());
            table.insert((), count + 1)?;
        }
        let ends = tx.open_table(ENDS)?;
        let first = ends.iter()?.map(|row| row.unwrap().1.value()).min();
        Ok(first.map(|end| SystemTime::UNIX_EPOCH + Duration::from_secs(end)))
    }

    fn on_deadline(tx: &WriteTransaction, entry: &Entry) -> Result<(), redb::Error> {
        let keeps = |_, end| BUG == EXPIRES_NOTHING || end > seconds(entry.time);
        Ok(tx.open_table(ENDS)?.retain(keeps)?)
    }
}

fn seconds(time: SystemTime) -> u64 {
    time.duration_since(SystemTime::UNIX_EPOCH).unwrap().as_secs()
}

fn simulation<const BUG: u8>() -> DiskSimulation<Leases<BUG>> {
    let machine = OnDisk::new().table(ENDS).table(COUNT);
    DiskSimulation::new(machine, |_, random| random.u8(..5)).seeds(0..10).entries(20)
}

#[track_caller]
fn assert_finds(result: Result<(), Failure>, check: Check) {
    let failure = result.unwrap_err();
    assert_eq!(failure.check, check.to_string(), "{failure}");
    assert!(failure.entries.len() <= 3, "{failure}");
}

#[test]
fn a_correct_machine_passes() {
    simulation::<NO_BUG>().run().unwrap();
}

#[test]
fn the_typical_mistakes_are_found_and_shrunk() {
    assert_finds(simulation::<STATE_OUTSIDE>().run(), Check::Batching);
    assert_finds(simulation::<WRITES_IN_DEADLINE>().run(), Check::Batching);
    assert_finds(simulation::<EXPIRES_NOTHING>().run(), Check::Deadline);
    assert_finds(simulation::<OPENS_TWICE>().run(), Check::Database);
    let few = simulation::<NO_BUG>().invariant("few", |tx| Ok(tx.open_table(ENDS)?.len()? < 2));
    assert_finds(few.run(), Check::Invariant("few"));
}
