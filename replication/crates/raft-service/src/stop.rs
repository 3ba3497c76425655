//! A flag that tells any number of tasks that the server is stopping.

use tokio::sync::watch;

/// A stop request that tasks can check or wait for. A request made through one clone is visible to
/// all clones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Stop(watch::Sender<bool>);

impl Stop {
    pub(crate) fn request(&self) {
        self.0.send_replace(true);
    }

    pub(crate) fn is_requested(&self) -> bool {
        *self.0.borrow()
    }

    pub(crate) async fn requested(&self) {
        // `wait_for` fails only if all senders have been dropped, which cannot happen because
        // `self` holds one.
        let _ = self.0.subscribe().wait_for(|&is_requested| is_requested).await;
    }
}
