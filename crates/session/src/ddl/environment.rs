//! Collects what the DDL planner needs from a session.

use std::sync::Arc;

use cortex_functions::session::EvalContext;
use cortex_planner::{
    bind::{
        ddl::plan::{DdlEnvironment, DefaultShardBy, SchemaPlacement},
        ddl_binder::PrincipalBinder,
        security::Principal,
    },
    catalog::{Catalog, Namespace},
};
use cortex_session_api::auth::scram_verifier;
use cortex_shard_api::{Datum, Oid, ShardId, SqlType, value::text};

use crate::session::Session;

/// Owns the values that a `DdlEnvironment` borrows, so that the session stays free.
pub(super) struct EnvironmentValues {
    pub eval: EvalContext,
    namespace: Namespace,
    principal: Principal,
    roles: (Oid, Oid),
    creates_superusers: bool,
    whole_catalog: Arc<Catalog>,
    shards: Vec<ShardId>,
    version: u32,
    default_shard_by: DefaultShardBy,
    schema_placement: SchemaPlacement,
    default_tablespace: String,
}

impl EnvironmentValues {
    pub fn of(session: &Session) -> EnvironmentValues {
        let (eval, catalog, settings) =
            (session.eval_context(), session.catalog(), &session.settings);
        let setting = |name: &str| settings.get(name).unwrap_or_default();
        let by_schema = setting("citus.enable_schema_based_sharding");
        let is_spread = setting("cortex.schema_placement") == "round_robin"
            || matches!(
                text::parse(SqlType::Bool, &by_schema, &eval.settings),
                Ok(Datum::Bool(true))
            );
        let cluster = session.gateway.store.cluster();
        EnvironmentValues {
            namespace: session.environment().namespace_of(&catalog),
            principal: settings.principal(),
            roles: (settings.current_role(), settings.session_role()),
            creates_superusers: settings.is_on("cortex.create_superusers"),
            whole_catalog: session.gateway.catalog(),
            shards: cluster.placeable(&catalog),
            version: cluster.members().version,
            default_shard_by: match setting("cortex.default_shard_by").as_str() {
                "primary_key" => DefaultShardBy::PrimaryKey,
                _ => DefaultShardBy::Home,
            },
            schema_placement: if is_spread {
                SchemaPlacement::RoundRobin
            } else {
                SchemaPlacement::Home
            },
            default_tablespace: setting("default_tablespace"),
            eval,
        }
    }

    pub fn binder(&self) -> PrincipalBinder<'_> {
        PrincipalBinder { settings: &self.eval.settings, principal: self.principal }
    }

    pub fn environment<'a>(&'a self, binder: &'a PrincipalBinder<'a>) -> DdlEnvironment<'a> {
        DdlEnvironment {
            search_path: &self.namespace.search_path,
            keyspace: &self.namespace.keyspace,
            system: &self.namespace.system,
            binder,
            eval: &self.eval,
            current_role: self.roles.0,
            session_role: self.roles.1,
            creates_superusers: self.creates_superusers,
            whole_catalog: &self.whole_catalog,
            shards: &self.shards,
            version: self.version,
            default_shard_by: self.default_shard_by,
            schema_placement: self.schema_placement,
            default_tablespace: &self.default_tablespace,
            password_verifier: &scram_verifier,
        }
    }
}
