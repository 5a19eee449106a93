//! Simulated TCP: ordered byte streams whose packets can be delayed or blocked in one direction.
//!
//! Blocked packets are delivered when the path is open again. A sender that gets nothing through
//! for `HOST_TIMEOUT` drops the connection, as the kernel does for production's sockets.
//! Its peer is not told, and finds out with its next packet or keepalive probe.

use std::{
    collections::{BTreeMap, VecDeque},
    future::poll_fn,
    io,
    net::SocketAddr,
    pin::Pin,
    task::{Context, Poll, Waker},
    time::Duration,
};

use bytes::{Buf, Bytes};
use cortex_shard_api::ShardId;
use cortex_shard_rpc::network::{ByteStream, Incoming};
use futures::{FutureExt, StreamExt, channel::mpsc, future::BoxFuture};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

use super::{
    clock,
    process::{self, Process},
    random,
};

/// The `TCP_USER_TIMEOUT` of production's sockets.
const HOST_TIMEOUT: Duration = Duration::from_secs(6);

/// The keepalive interval of production's sockets.
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

/// One packet in so many is delayed, by so many milliseconds.
const DELAYED_ONE_IN: u64 = 40;
const DELAY: std::ops::Range<u64> = 5..80;

/// A handshake is among the first packets of its connection.
const HANDSHAKE_PACKETS: usize = 8;

#[derive(Default)]
pub(super) struct Network {
    /// The two sockets of a connection are neighbors: the peer of `id` is `id ^ 1`.
    sockets: Vec<Socket>,
    /// Sockets that have packets in flight.
    sending: Vec<usize>,
    /// Sockets whose peer has vanished, each with the time of its next keepalive probe.
    half_open: VecDeque<(Duration, usize)>,
    /// The accept queue of each process.
    listeners: BTreeMap<usize, mpsc::UnboundedSender<usize>>,
    /// Until when packets from one process to another are blocked.
    blocked: BTreeMap<(usize, usize), Duration>,
    /// Until when the Raft connections of a data shard are blocked at a process.
    blocked_raft: BTreeMap<(ShardId, usize), Duration>,
    /// If set, packets have no random delays. Those from or to these processes take this long.
    latency: Option<(Vec<usize>, Duration)>,
}

struct Socket {
    process: &'static Process,
    state: State,
    /// Packets in flight, each with the time at which it is due.
    outgoing: VecDeque<(Duration, Packet)>,
    n_sent: usize,
    /// Set on the client's socket of a connection between two replicas.
    raft_shard: Option<ShardId>,
    received: VecDeque<Bytes>,
    has_received_fin: bool,
    reader: Option<Waker>,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum State {
    /// The server's side before the SYN has arrived.
    Unborn,
    Connecting,
    Open,
    Closed,
}

enum Packet {
    Syn,
    SynAck,
    Data(Bytes),
    Probe,
    Fin,
}

fn with_network<T>(work: impl FnOnce(&mut Network) -> T) -> T {
    work(&mut super::get().network.borrow_mut())
}

/// Blocks all packets from one process to another for some time.
pub fn block(from: &Process, to: &Process, time: Duration) {
    with_network(|network| network.blocked.insert((from.index, to.index), clock::now() + time));
}

/// Blocks the connections between a process and the other replicas of one data shard, in both
/// directions. Its other shards and its clients are not affected.
pub fn block_raft(process: &Process, shard: ShardId, time: Duration) {
    let until = clock::now() + time;
    with_network(|network| network.blocked_raft.insert((shard, process.index), until));
}

/// Returns the shard of a handshake that a replica sends to another replica. In its `Hello`, the
/// shard's ID is followed by the length of the caller's name and that name, such as "node 2".
fn raft_handshake(bytes: &[u8]) -> Option<ShardId> {
    let found = bytes.windows(7).find(|window| window.ends_with(b"node "))?;
    Some(ShardId(found[0].into()))
}

/// Gives all packets from or to some processes one delay, and the others none.
pub fn set_latency(processes: &[&Process], time: Duration) {
    let indexes = processes.iter().map(|it| it.index).collect();
    with_network(|network| network.latency = Some((indexes, time)));
}

/// Opens all paths.
pub fn heal() {
    with_network(|network| {
        network.blocked.clear();
        network.blocked_raft.clear();
    });
}

impl Socket {
    fn new(process: &'static Process, state: State) -> Socket {
        Socket {
            process,
            state,
            outgoing: VecDeque::new(),
            n_sent: 0,
            raft_shard: None,
            received: VecDeque::new(),
            has_received_fin: false,
            reader: None,
        }
    }

    fn wake(&mut self) {
        if let Some(reader) = self.reader.take() {
            reader.wake();
        }
    }

    fn reset(&mut self) {
        self.state = State::Closed;
        self.outgoing.clear();
        self.wake();
    }
}

impl Network {
    fn send(&mut self, id: usize, packet: Packet) {
        let ends = [id, id ^ 1].map(|it| self.sockets[it].process.index);
        let socket = &mut self.sockets[id];
        socket.n_sent += 1;
        if let Packet::Data(bytes) = &packet
            && socket.n_sent <= HANDSHAKE_PACKETS
        {
            socket.raft_shard = socket.raft_shard.or_else(|| raft_handshake(bytes));
        }
        let delay = match &self.latency {
            Some((slow, time)) if ends.iter().any(|it| slow.contains(it)) => *time,
            None if random::one_in(DELAYED_ONE_IN) => random::millis(DELAY),
            _ => Duration::ZERO,
        };
        socket.outgoing.push_back((clock::now() + delay, packet));
        if !self.sending.contains(&id) {
            self.sending.push(id);
        }
    }

    /// Delivers the packets that are due. Returns whether there were any.
    pub fn deliver(&mut self) -> bool {
        let (now, mut has_delivered) = (clock::now(), false);
        while let Some((_, id)) = self.half_open.pop_front_if(|(due, _)| *due <= now) {
            if self.sockets[id].state == State::Open {
                self.send(id, Packet::Probe);
            }
        }
        for id in self.sending.clone() {
            let (from, to) = (self.sockets[id].process, self.sockets[id ^ 1].process);
            let shard = self.sockets[id & !1].raft_shard;
            let raft = [from, to].map(|end| self.blocked_raft.get(&(shard?, end.index)));
            let path = self.blocked.get(&(from.index, to.index));
            let is_blocked = raft.into_iter().chain([path]).flatten().any(|until| *until > now);
            if is_blocked || !to.has_power() {
                let oldest = self.sockets[id].outgoing.front();
                if oldest.is_some_and(|(due, _)| *due + HOST_TIMEOUT < now) {
                    self.vanish(id);
                }
                continue;
            }
            while self.sockets[id].outgoing.front().is_some_and(|(due, _)| *due <= now)
                && let Some((_, packet)) = self.sockets[id].outgoing.pop_front()
            {
                self.receive(id ^ 1, packet);
                has_delivered = true;
            }
        }
        self.sending.retain(|id| !self.sockets[*id].outgoing.is_empty());
        has_delivered
    }

    fn receive(&mut self, id: usize, packet: Packet) {
        let socket = &mut self.sockets[id];
        socket.wake();
        let listener = self.listeners.get(&socket.process.index);
        match (packet, socket.state) {
            (Packet::Syn, _) if listener.is_some_and(|it| it.unbounded_send(id).is_ok()) => {
                socket.state = State::Open;
                self.send(id, Packet::SynAck);
            }
            (Packet::SynAck, State::Connecting) => socket.state = State::Open,
            (Packet::Data(bytes), State::Open) => socket.received.push_back(bytes),
            (Packet::Fin, _) => socket.has_received_fin = true,
            // The reset follows the data that the closed socket has still in flight.
            _ if !socket.outgoing.is_empty() => {}
            _ => self.sockets[id ^ 1].reset(),
        }
    }

    /// Drops a socket without a packet to its peer.
    fn vanish(&mut self, id: usize) {
        self.sockets[id].reset();
        self.half_open.push_back((clock::now() + PROBE_INTERVAL, id ^ 1));
    }

    fn close(&mut self, id: usize) {
        let state = std::mem::replace(&mut self.sockets[id].state, State::Closed);
        if state != State::Closed {
            self.send(id, Packet::Fin);
        }
    }

    /// Closes the port and the sockets of a process that has ended.
    pub fn close_all(&mut self, process: &Process, has_power: bool) {
        self.listeners.remove(&process.index);
        for id in 0..self.sockets.len() {
            let socket = &self.sockets[id];
            if socket.process.index != process.index || socket.state == State::Unborn {
                continue;
            }
            if has_power { self.close(id) } else { self.vanish(id) }
        }
    }
}

/// The sockets API of the running process.
pub(super) struct Sockets;

impl cortex_shard_rpc::network::Network for Sockets {
    fn connect(&self, address: &str) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let refused = || io::Error::from(io::ErrorKind::ConnectionRefused);
        let (client, address) = (process::running(), address.parse::<SocketAddr>().ok());
        let server = process::all().iter().find(|server| Some(server.address()) == address);
        let Some(server) = server.filter(|_| client.is_up()) else {
            return std::future::ready(Err(refused())).boxed();
        };
        let stream = with_network(|network| {
            let id = network.sockets.len();
            network.sockets.push(Socket::new(client, State::Connecting));
            network.sockets.push(Socket::new(server, State::Unborn));
            network.send(id, Packet::Syn);
            Stream(id)
        });
        let id = stream.0;
        let connected = poll_fn(move |context| {
            with_network(|network| match network.sockets[id].state {
                State::Open => Poll::Ready(Ok(())),
                State::Closed => Poll::Ready(Err(refused())),
                State::Unborn | State::Connecting => {
                    network.sockets[id].reader = Some(context.waker().clone());
                    Poll::Pending
                }
            })
        });
        connected.map(|result| result.map(|()| Box::new(stream) as Box<dyn ByteStream>)).boxed()
    }

    fn is_own(&self, address: &str) -> bool {
        address.parse() == Ok(process::running().address())
    }

    fn listen(&self, _address: SocketAddr) -> io::Result<Incoming> {
        let (queue, accepted) = mpsc::unbounded();
        with_network(|network| network.listeners.insert(process::running().index, queue));
        Ok(accepted.map(|id| Box::new(Stream(id)) as Box<dyn ByteStream>).boxed())
    }
}

/// A process's handle of a socket.
struct Stream(usize);

impl Drop for Stream {
    fn drop(&mut self) {
        with_network(|network| network.close(self.0));
    }
}

impl AsyncRead for Stream {
    fn poll_read(
        self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        with_network(|network| {
            let socket = &mut network.sockets[self.0];
            if let Some(bytes) = socket.received.front_mut() {
                let n = bytes.len().min(buffer.remaining());
                buffer.put_slice(&bytes[..n]);
                bytes.advance(n);
                if bytes.is_empty() {
                    socket.received.pop_front();
                }
            } else if socket.state == State::Closed {
                return Poll::Ready(Err(io::ErrorKind::ConnectionReset.into()));
            } else if !socket.has_received_fin {
                socket.reader = Some(context.waker().clone());
                return Poll::Pending;
            }
            Poll::Ready(Ok(()))
        })
    }
}

impl AsyncWrite for Stream {
    fn poll_write(
        self: Pin<&mut Self>,
        _context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        with_network(|network| {
            if network.sockets[self.0].state == State::Closed {
                return Poll::Ready(Err(io::ErrorKind::BrokenPipe.into()));
            }
            network.send(self.0, Packet::Data(Bytes::copy_from_slice(bytes)));
            Poll::Ready(Ok(bytes.len()))
        })
    }

    fn poll_flush(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(self: Pin<&mut Self>, _context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }
}
