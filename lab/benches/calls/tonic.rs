//! tonic, without Protocol Buffers and without a router: like `ask`, it only carries bytes.

use std::convert::Infallible;
use std::net::SocketAddr;

use anyhow::Result;
use bytes::{Buf, BufMut, Bytes};
use tokio::net::TcpListener;
use tonic::body::Body;
use tonic::codec::{Codec, DecodeBuf, Decoder, EncodeBuf, Encoder};
use tonic::codegen::http::{self, uri::PathAndQuery};
use tonic::transport::server::TcpIncoming;
use tonic::transport::{Channel, Endpoint, Server};
use tonic::{Request, Response, Status, client, server};
use tower::service_fn;

use crate::payload::Payload;
use crate::rival::Rival;

/// The windows of HTTP/2, in bytes. With the defaults, large calls would wait for flow control.
const WINDOW: u32 = 64 << 20;

/// The largest frame of HTTP/2, in bytes. The default of 16 KiB would split large calls.
const MAX_FRAME: u32 = 2 << 20;

#[derive(Clone)]
pub struct Client(client::Grpc<Channel>);

impl Rival for Client {
    async fn serve(listener: TcpListener, payload: Payload) -> Result<()> {
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        let server = Server::builder()
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .max_frame_size(MAX_FRAME);
        let service = service_fn(move |request| handle(request, payload));
        Ok(server.serve_with_incoming(service, incoming).await?)
    }

    async fn connect(address: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?
            .tcp_nodelay(true)
            .initial_stream_window_size(WINDOW)
            .initial_connection_window_size(WINDOW)
            .max_frame_size(MAX_FRAME);
        Ok(Self(client::Grpc::new(endpoint.connect().await?)))
    }

    async fn call(&mut self, request: Bytes) -> Result<Bytes> {
        self.0.ready().await?;
        let method = PathAndQuery::from_static("/Echo/Echo");
        let response = self.0.unary(Request::new(request), method, RawBytes).await?;
        Ok(response.into_inner())
    }
}

async fn handle(
    request: http::Request<Body>,
    payload: Payload,
) -> Result<http::Response<Body>, Infallible> {
    let echo = service_fn(|request: Request<Bytes>| async move {
        Ok(Response::new(payload.respond(request.into_inner())))
    });
    Ok(server::Grpc::new(RawBytes).unary(echo, request).await)
}

/// A codec that passes bytes on unchanged.
struct RawBytes;

impl Codec for RawBytes {
    type Encode = Bytes;
    type Decode = Bytes;
    type Encoder = Self;
    type Decoder = Self;

    fn encoder(&mut self) -> Self {
        Self
    }

    fn decoder(&mut self) -> Self {
        Self
    }
}

impl Encoder for RawBytes {
    type Item = Bytes;
    type Error = Status;

    fn encode(&mut self, message: Bytes, buffer: &mut EncodeBuf<'_>) -> Result<(), Status> {
        buffer.put_slice(&message);
        Ok(())
    }
}

impl Decoder for RawBytes {
    type Item = Bytes;
    type Error = Status;

    fn decode(&mut self, buffer: &mut DecodeBuf<'_>) -> Result<Option<Bytes>, Status> {
        Ok(Some(buffer.copy_to_bytes(buffer.remaining())))
    }
}
