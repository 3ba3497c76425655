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

use crate::rival::Rival;

#[derive(Clone)]
pub struct Client(client::Grpc<Channel>);

impl Rival for Client {
    async fn serve(listener: TcpListener) -> Result<()> {
        let incoming = TcpIncoming::from(listener).with_nodelay(Some(true));
        Ok(Server::builder().serve_with_incoming(service_fn(handle), incoming).await?)
    }

    async fn connect(address: SocketAddr) -> Result<Self> {
        let endpoint = Endpoint::from_shared(format!("http://{address}"))?.tcp_nodelay(true);
        Ok(Self(client::Grpc::new(endpoint.connect().await?)))
    }

    async fn call(&mut self, request: Bytes) -> Result<Bytes> {
        self.0.ready().await?;
        let method = PathAndQuery::from_static("/Echo/Echo");
        let response = self.0.unary(Request::new(request), method, RawBytes).await?;
        Ok(response.into_inner())
    }
}

async fn handle(request: http::Request<Body>) -> Result<http::Response<Body>, Infallible> {
    Ok(server::Grpc::new(RawBytes).unary(service_fn(echo), request).await)
}

async fn echo(request: Request<Bytes>) -> Result<Response<Bytes>, Status> {
    Ok(Response::new(request.into_inner()))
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
