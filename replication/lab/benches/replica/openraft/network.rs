//! Frames of postcard over TCP. Appends are pipelined, and connections are reused.

use std::io;

use futures_util::{Stream, StreamExt, stream};
use lab::servers::Servers;
use openraft::base::{BoxFuture, BoxStream};
use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Unreachable};
use openraft::network::{RPCOption, RaftNetworkFactory, RaftNetworkV2, stream_append_sequential};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, ConflictHint, SnapshotResponse, VoteRequest,
    VoteResponse,
};
use openraft::type_config::alias::{LogIdOf, SnapshotMetaOf, VoteOf};
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use tokio::io::{AsyncReadExt, AsyncWriteExt, BufReader};
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio::net::{TcpListener, TcpStream};

use super::machine::Snapshot;
use super::{Raft, Types};

type Rpc<T> = Result<T, RPCError<Types>>;

#[derive(Serialize, Deserialize)]
enum Request {
    Append(AppendEntriesRequest<Types>),
    Vote(VoteRequest<Types>),
    Snapshot(VoteOf<Types>, SnapshotMetaOf<Types>, u64),
    /// The rest of the connection carries only appends.
    Stream,
}

/// An [`AppendResult`] on the wire. openraft leaves its encoding to the network.
#[derive(Serialize, Deserialize)]
enum Appended {
    Matched(Option<LogIdOf<Types>>),
    Conflict { log_id: LogIdOf<Types>, hint: Option<Vec<LogIdOf<Types>>> },
    HigherVote(VoteOf<Types>),
}

impl From<AppendResult<Types>> for Appended {
    fn from(result: AppendResult<Types>) -> Self {
        match result {
            Ok(matched) => Self::Matched(matched),
            Err(AppendError::Conflict { log_id, hint }) => {
                Self::Conflict { log_id, hint: hint.map(|hint| hint.log_ids) }
            }
            Err(AppendError::HigherVote(vote)) => Self::HigherVote(vote),
        }
    }
}

impl From<Appended> for AppendResult<Types> {
    fn from(appended: Appended) -> Self {
        match appended {
            Appended::Matched(matched) => Ok(matched),
            Appended::Conflict { log_id, hint } => {
                Err(AppendError::Conflict { log_id, hint: hint.map(ConflictHint::new) })
            }
            Appended::HigherVote(vote) => Err(AppendError::HigherVote(vote)),
        }
    }
}

pub async fn listen(listener: TcpListener, raft: Raft) {
    loop {
        let (stream, _) = listener.accept().await.unwrap();
        tokio::spawn(answer(stream, raft.clone()));
    }
}

/// Serves a connection until it fails. The peer then connects again.
async fn answer(socket: TcpStream, raft: Raft) -> anyhow::Result<()> {
    let (mut reader, mut writer) = split(socket)?;
    loop {
        match reader.receive().await? {
            Request::Append(request) => {
                let result = raft.append_entries(request).await?;
                writer.send(Appended::from(result)).await?
            }
            Request::Vote(request) => writer.send(raft.vote(request).await?).await?,
            Request::Snapshot(vote, meta, snapshot) => {
                let snapshot = Snapshot { meta, snapshot };
                writer.send(raft.install_full_snapshot(vote, snapshot).await?).await?
            }
            Request::Stream => break,
        }
    }
    let requests =
        stream::unfold(reader, |mut reader| async { Some((reader.receive().await.ok()?, reader)) });
    let mut results = raft.stream_append(requests).boxed();
    while let Some(result) = results.next().await {
        writer.send(Appended::from(result?)).await?;
    }
    Ok(())
}

pub struct Network(pub Servers);

impl RaftNetworkFactory<Types> for Network {
    type Network = Peer;

    async fn new_client(&mut self, target: u64, _: &()) -> Peer {
        Peer { address: self.0.urls[&(target as u32)].clone(), idle: None }
    }
}

pub struct Peer {
    address: String,
    idle: Option<(Reader, Writer)>,
}

impl Peer {
    async fn connect(&mut self) -> io::Result<(Reader, Writer)> {
        match self.idle.take() {
            Some(connection) => Ok(connection),
            None => split(TcpStream::connect(&self.address).await?),
        }
    }

    async fn call<T: DeserializeOwned>(
        &mut self,
        request: Request,
    ) -> Result<T, Unreachable<Types>> {
        let (mut reader, mut writer) = self.connect().await.map_err(unreachable)?;
        writer.send(request).await.map_err(unreachable)?;
        let response = reader.receive().await.map_err(unreachable)?;
        self.idle = Some((reader, writer));
        Ok(response)
    }
}

fn unreachable(error: io::Error) -> Unreachable<Types> {
    Unreachable::new(&error)
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = u64;

    async fn append_entries(
        &mut self,
        request: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Rpc<AppendResult<Types>> {
        let appended: Appended = self.call(Request::Append(request)).await?;
        Ok(appended.into())
    }

    fn stream_append<'s, S>(
        &'s mut self,
        mut input: S,
        option: RPCOption,
    ) -> BoxFuture<'s, Rpc<BoxStream<'s, Rpc<AppendResult<Types>>>>>
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        // A heartbeat is a stream of one request. It must not cost a connection.
        let (_, max_requests) = input.size_hint();
        if max_requests == Some(1) {
            return stream_append_sequential(self, input, option);
        }
        Box::pin(async move {
            let (reader, mut writer) = self.connect().await.map_err(unreachable)?;
            writer.send(Request::Stream).await.map_err(unreachable)?;
            // The set aborts the task when openraft drops the stream.
            let mut task = tokio::task::JoinSet::new();
            let (sent, expected) = tokio::sync::mpsc::unbounded_channel();
            task.spawn(async move {
                while let Some(request) = input.next().await {
                    if sent.send(()).is_err() || writer.send(request).await.is_err() {
                        break;
                    }
                }
            });
            let results = stream::unfold((reader, expected, task), |mut state| async move {
                let (reader, expected, _task) = &mut state;
                expected.recv().await?;
                let result = match reader.receive::<Appended>().await {
                    Ok(appended) => Ok(appended.into()),
                    Err(error) => Err(unreachable(error).into()),
                };
                Some((result, state))
            });
            Ok(Box::pin(results) as BoxStream<'s, _>)
        })
    }

    async fn vote(
        &mut self,
        request: VoteRequest<Types>,
        _: RPCOption,
    ) -> Rpc<VoteResponse<Types>> {
        Ok(self.call(Request::Vote(request)).await?)
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: Snapshot,
        _: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        Ok(self.call(Request::Snapshot(vote, snapshot.meta, snapshot.snapshot)).await?)
    }
}

struct Reader {
    socket: BufReader<OwnedReadHalf>,
    buffer: Vec<u8>,
}

struct Writer {
    socket: OwnedWriteHalf,
    buffer: Vec<u8>,
}

fn split(socket: TcpStream) -> io::Result<(Reader, Writer)> {
    socket.set_nodelay(true)?;
    let (reader, writer) = socket.into_split();
    let reader = Reader { socket: BufReader::with_capacity(64 << 10, reader), buffer: Vec::new() };
    Ok((reader, Writer { socket: writer, buffer: Vec::new() }))
}

impl Reader {
    async fn receive<T: DeserializeOwned>(&mut self) -> io::Result<T> {
        let length = self.socket.read_u32_le().await? as usize;
        self.buffer.resize(length.max(self.buffer.len()), 0);
        self.socket.read_exact(&mut self.buffer[..length]).await?;
        postcard::from_bytes(&self.buffer[..length]).map_err(io::Error::other)
    }
}

impl Writer {
    async fn send(&mut self, value: impl Serialize) -> io::Result<()> {
        self.buffer.resize(4, 0);
        postcard::to_extend(&value, &mut self.buffer).map_err(io::Error::other)?;
        let length = self.buffer.len() as u32 - 4;
        self.buffer[..4].copy_from_slice(&length.to_le_bytes());
        self.socket.write_all(&self.buffer).await
    }
}
