//! Counts the messages of reads that go to several shards of one process.

use std::{
    io,
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

use cortex_shard_api::{
    ShardError, ShardId, TxnId,
    client::{GetRequest, RequestContext, ShardClient},
};
use futures::future::join_all;
use tokio::{
    io::{AsyncReadExt, AsyncWriteExt},
    net::{
        TcpListener, TcpStream,
        tcp::{OwnedReadHalf, OwnedWriteHalf},
    },
};

use super::{
    CLUSTER,
    double::{Double, table},
    quick,
};
use crate::{ClientConfig, Endpoint, RemoteShard, Server, ServerConfig, client::scattered};

const N_SHARDS: u32 = 8;

/// Forwards one direction of a direct connection, and counts its messages without heartbeats.
async fn forward(
    (mut from, mut to): (OwnedReadHalf, OwnedWriteHalf),
    n_messages: Arc<AtomicUsize>,
) -> io::Result<()> {
    let mut preamble = [0; 12];
    from.read_exact(&mut preamble).await?;
    to.write_all(&preamble).await?;
    loop {
        let length = from.read_u32_le().await?;
        let mut message = vec![0; length as usize];
        from.read_exact(&mut message).await?;
        n_messages.fetch_add(usize::from(length > 0), Ordering::SeqCst);
        to.write_all(&[&length.to_le_bytes()[..], &message].concat()).await?;
    }
}

async fn counting_proxy(server: SocketAddr, n_messages: Arc<AtomicUsize>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").await.expect("a port");
    let address = listener.local_addr().expect("an address").to_string();
    tokio::spawn(async move {
        while let Ok((client, _)) = listener.accept().await {
            let server = TcpStream::connect(server).await.expect("a connection");
            let ((a, b), (c, d)) = (client.into_split(), server.into_split());
            tokio::spawn(forward((a, d), n_messages.clone()));
            tokio::spawn(forward((c, b), n_messages.clone()));
        }
    });
    address
}

/// The runtime has one thread, so no frame is sent before the caller has written them all.
#[tokio::test]
async fn a_scatter_is_one_message_to_a_process_and_one_back() {
    let shards = Vec::from_iter((1..=N_SHARDS).map(|id| Arc::new(Double::new(ShardId(id)))));
    let any_port = "127.0.0.1:0".parse().expect("an address");
    let server = Server::bind(any_port, ServerConfig::new(CLUSTER, None)).await.expect("a port");
    shards.iter().for_each(|shard| server.shards().add(shard.clone()));
    let n_messages = Arc::new(AtomicUsize::new(0));
    let address = counting_proxy(server.address(), n_messages.clone()).await;
    tokio::spawn(server.serve(std::future::pending()));
    let (mut clients, wait) = (Vec::new(), Duration::from_secs(30));
    for shard in &shards {
        let (cluster, caller) = (CLUSTER.to_owned(), "a test".to_owned());
        let endpoint = Endpoint { shard: shard.id(), address: address.clone(), cluster, caller };
        let config = ClientConfig { connect_timeout: wait, ..quick() };
        let client = RemoteShard::connect_lazy(endpoint, config);
        assert!(client.ready(wait).await);
        let snapshot = client.open_snapshot(&RequestContext::default(), &[]).await;
        clients.push((client, snapshot.expect("a snapshot")));
    }
    let table = table(5, 1);
    let read_all = |has_snapshots: bool| {
        n_messages.store(0, Ordering::SeqCst);
        join_all(clients.iter().map(|(client, snapshot)| {
            let snapshot = has_snapshots.then_some(*snapshot);
            // A transaction that has not written a shard needs nothing of its connection.
            let context =
                RequestContext { snapshot, txn: Some(TxnId(7)), ..RequestContext::default() };
            client.get(GetRequest { context, table: table.clone(), keys: Vec::new() })
        }))
    };

    let refusal = ShardError::NotLeader { shard: ShardId(3) };
    *shards[2].fails.lock() = Some(("get", refusal));
    let answers = scattered(read_all(false)).await;
    assert_eq!(n_messages.load(Ordering::SeqCst), 2);
    assert!(shards.iter().all(|shard| shard.has_asked("get")));
    let failed = answers.iter().enumerate().filter(|it| it.1.is_err()).map(|it| it.0);
    assert_eq!(Vec::from_iter(failed), [2]);

    let one_for_each_shard = 2 * N_SHARDS as usize;
    assert!(scattered(read_all(true)).await.iter().all(Result::is_ok));
    assert_eq!(n_messages.load(Ordering::SeqCst), 2);
    assert!(read_all(false).await.iter().all(Result::is_ok));
    assert_eq!(n_messages.load(Ordering::SeqCst), one_for_each_shard);
}

#[tokio::test]
async fn lazy_snapshot_is_opened_by_its_first_read_and_never_again() {
    let served = super::Served::start().await;
    let client = served.client().await;
    let lazy = RequestContext { opens_lazily: true, ..RequestContext::default() };
    let snapshot = client.open_snapshot(&lazy, &[]).await.expect("an ID");
    let count = |name| served.shard.asked().iter().filter(|it| it.starts_with(name)).count();
    assert_eq!(count("open_snapshot"), 0);
    let read = || {
        let context = RequestContext { snapshot: Some(snapshot), ..lazy.clone() };
        client.get(GetRequest { context, table: table(5, 1), keys: Vec::new() })
    };
    assert!(join_all([read(), read()]).await.iter().all(Result::is_ok));
    client.close_snapshot(snapshot);
    assert!(read().await.is_err());
    assert_eq!(["open_snapshot", "get"].map(count), [1, 2]);
    assert!(served.shard.snapshots.lock().is_empty());
}
