//! Runs an async library on tokio.

use std::net::{Ipv4Addr, SocketAddr};

use anyhow::Result;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use tokio::net::TcpListener;
use tokio::runtime::{Builder, Runtime};

use crate::load::{Load, Tally};
use crate::payload::Payload;

/// The client of a library. Its clones share one connection.
pub trait Rival: Clone + Send + Sync + 'static {
    /// Returns each request as its response.
    fn serve(listener: TcpListener, payload: Payload) -> impl Future<Output = Result<()>> + Send;

    async fn connect(address: SocketAddr) -> Result<Self>;

    fn call(&mut self, request: Bytes) -> impl Future<Output = Result<Bytes>> + Send;
}

#[derive(Clone, Copy, Serialize, Deserialize)]
pub enum Callers {
    /// Each caller is a thread that blocks, as with `ask`.
    Threads,
    /// Each caller is a task on the client's runtime, so a response wakes no other thread.
    Tasks,
}

/// Returns the calls per second.
pub fn measure<R: Rival>(callers: Callers, load: Load) -> Result<f64> {
    let service_runtime = runtime()?;
    let listener = service_runtime.block_on(TcpListener::bind((Ipv4Addr::LOCALHOST, 0)))?;
    let address = listener.local_addr()?;
    service_runtime
        .spawn(async move { R::serve(listener, load.payload).await.expect("the service runs") });

    let client_runtime = runtime()?;
    let client = client_runtime.block_on(R::connect(address))?;
    match callers {
        Callers::Threads => load.run_on_threads(|tally| {
            client_runtime.block_on(keep_calling(client.clone(), load.payload, tally))
        }),
        Callers::Tasks => client_runtime.block_on(run_as_tasks(&client, load)),
    }
}

fn runtime() -> Result<Runtime> {
    Ok(Builder::new_multi_thread().worker_threads(1).enable_all().build()?)
}

async fn run_as_tasks(client: &impl Rival, load: Load) -> Result<f64> {
    let spawn = |tally| tokio::spawn(keep_calling(client.clone(), load.payload, tally));
    let tasks: Vec<_> = load.begin().into_iter().map(spawn).collect();
    let mut calls = 0;
    for task in tasks {
        calls += task.await??;
    }
    Ok(load.per_second(calls))
}

async fn keep_calling(mut client: impl Rival, payload: Payload, mut tally: Tally) -> Result<u32> {
    loop {
        let response = client.call(payload.request()?).await?;
        payload.check(&response)?;
        if let Some(calls) = tally.record() {
            return Ok(calls);
        }
    }
}
