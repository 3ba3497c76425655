//! Reports each finished job to a webhook, in order and at least once.

use std::error::Error;
use std::time::Duration;

use raft_service::Worker;
use raft_service::raft_replica::EventId;
use ureq::Agent;
use ureq::http::Uri;

use super::api::{Change, Command};
use super::queues::Queues;

const TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// Accepts only plain HTTP. For HTTPS, enable the feature `rustls` of `ureq`, which would otherwise
/// panic on each leader.
pub fn parse_url(text: &str) -> Result<Uri, &'static str> {
    match text.parse::<Uri>() {
        Ok(url) if url.scheme_str() == Some("http") => Ok(url),
        _ => Err("this example needs a url such as http://localhost:9000/done"),
    }
}

pub fn deliver(worker: &Worker<Queues>, url: &Uri) {
    let config = Agent::config_builder().timeout_global(Some(TIMEOUT)).max_redirects(0);
    let agent = config.build().new_agent();
    let oldest =
        |queues: &Queues| queues.outbox.iter().next().map(|(id, change)| (id, change.clone()));

    while let Some((id, change)) = worker.wait_as_leader(oldest) {
        match notify(&agent, url, id, &change) {
            Ok(()) => acknowledge(worker, id),
            Err(error) => {
                tracing::warn!("the notification {id} will be sent again: {error}");
                worker.pause(RETRY_PAUSE);
            }
        }
    }
}

/// All teams share one outbox, so the id alone is a unique key.
fn notify(agent: &Agent, url: &Uri, id: EventId, change: &Change) -> Result<(), Box<dyn Error>> {
    let request =
        agent.post(url).content_type("application/json").header("Idempotency-Key", id.to_string());
    let status = request.send(serde_json::to_string(change)?)?.status();
    if !status.is_success() {
        return Err(format!("the webhook responded with {status}").into());
    }
    Ok(())
}

/// If the server stops before this succeeds, the next leader repeats the notification with the same
/// key.
fn acknowledge(worker: &Worker<Queues>, id: EventId) {
    while let Err(error) = worker.replica().propose(&Command::Notified { through: id }) {
        tracing::warn!("cannot acknowledge the notification {id}: {error}");
        if worker.is_stopping() {
            return;
        }
        worker.pause(RETRY_PAUSE);
    }
}
