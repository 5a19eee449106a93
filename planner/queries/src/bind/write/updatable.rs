//! Decides which views and view columns are automatically updatable, by PostgreSQL's rules.

use std::sync::Arc;

use cortex_shard_api::{Oid, value::ValueSettings};
use cortex_sql_parser::parse_stored_query;
use sqlparser::ast::{
    Distinct, GroupByExpr, OrderBy, Query, Select, SetExpr, TableAlias, TableFactor, TableWithJoins,
};

use super::split_name;
use crate::{
    PlanError, PlanErrorKind,
    bind::{Binder, typed::Kind},
    catalog::{
        Namespace, Relation, View,
        triggers::{TriggerEvent, TriggerTiming},
    },
    query::Identity,
};

/// The DETAIL of the error for a view that is not updatable.
type Reason = &'static str;

const NOT_SINGLE: Reason =
    "Views that do not select from a single table or view are not automatically updatable.";

pub(super) const NO_COLUMNS: Reason =
    "Views that have no updatable columns are not automatically updatable.";

/// A view whose rows are rows of one other relation.
#[derive(Debug)]
pub(crate) struct SimpleView {
    pub view: Arc<View>,
    pub select: Select,
    /// The alias of the base relation in `select`.
    pub alias: Option<TableAlias>,
    /// For each column: its position in the base relation, or `None` if it is computed.
    pub sources: Vec<Option<usize>>,
}

impl SimpleView {
    /// True if the view reads its base relation with ONLY.
    pub fn has_only(&self) -> bool {
        self.select.from.iter().any(|it| cortex_sql_parser::marks::is_only(&it.relation))
    }

    pub fn is_all_computed(&self) -> bool {
        self.sources.iter().all(Option::is_none)
    }
}

/// The simple views between a relation and the relation that stores its rows.
#[derive(Debug)]
pub(super) struct ViewChain {
    /// Outermost first.
    pub views: Vec<SimpleView>,
    /// The first relation that is not a simple view.
    pub base: Relation,
    /// Set if `base` is a view.
    pub reason: Option<Reason>,
}

/// Follows a column of the outermost view to its position in the table. Fails with the view and
/// the position at which the column is computed.
pub(in crate::bind) fn table_position(
    views: &[SimpleView],
    column: usize,
) -> Result<usize, (&View, usize)> {
    views.iter().try_fold(column, |column, simple| {
        simple.sources.get(column).copied().flatten().ok_or((&*simple.view, column))
    })
}

/// Returns for each column of a view whether INSERT and UPDATE can assign it, or `None` if the
/// view does not even accept DELETE.
pub fn updatable_columns(namespace: &Namespace, view: Oid) -> Option<Vec<bool>> {
    let catalog = &namespace.catalog;
    let view = catalog.views.get(&view).filter(|_| catalog.materialized(view).is_none())?;
    let chain = describe(namespace, |it| it.view_chain(Relation::View(view.clone()), None)).ok()?;
    let columns = (0..view.columns.len()).map(|it| table_position(&chain.views, it).is_ok());
    matches!(chain.base, Relation::Table(_)).then(|| columns.collect())
}

/// Returns the reason why the query of a view rules out UPDATE, whatever the views below it are.
pub fn update_obstacle(namespace: &Namespace, view: Oid) -> Result<Option<Reason>, PlanError> {
    let Some(view) = namespace.catalog.views.get(&view) else { return Ok(None) };
    Ok(match describe(namespace, |binder| binder.simple_view(view))? {
        Ok((simple, _)) => simple.is_all_computed().then_some(NO_COLUMNS),
        Err(reason) => Some(reason),
    })
}

/// Runs `work` with a binder whose plans will not run.
fn describe<T>(namespace: &Namespace, work: impl FnOnce(&mut Binder<'_>) -> T) -> T {
    let settings = ValueSettings { enums: namespace.catalog.enums.clone(), ..Default::default() };
    let mut binder = Binder::for_principal(
        crate::bind::security::Principal::SERVER,
        namespace,
        &settings,
        "".into(),
        Vec::new(),
    );
    binder.describes_only = true;
    work(&mut binder)
}

impl Binder<'_> {
    /// Follows simple views down from `base`. Binding each view limits the depth.
    pub(super) fn view_chain(
        &mut self,
        mut base: Relation,
        event: Option<TriggerEvent>,
    ) -> Result<ViewChain, PlanError> {
        let mut views = Vec::new();
        while let Relation::View(view) = &base {
            self.check_view_access(view)?;
            if view.triggers.iter().any(|it| {
                it.timing == TriggerTiming::InsteadOf
                    && event.is_some_and(|event| it.events.contains(&event))
            }) {
                break;
            }
            match self.simple_view(view)? {
                Ok((simple, below)) => {
                    views.push(simple);
                    base = below;
                }
                Err(reason) => return Ok(ViewChain { views, base, reason: Some(reason) }),
            }
        }
        Ok(ViewChain { views, base, reason: None })
    }

    /// Returns the view with its base relation, or the reason why the view is not simple.
    fn simple_view(
        &mut self,
        view: &Arc<View>,
    ) -> Result<Result<(SimpleView, Relation), Reason>, PlanError> {
        let query = parse_stored_query(&view.sql).map_err(|error| {
            let message = format!("could not read the query of view \"{}\": {error}", view.name);
            PlanError::new(PlanErrorKind::Internal, message)
        })?;
        let (select, order_by) = match plain_select(&query) {
            Ok(found) => found,
            Err(reason) => return Ok(Err(reason)),
        };
        let stage = self.unchecked(|it| {
            it.inside_view(view, |it| {
                it.apart(|it| it.bind_select(select, order_by, Identity::Without))
            })
        })?;
        if let Some(feature) = stage.unlockable {
            return Ok(Err(if feature.starts_with("window") {
                "Views that return window functions are not automatically updatable."
            } else if feature.starts_with("set-returning") {
                "Views that return set-returning functions are not automatically updatable."
            } else {
                "Views that return aggregate functions are not automatically updatable."
            }));
        }
        let [TableWithJoins { relation, joins }] = &select.from[..] else {
            return Ok(Err(NOT_SINGLE));
        };
        let (TableFactor::Table { name, alias, args: None, sample, .. }, []) =
            (relation, &joins[..])
        else {
            return Ok(Err(NOT_SINGLE));
        };
        let (schema, name) = split_name(name)?;
        let base = match self.namespace.relation(schema.as_deref(), &name) {
            Some(Relation::Table(table))
                if self.namespace.catalog.materialized(table.descriptor.oid).is_some() =>
            {
                return Ok(Err(NOT_SINGLE));
            }
            Some(Relation::Sequence(_)) | None => return Ok(Err(NOT_SINGLE)),
            Some(base) => base,
        };
        if sample.is_some() {
            return Ok(Err("Views containing TABLESAMPLE are not automatically updatable."));
        }
        let sources = stage.items.iter().map(|item| match &item.expr.kind {
            // COLLATE makes a column an expression.
            Kind::Column { column, level: 0 }
                if !column.is_system()
                    && item.expr.collation() == item.expr.collation().as_column() =>
            {
                Some(column.position)
            }
            _ => None,
        });
        let (view, select, alias) = (view.clone(), select.clone(), alias.clone());
        Ok(Ok((SimpleView { view, select, alias, sources: sources.collect() }, base)))
    }
}

/// Returns the SELECT of a query that has no clause that merges or drops rows, except WHERE.
fn plain_select(mut query: &Query) -> Result<(&Select, Option<&OrderBy>), Reason> {
    let (mut has_with, mut has_limit, mut order_by) = (false, false, None);
    loop {
        has_with |= query.with.is_some();
        has_limit |= query.fetch.is_some() || query.limit_clause.is_some();
        order_by = order_by.or(query.order_by.as_ref());
        match &*query.body {
            SetExpr::Query(inner) => query = inner,
            _ => break,
        }
    }
    let select = match &*query.body {
        SetExpr::Select(select) => &**select,
        SetExpr::SetOperation { .. } => {
            return Err(
                "Views containing UNION, INTERSECT, or EXCEPT are not automatically updatable.",
            );
        }
        _ => return Err(NOT_SINGLE),
    };
    if !matches!(select.distinct, None | Some(Distinct::All)) {
        Err("Views containing DISTINCT are not automatically updatable.")
    } else if !matches!(&select.group_by, GroupByExpr::Expressions(keys, _) if keys.is_empty()) {
        Err("Views containing GROUP BY are not automatically updatable.")
    } else if select.having.is_some() {
        Err("Views containing HAVING are not automatically updatable.")
    } else if has_with {
        Err("Views containing WITH are not automatically updatable.")
    } else if has_limit {
        Err("Views containing LIMIT or OFFSET are not automatically updatable.")
    } else {
        Ok((select, order_by))
    }
}
