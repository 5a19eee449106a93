//! The privilege check of a bound statement.
//!
//! A plan is valid for one role and one catalog version, so the check runs once, at bind time. Its
//! error is raised at each execution, because PostgreSQL prepares and describes such statements.

use std::{collections::BTreeMap, sync::Arc};

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    bind::{Binder, routines::DoubtfulCall, security::Requirements},
    catalog::Catalog,
};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{Oid, TypeMod};

use crate::session::environment::Environment;

/// The privileges that a plan needs, and the result of their check.
#[derive(Clone, Debug, Default)]
pub(crate) struct Access {
    requirements: Arc<Requirements>,
    denial: Option<PgError>,
    doubtful_calls: Vec<DoubtfulCall>,
    pub code: crate::routines::UserCode,
    /// Set if the statement runs as a command.
    pub command: Option<Arc<crate::command::CommandPlan>>,
    /// The variables of the routine that contains the statement.
    pub variables: Option<Arc<cortex_planner::bind::routines::Variables>>,
    /// The variable that each parameter stands for.
    pub read: Arc<[usize]>,
    /// The collation of each result column.
    pub collations: Arc<[cortex_planner::bind::collation::Collated]>,
    /// The encoded settings that the plan's compiled calls have.
    pub fixed_settings: Option<Box<[u8]>>,
    pub declared: DeclaredParameters,
}

/// The types of parameters that their `SqlType` does not show, by index.
#[derive(Clone, Debug, Default)]
pub(crate) struct DeclaredParameters {
    pub rows: BTreeMap<usize, TypeMod>,
    pub domains: BTreeMap<usize, Oid>,
}

impl DeclaredParameters {
    /// Resolves the parameter types that a Parse message specifies.
    pub fn of(oids: &[u32], catalog: &Catalog) -> DeclaredParameters {
        let mut declared = DeclaredParameters::default();
        for (at, &oid) in oids.iter().enumerate() {
            declared.rows.extend(catalog.row_type_by_oid(oid).map(|it| (at, it)));
            let domain = catalog.type_by_oid(Oid(oid)).and_then(|it| it.domain());
            declared.domains.extend(domain.map(|_| (at, Oid(oid))));
        }
        declared
    }
}

impl Access {
    pub fn new(binder: &mut Binder<'_>) -> Access {
        let requirements = binder.take_requirements();
        Access {
            denial: requirements.check(&binder.namespace.catalog).err().map(PgError::from),
            doubtful_calls: std::mem::take(&mut binder.routines.doubtful_calls),
            requirements: Arc::new(requirements),
            ..Access::default()
        }
    }

    /// Returns true if `check` fails or warns.
    pub fn has_findings(&self) -> bool {
        self.denial.is_some() || !self.doubtful_calls.is_empty()
    }

    /// Fails with 42501 if the statement may not run now. Also queues the warnings of its binder.
    pub fn check(&self, env: &Environment<'_>) -> Result<(), PgError> {
        for call in &self.doubtful_calls {
            let (code, message, hint) = (SqlState::WARNING.0, call.message(), Some(call.hint()));
            let warning = Notice { severity: "WARNING", code, message, detail: None, hint };
            env.functions.keep_new_notice(warning);
        }
        self.authorize(env)
    }

    /// Returns true if `check` would neither fail nor warn.
    pub fn passes(&self, env: &Environment<'_>) -> bool {
        self.doubtful_calls.is_empty() && self.authorize(env).is_ok()
    }

    /// Like `check`, without the warnings.
    pub fn authorize(&self, env: &Environment<'_>) -> Result<(), PgError> {
        let outdated = env.reads.snapshot().map(|it| (it, env.catalog()));
        let Some((snapshot, catalog)) = outdated.filter(|it| it.1.newest.is_some()) else {
            return self.denial.clone().map_or(Ok(()), Err);
        };
        // Definitions also restrict a role, and the plan has those of the snapshot.
        if !self.requirements.has_same_definitions(&catalog) {
            return Err(PgError::schema_changed(
                "An object of the statement was dropped or replaced.",
            ));
        }
        self.requirements.check(&catalog)?;
        let is_same =
            |old: &Catalog| self.requirements.has_same_policies(old, catalog.authoritative());
        if !is_same(&snapshot.catalog) || !is_same(&catalog) {
            return Err(PgError::schema_changed(
                "The row-level security policies of a table have changed.",
            ));
        }
        Ok(())
    }

    pub fn has_subplans(&self) -> bool {
        self.command.as_ref().is_some_and(|it| !it.subplans.is_empty())
    }

    pub fn hides_rows(&self, catalog: &Catalog) -> bool {
        self.requirements.hides_rows(catalog)
    }
}
