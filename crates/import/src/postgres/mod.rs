//! Copies a PostgreSQL database: checks its definitions, then copies the rows of one snapshot.

mod access;
mod copy;
mod cutover;
mod dump;
mod follow;
mod schema;
mod snapshot;
mod url;

use std::time::Instant;

use anyhow::{Context, Result, bail, ensure};
use tokio_postgres::Client;

pub use self::url::is_url;
use self::{
    access::{PRIVILEGES, REVOCATION},
    copy::Copies,
    dump::Object,
    follow::Feed,
    schema::Schema,
    snapshot::{Kind, Relation, Snapshot},
    url::Origin,
};
use crate::{
    Options,
    connect::Target,
    counted,
    error::{describe, server},
    interrupt::Interrupts,
    progress::{Progress, Unit},
    say,
    sql::literal,
};

pub async fn import(url: &str, options: &Options, target: &Target) -> Result<()> {
    let (since, origin) = (Instant::now(), Origin::parse(url)?);
    if options.cutover {
        return cutover::run(&origin, options, target).await;
    }
    let client = target.connect().await?;
    if options.follow {
        let role = client.query_one("SHOW is_superuser", &[]).await.map_err(server)?;
        ensure!(role.try_get::<_, &str>(0)? == "on", "--follow needs a superuser of CortexDB");
    }
    // pg_dump qualifies every name, and expects that no schema is searched. It defines routines
    // before the tables that they read.
    client
        .batch_execute("SET search_path = ''; SET check_function_bodies = off")
        .await
        .map_err(server)?;
    let snapshot = Snapshot::take(&origin).await?;
    if options.check || options.follow {
        follow::check(&snapshot, options.follow).await?;
    }
    let schema = check(&origin, &snapshot, &client, options).await?;
    if options.check {
        return Ok(());
    }
    let n_tables = snapshot.relations.iter().filter(|it| it.kind == Kind::Table).count();
    let connect = async |snapshot: &str| {
        let mut pairs = Vec::new();
        while pairs.len() < n_tables.min(options.jobs.into()) {
            pairs.push((origin.begin(Some(snapshot)).await?, target.connect().await?));
        }
        anyhow::Ok(pairs)
    };
    let mut pairs = if options.follow { Vec::new() } else { connect(&snapshot.id).await? };
    schema.create(&client).await?;

    let empty = "the tables were created and are empty";
    let created = schema::existing(&client, &snapshot.relations).await.context(empty)?;
    let tables = Vec::from_iter(created.iter().copied().filter(|it| it.kind == Kind::Table));
    let mut interrupts = Interrupts::catch().context(empty)?;
    let mut feed = match options.follow {
        true => Some(Feed::publish(&origin, &tables).await.context(empty)?),
        false => None,
    };
    let copied = async {
        if let Some(feed) = &mut feed {
            // The locks of the first snapshot keep the definitions valid for that of the slot.
            let exported = tokio::select! {
                exported = feed.create_slot(&origin) => exported.context(empty)?,
                () = interrupts.next() => bail!("the import was interrupted, and {empty}"),
            };
            pairs = connect(&exported).await.context(empty)?;
        }
        let n_rows = copy_tables(&tables, &pairs, &mut interrupts).await?;
        let steps = last_steps(&snapshot, &schema, &created).await;
        let missing = "all rows were copied, but no index, foreign key or sequence value";
        anyhow::Ok((n_rows, steps.context(missing)?))
    };
    let (n_rows, steps) = match copied.await {
        Ok(copied) => copied,
        Err(error) => {
            if let Some(feed) = feed {
                feed.remove().await;
            }
            return Err(error);
        }
    };
    // The old snapshots keep the source from removing dead rows.
    drop((pairs, snapshot.client));
    let finished = finish(&client, &steps, &mut interrupts).await;
    if let Some(feed) = feed {
        feed.subscribe(&origin, &client).await?;
    }
    finished?;
    let (rows, tables) = (counted(n_rows, "row"), counted(tables.len() as u64, "table"));
    say!("Copied {rows} of {tables} in {:.1} s.", since.elapsed().as_secs_f64());
    Ok(())
}

/// Prints the content of each table, and returns the number of rows if all tables are complete.
async fn copy_tables(
    tables: &[&Relation],
    pairs: &[(Client, Client)],
    interrupts: &mut Interrupts,
) -> Result<u64> {
    let copies = Copies::new(tables.iter().copied());
    let progress = Progress::new("Copying", Unit::Rows, None);
    tokio::select! {
        () = copies.run(pairs, &progress) => {}
        () = interrupts.next() => say!("The import was interrupted."),
    }
    progress.finish();
    let mut states: Vec<_> =
        copies.tables.iter().map(|(it, state)| (&it.name, state.lock().clone())).collect();
    states.sort_by_key(|(name, _)| *name);
    states.iter().for_each(|(name, state)| say!("{name}: {state}"));
    copies.total().context(
        "the copy is incomplete, and the list above gives the content of each table. Indexes, \
         constraints other than primary keys, privileges and sequence values are missing: drop \
         the copied objects before you import again",
    )
}

/// Lists what CortexDB refuses, and returns the other definitions. Changes nothing.
async fn check(
    origin: &Origin,
    snapshot: &Snapshot,
    client: &Client,
    options: &Options,
) -> Result<Schema> {
    dump::check_version(snapshot.major_version).await?;
    let placements = options.shard_by.iter().map(|it| schema::placement(it, &snapshot.relations));
    let placements = placements.collect::<Result<_>>()?;
    // Rows must never be added to a table that this import did not create.
    let taken = schema::existing(client, &snapshot.relations).await?;
    if let Some(first) = taken.first() {
        bail!(
            "the target already has {} of the source, such as {}: drop them, or choose an empty \
             database with --database",
            counted(taken.len() as u64, "relation"),
            first.name
        );
    }
    let section = |name| dump::section(origin, &snapshot.id, name);
    let mut schema =
        Schema::new(section("pre-data").await?, section("post-data").await?, placements);
    let access = access::add(&mut schema, &snapshot.client, client)
        .await
        .context("could not read the privileges")?;
    schema.remove_refused(client).await?;
    access::refuse_incomplete_policies(&mut schema, &snapshot.client).await?;
    let refused = &schema.refused;
    refused.iter().for_each(|(object, reason)| say!("Refused: {object}: {reason}"));
    if snapshot.n_large_objects > 0 {
        let objects = counted(snapshot.n_large_objects.unsigned_abs(), "large object");
        say!("Refused: {objects}: only the rows of tables are copied. HINT: Use a bytea column.");
    }
    say!("Note: roles, their memberships and database settings are not copied.");
    if !["C", "POSIX", "C.UTF-8", "C.utf8"].contains(&snapshot.collation.as_str()) {
        say!("Note: the source orders text by {}, and CortexDB by code point.", snapshot.collation);
    }
    let n_refused = refused.len() as u64 + snapshot.n_large_objects.unsigned_abs();
    let definitions = schema.objects().filter(|it| it.kind != REVOCATION && it.kind != PRIVILEGES);
    let accepted = counted(definitions.count() as u64, "object");
    say!("Checked the definitions: {accepted} accepted, {n_refused} refused.");
    ensure!(
        !refused.iter().any(|(object, _)| object.kind == "PLACEMENT"),
        "a placement of --shard-by was refused, and nothing was changed"
    );
    let gains = access.gains(&schema, client, &options.trust_role).await?;
    gains.iter().for_each(|gain| say!("More open: {gain}."));
    let is_created = |id| schema.objects().any(|it| it.id == id);
    for (object, _) in refused {
        ensure!(
            object.kind != REVOCATION && !(object.kind == "ROW SECURITY" && is_created(object.id)),
            "the copy would be more open than the source without {object}, and nothing was \
             changed: import as a superuser, or into a database that the role owns"
        );
    }
    ensure!(
        n_refused == 0 || options.skip_refused,
        "CortexDB refuses {}, and nothing was changed: change the source, or copy the rest with \
         --skip-refused",
        counted(n_refused, "object")
    );
    ensure!(
        gains.is_empty(),
        "the copy would be more open than the source, and nothing was changed: remove the \
         differences under \"More open\", or accept those of a role with --trust-role"
    );
    Ok(schema)
}

/// Returns the statements that follow the rows: sequence values, indexes, constraints, privileges,
/// and the rows of materialized views.
async fn last_steps(
    snapshot: &Snapshot,
    schema: &Schema,
    created: &[&Relation],
) -> Result<Vec<Object>> {
    let step = |kind: &str, of: &Relation, sql| Object::new(kind, &of.name, sql);
    let mut steps = Vec::new();
    // Sequences ignore snapshots. Their current values are at least those of the copied rows.
    for sequence in created.iter().filter(|it| it.kind == Kind::Sequence) {
        steps.push(step("SEQUENCE VALUE", sequence, sequence_value(snapshot, sequence).await?));
    }
    steps.extend(schema.after.iter().cloned());
    // The order of the definitions refreshes a view after the views that it reads.
    for view in schema.objects().filter(|it| it.kind == "MATERIALIZED VIEW") {
        if let Some(view) =
            created.iter().find(|it| it.kind == Kind::FilledView && it.name == view.name)
        {
            steps.push(step("REFRESH", view, format!("REFRESH MATERIALIZED VIEW {}", view.quoted)));
        }
    }
    Ok(steps)
}

/// Returns the statement that gives a sequence its current value in the source.
async fn sequence_value(snapshot: &Snapshot, sequence: &Relation) -> Result<String> {
    let sql = format!("SELECT last_value, is_called FROM {}", sequence.quoted);
    let row = snapshot.client.query_one(&sql, &[]).await.map_err(server)?;
    let (value, is_called): (i64, bool) = (row.try_get(0)?, row.try_get(1)?);
    Ok(format!("SELECT pg_catalog.setval({}, {value}, {is_called})", literal(&sequence.quoted)))
}

/// Runs each step in a transaction of its own, and prints the statements that remain to be run.
async fn finish(client: &Client, steps: &[Object], interrupts: &mut Interrupts) -> Result<()> {
    say!("Creating indexes and constraints, and setting sequences and privileges.");
    let (mut n_missing, mut is_interrupted, mut is_unprotected) = (0, false, false);
    for step in steps {
        let opens_data = step.kind == PRIVILEGES || step.kind == "REFRESH";
        let outcome = match is_interrupted || (is_unprotected && opens_data) {
            true => Err("not started".to_owned()),
            false => tokio::select! {
                result = client.batch_execute(&step.sql) => result.map_err(|it| describe(&it)),
                () = interrupts.next() => {
                    is_interrupted = true;
                    Err("interrupted; the server may still complete it".to_owned())
                }
            },
        };
        if let Err(reason) = outcome {
            n_missing += 1;
            is_unprotected |=
                ["ROW SECURITY", "POLICY", "TRIGGER", PRIVILEGES].contains(&step.kind.as_str());
            say!("Failed: {step}: {reason}\n{};", step.sql.trim_end_matches(';'));
        }
    }
    ensure!(
        n_missing == 0,
        "all rows were copied, but {} failed: correct and run the statements above",
        counted(n_missing, "later step")
    );
    Ok(())
}
