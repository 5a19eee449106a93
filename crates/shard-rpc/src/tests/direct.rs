//! Tests connections without HTTP/2: their bytes, heartbeats and limits.

use std::time::Duration;

use bytes::Bytes;
use cortex_shard_api::{ShardId, client::ShardClient, version::VERSION};
use futures::{StreamExt, stream};
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt, DuplexStream, copy_bidirectional, duplex},
    net::{TcpListener, TcpStream},
    sync::mpsc,
    time::{Instant, timeout},
};

use super::{Served, quick};
use crate::{
    Endpoint, RemoteShard,
    protocol::{
        BEFORE_VERSIONS, Hello, Welcome,
        codec::Messages,
        direct::{self, KeepAlive, MAGIC, Sender},
        frame,
    },
};

const WAIT: Duration = Duration::from_secs(30);

const KEEP_ALIVE: KeepAlive =
    KeepAlive { interval: Duration::from_secs(2), timeout: Duration::from_secs(20) };

fn preamble(interval_millis: u32) -> Vec<u8> {
    [&MAGIC[..], &interval_millis.to_le_bytes()].concat()
}

/// Two ends of a pipe that holds `capacity` bytes.
async fn pair(capacity: usize) -> [(Sender, Messages); 2] {
    let (one, other) = duplex(capacity);
    let open = |socket| direct::open(Box::new(socket), KEEP_ALIVE);
    let (one, other) = tokio::try_join!(open(one), open(other)).expect("preambles");
    [one, other]
}

/// One end of a pipe, and the raw other end after its preamble.
async fn with_raw_peer() -> (Sender, Messages, DuplexStream) {
    let (socket, mut peer) = duplex(64);
    peer.write_all(&preamble(2_000)).await.expect("room");
    let (sender, inbound) = direct::open(Box::new(socket), KEEP_ALIVE).await.expect("a preamble");
    (sender, inbound, peer)
}

#[tokio::test]
async fn messages_of_any_size_arrive_whole_and_in_order() {
    for (capacity, sizes) in [(13, &[1, 3, 4, 5, 4096, 40_000][..]), (1 << 16, &[7, 3 << 20, 2])] {
        let messages: Vec<Bytes> =
            sizes.iter().map(|size| (0..*size).map(|at| (at % 251) as u8).collect()).collect();
        let [(sender, _inbound), (_sender, inbound)] = pair(capacity).await;
        let received = inbound.map(|message| message.expect("a message")).collect::<Vec<_>>();
        let (_, received) = tokio::join!(sender.send_all(stream::iter(messages.clone())), received);
        assert!(received == messages, "{sizes:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn heartbeats_keep_an_idle_connection_open() {
    let [(_sender, mut inbound), _other] = pair(64).await;
    assert!(timeout(Duration::from_secs(30), inbound.next()).await.is_err());
}

#[tokio::test(start_paused = true)]
async fn a_peer_that_neither_writes_nor_reads_is_given_up() {
    let (sender, mut inbound, _peer) = with_raw_peer().await;
    let began = Instant::now();
    let large = stream::iter([Bytes::from(vec![0; 1000])]);
    let (not_sent, not_received) = tokio::join!(sender.send_all(large), inbound.next());
    let not_received = not_received.expect("an item").expect_err("silence");
    assert_eq!([not_sent.message(), not_received.message()], ["it did not respond for 22 s"; 2]);
    assert_eq!(began.elapsed().as_secs(), 22);
}

#[tokio::test(start_paused = true)]
async fn a_slow_message_is_not_silence() {
    let (_sender, mut inbound, mut peer) = with_raw_peer().await;
    let trickle = async {
        for byte in [3, 0, 0, 0, b'a', b'b', b'c'] {
            tokio::time::sleep(Duration::from_secs(15)).await;
            peer.write_all(&[byte]).await.expect("room");
        }
    };
    let ((), message) = tokio::join!(trickle, inbound.next());
    assert_eq!(message.expect("an item").expect("a message"), "abc");
}

#[tokio::test]
async fn a_length_above_the_limit_ends_the_connection() {
    let (_sender, mut inbound, mut peer) = with_raw_peer().await;
    peer.write_all(&u32::MAX.to_le_bytes()).await.expect("room");
    let error = inbound.next().await.expect("an item").expect_err("too large");
    assert_eq!(error.message(), "a message is too large");
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_server_writes_the_documented_bytes() {
    let served = Served::start().await;
    let (cluster, caller) = (super::CLUSTER.to_owned(), "a test".to_owned());
    let hello = Hello { protocol: VERSION, cluster, shard: ShardId(7), caller };
    let hello = frame::encode(BEFORE_VERSIONS, &hello).expect("small");
    let length = u32::try_from(hello.len()).expect("small").to_le_bytes();
    let mut socket = TcpStream::connect(served.address).await.expect("a connection");
    socket.write_all(&[&preamble(50)[..], &length, &hello].concat()).await.expect("sent");
    let mut first = [0; 12];
    socket.read_exact(&mut first).await.expect("a preamble");
    assert_eq!(first[..], preamble(2_000));
    let mut welcome = Vec::new();
    while welcome.is_empty() {
        welcome = vec![0; socket.read_u32_le().await.expect("a length") as usize];
    }
    socket.read_exact(&mut welcome).await.expect("a welcome");
    assert!(matches!(frame::decode(BEFORE_VERSIONS, &welcome), Ok(Welcome::Accepted { .. })));
    assert_eq!(timeout(WAIT, socket.read_u32_le()).await.expect("a heartbeat").ok(), Some(0));
}

/// Returns the first byte of each connection that a client opens through a proxy.
async fn first_bytes(is_only_http: bool) -> Vec<u8> {
    let served = Served::start().await;
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    let (seen, mut all) = mpsc::unbounded_channel();
    let server = served.address;
    tokio::spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            let mut first = [0];
            client.peek(&mut first).await.expect("a byte");
            seen.send(first[0]).expect("the test is running");
            if first[0] == b'P' || !is_only_http {
                let mut server = TcpStream::connect(server).await.expect("a connection");
                tokio::spawn(async move { copy_bidirectional(&mut client, &mut server).await });
            }
        }
    });
    let config = crate::ClientConfig { connect_timeout: WAIT, ..quick() };
    let shard = RemoteShard::connect_lazy(Endpoint { address, ..served.endpoint() }, config);
    assert!(shard.ready(WAIT).await, "{:?}", shard.state());
    shard.status().await.expect("an answer");
    std::iter::from_fn(|| all.try_recv().ok()).collect()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_client_uses_grpc_only_where_it_must() {
    assert_eq!(first_bytes(false).await, b"C");
    assert_eq!(first_bytes(true).await, b"CP");
}
