//! Raw libzmq: a socket for each peer, a loop that sends, and a bound socket that receives. There
//! are no channels, batches or guarantees.

use super::traffic::flood;
use super::{Contender, Layout, Receipt, Receive, Result, Station, Stations, Transmit};

/// How many messages libzmq queues for each connection, at either end. This is more than its
/// default of 1,000, so that sending blocks less often.
const HIGH_WATER: i32 = 10_000;

/// How many bits of a message's stamp hold its number. The bits above hold the index of the sender.
const NUMBER_BITS: u32 = 48;

/// Servers with raw libzmq sockets, by socket type. Only senders connect to the others.
#[derive(Clone, Copy, Debug)]
pub enum Raw {
    /// DEALER to DEALER.
    Dealers,
    /// PUSH to PULL.
    PushPull,
}

/// One socket for each peer.
pub struct Outlets {
    place: usize,
    sockets: Vec<zmq::Socket>,
    message: Vec<u8>,
}

/// The socket that receives all messages.
pub struct Inlet {
    socket: zmq::Socket,
    message: zmq::Message,
}

impl Raw {
    fn sending(self) -> zmq::SocketType {
        match self {
            Self::Dealers => zmq::DEALER,
            Self::PushPull => zmq::PUSH,
        }
    }

    fn receiving(self) -> zmq::SocketType {
        match self {
            Self::Dealers => zmq::DEALER,
            Self::PushPull => zmq::PULL,
        }
    }
}

impl Contender for Raw {
    type Transmitter = Outlets;
    type Receiver = Inlet;

    fn connect(&self, layout: &Layout) -> Result<Stations<Self>> {
        let contexts: Vec<_> = (0..layout.servers).map(|_| zmq::Context::new()).collect();
        let inlets = contexts.iter().map(|context| Inlet::bind(context, self.receiving()));
        let inlets = inlets.collect::<Result<Vec<_>>>()?;
        let urls = inlets.iter().map(Inlet::url).collect::<Result<Vec<_>>>()?;
        let mut stations = Vec::new();
        for (place, (receiver, context)) in inlets.into_iter().zip(&contexts).enumerate() {
            let mut transmitter =
                Outlets { place, sockets: Vec::new(), message: vec![7; layout.size] };
            if place < layout.senders {
                let peers = (0..).zip(&urls).filter(|(peer, _)| *peer != place);
                for (_, url) in peers {
                    transmitter.sockets.push(connect(context, self.sending(), url)?);
                }
            }
            stations.push(Station { transmitter, receiver });
        }
        flood(&mut stations, layout, 1);
        Ok(stations)
    }
}

impl Inlet {
    fn bind(context: &zmq::Context, kind: zmq::SocketType) -> Result<Self> {
        let socket = context.socket(kind)?;
        socket.set_rcvhwm(HIGH_WATER)?;
        socket.bind("tcp://127.0.0.1:*")?;
        Ok(Self { socket, message: zmq::Message::new() })
    }

    fn url(&self) -> Result<String> {
        self.socket.get_last_endpoint()?.map_err(|_| "the endpoint is not text".into())
    }
}

/// Connects a new socket to this url.
fn connect(context: &zmq::Context, kind: zmq::SocketType, url: &str) -> Result<zmq::Socket> {
    let socket = context.socket(kind)?;
    socket.set_sndhwm(HIGH_WATER)?;
    socket.connect(url)?;
    Ok(socket)
}

impl Outlets {
    /// Sends the first `bytes` bytes of the message to all peers.
    pub fn transmit_part(&mut self, number: u64, bytes: usize) -> Result<()> {
        stamp(&mut self.message, self.place, number);
        for socket in &self.sockets {
            socket.send(&self.message[..bytes], 0)?;
        }
        Ok(())
    }
}

impl Transmit for Outlets {
    fn transmit(&mut self, number: u64) -> Result<()> {
        self.transmit_part(number, self.message.len())
    }

    fn transmit_to_first(&mut self, number: u64) -> Result<()> {
        stamp(&mut self.message, self.place, number);
        let first = self.sockets.first().ok_or("there is no peer")?;
        Ok(first.send(&self.message[..], 0)?)
    }
}

impl Receive for Inlet {
    fn receive(&mut self) -> Result<Receipt> {
        self.socket.recv(&mut self.message, 0)?;
        read(&self.message)
    }
}

/// One end of a connection between two DEALER sockets. It carries messages in both directions.
pub struct Pair {
    place: usize,
    socket: zmq::Socket,
    outgoing: Vec<u8>,
    incoming: zmq::Message,
}

impl Pair {
    /// Connects both ends. Each has its own context, as in separate processes.
    pub fn connect(size: usize) -> Result<(Self, Self)> {
        let inlet = Inlet::bind(&zmq::Context::new(), zmq::DEALER)?;
        let far = connect(&zmq::Context::new(), zmq::DEALER, &inlet.url()?)?;
        let end = |place, socket| {
            let (outgoing, incoming) = (vec![7; size], zmq::Message::new());
            Self { place, socket, outgoing, incoming }
        };
        Ok((end(0, inlet.socket), end(1, far)))
    }
}

impl Transmit for Pair {
    fn transmit(&mut self, number: u64) -> Result<()> {
        stamp(&mut self.outgoing, self.place, number);
        Ok(self.socket.send(&self.outgoing[..], 0)?)
    }
}

impl Receive for Pair {
    fn receive(&mut self) -> Result<Receipt> {
        self.socket.recv(&mut self.incoming, 0)?;
        read(&self.incoming)
    }
}

/// Writes the index of the sender and the number into the message.
pub fn stamp(message: &mut [u8], place: usize, number: u64) {
    let stamp = (place as u64) << NUMBER_BITS | number;
    message[..8].copy_from_slice(&stamp.to_le_bytes());
}

/// Returns the stamp and the length of a message.
pub fn read(message: &[u8]) -> Result<Receipt> {
    let stamp = message.first_chunk().ok_or("a message is too short for its stamp")?;
    let stamp = u64::from_le_bytes(*stamp);
    let from = usize::try_from(stamp >> NUMBER_BITS)?;
    Ok(Receipt { from, number: stamp & ((1 << NUMBER_BITS) - 1), length: message.len() })
}
