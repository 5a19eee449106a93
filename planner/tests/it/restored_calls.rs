//! Definitions as release 0.3 stored them get their calls back.

use std::sync::Arc;

use cortex_planner::{
    PlanError,
    bind::{
        ddl::plan::{DdlEnvironment, Work, plan},
        ddl_binder::PrincipalBinder,
        security::Principal,
    },
    catalog::{
        Catalog, Role, Schema, SystemRelations, Table,
        edit::{DATABASE, PUBLIC, SUPERUSER},
        routines::Routine,
        written_calls::{inlined_routines, unmarked},
    },
};
use cortex_shard_api::{ShardId, version::VERSION};

use crate::statement::NoSystem;

/// Runs commands, and returns the number of indexes that they build.
fn run(catalog: &mut Catalog, commands: &str) -> Result<usize, PlanError> {
    let system: Arc<dyn SystemRelations> = Arc::new(NoSystem);
    let env = DdlEnvironment {
        search_path: &["public".to_owned()],
        keyspace: "kv",
        system: &system,
        binder: &PrincipalBinder { settings: &Default::default(), principal: Principal::SERVER },
        eval: &Default::default(),
        current_role: SUPERUSER,
        session_role: SUPERUSER,
        creates_superusers: false,
        whole_catalog: &Catalog::default(),
        shards: &[ShardId::HOME],
        version: VERSION,
        default_shard_by: Default::default(),
        default_tablespace: "",
        schema_placement: Default::default(),
        password_verifier: &|_| String::new(),
    };
    let mut n_built = 0;
    for sql in commands.lines() {
        let command = cortex_sql_parser::ddl_from_tokens(sql, cortex_sql_parser::tokenize(sql)?)?;
        let plan = plan(&command, &Arc::new(catalog.clone()), &env)?;
        n_built += plan.work.iter().filter(|it| matches!(it, Work::BuildIndex { .. })).count();
        *catalog = Catalog::clone(&plan.catalog);
    }
    Ok(n_built)
}

/// Returns the catalog after the commands, without the marks that 0.4 added.
fn as_released(commands: &str) -> Result<Catalog, PlanError> {
    let mut catalog = Catalog::default();
    catalog.put_schema(Schema {
        oid: PUBLIC,
        name: "public".to_owned(),
        owner: SUPERUSER,
        home: ShardId::HOME,
        database: DATABASE,
        grants: Default::default(),
    });
    let role = Role {
        oid: SUPERUSER,
        name: "postgres".to_owned(),
        superuser: true,
        can_login: true,
        password: None,
        attributes: Default::default(),
        member_of: Default::default(),
    };
    catalog.roles.insert(SUPERUSER, Arc::new(role));
    run(&mut catalog, commands)?;
    for routine in catalog.routines.clone().values() {
        catalog.put_routine(Routine { uses: Vec::new(), ..Routine::clone(routine) });
    }
    for table in catalog.tables.clone().values() {
        let mut table = Table { written_keys: Default::default(), ..Table::clone(table) };
        table.expressions_mut().into_iter().for_each(|it| *it = unmarked(it));
        catalog.put_table(table);
    }
    Ok(catalog)
}

#[test]
fn released_index_keys_and_checks_follow_their_functions() -> Result<(), PlanError> {
    let mut catalog = as_released(
        "CREATE FUNCTION step() RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT 1'
         CREATE FUNCTION f(a int, b int) RETURNS int IMMUTABLE LANGUAGE sql AS 'SELECT b * a + step()'
         CREATE FUNCTION norm(s text) RETURNS text IMMUTABLE STRICT RETURN lower(trim(s))
         CREATE TABLE t (x int CHECK (f(x, 2) > 0), s varchar(9))
         CREATE INDEX ON t (f(x + 1, 2), (f(x, x)::text))
         CREATE INDEX ON t (norm(s))
         CREATE INDEX ON t ((x * x + 1))",
    )?;
    assert_eq!(run(&mut catalog, "ALTER FUNCTION norm IMMUTABLE")?, 0);
    assert_eq!(
        run(&mut catalog, "CREATE OR REPLACE FUNCTION step() RETURNS int IMMUTABLE RETURN 2")?,
        1
    );
    let table = &catalog.tables.values().next().expect("the table exists").descriptor;
    let keys = Vec::from_iter(
        table.indexes.iter().flat_map(|it| &it.expressions).map(|it| it.sql.as_str()),
    );
    assert_eq!(keys, ["f(x + 1, 2)", "(f(x, x)::text)", "norm(s::text)", "(x * x + 1)"]);
    assert_eq!(inlined_routines(&table.checks[0].expr).len(), 2);
    Ok(())
}
