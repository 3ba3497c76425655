//! The traits that applications implement, and the code that applies entries to them.

mod applier;
mod checksum;
pub(crate) mod codec;
mod digest;
mod dyn_machine;
mod error;
pub(crate) mod excerpt;
mod feed;
pub(crate) mod item;
mod outcomes;
mod rehearsal;
mod request_replay;
mod requests;
mod responses;
mod sessions;
mod shared;
mod snapshot;

use std::collections::BTreeMap;
use std::fmt;
use std::io::{self, Read};
use std::time::SystemTime;

use serde::Serialize;
use serde::de::DeserializeOwned;

pub(crate) use self::applier::{Applied, Applier, ApplyProgress, Deadline, FailedCommand};
pub(crate) use self::checksum::{Checksum, Checksums};
pub(crate) use self::codec::{ChangedValue, CodecError, UNIT, decode_response};
pub(crate) use self::dyn_machine::DynMachine;
pub(crate) use self::error::MachineError;
pub use self::feed::{CursorGone, EventId, Feed, InvalidEventId};
pub(crate) use self::outcomes::{NoResponse, Outcome, Outcomes};
pub use self::rehearsal::Rehearsal;
pub use self::request_replay::CommandOutcome;
pub(crate) use self::request_replay::RequestReplay;
pub(crate) use self::requests::{RequestLimits, is_from_the_future};
pub(crate) use self::sessions::{Sessions, TooOld};
pub(crate) use self::shared::{SharedMachine, Unreadable, assert_outside};
pub use self::snapshot::Snapshot;
pub(crate) use self::snapshot::{CapturedSnapshot, SnapshotCheck, SnapshotHeader, StoredSnapshot};
#[cfg(feature = "testing")]
pub(crate) use self::{digest::Digest, excerpt::TextExcerpt};
use crate::RequestId;
use crate::entry::OpenBatch;

/// The state of a service, and how commands change it.
///
/// Each server keeps a copy, and applies the same commands in the same order. The state must fit in
/// memory.
///
/// ```
/// use raft_replica::{Entry, StateMachine};
/// use serde::{Deserialize, Serialize};
///
/// #[derive(Clone, Default, Serialize, Deserialize)]
/// struct Counter(u64);
///
/// impl StateMachine for Counter {
///     type Command = u64;
///     type Response = u64;
///
///     fn apply(&mut self, add: u64, _: &Entry) -> u64 {
///         self.0 = self.0.saturating_add(add);
///         self.0
///     }
/// }
///
/// assert_eq!(Counter(2).apply(3, &Entry::default()), 5);
/// ```
///
/// # Encoding
///
/// Commands, responses and snapshots are encoded as MessagePack, including the names of fields and
/// variants. You can therefore add fields and variants, but not rename them. You can also reorder
/// them, except for the fields of a response: servers compare the encoded responses, so an upgraded
/// one would count as diverged. Types that have a text form, such as a UUID, are encoded as that
/// text, as in JSON. Use [`Bytes`](crate::Bytes) for binary data, because a `Vec<u8>` is encoded as
/// a list of numbers.
///
/// As in JSON, `Some(None)` and `Some(())` are encoded like `None`. A command or response with such
/// a value gets an error. In the state, such a value causes a
/// [warning](crate::ConditionKind::SnapshotChangesValue) at the next snapshot. [`State`] lists the
/// other limits of a state.
///
/// A command is also refused if a serde attribute makes it decode as a different value. To detect
/// that, the server serializes the original and the decoded command, and compares the output. It
/// therefore cannot notice a field that `Serialize` skips or redacts, or two `untagged` variants
/// that serialize alike. Test your state machine with `Simulation` to find those mistakes.
///
/// A command must not have a map with a key that begins with `$serde_json::private::`, because
/// serde_json can decode such a map as another value, or fail to. The server refuses these
/// commands, but if `apply` turns strings from clients into the keys of a `serde_json::Value`, you
/// must refuse such strings yourself.
pub trait StateMachine: State + Send + Sync + 'static {
    /// A change of the state, usually an enum. Its encoding may take up to 8 MiB.
    type Command: Serialize + DeserializeOwned;

    /// The result of a command.
    ///
    /// The servers compare their encoded responses, and a server that differs [stops
    /// serving](crate::ConditionKind::Diverged). For that reason, respond with a `BTreeMap` rather
    /// than a `HashMap`, whose order differs between servers.
    type Response: Serialize + DeserializeOwned;

    /// The version of this program. Raise it when you add a command or a field. See
    /// [`required_version`](Self::required_version).
    const VERSION: u32 = 0;

    /// Applies a committed command. The server that proposed it gets the response.
    ///
    /// This must be deterministic: the result may depend only on the state, the command and the
    /// entry. Take the time from [`Entry::time`] and random numbers from [`Entry::seed`]. Never
    /// depend on the order of a `HashMap`.
    ///
    /// The method must also have no side effects outside the state, because it runs on every
    /// server, and runs again for the same commands after a restart.
    ///
    /// To reject a command, respond with an error of your own. A panic stops all servers, and they
    /// panic at the same entry when they restart.
    fn apply(&mut self, command: Self::Command, entry: &Entry) -> Self::Response;

    /// Returns the first [`VERSION`](Self::VERSION) that knows this command.
    ///
    /// Until all listed servers run that version, the command fails with
    /// [`NotUpgraded`](crate::ProposeError::NotUpgraded). The first such command that is accepted
    /// raises the [version of the cluster](Entry::version), even if its [request
    /// id](crate::Replica::propose_once) then keeps it from being applied. From then on, older
    /// programs refuse to run.
    ///
    /// During a rolling upgrade, old and new programs apply the same entries. A new program must
    /// therefore apply old commands exactly as the old one does, for as long as `entry.version` is
    /// the old version.
    ///
    /// A new field in a command must be an `Option`, and this method must return the new version
    /// whenever the field is `Some`. An old server ignores an unknown field that is `None`. As a
    /// safeguard, the server stops if the field has any other value. That safeguard does not work
    /// for types with `tag`, `untagged` or `flatten`, because serde silently drops their unknown
    /// fields. For those types, only `Simulation::upgrade_from` finds a mistake.
    /// `writing/changing.md` in the book covers each kind of change.
    fn required_version(_command: &Self::Command) -> u32 {
        0
    }

    /// Returns whether a command makes the state smaller, or repairs a state whose snapshots fail.
    ///
    /// All disks tend to fill up together, and even a deletion must be written to the log. Each
    /// server therefore reserves some space, both on its disk and within the size limit of its log.
    /// Ordinary commands fail with [`NoSpace`](crate::ProposeError::NoSpace) when a quorum of the
    /// voters is reachable, but fewer than a quorum have free space beyond their reserve.
    ///
    /// Commands for which this method returns `true` are still accepted during such a shortage. A
    /// server that is low on space tries to take a snapshot soon after such a command. Once there
    /// is enough space again, ordinary commands are accepted automatically.
    ///
    /// Only the server that proposes a command calls this method, so different versions of your
    /// program may safely return different results. Each command for which it returns `true` takes
    /// up a part of the reserve until a snapshot succeeds, even if the command frees nothing. Once
    /// the reserve is used up, all commands wait.
    fn frees_space(_command: &Self::Command) -> bool {
        false
    }

    /// Returns the earliest time at which [`on_deadline`](Self::on_deadline) must run, such as the
    /// end of a lease.
    ///
    /// The result may depend only on the state. The server calls this before each entry, so it must
    /// be quick: keep many deadlines in a `BTreeSet`, and return the first one.
    fn deadline(&self) -> Option<SystemTime> {
        None
    }

    /// Handles everything that is due at `entry.time`. This must be deterministic, as `apply` is.
    ///
    /// Each server calls this once before each entry whose time is at or after the
    /// [`deadline`](Self::deadline), so a command never sees an expired lease. If that entry is a
    /// command, `apply` follows with the same index and time.
    ///
    /// If no command arrives when the deadline is due, the leader appends an empty entry to trigger
    /// this call. By default, it appends at most 50 such entries per second.
    fn on_deadline(&mut self, _entry: &Entry) {}
}

/// A state that can be written to a snapshot, and loaded from it.
///
/// Every type that is `Clone`, `Serialize` and `Deserialize` implements this trait. The server
/// clones the state, and another thread encodes the clone, so clones must share nothing mutable,
/// such as an `Arc<Mutex<_>>`. Because commands wait for the clone, keep a large state in
/// persistent collections, such as those of the crate `imbl`.
///
/// # Failed snapshots
///
/// A snapshot replaces the log, so a snapshot that cannot be loaded would lose data. The server
/// therefore checks each new snapshot first: it drops the clone of the state, and decodes the file.
/// The snapshot fails if the state:
///
/// - cannot be encoded, such as a [`SystemTime`] before 1970.
/// - cannot be decoded, such as a field with `skip_serializing_if` but without `default`, or a
///   `u128` under `flatten`.
/// - nests deeper than 1,024 levels. Each struct, enum, tuple, collection and `Some` is a level.
///
/// The server then keeps its log, reports a [warning](crate::ConditionKind::SnapshotFailed), and
/// tries again. A panic while it captures, writes or checks the snapshot has the same effect. Roll
/// out a corrected program, or remove the offending value with a command. Once the log is full,
/// that must be a command that [frees space](StateMachine::frees_space).
///
/// The check has limits. It does not compare the decoded state with the original, so it misses a
/// field with `skip`. The check also builds another copy of the state, and the allocator may not
/// reuse the memory of the clone for it. So plan memory for four times the state, plus 400 MB. The
/// server watches the free memory while it decodes, and [abandons the
/// check](crate::ConditionKind::SnapshotUnchecked) before the memory runs out.
///
/// `clone` and `drop` recurse through a nested state without a depth limit. The server runs them on
/// [large stacks](crate::large_stack_thread). If your own threads copy a deeply nested part of the
/// state, they need large stacks too. A stack overflow aborts the process, so make `apply` limit
/// how deeply clients can nest the state.
///
/// # Shared values
///
/// Serde does not preserve sharing. If a hundred keys hold clones of one `Arc` or
/// [`Bytes`](crate::Bytes) of 8 MiB, the running server needs 8 MiB for them. But the snapshot
/// contains the value a hundred times, and a server that loads it needs 800 MiB. If that does not
/// fit, the cluster keeps working with the warning above, but **no server can restart**.
///
/// If commands can copy values, do one of the following:
///
/// - Let `apply` limit the size of the state, and count each copy in full.
/// - Store each value once, in a map by id, and refer to it by that id.
/// - Share equal values again while you decode them, with `#[serde(deserialize_with)]`.
///
/// Sharing between the state and its clone, as in the collections of `imbl`, is harmless.
///
/// # Your own format
///
/// **Do not put a database behind this trait.** A starting server replays its log onto the state
/// that you pass to it, so commands whose effects are already in the database would take effect
/// twice. Each snapshot would also copy the whole database.
///
/// If your state does not use serde, implement this trait yourself. Add a
/// [check](Snapshot::with_check) if `restore` can reject a file.
///
/// ```
/// use std::io::{self, Read};
/// use std::sync::Arc;
///
/// use raft_replica::{Snapshot, State};
///
/// struct Image(Arc<Vec<u8>>);
///
/// impl State for Image {
///     fn snapshot(&self) -> Snapshot {
///         let pixels = Arc::clone(&self.0);
///         Snapshot::new(move |file| file.write_all(&pixels))
///     }
///
///     fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
///         let mut pixels = Vec::new();
///         file.read_to_end(&mut pixels)?;
///         self.0 = Arc::new(pixels);
///         Ok(())
///     }
/// }
/// ```
///
/// A type that is `Clone`, `Serialize` and `Deserialize` already implements this trait, so Rust
/// refuses a second implementation. To choose the format of such a type, wrap it in a struct that
/// does not derive all three, and make that struct your state machine:
///
/// ```
/// use std::collections::BTreeMap;
/// use std::io::{self, Read};
///
/// use raft_replica::{Snapshot, State};
///
/// struct StoredAsJson(BTreeMap<String, u64>);
///
/// impl State for StoredAsJson {
///     fn snapshot(&self) -> Snapshot {
///         let prices = self.0.clone();
///         Snapshot::new(move |file| Ok(serde_json::to_writer(file, &prices)?))
///     }
///
///     fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
///         self.0 = serde_json::from_reader(file)?;
///         Ok(())
///     }
/// }
/// ```
#[diagnostic::on_unimplemented(
    note = "derive `Clone`, `Serialize` and `Deserialize` for `{Self}`, or implement `State`"
)]
pub trait State {
    /// Captures the state, so that another thread can write it to a file later. Keep this quick,
    /// because no command is applied until it returns.
    ///
    /// A panic fails the snapshot, and the server keeps running.
    fn snapshot(&self) -> Snapshot;

    /// Replaces the whole state with the state in a snapshot. The reader is buffered.
    ///
    /// # Errors
    ///
    /// Return an error if the file cannot be read or decoded. The server then stops.
    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()>;

    /// Implements [`Replica::state_checksums`](crate::Replica::state_checksums). The library cannot
    /// split a custom snapshot format into fields, so the default returns a single checksum of the
    /// whole snapshot.
    #[doc(hidden)]
    fn checksums_of_parts(&self) -> io::Result<BTreeMap<String, u64>> {
        let checksum = self.snapshot().checksum()?;
        Ok([(codec::fields::WHOLE_STATE.to_owned(), checksum)].into())
    }
}

impl<T: Clone + Serialize + DeserializeOwned + Send + 'static> State for T {
    fn snapshot(&self) -> Snapshot {
        let state = self.clone();
        let snapshot = Snapshot::encoded(move |file| codec::write_state(&state, file));
        snapshot.with_check(|file| codec::read_state::<T>(file).map(drop))
    }

    fn restore(&mut self, file: &mut dyn Read) -> io::Result<()> {
        *self = codec::read_state(file)?;
        Ok(())
    }

    fn checksums_of_parts(&self) -> io::Result<BTreeMap<String, u64>> {
        codec::fields::checksums(self).map_err(io::Error::other)
    }
}

/// The index, time and random seed of a command. All fields are the same on all servers.
///
/// Later versions may add fields. For a unit test, make an entry with [`new`](Self::new) or
/// `default`.
#[derive(Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Entry {
    /// The number of the entry. It increases from one entry to the next, but not always by one. It
    /// is not a [`LogPosition`](crate::LogPosition), which tells how far a server has got.
    ///
    /// In a cluster that [starts from a backup](crate::backup::restore), the index jumps to the
    /// number of nanoseconds since 1970. It therefore exceeds the indices of the old cluster and
    /// stays a valid [fencing token](crate::backup::restore#fencing-tokens), provided that the
    /// clocks of the restoring machines are correct. Such a number fits into an `i64`, but not into
    /// an `f64`.
    pub index: u64,
    /// The time at which the leader appended the entry. Use it instead of [`SystemTime::now`].
    ///
    /// This time follows the clocks of a majority of the voters. Wrong clocks on a minority cannot
    /// move it ahead by more than two [election timeouts](crate::Builder::election_timeout), even
    /// if the leader is in that minority. If the clocks of a majority were ahead and are then
    /// corrected, the time of the entries runs 10% slower until the clocks have caught up with it.
    /// Meanwhile, the status shows a [warning](crate::ConditionKind::TimeAhead).
    ///
    /// It never goes back, with one exception: an operator can
    /// [reset](crate::backup::RestoreTime::Reset) it when a cluster starts from a backup. Your code
    /// must therefore not panic if a time in your state is later than this one.
    pub time: SystemTime,
    /// A random number that clients cannot predict. Use it to seed a random generator.
    ///
    /// The seed is derived from a secret of the cluster with a keyed pseudorandom function, so it
    /// cannot be computed from other seeds, or from any id, status or log line. `Debug` omits it.
    /// It is good enough for a lottery, or for a code that an attacker can only guess by asking
    /// your service. Its 64 bits are too few for a key or a long-lived token, so generate those
    /// outside `apply`. Also note that with most random generators, one output reveals the other
    /// outputs from the same seed.
    ///
    /// **Every data directory and every backup contains the secret.** A cluster that starts from a
    /// backup replays the old entries with their original seeds, and generates a new secret for the
    /// entries that it appends afterwards.
    pub seed: u64,
    /// A random number that is safe to publish, because it reveals nothing about the seed.
    ///
    /// An [`EventId`] includes the tag, to distinguish this entry from an entry with the same index
    /// in another cluster.
    pub tag: u64,
    /// The version of the cluster. No program with a lower [`VERSION`](StateMachine::VERSION)
    /// applies this entry.
    ///
    /// If you add a field to the state, the field must keep its default value until `version`
    /// reaches the version that added the field. Until then, the cluster may still contain older
    /// servers, which would leave the field out of their snapshots.
    pub version: u32,
}

impl Entry {
    /// Returns an entry for a unit test. Its other fields are 0 until you set them:
    ///
    /// ```
    /// use std::time::{Duration, UNIX_EPOCH};
    ///
    /// let mut entry = raft_replica::Entry::new(7, UNIX_EPOCH + Duration::from_secs(60));
    /// entry.version = 2;
    /// ```
    pub fn new(index: u64, time: SystemTime) -> Self {
        Self { index, time, seed: 0, tag: 0, version: 0 }
    }
}

impl Default for Entry {
    fn default() -> Self {
        Self::new(0, SystemTime::UNIX_EPOCH)
    }
}

impl fmt::Debug for Entry {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Entry")
            .field("index", &self.index)
            .field("time", &self.time)
            .field("tag", &self.tag)
            .field("version", &self.version)
            .finish_non_exhaustive()
    }
}

/// Whether a command frees space or may grow the state, according to [`StateMachine::frees_space`].
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum SpaceUse {
    Frees,
    MayGrow,
}

impl SpaceUse {
    pub(crate) fn of<M: StateMachine>(command: &M::Command) -> Self {
        if M::frees_space(command) { Self::Frees } else { Self::MayGrow }
    }
}

/// Encodes a command as a batch of its own.
pub(crate) fn encode_command<M: StateMachine>(
    command: &M::Command,
) -> Result<OpenBatch, CodecError> {
    encode_item::<M>(None, None, command, |_| {})
}

/// Encodes a command with a request id as a batch of its own. `owner` names the client that the id
/// belongs to, if any.
pub(crate) fn encode_once<M: StateMachine>(
    owner: Option<&str>,
    id: RequestId,
    command: &M::Command,
) -> Result<OpenBatch, CodecError> {
    encode_item::<M>(owner, Some(id), command, |_| {})
}

/// Encodes a command as a batch of its own. The encoded command is decoded again as a check, and
/// `inspect` is called with the decoded value, which is the value that `apply` will get.
pub(crate) fn encode_item<M: StateMachine>(
    owner: Option<&str>,
    id: Option<RequestId>,
    command: &M::Command,
    inspect: impl FnOnce(&M::Command),
) -> Result<OpenBatch, CodecError> {
    let encode = |bytes: &mut Vec<u8>| {
        inspect(&codec::encode_command(command, bytes)?);
        Ok(())
    };
    OpenBatch::new(M::required_version(command), |bytes| match id {
        Some(id) => item::encode_once(owner, id, bytes, encode),
        None => encode(bytes),
    })
}
