//! Removes a shard whose only replica is lost.

use anyhow::{Context, Result, ensure};
use cortex_sql_tests::{ClusterServer, cluster::Node, patience::await_value};

use crate::limits::{fails, value};

const REMOVE: &str = "SELECT cortex.remove_shard(1, force => true)";
const FILL: &str = "INSERT INTO hashed SELECT generate_series(1, 100) ON CONFLICT DO NOTHING;
    INSERT INTO ranged SELECT generate_series(1, 100) ON CONFLICT DO NOTHING";
const COUNT: &str =
    "SELECT count(*) FROM (TABLE hashed UNION ALL TABLE ranged UNION ALL TABLE home) t";

#[test]
fn forced_removal_keeps_the_other_rows_and_repeats_no_sequence_value() -> Result<()> {
    let _alone = super::alone();
    let mut cluster = ClusterServer::start(2, 1)?;
    let mut client = cluster.connect(1)?;
    let mut checked = || {
        for sql in [
            "CREATE TABLE home (id serial PRIMARY KEY);
             CREATE TABLE hashed (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
             CREATE TABLE ranged (id int PRIMARY KEY) WITH (shard_by = 'range(id)', split_at = '30, 60');
             CREATE TABLE copied (id int PRIMARY KEY) WITH (shard_by = 'reference')",
            "INSERT INTO home DEFAULT VALUES",
            FILL,
        ] {
            client.simple(sql)?;
        }
        let n_kept =
            value(&mut client, "SELECT sum(rows) FROM cortex.placements WHERE shard_id = 2")?;
        cluster.kill(Node::Shard(1))?;
        fails(&mut client, REMOVE, "55000")?;
        cluster.restart(Node::Shard(1))?;
        await_value(&mut client, COUNT, "201")?;
        client.simple("SET cortex.undrop_retention = '1h'; DROP TABLE copied")?;
        fails(&mut client, REMOVE, "55000")?;

        cluster.kill(Node::Shard(1))?;
        fails(&mut client, "SELECT cortex.remove_shard(1)", "55000")?;
        client.simple(REMOVE)?;
        ensure!(client.notices.iter().any(|it| it == "the data of shard 1 is lost"));
        assert_eq!(value(&mut client, COUNT)?, n_kept);
        fails(&mut client, "SELECT cortex.undrop('copied')", "55000")?;
        fails(&mut client, "SELECT nextval('home_id_seq') FROM generate_series(1, 1000)", "2200H")?;
        client.simple("SELECT setval('home_id_seq', 5000)")?;
        assert_eq!(value(&mut client, "INSERT INTO home DEFAULT VALUES RETURNING id")?, "5001");
        client.simple(FILL)?;
        assert_eq!(value(&mut client, COUNT)?, "201");
        await_value(&mut client, "SELECT count(*) FROM cortex.shards", "1")?;
        client.simple("DROP TABLE hashed; CREATE TABLE later AS TABLE home")?;
        anyhow::Ok(())
    };
    checked().with_context(|| cluster.logs())
}
