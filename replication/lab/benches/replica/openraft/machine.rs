//! A state machine that counts commands.

use std::fs::{self, File};
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use futures_util::{Stream, TryStreamExt};
use openraft::EntryPayload;
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, SnapshotOf, StoredMembershipOf};
use parking_lot::Mutex;

use super::Types;

pub type Snapshot = SnapshotOf<Types, u64>;

#[derive(Default)]
struct State {
    count: u64,
    meta: SnapshotMetaOf<Types>,
    snapshot: Option<(SnapshotMetaOf<Types>, u64)>,
}

#[derive(Clone)]
pub struct Counter {
    state: Arc<Mutex<State>>,
    snapshot_path: PathBuf,
}

impl Counter {
    pub fn new(directory: &Path) -> Self {
        Self { state: Arc::default(), snapshot_path: directory.join("snapshot") }
    }

    pub fn count(&self) -> u64 {
        self.state.lock().count
    }

    async fn save(&self, meta: &SnapshotMetaOf<Types>, count: u64) -> io::Result<()> {
        let path = self.snapshot_path.clone();
        let bytes = postcard::to_vec(&(meta, count)).map_err(io::Error::other)?;
        let write = move || fs::write(&path, bytes).and_then(|()| File::open(path)?.sync_all());
        tokio::task::spawn_blocking(write).await??;
        self.state.lock().snapshot = Some((meta.clone(), count));
        Ok(())
    }
}

impl RaftSnapshotBuilder<Types> for Counter {
    type SnapshotData = u64;

    async fn build_snapshot(&mut self) -> io::Result<Snapshot> {
        let (meta, snapshot) = {
            let state = self.state.lock();
            (state.meta.clone(), state.count)
        };
        self.save(&meta, snapshot).await?;
        Ok(Snapshot { meta, snapshot })
    }
}

impl RaftStateMachine<Types> for Counter {
    type SnapshotData = u64;
    type SnapshotBuilder = Self;

    async fn applied_state(
        &mut self,
    ) -> io::Result<(Option<LogIdOf<Types>>, StoredMembershipOf<Types>)> {
        let meta = self.state.lock().meta.clone();
        Ok((meta.last_log_id, meta.last_membership))
    }

    async fn apply<S: Stream<Item = io::Result<EntryResponder<Types>>> + Unpin + Send>(
        &mut self,
        mut entries: S,
    ) -> io::Result<()> {
        while let Some((entry, responder)) = entries.try_next().await? {
            let mut state = self.state.lock();
            state.meta.last_log_id = Some(entry.log_id);
            match entry.payload {
                EntryPayload::Blank => {}
                EntryPayload::Normal(_) => state.count += 1,
                EntryPayload::Membership(members) => {
                    state.meta.last_membership =
                        StoredMembershipOf::<Types>::new(Some(entry.log_id), members);
                }
            }
            drop(state);
            if let Some(responder) = responder {
                responder.send(());
            }
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Self {
        self.clone()
    }

    async fn install_snapshot(
        &mut self,
        meta: &SnapshotMetaOf<Types>,
        count: u64,
    ) -> io::Result<()> {
        self.save(meta, count).await?;
        let mut state = self.state.lock();
        state.meta = meta.clone();
        state.count = count;
        Ok(())
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<Snapshot>> {
        Ok(self.state.lock().snapshot.clone().map(|(meta, snapshot)| Snapshot { meta, snapshot }))
    }
}
