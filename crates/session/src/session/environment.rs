//! The session state in which statements are bound and expressions are evaluated.

use std::sync::Arc;

use cortex_cluster::clock::now_micros;
use cortex_functions::session::{EvalContext, SessionFunctions, Stop};
use cortex_planner::catalog::{Catalog, Namespace};
use cortex_shard_api::{
    Oid,
    value::{ValueSettings, enumerated::EnumTypes},
};
use cortex_system_catalog::session_info::SessionInfo;

use super::{corpus::Corpus, functions::SessionHandle, reads::Reads, shared::Gateway};
use crate::{catalog::temporary::TemporaryObjects, routines::Routines, settings::Settings};

/// A borrowed view of the session for binding and evaluation. It cannot run a statement.
///
/// The view stores no catalog: each call of `catalog` looks up the current version.
pub(crate) struct Environment<'s> {
    pub gateway: &'s Arc<Gateway>,
    pub settings: &'s Settings,
    pub database: Oid,
    pub temporary: &'s TemporaryObjects,
    pub functions: &'s Arc<SessionHandle>,
    pub routines: &'s Routines,
    /// The view for queries, and for functions that read from shards, such as text ranking.
    pub reads: Reads<'s>,
}

impl Environment<'_> {
    /// The catalog as the next statement sees it.
    #[inline]
    pub fn catalog(&self) -> Arc<Catalog> {
        self.temporary.over(self.shared_catalog())
    }

    /// Returns the catalog without the session's temporary objects.
    #[inline]
    pub fn shared_catalog(&self) -> Arc<Catalog> {
        match (self.reads.ddl, self.reads.snapshot()) {
            (Some(ddl), _) => ddl.catalog().clone(),
            (None, Some(snapshot)) => {
                snapshot.catalog_under(self.gateway.catalog_of(self.database))
            }
            (None, None) => self.gateway.catalog_of(self.database),
        }
    }

    #[inline]
    pub fn namespace(&self) -> Namespace {
        self.namespace_of(&self.catalog())
    }

    /// Returns a namespace that resolves names in one catalog version.
    pub fn namespace_of(&self, catalog: &Arc<Catalog>) -> Namespace {
        Namespace {
            catalog: catalog.clone(),
            search_path: catalog
                .authority(self.settings.current_role())
                .usable_schemas(self.settings.search_path()),
            keyspace: self.settings.keyspace().to_owned(),
            system: self.functions.system_relations(catalog),
        }
    }

    /// Pins the current catalog for the statement, so that binding and functions use the same
    /// version. Called again after a schema change inside a statement.
    #[inline]
    pub fn look_at_catalog(&self) {
        self.functions.set_catalog(self.catalog());
    }

    /// The catalog of the running statement.
    #[inline]
    pub fn statement_catalog(&self) -> Arc<Catalog> {
        SessionInfo::catalog(&**self.functions)
    }

    /// `now()` of the statement: the transaction's start, or now outside of one.
    #[inline]
    pub fn transaction_micros(&self) -> i64 {
        self.reads.transaction.map_or_else(now_micros, |transaction| transaction.started_micros)
    }

    /// Returns the context for evaluating expressions.
    #[inline]
    pub fn eval_context(&self) -> EvalContext {
        let now = self.transaction_micros();
        EvalContext {
            settings: ValueSettings {
                now_micros: now,
                enums: self.enum_types(),
                row_types: Some(self.catalog()),
                row_handles: Some(self.functions.effects.row_handles.clone()),
                object_oids: Some(Arc::downgrade(self.functions) as _),
                ..self.settings.value_settings().clone()
            },
            transaction_micros: now,
            // Only a routine can begin a transaction after its statement's start.
            statement_micros: match self.routines.is_running() {
                true => self.reads.statement_micros,
                false => self.reads.statement_micros.max(now),
            },
            session: Some(self.statement_functions()),
            stop: Stop::default(),
        }
    }

    /// Returns the session functions for one execution of the running statement.
    #[inline]
    pub fn statement_functions(&self) -> Arc<dyn SessionFunctions> {
        match self.routines.code.ranks_text {
            true => Arc::new(Corpus::new(
                self.functions.clone(),
                self.catalog(),
                self.reads.readers().clone(),
                self.reads.unchecked_read_base(),
            )),
            false => self.functions.clone(),
        }
    }

    /// Returns the enum types as the running transaction may use them.
    #[inline]
    pub fn enum_types(&self) -> EnumTypes {
        match self.reads.ddl {
            Some(ddl) => ddl.enum_types(),
            None => self.shared_catalog().enums.clone(),
        }
    }
}
