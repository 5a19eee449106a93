//! Counts the requests of constraints across shards, and fails each of their commits.

use std::collections::BTreeMap;

use anyhow::{Result, ensure};
use cortex_sql_tests::{Client, ClientError, patience::await_value};

use super::{
    Database,
    faulty::Fault::{LoseAnswer, LoseRequest, Refuse},
};
use crate::locks::value;

fn start() -> Result<(Database, Client)> {
    let database = Database::start(4)?;
    let mut client = database.connect()?;
    client.simple(
        "CREATE TABLE users (id int PRIMARY KEY) WITH (shard_by = 'reference');
         CREATE TABLE tenants (id int PRIMARY KEY) WITH (shard_by = 'hash(id)');
         CREATE TABLE local (tenant int REFERENCES tenants, id int, who int REFERENCES users, PRIMARY KEY (tenant, id));
         CREATE TABLE docs (id int PRIMARY KEY, tenant int REFERENCES tenants, v int);
         CREATE TABLE notes (tenant int REFERENCES tenants, doc int REFERENCES docs ON DELETE CASCADE);
         INSERT INTO users VALUES (0); INSERT INTO tenants SELECT generate_series(1, 8)",
    )?;
    Ok((database, client))
}

/// Returns the numbers of writes and of other requests.
fn cost(
    database: &Database,
    client: &mut Client,
    sql: &str,
) -> Result<(u64, BTreeMap<&'static str, u64>)> {
    let (writes, _) = (database.faults.writes(), database.faults.asked());
    client.simple(sql)?;
    Ok((database.faults.writes() - writes, database.faults.asked()))
}

#[test]
fn each_kind_of_constraint_has_its_documented_cost() -> Result<()> {
    let (database, mut client) = start()?;
    for tenant in 1..=8 {
        let mut check = |sql: &str, (writes, reads): (u64, u64)| {
            let sql = sql.replace("$t", &tenant.to_string());
            let (n_writes, asked) = cost(&database, &mut client, &sql)?;
            ensure!(
                n_writes <= writes && asked.values().sum::<u64>() <= reads,
                "{sql}: {n_writes}, {asked:?}"
            );
            Ok(())
        };
        check("INSERT INTO local VALUES ($t, 1, 0)", (1, 0))?;
        check("DELETE FROM local WHERE tenant = $t AND id = 1", (1, 0))?;
        check("INSERT INTO docs VALUES ($t, $t)", (2, 0))?;
        check("INSERT INTO notes VALUES ($t, $t)", (1, 0))?;
        check("SELECT * FROM docs WHERE id = $t", (0, 2))?;
        check("SELECT * FROM docs WHERE id = -$t", (0, 1))?;
        check("UPDATE docs SET v = 1 WHERE id = $t", (1, 2))?;
        check("INSERT INTO notes VALUES (9 - $t, $t)", (2, 2))?;
    }
    Ok(())
}

#[test]
fn random_keys_need_no_other_shard_and_stay_unique() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("CREATE TABLE tokens (id uuid PRIMARY KEY DEFAULT gen_random_uuid(), tenant int REFERENCES tenants)")?;
    for tenant in 1..=8 {
        let insert = format!("INSERT INTO tokens (tenant) VALUES ({tenant}), ({tenant})");
        for sql in [insert.clone(), format!("BEGIN; {insert}; COMMIT")] {
            let commits = database.faults.commits();
            ensure!(cost(&database, &mut client, &sql)? == (1, BTreeMap::new()), "{sql}");
            ensure!(database.faults.commits() == commits + 1, "{sql}");
        }
    }
    for id in value(&mut client, "SELECT string_agg(id::text, ' ') FROM tokens")?.split(' ') {
        ensure!(
            value(&mut client, &format!("SELECT count(*) FROM tokens WHERE id = '{id}'"))? == "1"
        );
        for tenant in 1..=8 {
            let error =
                client.simple(&format!("INSERT INTO tokens VALUES ('{id}', {tenant})")).err();
            ensure!(error.as_ref().and_then(|it| it.code()) == Some("23505"), "{error:?}");
        }
    }
    Ok(())
}

#[test]
fn failure_of_any_commit_leaves_no_orphan_and_loses_no_row() -> Result<()> {
    let (database, mut client) = start()?;
    let broken = "SELECT (SELECT count(*) FROM local WHERE who NOT IN (SELECT id FROM users)), \
        (SELECT count(*) FROM notes WHERE doc NOT IN (SELECT id FROM docs)), \
        (SELECT count(*) - count(DISTINCT id) FROM docs)";
    let transactions = [
        "INSERT INTO users VALUES ($k); INSERT INTO local SELECT id, $k, $k FROM tenants",
        "INSERT INTO docs VALUES (-$k, 2); INSERT INTO notes SELECT id, -$k FROM tenants",
        "DELETE FROM docs WHERE id = $k",
        "DELETE FROM notes WHERE doc = $k AND tenant = 1; UPDATE local SET tenant = 2 WHERE tenant = 3 AND id = -$k",
    ];
    let mut key = 0;
    for transaction in transactions {
        for (commit, fault) in
            (1..=5).flat_map(|n| [Refuse, LoseRequest, LoseAnswer].map(|it| (n, it)))
        {
            key += 1;
            let filled = |sql: &str| sql.replace("$k", &key.to_string());
            database.faults.plan([]);
            client.simple(&filled(
                "INSERT INTO docs VALUES ($k, 3); INSERT INTO notes SELECT id, $k FROM tenants; \
                 INSERT INTO local VALUES (3, -$k)",
            ))?;
            database.faults.plan([(commit, fault)]);
            let (sql, outcome) =
                (filled(transaction), client.simple(&filled(transaction)).map(drop));
            database.faults.plan([]);
            let case = format!("{sql}: {fault:?} at commit {commit}: {outcome:?}");
            ensure!(value(&mut client, broken)? == "0 0 0", "{case}");
            ensure!(
                value(&mut client, &filled("SELECT count(*) > 0 FROM local WHERE id = -$k"))?
                    == "t",
                "{case}"
            );
        }
    }
    Ok(())
}

#[test]
fn lost_index_entry_is_no_partial_commit() -> Result<()> {
    let (database, mut client) = start()?;
    for (n, fault) in (1..=3).flat_map(|n| [Refuse, LoseRequest, LoseAnswer].map(|it| (n, it))) {
        database.faults.plan([(n, fault)]);
        let insert = "INSERT INTO docs SELECT g, 5 FROM generate_series(1, 40) g";
        let error = client.simple(insert).err();
        ensure!(
            error.as_ref().and_then(|it| it.code()) == Some("58000"),
            "{fault:?} at {n}: {error:?}"
        );
        ensure!(value(&mut client, "SELECT count(*) FROM docs")? == "0");
        client.simple("VACUUM docs")?;
    }
    Ok(())
}

#[test]
fn row_with_a_global_key_returns_to_its_tenant_after_a_partial_commit() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("INSERT INTO docs SELECT g, 1, g FROM generate_series(1, 8) g")?;
    let mut n_partial = 0;
    for tenant in 2..=8 {
        client.simple(&format!("BEGIN; UPDATE docs SET tenant = {tenant} WHERE id = {tenant}"))?;
        database.faults.plan([(2, Refuse)]);
        let code = client.simple("COMMIT").err().and_then(|it| it.code().map(str::to_owned));
        database.faults.plan([]);
        ensure!(code.as_ref().is_none_or(|it| it == "CX001"), "{code:?}");
        n_partial += usize::from(code.is_some());
    }
    ensure!(n_partial > 1);
    client.simple("SELECT * FROM cortex.partial_commits")?;
    await_value(&mut client, "SELECT sum(v) FROM docs", "36")?;
    await_value(
        &mut client,
        "SELECT count(*) FROM docs WHERE tenant = 1",
        &(n_partial + 1).to_string(),
    )?;
    await_value(
        &mut client,
        "SELECT sum(cardinality(missing_rows)) FROM cortex.partial_commits",
        "0",
    )
}

#[test]
fn missing_row_stays_listed_if_its_parent_was_deleted() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("INSERT INTO docs SELECT g, g, 7 FROM generate_series(1, 8) g")?;
    let mut other = database.connect()?;
    let shard = |client: &mut Client, tenant: i32| {
        value(client, &format!("SELECT shard_id FROM cortex.locate_tenant('docs', {tenant})"))
    };
    let mut target = 1;
    while shard(&mut client, target)? == shard(&mut client, 4)? {
        target += 1;
    }
    client.simple(&format!("BEGIN; UPDATE docs SET tenant = {target} WHERE id = 4"))?;
    // The restore waits for this transaction's lock.
    other.simple("BEGIN; SELECT FROM tenants WHERE id = 4 FOR UPDATE")?;
    database.faults.plan([(2, Refuse)]);
    let code = client.simple("COMMIT").err().and_then(|it| it.code().map(str::to_owned));
    ensure!(code.as_deref() == Some("CX001"), "{code:?}");
    // Its key stays reserved, also after a sweep and after a failed attempt to restore it.
    await_value(
        &mut client,
        "SELECT sum(cardinality(missing_rows)) FROM cortex.partial_commits",
        "1",
    )?;
    await_value(&mut client, "SELECT count(*) > 0 FROM cortex.lock_waits", "t")?;
    client.simple("VACUUM docs")?;
    for sql in
        ["INSERT INTO docs VALUES (4, 1)", "INSERT INTO docs VALUES (4, 2) ON CONFLICT DO NOTHING"]
    {
        let error = client.simple(sql).err();
        ensure!(error.as_ref().and_then(|it| it.code()) == Some("40001"), "{sql}: {error:?}");
        client.simple("VACUUM docs")?;
    }
    let id = value(&mut client, "SELECT min(transaction_id) FROM cortex.partial_commits")?;
    let error = client.simple(&format!("SELECT cortex.clear_partial_commit({id})")).err();
    ensure!(error.as_ref().and_then(|it| it.code()) == Some("55000"), "{error:?}");
    other.simple("DELETE FROM tenants WHERE id = 4; COMMIT")?;
    await_value(
        &mut client,
        "SELECT unnest(missing_rows) FROM cortex.partial_commits",
        "('4', '4', '7')",
    )?;
    await_value(&mut client, "SELECT count(*) FROM docs WHERE id = 4", "0")
}

#[test]
fn missing_row_stays_listed_if_a_partial_swap_has_taken_both_of_its_keys() -> Result<()> {
    let (database, mut client) = start()?;
    client.simple("CREATE TABLE seats (id int PRIMARY KEY, v int) WITH (shard_by = 'hash(id)')")?;
    let mut shard_of = |id: i32| {
        value(&mut client, &format!("SELECT shard_id FROM cortex.locate_tenant('seats', {id})"))
    };
    let mut other = 1;
    while shard_of(other)? == shard_of(0)? {
        other += 1;
    }
    client.simple(&format!("INSERT INTO seats VALUES (0, 100), ({other}, 200)"))?;
    client.simple(&format!("BEGIN; UPDATE seats SET id = {other} - id"))?;
    database.faults.plan([(2, Refuse)]);
    let code = client.simple("COMMIT").err().and_then(|it| it.code().map(str::to_owned));
    ensure!(code.as_deref() == Some("CX001"), "{code:?}");
    let lost = value(&mut client, "SELECT 300 - min(v) FROM seats")?;
    let listed = "SELECT count(*) FROM cortex.partial_commits WHERE missing_rows[1] LIKE";
    await_value(&mut client, &format!("{listed} '%{lost}%'"), "1")
}

#[test]
fn nowait_fails_with_55p03_after_locks_on_other_shards() -> Result<()> {
    let (database, mut client) = start()?;
    let mut other = database.connect()?;
    other.simple("BEGIN; SELECT FROM tenants WHERE id = 1 FOR UPDATE")?;
    client.simple("BEGIN; SELECT FROM tenants WHERE id > 1 FOR UPDATE")?;
    let error = client.simple("SELECT FROM tenants WHERE id = 1 FOR UPDATE NOWAIT").err();
    let is_expected = |it: &ClientError| {
        it.code() == Some("55P03") && it.to_string().contains("on row in relation \"tenants\"")
    };
    ensure!(error.as_ref().is_some_and(is_expected), "{error:?}");
    Ok(())
}
