//! Runs the turns of threads, and remembers their effects. A turn depends only on the state of its
//! server and on its input. Most states differ in the other server or in the network, so most turns
//! are already known.

use std::collections::HashMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::link::frame::Frame;
use crate::model::interned::{Interned, Pool};
use crate::model::server::{Outcome, Server, Settings};
use crate::transport::memory::Sent;

/// All turns that were run.
#[derive(Debug)]
pub(super) struct Turns {
    settings: Settings,
    servers: Pool<Server>,
    frames: Pool<Frame>,
    transition: Mutex<Known>,
}

/// The effects of each turn, by the state of the server and the turn.
type Known = HashMap<(Interned<Server>, Turn), Arc<Transition>>;

/// One turn of a thread, with the time since its last turn.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) enum Turn {
    Output(Duration),
    /// With the frame that arrives, if there is one.
    Input(Duration, Option<Interned<Frame>>),
}

/// The server after a turn, and the effects of the turn.
#[derive(Debug)]
pub(super) struct Transition {
    pub(super) server: Interned<Server>,
    pub(super) frames: Vec<Interned<Frame>>,
    pub(super) outcome: Outcome,
    /// Whether the output thread will not learn something that the input thread knows.
    pub(super) withheld: bool,
}

impl Turns {
    pub(super) fn new(settings: Settings) -> Self {
        let (servers, frames, transition) = Default::default();
        Self { settings, servers, frames, transition }
    }

    pub(super) fn intern(&self, server: Server) -> Interned<Server> {
        self.servers.intern(server)
    }

    pub(super) fn make(&self, server: &Interned<Server>, turn: Turn) -> Arc<Transition> {
        let mut transition = self.transition.lock().unwrap();
        let entry = transition.entry((server.clone(), turn));
        Arc::clone(entry.or_insert_with_key(|(server, turn)| Arc::new(self.run(server, turn))))
    }

    fn run(&self, server: &Server, turn: &Turn) -> Transition {
        let mut server = server.clone();
        let outcome = server.turn(turn, self.settings);
        let frames = outcome.sent.iter().filter_map(|sent| match sent {
            Sent::Frame(frame) => Some(self.frames.intern(frame.clone())),
            Sent::Connect => None,
        });
        let (frames, withheld) = (frames.collect(), server.withholds_news());
        Transition { server: self.intern(server), frames, outcome, withheld }
    }

    /// How many turns were run.
    pub(super) fn count(&self) -> usize {
        self.transition.lock().unwrap().len()
    }
}
