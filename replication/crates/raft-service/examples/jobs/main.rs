//! A job queue for several teams, with delays, leases, a webhook, an audit feed and a live web
//! page.
//!
//! ```sh
//! cargo run -p raft-service --example jobs -- --local 3    # then open http://localhost:8081
//! ```
//!
//! | file | content |
//! |---|---|
//! | `api.rs` | the commands, the queries and their results |
//! | `queues.rs` | the state, its rules, and who may do what |
//! | `webhook.rs` | the worker that reports finished jobs |
//! | `page.html` | the web page, which can also play a worker |
//!
//! With `--local`, anyone may act as any team. In production, name each token after its team, and
//! add an `auditor`. If the webhook keeps refusing a notification, the log shows its id. A token
//! with the name `operator` can then skip it with the command `{"Notified": {"through": "ID"}}`.

mod api;
mod queues;
#[cfg(test)]
mod tests;
mod webhook;

use std::process::ExitCode;

use raft_service::axum::Router;
use raft_service::axum::http::header::CONTENT_TYPE;
use raft_service::axum::response::Html;
use raft_service::axum::routing::get;
use raft_service::{Program, Server, clap};

use self::queues::Queues;

#[derive(clap::Args)]
struct Options {
    /// The http:// url that gets a POST for each finished job. Without it, these notifications wait
    /// in the outbox
    #[arg(long, value_name = "URL", value_parser = webhook::parse_url)]
    webhook: Option<ureq::http::Uri>,
}

fn main() -> ExitCode {
    Program::run_with_options(|options: Options| {
        let mut program = Program::new(Queues::default).routes(page).openapi("jobs", "1");
        if let Some(url) = options.webhook {
            program = program.worker("webhook", move |worker| webhook::deliver(worker, &url));
        }
        Ok(program)
    })
}

fn page(server: &Server<Queues>) -> Router {
    let script = [(CONTENT_TYPE, "text/javascript")];
    let urls = serde_json::json!(server.public_urls());
    Router::new()
        .route("/", get(Html(include_str!("page.html"))))
        .route(
            "/raft-service-client.mjs",
            get((script.clone(), include_str!("../../../../clients/raft-service-client.mjs"))),
        )
        .route("/servers.mjs", get((script, format!("export default {urls};"))))
}
