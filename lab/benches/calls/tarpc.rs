//! tarpc, with bincode over TCP.

use std::net::SocketAddr;

use anyhow::Result;
use bytes::Bytes;
use futures::StreamExt;
use tarpc::context::{self, Context};
use tarpc::serde_transport::Transport;
use tarpc::server::Channel;
use tarpc::tokio_serde::formats::Bincode;
use tarpc::{client, server};
use tokio::net::{TcpListener, TcpStream};

use crate::payload::Payload;
use crate::rival::Rival;

/// The capacity of tarpc's queues. The default of 100 would make some of 256 callers wait.
const QUEUE_CAPACITY: usize = 1_000;

#[tarpc::service]
pub trait Echo {
    async fn echo(request: Bytes) -> Bytes;
}

#[derive(Clone)]
struct Service(Payload);

impl Echo for Service {
    async fn echo(self, _: Context, request: Bytes) -> Bytes {
        self.0.respond(request)
    }
}

impl Rival for EchoClient {
    async fn serve(listener: TcpListener, payload: Payload) -> Result<()> {
        let (socket, _) = listener.accept().await?;
        socket.set_nodelay(true)?;
        let config = server::Config { pending_response_buffer: QUEUE_CAPACITY };
        let channel = config.channel(Transport::from((socket, Bincode::default())));
        // The handlers run within this task, which saves a new task for each request.
        channel
            .execute(Service(payload).serve())
            .for_each_concurrent(None, |handler| handler)
            .await;
        Ok(())
    }

    async fn connect(address: SocketAddr) -> Result<Self> {
        let socket = TcpStream::connect(address).await?;
        socket.set_nodelay(true)?;
        let mut config = client::Config::default();
        config.pending_request_buffer = QUEUE_CAPACITY;
        Ok(Self::new(config, Transport::from((socket, Bincode::default()))).spawn())
    }

    async fn call(&mut self, request: Bytes) -> Result<Bytes> {
        Ok(self.echo(context::current(), request).await?)
    }
}
