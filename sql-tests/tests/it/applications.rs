//! Tests with unmodified applications and frameworks, which migrate a schema, inspect it, query it
//! and revert it.
//!
//! The scripts are in `clients/`. Each first runs against PostgreSQL, if available, to validate its
//! expectations. The ignored tests install their dependencies and take longer; `.ci/nightly` runs
//! them.

use std::{
    ffi::OsStr,
    path::Path,
    process::{Command, Output},
    sync::atomic::{AtomicBool, AtomicU32, Ordering},
    thread,
};

use anyhow::{Result, anyhow, ensure};
use cortex_sql_tests::{
    ClusterServer, CortexServer, client::Target, patience::await_value, postgres::Postgres, skip,
};

use crate::{
    clients::{self, client, is_installed},
    dump::{dump, restore},
    kits::{Kit, script},
};

/// Name of the application's database, because the PostgreSQL server may be shared.
const DATABASE: &str = "cortex_application";

/// Runs a program on a database. It must succeed.
fn run(mut command: Command) -> Result<String> {
    let Output { status, stdout, stderr } = command.output()?;
    let (said, errors) = (String::from_utf8_lossy(&stdout), String::from_utf8_lossy(&stderr));
    ensure!(status.success(), "{command:?}: {said}\n{errors}");
    Ok(said.into_owned())
}

/// Runs an application against PostgreSQL and then CortexDB. Returns the CortexDB server.
fn use_both(application: impl Fn(&Target) -> Command) -> Result<CortexServer> {
    /// Makes the database name unique among concurrent tests.
    static NEXT_ID: AtomicU32 = AtomicU32::new(0);
    if let Some(postgres) = Postgres::find()? {
        let mut setup = postgres.connect()?;
        let id = NEXT_ID.fetch_add(1, Ordering::Relaxed);
        let database = format!("{DATABASE}_{}_{id}", std::process::id());
        setup.simple(&format!("CREATE DATABASE {database}"))?;
        let done =
            run(application(&Target { database: database.clone(), ..postgres.target.clone() }));
        setup.simple(&format!("DROP DATABASE {database} WITH (FORCE)"))?;
        print!("PostgreSQL: {}", done?);
    }
    let server = CortexServer::start(4)?;
    print!("CortexDB: {}", run(application(&server.target))?);
    Ok(server)
}

fn python(interpreter: &Path, name: &str, target: &Target) -> Command {
    let mut command = client(interpreter, target);
    command.arg(script(name)).env("PYTHONDONTWRITEBYTECODE", "1");
    command
}

fn node(modules: &Path, name: &str) -> Result<()> {
    use_both(|target| {
        let mut command = client("node", target);
        command.arg(script(name)).env("NODE_PATH", modules);
        command
    })?;
    Ok(())
}

#[test]
fn jdbc() -> Result<()> {
    if let Some(driver) = Kit::Jdbc.find()?.filter(|_| is_installed("java")) {
        use_both(|target| {
            let mut command = client("java", target);
            command.args([OsStr::new("-cp"), driver.as_ref(), script("PgJdbc.java").as_ref()]);
            command
        })?;
    }
    Ok(())
}

#[test]
fn node_postgres() -> Result<()> {
    Kit::Node.find()?.map_or(Ok(()), |modules| node(&modules, "node/pg_crud.cjs"))
}

/// Ruby's packages are not in a kit: Debian has them as ruby-activerecord and ruby-pg.
#[test]
fn active_record() -> Result<()> {
    let is_there = ["-e", "require 'active_record'; require 'pg'"];
    if !Command::new("ruby").args(is_there).output().is_ok_and(|out| out.status.success()) {
        return skip("ruby with active_record and pg is not installed");
    }
    use_both(|target| {
        let mut command = client("ruby", target);
        command.arg(script("active_record.rb"));
        command
    })?;
    Ok(())
}

/// Installs the drivers and runs the tests that the normal run skips without them.
#[test]
#[ignore = "installs packages"]
fn drivers_are_installed_and_used() -> Result<()> {
    if Kit::Python.install()?.is_some() {
        clients::psycopg()?;
        clients::psycopg2()?;
        clients::asyncpg()?;
        clients::sqlalchemy()?;
        clients::pgvector()?;
        clients::psycopg_speaks_cortexql()?;
        clients::asyncpg_speaks_cortexql()?;
    }
    if Kit::Jdbc.install()?.is_some() {
        jdbc()?;
    }
    if Kit::Node.install()?.is_some() {
        node_postgres()?;
    }
    Ok(())
}

#[test]
#[ignore = "installs packages"]
fn alembic() -> Result<()> {
    if let Some(interpreter) = Kit::Python.install()? {
        use_both(|target| python(&interpreter, "alembic_migrations.py", target))?;
    }
    Ok(())
}

#[test]
#[ignore = "installs packages"]
fn django() -> Result<()> {
    let Some(interpreter) = Kit::Python.install()? else { return Ok(()) };
    let server = use_both(|target| python(&interpreter, "django_shop/use_shop.py", target))?;
    let manage = |target: &Target, arguments: &[&str]| {
        let mut command = python(&interpreter, "django_shop/manage.py", target);
        command.args(arguments);
        run(command)
    };
    if is_installed("pg_dump") {
        // A pg_dump of the shop must restore to an identical database.
        let copy = CortexServer::start(2)?;
        restore(&copy.target, &dump(&server.target, &[])?)?;
        manage(&copy.target, &["migrate", "--check"])?;
        let rows = manage(&copy.target, &["dumpdata"])?;
        ensure!(rows == manage(&server.target, &["dumpdata"])?, "other rows in the copy: {rows}");
    }
    manage(&server.target, &["migrate", "shop", "zero"])?;
    Ok(())
}

/// Starts three shard processes with Raft, and two gateways.
fn reference_cluster() -> Result<ClusterServer> {
    let cluster = ClusterServer::start(3, 2)?;
    let mut client = cluster.connect(1)?;
    for shard in 1..=3 {
        for node in (1..=3).filter(|node| *node != shard) {
            client.simple(&format!("SELECT cortex.add_replica({shard}, {node})"))?;
        }
        client.simple(&format!("SELECT cortex.set_replication({shard}, 'raft')"))?;
    }
    Ok(cluster)
}

/// Applications that are sharded under load, and then do their usual work and a migration.
mod sharded {
    use anyhow::Result;

    use super::{python, reference_cluster, run};
    use crate::kits::{Kit, script};

    /// `folder` has the script with the usual work.
    fn run_script(kit: Kit, folder: &str, name: &str) -> Result<()> {
        let Some(interpreter) = kit.install()? else { return Ok(()) };
        let cluster = reference_cluster()?;
        let mut command = python(&interpreter, name, &cluster.target(1)?);
        command.env("PYTHONPATH", script(folder));
        run(command).map(drop)
    }

    #[test]
    #[ignore = "installs packages"]
    fn mlflow() -> Result<()> {
        run_script(Kit::AiStores, "ai_stores", "sharded/shard_mlflow.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn prefect() -> Result<()> {
        run_script(Kit::SearchApps, "search_apps", "sharded/shard_prefect.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn synapse() -> Result<()> {
        run_script(Kit::SearchApps, "search_apps", "sharded/shard_synapse.py")
    }
}

/// The script then runs the shop's second migration, and all its queries.
#[test]
#[ignore = "installs packages"]
fn django_is_sharded_under_load_and_runs_unchanged() -> Result<()> {
    let Some(interpreter) = Kit::Python.install()? else { return Ok(()) };
    let cluster = reference_cluster()?;
    let (target, mut client, mut writer) =
        (cluster.target(1)?, cluster.connect(1)?, cluster.connect(2)?);
    let mut first_migration = python(&interpreter, "django_shop/manage.py", &target);
    first_migration.args(["migrate", "shop", "0001"]);
    run(first_migration)?;
    let is_sharded = AtomicBool::new(false);
    let n_books = thread::scope(|scope| {
        let load = scope.spawn(|| {
            let mut n_books = 0;
            while !is_sharded.load(Ordering::Relaxed) {
                writer.simple(
                    "WITH author AS (INSERT INTO shop_author (name) VALUES (gen_random_uuid()) RETURNING id) \
                     INSERT INTO shop_book (title, kind, price, stock, languages, added, author_id) \
                     SELECT 'Load', 'p', 1, '1', '{}', now(), id FROM author",
                )?;
                n_books += 1;
            }
            anyhow::Ok(n_books)
        });
        let sharded = await_value(&mut client, "SELECT count(*) > 30 FROM shop_book", "t")
            .and_then(|()| Ok(client.simple("SELECT cortex.shard_schema('shop_author')")?));
        is_sharded.store(true, Ordering::Relaxed);
        sharded.and(load.join().map_err(|_| anyhow!("the writer panicked"))?)
    })?;
    let spread = "SELECT sum(rows) FROM cortex.placements WHERE table_name = 'shop_book' HAVING count(*) = 3 AND min(rows) > 0";
    await_value(&mut client, spread, &n_books.to_string())?;
    client.simple("TRUNCATE shop_author CASCADE")?;
    run(python(&interpreter, "django_shop/use_shop.py", &target)).map(drop)
}

#[test]
#[ignore = "installs packages"]
fn drizzle() -> Result<()> {
    Kit::Node.install()?.map_or(Ok(()), |modules| node(&modules, "node/drizzle_push.cjs"))
}

#[test]
#[ignore = "installs packages"]
fn typeorm() -> Result<()> {
    Kit::Node.install()?.map_or(Ok(()), |modules| node(&modules, "node/typeorm_sync.cjs"))
}

#[test]
#[ignore = "installs packages"]
fn dbt() -> Result<()> {
    if let Some(interpreter) = Kit::Dbt.install()? {
        use_both(|target| python(&interpreter, "dbt_project/use_dbt.py", target))?;
    }
    Ok(())
}

#[test]
#[ignore = "installs packages"]
fn mlflow() -> Result<()> {
    if let Some(interpreter) = Kit::AiStores.install()? {
        use_both(|target| python(&interpreter, "ai_stores/use_mlflow.py", target))?;
    }
    Ok(())
}

#[test]
#[ignore = "installs packages"]
fn langgraph_store() -> Result<()> {
    if let Some(interpreter) = Kit::AiStores.install()? {
        use_both(|target| python(&interpreter, "ai_stores/use_langgraph.py", target))?;
    }
    Ok(())
}

#[test]
#[ignore = "installs packages"]
fn superset_metadata_store() -> Result<()> {
    if let Some(interpreter) = Kit::Superset.install()? {
        use_both(|target| python(&interpreter, "superset_store/use_superset.py", target))?;
    }
    Ok(())
}

#[test]
#[ignore = "installs packages"]
fn graphile_worker() -> Result<()> {
    Kit::NodeApps
        .install()?
        .map_or(Ok(()), |modules| node(&modules, "node_apps/use_graphile_worker.cjs"))
}

#[test]
#[ignore = "installs packages"]
fn postgraphile() -> Result<()> {
    Kit::NodeApps
        .install()?
        .map_or(Ok(()), |modules| node(&modules, "node_apps/use_postgraphile.cjs"))
}

#[test]
#[ignore = "installs packages"]
fn sequelize() -> Result<()> {
    Kit::NodeApps.install()?.map_or(Ok(()), |modules| node(&modules, "node_apps/use_sequelize.cjs"))
}

/// Applications that need full-text search, jsonpath or GIN indexes.
mod search {
    use anyhow::Result;

    use super::{python, use_both};
    use crate::kits::Kit;

    fn run_script(kit: Kit, name: &str) -> Result<()> {
        if let Some(interpreter) = kit.install()? {
            use_both(|target| python(&interpreter, name, target))?;
        }
        Ok(())
    }

    #[test]
    #[ignore = "installs packages"]
    fn langchain() -> Result<()> {
        run_script(Kit::RagStores, "rag_stores/use_langchain.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn llamaindex() -> Result<()> {
        run_script(Kit::RagStores, "rag_stores/use_llamaindex.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn haystack() -> Result<()> {
        run_script(Kit::RagStores, "rag_stores/use_haystack.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn wagtail() -> Result<()> {
        run_script(Kit::SearchApps, "search_apps/use_wagtail.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn prefect() -> Result<()> {
        run_script(Kit::SearchApps, "search_apps/use_prefect.py")
    }

    #[test]
    #[ignore = "installs packages"]
    fn synapse() -> Result<()> {
        run_script(Kit::SearchApps, "search_apps/use_synapse.py")
    }
}
