//! Items that only the callers of earlier releases use. Their released paths re-export them.

pub mod fast_scan;

use std::sync::Arc;

use cortex_shard_api::{ScalarExpr, SqlType, TableDescriptor, TypeMod, value::ValueSettings};
use datafusion::{common::Column, logical_expr::Expr};

pub use crate::rules::GuardConditions as AskClosely;
use crate::{
    PlanError,
    bind::{
        Binder, Scope, names::table_relation, resolution::Resolution, security,
        spelled_out::Change, write::BoundWrite,
    },
    catalog::{Namespace, Table, dependencies::Object, routines::Routine},
    operators::table::{IDENTITY_KEY, IDENTITY_VERSION},
    query::{
        BoundQuery,
        target::{IDENTITY_COLUMNS, Outputs, TargetQuery},
    },
    route::{Route, with_searched},
};

impl Change<'_> {
    /// Rewrites a check of a domain whose values have type `base`.
    pub fn domain_check(&self, sql: &str, base: TypeMod) -> Result<String, PlanError> {
        self.domain_check_over(sql, base, None)
    }
}

impl<'a> Binder<'a> {
    /// Returns a binder with the privileges of PUBLIC.
    #[deprecated(note = "name the principal with `Binder::for_principal`")]
    pub fn new(
        namespace: &'a Namespace,
        settings: &'a ValueSettings,
        sql: Arc<str>,
        parameters: Vec<Option<SqlType>>,
    ) -> Binder<'a> {
        Binder::for_principal(security::Principal::default(), namespace, settings, sql, parameters)
    }

    /// Binds the query for the target rows. It returns `cortex_key`, `cortex_version` and then the
    /// expressions of `outputs`. The scope has the target first, then the relations of FROM. A row
    /// with several matches in FROM is returned once per match.
    pub fn bind_target_query(
        &mut self,
        target: TargetQuery<'_>,
        outputs: impl FnOnce(&mut Self, &Scope) -> Result<Outputs, PlanError>,
    ) -> Result<BoundQuery, PlanError> {
        self.bind_target_rows(target, &[], |binder, scope, _| outputs(binder, scope))
    }
}

impl Scope {
    /// Returns the scope of ON CONFLICT DO UPDATE: the existing row, followed by the `excluded`
    /// row.
    pub fn with_excluded(table: &Arc<Table>, alias: Option<&str>) -> Scope {
        let mut scope = Scope::of_table(table, alias);
        let offset = table.descriptor.columns.len();
        scope.relations.push(table_relation(table, Some("excluded"), 1, offset, None));
        scope
    }
}

/// An UPDATE or DELETE of one table whose rows are chosen and computed by scalar expressions alone.
///
/// The binder never returns this form: [`crate::rows`] plans such statements from their query.
#[derive(Clone, Debug)]
pub struct Direct {
    /// Over the row; `None` is every row.
    pub predicate: Option<ScalarExpr>,
    /// Over the row; empty for DELETE.
    pub assignments: Vec<(usize, ScalarExpr)>,
}

impl BoundWrite {
    /// The form without the query, if there is one.
    pub fn direct(&self) -> Option<&Direct> {
        match self {
            BoundWrite::Update(it) => it.direct.as_ref(),
            BoundWrite::Delete(it) => it.direct.as_ref(),
            BoundWrite::Merge(_)
            | BoundWrite::Insert(_)
            | BoundWrite::UpdateByKey(_)
            | BoundWrite::DeleteByKey(_) => None,
        }
    }
}

/// The identity columns of a target query's plan.
pub fn identity_columns() -> [Column; IDENTITY_COLUMNS] {
    [Column::from_name(IDENTITY_KEY), Column::from_name(IDENTITY_VERSION)]
}

/// Routes a read by the filters of a scan, all of which must hold. Columns are found by name.
pub fn for_filters(table: &TableDescriptor, filters: &[Expr]) -> Route {
    with_searched(table, filters).0
}

/// Returns the objects that the defaults of a routine's parameters use.
pub fn default_uses(
    namespace: &Namespace,
    settings: &ValueSettings,
    routine: &Routine,
) -> Result<Vec<Object>, PlanError> {
    let mut uses = Vec::new();
    for default in routine.parameters.iter().filter_map(|it| it.default.as_ref()) {
        let sql = format!("SELECT {default}");
        let query = cortex_sql_parser::parse_stored_query(&sql)?;
        uses.extend(
            Resolution::of_query(namespace, settings, &sql, &query, None)?.named_objects(namespace),
        );
    }
    Ok(uses)
}

/// Returns the body of a routine with the schemas of its relations, functions and types.
pub fn qualified_body(namespace: &Namespace, routine: &Routine) -> Result<String, PlanError> {
    let settings =
        ValueSettings { enums: namespace.catalog.enums.clone(), ..ValueSettings::default() };
    Ok(Change::creating(namespace, &settings).routine(routine)?.0.body)
}
