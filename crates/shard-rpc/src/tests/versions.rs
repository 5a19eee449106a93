//! Tests version negotiation between consecutive releases, and the encoding of values in each
//! version.

use std::{sync::Arc, time::Duration};

use cortex_shard_api::{
    ShardId,
    client::ShardClient,
    cluster::{Identity, Join, Role},
    ids::Term,
    version::{Since, VERSION, Versions},
};
use serde::{Deserialize, Serialize};

use super::{Served, double::Double, eventually, quick};
use crate::{
    CallError, ClientConfig, LinkState, RemoteShard, Server, ServerConfig, Service, ServiceClient,
    protocol::{frame, plain::is_known},
};

const WAIT: Duration = Duration::from_secs(15);

fn versions(oldest: u32, newest: u32) -> Versions {
    Versions { oldest, newest }
}

/// What a server and a client speak, and what they speak with each other.
fn pairs() -> [(Versions, Versions, Option<u32>); 11] {
    let (before, this, next) = (versions(8, 9), versions(9, 10), versions(10, 11));
    [
        (this, this, Some(10)),
        (before, this, Some(9)),
        (this, before, Some(9)),
        (next, this, Some(10)),
        (this, next, Some(10)),
        (versions(9, 9), this, Some(9)),
        (next, before, None),
        (before, next, None),
        // Direct connections begin with version 14.
        (versions(9, 13), versions(9, 14), Some(13)),
        (versions(9, 14), versions(9, 13), Some(13)),
        (versions(9, 14), versions(9, 15), Some(14)),
    ]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_shard_is_asked_in_the_newest_version_of_both() {
    for (server, client, agreed) in pairs() {
        let config = ServerConfig { versions: server, ..ServerConfig::new(super::CLUSTER, None) };
        let shard = Arc::new(Double::new(ShardId(7)));
        let served = Served::start_as("127.0.0.1:0", shard, config).await;
        let config = ClientConfig { versions: client, ..quick() };
        let shard = RemoteShard::connect_lazy(served.endpoint(), config);
        if agreed.is_some() {
            assert!(shard.ready(WAIT).await, "{server} and {client}: {:?}", shard.state());
            assert_eq!(shard.version(), agreed, "{server} and {client}");
            shard.status().await.expect("an answer");
        } else {
            eventually("a refusal", || matches!(shard.state(), LinkState::Down { .. })).await;
            let LinkState::Down { reason } = shard.state() else { panic!("it is up") };
            let theirs = format!("it speaks version {} ", server.newest);
            assert!(reason.contains(&theirs) && reason.contains(&client.to_string()), "{reason}");
        }
        served.stop().await;
    }
}

/// A message with a field that came later, in the middle of a list.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Item {
    name: String,
    #[serde(with = "Since::<10>")]
    size: Option<u64>,
    is_last: bool,
}

fn items(size: Option<u64>) -> Vec<Item> {
    let item = |name: &str, is_last| Item { name: name.to_owned(), size, is_last };
    vec![item("one", false), item("two", true)]
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_service_is_asked_in_the_newest_version_of_both() {
    for (server, client, agreed) in pairs() {
        let service = Service::new("cortexdb.Test")
            .unary("Echo", |items: Vec<Item>| async move { items })
            .streaming("Repeat", |items: Vec<Item>| futures::stream::iter([items.clone(), items]));
        let config = ServerConfig { versions: server, ..ServerConfig::new("test", None) };
        let address = "127.0.0.1:0".parse().expect("an address");
        let server_there = Server::bind(address, config).await.expect("a port");
        let address = server_there.address().to_string();
        let task = tokio::spawn(server_there.add_service(service).serve(std::future::pending()));
        let config = ClientConfig { versions: client, ..quick() };
        let calls = ServiceClient::new(&address, &config).expect("an address");
        let (sent, what) = (items(Some(5)), format!("{server} and {client}"));
        let answer = calls.unary::<_, Vec<Item>>("cortexdb.Test", "Echo", &sent, WAIT).await;
        let Some(agreed) = agreed else {
            assert!(matches!(answer, Err(CallError::Release { .. })), "{what}: {answer:?}");
            task.abort();
            continue;
        };
        let expected = if agreed < 10 { items(None) } else { sent.clone() };
        assert_eq!(answer.as_ref(), Ok(&expected), "{what}");
        let repeated = calls.streaming::<_, Vec<Item>>("cortexdb.Test", "Repeat", &sent, WAIT);
        let repeated = repeated.await.expect("a stream");
        let repeated: Vec<_> = futures::StreamExt::collect(repeated).await;
        assert_eq!(repeated, [Ok(expected.clone()), Ok(expected)], "{what}");
        task.abort();
    }
}

#[test]
fn a_value_has_the_fields_of_its_version() {
    let sent = items(Some(5));
    let (old, new) = (frame::encode(9, &sent).expect("small"), frame::encode(10, &sent));
    let new = new.expect("small");
    assert_eq!(&old[..], b"\x02\x03one\x00\x03two\x01");
    assert_eq!(&new[..], b"\x02\x03one\x01\x05\x00\x03two\x01\x05\x01");
    assert_eq!(frame::decode(9, &old), Ok(items(None)));
    assert_eq!(frame::decode(10, &new), Ok(sent));
    // Nobody reads one for the other.
    assert!(frame::decode::<Vec<Item>>(10, &old).is_err());
    assert!(frame::decode::<Vec<Item>>(9, &new).is_err());
}

/// What the release before sends and takes when a process joins.
#[test]
fn a_process_that_joins_is_understood_by_the_release_before() {
    let join = Join {
        role: Role::Gateway,
        node: Identity([7; 16]),
        run: 1,
        cluster: None,
        member: Some(2),
        address: "a:1".to_owned(),
        meta_term: Term(3),
        speaks: Versions::OURS,
    };
    let bytes = frame::encode(9, &join).expect("small");
    let before = [&[1][..], &[7; 16], &[1, 0, 1, 2, 3], b"a:1", &[3]].concat();
    assert_eq!(&bytes[..], before);
    let read: Join = frame::decode(9, &bytes).expect("a join");
    assert_eq!(read.speaks, versions(9, 9));
    let read: Join =
        frame::decode(VERSION, &frame::encode(VERSION, &join).expect("small")).expect("a join");
    assert_eq!(read.speaks, Versions::OURS);
}

#[test]
fn requests_that_came_later_are_not_sent_to_the_release_before() {
    assert!(is_known(9, 22) && !is_known(9, 23));
    assert!(is_known(10, 24) && !is_known(10, 25));
    assert!(!is_known(11, 25) && is_known(12, 25));
}
