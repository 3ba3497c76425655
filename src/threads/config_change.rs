//! A change of the cluster at run time.

use std::sync::Arc;

use crossbeam_channel::Sender;

use crate::id::Pid;
use crate::key::Keyring;
use crate::threads::input::peer_receiver::PeerReceiver;
use crate::threads::output::peer_sender::PeerSender;
use crate::transport::FrameSender;

/// A change of the configuration at run time.
///
/// The output thread applies its part first, and then passes the change to the input thread. This
/// order ensures that the output thread already knows a new peer by the time the input thread sends
/// feedback about that peer.
pub(crate) struct ConfigChange {
    pub(crate) removed: Vec<Pid>,
    /// The output thread's state for each added peer.
    pub(crate) senders: Vec<PeerSender>,
    /// The input thread's state for each added peer.
    pub(crate) receivers: Vec<PeerReceiver>,
    /// New connections to peers whose url changed.
    pub(crate) rerouted: Vec<(Pid, Box<dyn FrameSender>)>,
    /// The TLS keys to use from now on. `None` if the cluster has no TLS, or if the configuration
    /// is unchanged.
    pub(crate) keys: Option<Arc<Keyring>>,
    /// Tells the caller of `reconfigure` that both threads have applied the change.
    pub(crate) done: Sender<()>,
}
