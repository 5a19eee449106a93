//! Meta processes that change their replication mode, or disagree about the term.

use anyhow::{Context, Result};
use cortex_shard_api::{ShardId, client::ShardClient, ids::Term};
use cortex_shard_rpc::{ClientConfig, Endpoint, RemoteShard};
use cortex_sql_tests::{
    ClusterServer,
    cluster::Node,
    patience::{await_value, insist},
};

use super::{
    fencing::{META_FOLLOWERS, expect_error, start},
    recovery::{PATIENCE, await_voters},
};

const CREATE: &str = "CREATE TABLE IF NOT EXISTS t (id int PRIMARY KEY)";

/// The other voters may elect a leader of their own, so the change needs their quorum.
#[test]
fn uncommitted_change_to_async_does_not_let_the_meta_leader_continue() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = start(3, 1, 1)?;
    let mut client = cluster.connect(1)?;
    let mut checked = || {
        await_voters(&mut client, 0, "0 2 3")?;
        client.simple("SET statement_timeout = '5s'")?;
        let refusals = ["40003", "57014", "58000"];
        META_FOLLOWERS.into_iter().try_for_each(|node| cluster.kill(node))?;
        expect_error(&mut client, "SELECT cortex.set_replication(0, 'async')", &refusals)?;
        expect_error(&mut client, CREATE, &refusals)?;
        cluster.kill(Node::Meta)?;
        cluster.restart(Node::Meta)?;
        expect_error(&mut client, CREATE, &refusals)?;

        client.simple("RESET statement_timeout")?;
        cluster.kill(Node::Meta)?;
        META_FOLLOWERS.into_iter().try_for_each(|node| cluster.restart(node))?;
        insist(&mut client, CREATE, PATIENCE)?;
        await_voters(&mut client, 0, "0 2 3")
    };
    checked().with_context(|| cluster.logs())
}

/// Makes a meta process promise the next term, as a candidate does that then crashes.
fn raise_term(cluster: &ClusterServer, node: Node) -> Result<Term> {
    let log = cluster.log(Node::Meta);
    let mut words = log.split([' ', ':']).skip_while(|word| *word != "cluster");
    let endpoint = Endpoint {
        shard: ShardId::META,
        address: cluster.address(node)?,
        cluster: words.nth(1).context("the log names no cluster")?.to_owned(),
        caller: "test".to_owned(),
    };
    tokio::runtime::Runtime::new()?.block_on(async {
        let replica = RemoteShard::connect_lazy(endpoint, ClientConfig::default());
        let term = Term(replica.replica_status().await?.term.0 + 1);
        replica.pledge(term).await?;
        Ok(term)
    })
}

#[test]
fn meta_voter_in_a_later_term_causes_an_election() -> Result<()> {
    let _alone = super::alone();
    let cluster = start(3, 1, 1)?;
    let mut client = cluster.connect(1)?;
    let mut checked = || {
        await_voters(&mut client, 0, "0 2 3")?;
        let term = raise_term(&cluster, Node::MetaFollower(1))?;
        let elected = format!("SELECT min(term) > {term} FROM cortex.replicas WHERE shard_id = 0");
        await_value(&mut client, &elected, "t")?;
        insist(&mut client, CREATE, PATIENCE)
    };
    checked().with_context(|| cluster.logs())
}
