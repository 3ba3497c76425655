//! Sends the replies to one client.
//!
//! Many clients send a whole pipeline before they read a reply, so the replies wait in a queue
//! while a second thread encodes and sends them. A queued value shares its memory with the store,
//! but it counts in the budget, since the store may drop it.

use std::io::{self, BufWriter, ErrorKind, Write};
use std::mem;
use std::net::{Shutdown, TcpStream};
use std::thread::{self, Scope};
use std::time::{Duration, Instant};

use crossbeam_channel::{Receiver, Sender, unbounded};

use crate::budget::{Account, Reservation};
use crate::reply::Reply;
use crate::resp::Protocol;

/// Replies go to the sending thread when they reach this size, or when no further request is
/// waiting.
const BATCH_BYTES: usize = 32 << 10;

/// The memory that a batch takes in addition to its replies.
const BATCH_OVERHEAD_BYTES: usize = 256;

/// A client is disconnected if a piece of this size takes longer than a timeout.
const PIECE_BYTES: usize = 256 << 10;
const TIMEOUT: Duration = Duration::from_secs(60);
const TIMEOUT_WHILE_OTHERS_WAIT: Duration = Duration::from_secs(1);

/// How often a blocked write returns, so that the sending thread can check the timeouts.
const CHECK_INTERVAL: Duration = Duration::from_millis(250);

pub struct Output<'a> {
    account: &'a Account<'a>,
    /// The budget bounds this queue, since each batch holds a reservation.
    queue: Sender<ReplyBatch<'a>>,
    protocol: Protocol,
    /// The replies of the next batch, and their size.
    replies: Vec<Reply>,
    bytes: usize,
}

struct ReplyBatch<'a> {
    protocol: Protocol,
    replies: Vec<Reply>,
    _reservation: Reservation<'a>,
}

impl<'a> Output<'a> {
    /// Starts the sending thread. After the output is dropped, that thread sends the rest of the
    /// queue, and ends.
    pub fn start<'scope>(
        scope: &'scope Scope<'scope, '_>,
        stream: &'a TcpStream,
        account: &'a Account<'a>,
    ) -> io::Result<Self>
    where
        'a: 'scope,
    {
        stream.set_write_timeout(Some(CHECK_INTERVAL))?;
        let (queue, batches) = unbounded();
        thread::Builder::new().spawn_scoped(scope, move || {
            let mut writer = BufWriter::with_capacity(BATCH_BYTES, Socket { stream, account });
            if send_all(batches, &mut writer).is_err() {
                // This wakes the thread that reads. It fails only if the connection is already
                // closed.
                let _ = stream.shutdown(Shutdown::Both);
            }
        })?;
        Ok(Self { account, queue, protocol: Protocol::Resp2, replies: Vec::new(), bytes: 0 })
    }

    pub fn protocol(&self) -> Protocol {
        self.protocol
    }

    /// Changes the protocol for the replies that are not flushed yet, and for all later ones.
    pub fn set_protocol(&mut self, protocol: Protocol) {
        self.protocol = protocol;
    }

    pub fn push(&mut self, reply: Reply) {
        self.bytes += reply.size();
        self.replies.push(reply);
    }

    pub fn needs_flush(&self) -> bool {
        self.bytes >= BATCH_BYTES
    }

    /// Returns whether [`flush`](Self::flush) would return at once.
    pub fn has_capacity(&self) -> bool {
        self.account.has_capacity(self.bytes + BATCH_OVERHEAD_BYTES)
    }

    /// Passes the replies to the sending thread. Blocks until they fit into the budget.
    pub fn flush(&mut self) -> io::Result<()> {
        if self.replies.is_empty() {
            return Ok(());
        }
        let reservation = self.reserve(self.bytes + BATCH_OVERHEAD_BYTES);
        self.flush_with(reservation)
    }

    /// Reserves part of the budget for a reply that does not exist yet, and blocks until that is
    /// possible.
    pub fn reserve(&self, bytes: usize) -> Reservation<'a> {
        self.account.reserve(bytes)
    }

    /// Passes the replies to the sending thread, which drops the reservation after sending them.
    pub fn flush_with(&mut self, reservation: Reservation<'a>) -> io::Result<()> {
        let mut replies = mem::take(&mut self.replies);
        replies.shrink_to_fit();
        self.bytes = 0;
        let batch = ReplyBatch { protocol: self.protocol, replies, _reservation: reservation };
        self.queue.send(batch).map_err(|_| ErrorKind::BrokenPipe.into())
    }
}

/// Takes the receiver by value, so that an error frees the memory of all queued batches.
fn send_all(batches: Receiver<ReplyBatch>, writer: &mut impl Write) -> io::Result<()> {
    for batch in batches {
        for reply in &batch.replies {
            batch.protocol.encode(reply, writer)?;
        }
        writer.flush()?;
    }
    Ok(())
}

/// Fails if the client reads too slowly.
struct Socket<'a> {
    stream: &'a TcpStream,
    account: &'a Account<'a>,
}

impl Write for Socket<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let begun = Instant::now();
        let length = bytes.len().min(PIECE_BYTES);
        let mut written = 0;
        loop {
            match self.stream.write(&bytes[written..length]) {
                Ok(count) => written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
            if written == length {
                return Ok(length);
            }
            let timeout =
                if self.account.is_in_the_way() { TIMEOUT_WHILE_OTHERS_WAIT } else { TIMEOUT };
            if begun.elapsed() >= timeout {
                return Err(ErrorKind::TimedOut.into());
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
