use std::sync::Arc;
use std::time::Duration;

use raft_service::axum::extract::DefaultBodyLimit;
use raft_service::axum::http::{HeaderMap, StatusCode};
use raft_service::axum::{Router, body::Bytes, routing::post};
use raft_service::{Server, Service, raft_replica::Replica};
use subtle::ConstantTimeEq;

use super::state::{Command, Shop};

#[derive(serde::Deserialize)]
struct Event {
    id: String,
    item: String,
}

pub fn route(server: &Server<Shop>, secret: &str) -> Router {
    let replica = Arc::clone(server.replica());
    let secret = secret.to_owned();
    let handler = move |headers: HeaderMap, body: Bytes| async move {
        let given = headers.get("webhook-secret").ok_or(StatusCode::UNAUTHORIZED)?;
        if given.as_bytes().ct_ne(secret.as_bytes()).into() {
            return Err(StatusCode::UNAUTHORIZED);
        }
        receive(&replica, &body).await
    };
    Router::new().route("/webhook", post(handler).layer(DefaultBodyLimit::max(16 << 10)))
}

async fn receive(replica: &Replica<Shop>, body: &[u8]) -> Result<(), StatusCode> {
    let event: Event = serde_json::from_slice(body).map_err(|_| StatusCode::BAD_REQUEST)?;
    let command = Command::Forwarded { event: event.id, item: event.item };
    Shop::check(&command).map_err(|_| StatusCode::BAD_REQUEST)?;
    let pending = replica.submit(&command).map_err(|_| StatusCode::SERVICE_UNAVAILABLE)?;
    match tokio::time::timeout(Duration::from_secs(5), pending).await {
        Ok(Ok(Ok(()))) => Ok(()),
        // A timeout, a failure or a refusal. The sender will try again.
        _ => Err(StatusCode::SERVICE_UNAVAILABLE),
    }
}
