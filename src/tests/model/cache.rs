//! Caches that make the search fast. Most states differ in only a few parts, so equal servers and
//! frames are stored once. The results of turns and of liveness checks are memoized, because most
//! of them recur in many states.

use std::collections::HashMap;
use std::hash::Hash;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::link::frame::Frame;
use crate::tests::model::audit::Audit;
use crate::tests::model::interned::{Interned, Pool};
use crate::tests::model::recovery;
use crate::tests::model::scope::{NOW, Scope};
use crate::tests::model::server::{Server, Turn};
use crate::tests::model::threads::Effects;

type Memo<K, V> = Mutex<HashMap<K, V>>;

/// The interned servers and frames of one search, and its memoized results.
#[derive(Default)]
pub(super) struct Cache {
    servers: Pool<Server>,
    frames: Pool<Frame>,
    turns: Memo<(Interned<Server>, Turn, Duration), Arc<Transition>>,
    recoveries: Memo<([Interned<Server>; 2], Audit), bool>,
}

/// The server after a turn, and the effects of the turn.
pub(super) struct Transition {
    pub(super) server: Interned<Server>,
    pub(super) frames: Vec<Interned<Frame>>,
    pub(super) effects: Effects,
    /// The result of [`Server::has_lost_status`].
    pub(super) has_lost_status: bool,
}

impl Cache {
    pub(super) fn intern(&self, server: Server) -> Interned<Server> {
        self.servers.intern(server)
    }

    /// Returns the result of running `turn` on `server`. `after` is the time since the server's
    /// previous turn.
    pub(super) fn turn(
        &self,
        server: &Interned<Server>,
        turn: Turn,
        after: Duration,
        scope: &Scope,
    ) -> Arc<Transition> {
        memoize(&self.turns, (server.clone(), turn, after), |(_, turn, _)| {
            let mut server = Server::clone(server);
            let effects = server.turn(turn, scope, NOW + after);
            let frames = effects.frames.iter().map(|it| self.frames.intern(it.clone())).collect();
            let has_lost_status = *turn != Turn::Output && server.has_lost_status();
            Arc::new(Transition { server: self.intern(server), frames, effects, has_lost_status })
        })
    }

    pub(super) fn recovers(
        &self,
        servers: &[Interned<Server>; 2],
        audit: &Audit,
        scope: &Scope,
    ) -> bool {
        let key = (servers.clone(), audit.clone());
        memoize(&self.recoveries, key, |_| recovery::recovers(servers, audit, scope))
    }
}

fn memoize<K: Eq + Hash, V: Clone>(memo: &Memo<K, V>, key: K, compute: impl FnOnce(&K) -> V) -> V {
    memo.lock().unwrap().entry(key).or_insert_with_key(compute).clone()
}
