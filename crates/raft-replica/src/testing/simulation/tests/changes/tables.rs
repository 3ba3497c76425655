//! The second release of a machine on disk adds a table, replaces one, and adds a field to its rows and its command.

use redb::{ReadableTable, TableDefinition, WriteTransaction};

use super::{Cell, Check, Deserialize, Entry, Failure, Rng, Serialize, assert_finds};
use crate::disk::{DiskMachine, OnDisk};
use crate::testing::DiskSimulation;

#[derive(Clone, Copy, PartialEq)]
enum Mistake {
    SomeWithoutVersion,
    NewTableEarly,
    MovesRowsEarly,
    RowFieldEarly,
}

thread_local! {
    static MISTAKE: Cell<Option<Mistake>> = const { Cell::new(None) };
}

/// The values are encoded rows.
const JOBS: TableDefinition<u8, &[u8]> = TableDefinition::new("jobs");
const OLD_COUNTS: TableDefinition<u8, u32> = TableDefinition::new("counts");

/// Replaces `OLD_COUNTS`, with another type.
const COUNTS: TableDefinition<u8, u64> = TableDefinition::new("counts_2");
const LAST_INDEX: TableDefinition<(), u64> = TableDefinition::new("last_index");

struct First;

#[derive(Serialize, Deserialize)]
struct FirstJob {
    key: u8,
}

impl DiskMachine for First {
    type Command = FirstJob;
    type Response = u64;

    fn apply(tx: &WriteTransaction, job: FirstJob, _: &Entry) -> Result<u64, redb::Error> {
        tx.open_table(JOBS)?.insert(job.key, &rmp_serde::to_vec_named(&job).unwrap()[..])?;
        count_in_old_table(tx, job.key)
    }
}

fn count_in_old_table(tx: &WriteTransaction, key: u8) -> Result<u64, redb::Error> {
    let mut counts = tx.open_table(OLD_COUNTS)?;
    let count = counts.get(key)?.map_or(0, |count| count.value()) + 1;
    counts.insert(key, count)?;
    Ok(count.into())
}

struct Second;

#[derive(Debug, Serialize, Deserialize)]
struct Job {
    key: u8,
    label: Option<u8>,
}

#[derive(Serialize)]
struct Row {
    key: u8,
    #[serde(skip_serializing_if = "Option::is_none")]
    added_at: Option<u64>,
}

impl DiskMachine for Second {
    type Command = Job;
    type Response = u64;
    const VERSION: u32 = 1;

    fn required_version(job: &Job) -> u32 {
        (job.label.is_some() && MISTAKE.get() != Some(Mistake::SomeWithoutVersion)).into()
    }

    fn apply(
        tx: &WriteTransaction,
        Job { key, .. }: Job,
        entry: &Entry,
    ) -> Result<u64, redb::Error> {
        let is_upgraded = |mistake| entry.version >= 1 || MISTAKE.get() == Some(mistake);
        let row = Row { key, added_at: is_upgraded(Mistake::RowFieldEarly).then_some(entry.index) };
        tx.open_table(JOBS)?.insert(key, &rmp_serde::to_vec_named(&row).unwrap()[..])?;
        if is_upgraded(Mistake::NewTableEarly) {
            tx.open_table(LAST_INDEX)?.insert((), entry.index)?;
        }
        if !is_upgraded(Mistake::MovesRowsEarly) {
            return count_in_old_table(tx, key);
        }
        let mut counts = tx.open_table(COUNTS)?;
        let moved = tx.open_table(OLD_COUNTS)?.remove(key)?.map_or(0, |count| count.value());
        let count = counts.get(key)?.map_or(moved.into(), |count| count.value()) + 1;
        counts.insert(key, count)?;
        Ok(count)
    }
}

fn second_release() -> OnDisk<Second> {
    OnDisk::new().table(JOBS).table(OLD_COUNTS).table(COUNTS).table(LAST_INDEX)
}

fn upgrade(machine: OnDisk<Second>) -> Result<(), Failure> {
    let job =
        |random: &mut Rng| Job { key: random.u8(..3), label: (random.u8(..8) == 0).then_some(1) };
    let simulation = DiskSimulation::new(machine, move |_, random| job(random));
    let first = OnDisk::<First>::new().table(JOBS).table(OLD_COUNTS);
    simulation.upgrade_from(first).seeds(0..3).entries(20).run()
}

#[track_caller]
fn assert_refuses(mistake: Mistake, check: Check, details: &str) {
    MISTAKE.set(Some(mistake));
    assert_finds(upgrade(second_release()), check, 2, details);
}

#[test]
fn a_release_that_follows_each_rule_passes() {
    upgrade(second_release()).unwrap();
}

#[test]
fn a_new_field_of_a_command_needs_its_required_version() {
    assert_refuses(Mistake::SomeWithoutVersion, Check::OldCommand, "unknown field `label`");
}

#[test]
fn tables_and_rows_change_only_when_the_version_has_risen() {
    assert_refuses(Mistake::NewTableEarly, Check::Upgrade, "last_index");
    assert_refuses(Mistake::MovesRowsEarly, Check::Upgrade, "counts_2");
    assert_refuses(Mistake::RowFieldEarly, Check::Upgrade, "jobs");
}

#[test]
fn a_table_cannot_change_its_types() {
    const RETYPED: TableDefinition<u8, u8> = TableDefinition::new("retyped");
    const ORIGINAL: TableDefinition<u8, u16> = TableDefinition::new("retyped");
    let job = |random: &mut Rng| Job { key: random.u8(..3), label: None };
    let simulation =
        DiskSimulation::new(second_release().table(RETYPED), move |_, random| job(random));
    let simulation = simulation.upgrade_from(OnDisk::<First>::new().table(ORIGINAL)).entries(4);
    assert_finds(simulation.run(), Check::Tables, 1, "retyped");
}
