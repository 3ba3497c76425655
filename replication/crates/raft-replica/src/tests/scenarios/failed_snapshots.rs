//! A snapshot replaces the log only if a server can start from it. Failures and corruption show in
//! the status.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::SystemTime;

use bytes::Bytes;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::*;
use crate::engine::Question;
use crate::machine::{Entry, StateMachine};
use crate::runtime::memory::Memory;
use crate::runtime::workers::CheckPolicy;
use crate::status::{CheckError, Condition};

/// Keeps ordinary serde types. `U` is the type of a user, which a release corrects.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Registry<U = User> {
    commands: u64,
    users: Vec<U>,
    values: Values,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct User {
    #[serde(skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct CorrectedUser {
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    groups: Vec<String>,
}

#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Values {
    born: Option<SystemTime>,
    accounts: Vec<Account>,
    rules: Vec<Rule>,
    nested: Option<Option<u8>>,
    floats: Vec<f64>,
    wide: (u128, i128),
    keys: BTreeMap<(i8, Option<char>), IpAddr>,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Account {
    #[serde(flatten)]
    money: Money,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
struct Money {
    balance: u128,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(tag = "type")]
enum Rule {
    From { address: IpAddr },
}

#[derive(Clone, Debug, Serialize, Deserialize)]
enum Change {
    AddSkippedField,
    AddEarlyTime,
    AddFlattenedNumber,
    AddNestedOption,
    AddUnusualValues,
    Forget,
    Pad(Bytes),
}

impl<U> StateMachine for Registry<U>
where
    U: Clone + Default + Serialize + DeserializeOwned + Send + Sync + 'static,
{
    type Command = Change;
    type Response = ();

    fn apply(&mut self, change: Change, _: &Entry) {
        self.commands += 1;
        let values = &mut self.values;
        let address = IpAddr::from([10, 0, 0, 1]);
        match change {
            Change::AddSkippedField => self.users.push(U::default()),
            Change::AddEarlyTime => values.born = Some(SystemTime::UNIX_EPOCH - seconds(1)),
            Change::AddFlattenedNumber => {
                values.accounts.push(Account { money: Money { balance: 1 } });
            }
            Change::AddNestedOption => values.nested = Some(None),
            Change::AddUnusualValues => {
                values.floats = vec![f64::NAN, -0.0, f64::INFINITY, 5e-324];
                values.wide = (u128::MAX, i128::MIN);
                values.keys.insert((-1, Some('\0')), address);
                values.rules.push(Rule::From { address });
            }
            Change::Forget => {
                self.users.clear();
                self.values = Values::default();
            }
            Change::Pad(_) => {}
        }
    }
}

type Registries = Cluster<Registry>;

fn registries_after(first: Change) -> Registries {
    let mut cluster = Cluster::with_settings(3, 1, small_log(), Registry::default);
    change(&mut cluster, first);
    cluster.run(millis(100));
    cluster
}

#[track_caller]
fn change(cluster: &mut Registries, change: Change) {
    let ticket = cluster.propose(ONE, change);
    assert_eq!(cluster.wait(ticket), Some(()), "{cluster:#?}");
}

fn padding() -> Change {
    Change::Pad(vec![0; 200].into())
}

fn take_snapshots(cluster: &mut Cluster<impl StateMachine>) {
    for pid in cluster.pids() {
        cluster.request_snapshot(pid).unwrap();
    }
    cluster.run(millis(100));
}

fn ask(
    cluster: &mut Cluster<impl StateMachine>,
    pid: Pid,
    question: Question,
) -> Result<(), CheckError> {
    let inquiry = cluster.begin_inquiry(pid, question);
    cluster.wait_for_answer(pid, inquiry).verdict
}

#[track_caller]
fn assert_failing(cluster: &Registries, pid: Pid, cause: &str) {
    let conditions = cluster.status(pid).unwrap().conditions;
    let has_cause = |it: &Condition| it.kind == Kind::SnapshotFailed && it.message.contains(cause);
    assert!(conditions.iter().any(has_cause), "{conditions:?}");
}

#[track_caller]
fn assert_survives_a_power_cut(cluster: &mut Registries) {
    let dump = |registry: &Registry| format!("{registry:?}");
    let before = cluster.read(ONE, dump).unwrap();
    for pid in ALL {
        cluster.cut_power(pid);
    }
    for pid in ALL {
        cluster.start(pid);
    }
    for pid in ALL {
        assert_eq!(cluster.read(pid, dump).as_ref(), Some(&before));
    }
}

#[test]
fn a_state_that_cannot_be_written_or_read_keeps_its_log_until_a_command_repairs_it() {
    let cases = [
        (Change::AddSkippedField, "cannot be read back: missing field `groups`"),
        (Change::AddFlattenedNumber, "cannot be read back"),
        (Change::AddEarlyTime, "cannot be encoded: SystemTime must be later than UNIX_EPOCH"),
    ];
    for (first, cause) in cases {
        let mut cluster = registries_after(first);
        take_snapshots(&mut cluster);
        for pid in ALL {
            assert_failing(&cluster, pid, cause);
            assert_eq!(ask(&mut cluster, pid, Question::Ready), Ok(()));
            assert_eq!(ask(&mut cluster, pid, Question::CanStop), Ok(()));
        }
        assert_survives_a_power_cut(&mut cluster);

        take_snapshots(&mut cluster);
        change(&mut cluster, Change::Forget);
        cluster.run(seconds(6));
        for pid in ALL {
            let status = cluster.status(pid).unwrap();
            assert!(status.snapshot.0 > 0 && !status.has(Kind::SnapshotFailed), "{status:?}");
        }
        assert_survives_a_power_cut(&mut cluster);
    }
}

#[test]
fn unusual_numbers_and_keys_survive_a_snapshot() {
    let mut cluster = registries_after(Change::AddUnusualValues);
    take_snapshots(&mut cluster);
    assert_eq!(cluster.warnings(ONE), []);
    assert_survives_a_power_cut(&mut cluster);
}

#[test]
fn a_value_that_the_encoding_changes_is_a_warning_while_it_lasts() {
    let mut cluster = registries_after(Change::AddNestedOption);
    take_snapshots(&mut cluster);
    assert_eq!(cluster.warnings(ONE), [(Kind::SnapshotChangesValue, vec![])]);
    assert!(cluster.status(ONE).unwrap().to_string().contains("in `nested`"));
    change(&mut cluster, Change::Forget);
    take_snapshots(&mut cluster);
    assert_eq!(cluster.warnings(ONE), []);
}

#[test]
fn the_check_is_skipped_with_a_warning_if_memory_is_low() {
    let mut cluster = registries_after(Change::AddSkippedField);
    let exhausted = || Memory { used_bytes: 1 << 30, free_bytes: 0 };
    let policies = [(ONE, CheckPolicy::IfItFits(exhausted)), (TWO, CheckPolicy::Never)];
    for (pid, policy) in policies {
        cluster.server(pid).process.as_mut().unwrap().parts.snapshots.check = policy;
    }
    take_snapshots(&mut cluster);
    assert_eq!(cluster.warnings(ONE), [(Kind::SnapshotUnchecked, vec![])]);
    assert_eq!(cluster.warnings(TWO), []);
    assert_eq!(ALL.map(|pid| cluster.status(pid).unwrap().snapshot.0 > 0), [true, true, false]);
}

/// Follows the procedure "Snapshots fail" of the guide for operators.
fn roll_out_the_correction(cluster: &mut Registries) {
    for pid in ALL {
        assert_eq!(ask(cluster, pid, Question::CanStop), Ok(()), "{cluster:#?}");
        cluster.shutdown(pid);
        cluster.run(seconds(1));
        cluster.deploy(pid, Registry::<CorrectedUser>::default);
        let is_ready = (0..5).any(|_| {
            cluster.run(seconds(1));
            ask(cluster, pid, Question::Ready).is_ok()
        });
        assert!(is_ready, "{cluster:#?}");
    }
    take_snapshots(cluster);
    for pid in ALL {
        let status = cluster.status(pid).unwrap();
        assert!(status.snapshot.0 > 0 && !status.has(Kind::SnapshotFailed), "{status:?}");
    }
    change(cluster, padding());
}

#[test]
fn a_corrected_program_repairs_the_cluster_server_by_server() {
    let mut cluster = registries_after(Change::AddSkippedField);
    while cluster.warnings(ONE).is_empty() {
        change(&mut cluster, padding());
    }
    roll_out_the_correction(&mut cluster);
}

#[test]
fn a_corrected_program_can_be_rolled_out_after_the_log_has_filled_up() {
    let mut cluster = registries_after(Change::AddSkippedField);
    for _ in 0..100 {
        cluster.propose(ONE, padding());
        cluster.run(millis(20));
    }
    let term = cluster.status(ONE).unwrap().term;
    cluster.run(seconds(100));
    assert_eq!(cluster.status(ONE).unwrap().term, term);
    for pid in ALL {
        assert_failing(&cluster, pid, "missing field");
        assert_eq!(ask(&mut cluster, pid, Question::Ready), Ok(()), "{cluster:#?}");
    }
    roll_out_the_correction(&mut cluster);
}

#[test]
fn a_panic_while_the_state_is_captured_is_a_failed_snapshot() {
    let faulty = Recorder { panics_in_snapshot: true, ..Recorder::default() };
    let mut cluster = Scenario::with(1, small_log(), faulty.for_process(1));
    take_snapshots(&mut cluster);
    cluster.assert_status(ONE, "the application has panicked: no snapshot today");
    cluster.write(ONE, [0]);
}

/// Returns a cluster whose snapshots consist of several parts.
fn with_large_snapshots() -> Scenario {
    let large = || Recorder { ids: vec![7; 300_000], ..Recorder::default() };
    let mut cluster = Scenario::with(3, Settings::default(), large);
    take_snapshots(&mut cluster);
    cluster
}

fn has_found_corruption(cluster: &Cluster<Recorder>) -> bool {
    !cluster.raised(TWO, Kind::Corruption).is_empty()
}

#[test]
fn an_idle_follower_finds_its_corrupt_snapshot_and_is_not_ready_until_it_has_a_new_one() {
    let corruptions: [fn(&Scenario, &str); 3] = [
        |cluster, name| cluster.disk(TWO).corrupt(name, |file| file[2_300_000] ^= 1),
        |cluster, name| cluster.disk(TWO).corrupt(name, |file| file.truncate(2_000_000)),
        |cluster, name| cluster.disk(TWO).remove(name),
    ];
    for corrupt in corruptions {
        let mut cluster = with_large_snapshots();
        let name = cluster.files(TWO, ".snapshot").remove(0);
        let member = cluster.id(TWO);
        cluster.run(seconds(20));
        assert!(!has_found_corruption(&cluster));
        cluster.server(TWO).snapshot_delay = seconds(4);
        corrupt(&cluster, &name);
        cluster.until(has_found_corruption);
        let verdict = ask(&mut cluster, TWO, Question::Ready);
        assert!(matches!(
            verdict,
            Err(CheckError::Problem(Condition { kind: Kind::Corruption, .. }))
        ));
        assert_eq!(
            ask(&mut cluster, ONE, Question::CanStop),
            Err(CheckError::Unhealthy(vec![TWO]))
        );

        cluster.run(seconds(10));
        assert_eq!(ask(&mut cluster, TWO, Question::Ready), Ok(()));
        cluster.cut_power(TWO);
        cluster.start(TWO);
        assert_eq!(cluster.id(TWO), member);
    }
}

#[test]
fn a_failed_backup_lets_the_server_replace_its_snapshot_at_once() {
    let mut cluster = with_large_snapshots();
    let name = cluster.files(TWO, ".snapshot").remove(0);
    cluster.disk(TWO).corrupt(&name, |file| file[2_300_000] ^= 1);
    cluster.backup(TWO).unwrap_err();
    cluster.run(millis(500));
    cluster.backup(TWO).unwrap();
}

#[test]
fn a_lack_of_file_descriptors_is_not_corruption() {
    let mut cluster = with_large_snapshots();
    cluster.disk(TWO).exhaust_descriptors();
    cluster.backup(TWO).unwrap_err();
    cluster.run(seconds(20));
    assert!(!has_found_corruption(&cluster));
}
