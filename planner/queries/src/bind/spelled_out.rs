//! Rewrites stored SQL so that it keeps its meaning, and lists the objects that it uses.
//!
//! Views, policies, SQL-standard bodies and parameter defaults are stored as text. When that is
//! read, its tables may have more columns, and the reader may have another search path or
//! DateStyle. So the stored text leaves nothing open:
//!
//! ```text
//!   SELECT * FROM a NATURAL JOIN b WHERE v = 'ok'::mood AND d > '1/2/26'
//!   SELECT a.id, a.v, b.d FROM public.a JOIN public.b USING (id)
//!     WHERE a.v = 'ok'::public.mood AND b.d > '2026-01-02'
//! ```
//!
//! The text is resolved in one version of the catalog and written for another. CREATE VIEW passes
//! the same version twice. RENAME and ADD COLUMN pass the versions before and after the command.

use std::{
    collections::{BTreeSet, HashSet},
    convert::Infallible,
    ops::ControlFlow,
    sync::Arc,
};

use cortex_shard_api::{
    Oid, SqlType, TypeMod,
    value::{ValueSettings, row_type::RowTypeId},
};
use cortex_sql_parser::{parse_stored_expr, parse_stored_query, print_expr, print_query, walk};
use sqlparser::{
    ast::{
        AccessExpr, DataType, Distinct, Expr, FunctionArg, FunctionArgExpr, FunctionArguments,
        GroupByExpr, Ident, ObjectName, OrderBy, OrderByKind, Query, Select, SelectItem,
        SelectItemQualifiedWildcardKind, SetExpr, Spanned, Statement, TableFactor, Value,
        ValueWithSpan, VisitorMut,
    },
    keywords::ALL_KEYWORDS,
    tokenizer::Span,
};

use self::{
    constants::Constants,
    from_names::{FromClause, Names, Renaming, Taken},
};
use super::{
    Binder, Clause, TypedExpr,
    definition::Definition,
    names::{fold_ident, stand_in},
    records::expanded_row,
    resolution::{
        ColumnId, FromRelation, Meaning, Resolution, address, name_parts, untyped_string,
    },
    user_types::value_alone,
    write::is_write,
};
use crate::{
    PlanError,
    catalog::{
        Catalog, Namespace,
        deparse::{identifier, relation_parts},
        dependencies::Object,
    },
    query::{output::column_name, parts::has_writes_in_with},
};

/// Constants and type names.
mod constants;

/// Names of relations and columns.
mod from_names;

mod calls;
mod fields;
mod writes;

pub(crate) use self::{
    calls::SYNTAX,
    constants::reads_clock,
    from_names::{constraint_of, no_condition},
};

/// Two versions of the catalog.
#[derive(Debug)]
pub struct Change<'a> {
    /// The version in which the text has its meaning.
    pub before: &'a Namespace,
    /// For constants of the text. The enum types are those of `before`.
    pub settings: &'a ValueSettings,
    /// The version that the new text is written for.
    pub after: &'a Catalog,
    /// The definition, if the text is stored already. Constants such as `'today'` then stay as they
    /// are: an earlier release stored them, and reads the clock at each use.
    pub stored: Option<&'a Definition>,
}

/// Stored SQL and the objects that it uses.
#[derive(Debug, Default)]
pub struct SpelledOut {
    pub sql: String,
    /// The relations that it reads, ascending.
    pub relations: Vec<Oid>,
    pub uses: Vec<Object>,
    /// The types of `uses` that the text names. The others are the types of constants.
    pub named_types: Vec<Object>,
    /// The routine of each call, in a fixed order.
    pub calls: Vec<Oid>,
    pub output_types: Vec<SqlType>,
    /// The error for a `regclass` constant that names no relation.
    pub unresolved: Option<PlanError>,
    #[doc(hidden)]
    pub doubtful_calls: Vec<super::routines::DoubtfulCall>,
}

impl SpelledOut {
    /// Adds the objects of another text of the same definition, and returns that text.
    pub fn merge(&mut self, other: SpelledOut) -> String {
        self.uses.extend(other.uses);
        self.uses.sort_unstable();
        self.uses.dedup();
        self.named_types.extend(other.named_types);
        self.calls.extend(other.calls);
        self.doubtful_calls.extend(other.doubtful_calls);
        self.unresolved = self.unresolved.take().or(other.unresolved);
        other.sql
    }
}

impl<'a> Change<'a> {
    /// Returns the change that resolves a new text as the session does.
    pub fn creating(namespace: &'a Namespace, settings: &'a ValueSettings) -> Change<'a> {
        Change { before: namespace, settings, after: &namespace.catalog, stored: None }
    }

    pub fn enter(&self, binder: &mut Binder<'_>) {
        binder.routines.definition = self.stored.cloned().map(Arc::new);
    }

    /// Rewrites the query of a view.
    pub fn query(&self, query: &Query) -> Result<SpelledOut, PlanError> {
        // In the printed text, each name has a source position of its own.
        let sql = print_query(query);
        let mut query = parse_stored_query(&sql)?;
        let resolution =
            Resolution::of_query(self.before, self.settings, &sql, &query, self.stored)?;
        let spelled = Speller::new(self, &resolution).rewrite(&mut query);
        Ok(SpelledOut { sql: print_query(&query), ..spelled })
    }

    /// Rewrites an expression that reads no relation.
    pub fn expression(
        &self,
        sql: &str,
        bind: impl FnOnce(&mut Binder<'_>, &Expr) -> Result<TypedExpr, PlanError>,
    ) -> Result<SpelledOut, PlanError> {
        let mut expr = Box::new(parse_stored_expr(sql)?);
        let resolution = Resolution::record(self.before, self.settings, sql, |binder| {
            self.enter(binder);
            bind(binder, &expr).map(drop)
        })?;
        let spelled = Speller::new(self, &resolution).rewrite(&mut expr);
        Ok(SpelledOut { sql: print_expr(&expr), ..spelled })
    }

    /// Rewrites a check of a domain whose values have type `base`, and the domain `over`.
    #[doc(hidden)]
    pub fn domain_check_over(
        &self,
        sql: &str,
        base: TypeMod,
        over: Option<Oid>,
    ) -> Result<String, PlanError> {
        let scope = value_alone(&stand_in(0, base), over);
        Ok(self
            .expression(sql, |binder, expr| binder.bind_predicate(expr, &scope, Clause::Check))?
            .sql)
    }

    /// Rewrites a statement of a routine in place. `returns` is the row type of the routine's result.
    pub fn statement(
        &self,
        statement: &mut Statement,
        mut resolution: Resolution,
        returns: Option<RowTypeId>,
    ) -> SpelledOut {
        if !matches!(statement, Statement::Query(query) if !is_write(query) && !has_writes_in_with(query))
        {
            resolution.attach_to(statement);
        }
        let mut speller = Speller::new(self, &resolution);
        speller.result_star =
            returns.and_then(|row_type| speller.star_of_result(statement, row_type));
        speller.rewrite(statement)
    }
}

/// Returns the first name of an expression or a type, where many keywords have a meaning.
fn in_front(name: &str) -> Ident {
    let is_keyword = ALL_KEYWORDS.binary_search(&name.to_uppercase().as_str()).is_ok();
    if is_keyword { Ident::with_quote('"', name) } else { identifier(name) }
}

/// The names of one query level.
#[derive(Debug, Default)]
struct Level<'a> {
    /// Address of the SELECT that the names belong to.
    select: Option<usize>,
    taken: Taken,
    /// The FROM items with their new names.
    relations: Vec<(&'a FromRelation, String)>,
}

struct Speller<'a> {
    resolution: &'a Resolution,
    after: &'a Catalog,
    constants: Constants<'a>,
    names: Names,
    /// The names of all columns of all FROM items, before and after the change.
    column_names: HashSet<String>,
    /// True if a subquery refers to a merged USING column of an enclosing query.
    has_outer_merged: bool,
    /// The enclosing queries, innermost last.
    levels: Vec<Level<'a>>,
    /// For each enclosing SELECT: whether it added a level.
    selects: Vec<bool>,
    /// The target of each enclosing statement, innermost last. A query has none.
    targets: Vec<Option<writes::Target>>,
    calls: Vec<Oid>,
    /// The position of a star that is not expanded: see `star_of_result`.
    result_star: Option<Span>,
    /// The number of users' operators that have become calls.
    n_operators: usize,
    /// The number of calls of type names that have become casts.
    n_cast_calls: usize,
}

impl<'a> Speller<'a> {
    fn new(change: &'a Change<'a>, resolution: &'a Resolution) -> Speller<'a> {
        let mut column_names = HashSet::new();
        for relation in resolution.relations.values() {
            column_names.extend(relation.columns.iter().map(|column| column.name.clone()));
            let current = relation.source.and_then(|it| change.after.relation_columns(it));
            column_names.extend(current.into_iter().flatten().map(|(_, name)| name.to_owned()));
        }
        let mut references = resolution.references.values();
        Speller {
            resolution,
            after: change.after,
            constants: Constants {
                change,
                uses: BTreeSet::new(),
                named_types: Vec::new(),
                unresolved: None,
            },
            names: Names::default(),
            column_names,
            has_outer_merged: references
                .any(|it| it.is_outer && matches!(it.meaning, Some(Meaning::Merged { .. }))),
            levels: Vec::new(),
            selects: Vec::new(),
            targets: Vec::new(),
            calls: Vec::new(),
            result_star: None,
            n_operators: 0,
            n_cast_calls: 0,
        }
    }

    /// Rewrites the tree that was resolved. The caller prints it.
    fn rewrite(mut self, tree: &mut impl walk::TreeMut) -> SpelledOut {
        let ControlFlow::Continue(()) = walk::visit_mut(tree, &mut self);
        let Constants { change, mut uses, named_types, mut unresolved } = self.constants;
        // Stored SQL would take a remaining operator for a built-in one.
        if self.n_operators < self.resolution.operators.len() {
            unresolved.get_or_insert(PlanError::unsupported(
                "a user-defined operator cannot be stored at this place",
                "Call its function instead.",
            ));
        }
        if self.n_cast_calls < self.resolution.cast_calls.len() {
            unresolved.get_or_insert(PlanError::unsupported(
                "a cast in the syntax of a call cannot be stored in FROM",
                "Write CAST(value AS type).",
            ));
        }
        let relations: BTreeSet<Oid> =
            self.resolution.sources.values().filter_map(|it| it.oid).collect();
        uses.extend(relations.iter().copied().map(Object::Relation));
        for table in &self.resolution.grouped_by_key {
            let key = change.before.catalog.tables.get(table).and_then(|it| it.primary_key_oids);
            uses.extend(key.map(|(constraint, _)| Object::Constraint(*table, constraint)));
        }
        SpelledOut {
            doubtful_calls: self.resolution.doubtful_calls.clone(),
            sql: String::new(),
            relations: relations.into_iter().collect(),
            uses: uses.into_iter().collect(),
            named_types,
            calls: self.calls,
            output_types: self.resolution.output_types.clone(),
            unresolved,
        }
    }

    fn before(&self) -> &'a Catalog {
        &self.constants.change.before.catalog
    }

    /// Returns the qualified name that a relation has now.
    fn current_name(&self, written: &ObjectName) -> Option<ObjectName> {
        let source = self.resolution.sources.get(&written.span())?;
        let (schema, name) = match source.oid.and_then(|it| relation_parts(self.after, it)) {
            Some((schema, name)) => (&self.after.schemas.get(&schema)?.name, name),
            None => (&source.schema, name_parts(written).pop()?),
        };
        Some(vec![in_front(schema), identifier(&name)].into())
    }

    fn inner_level(&self) -> Level<'a> {
        let mut taken = self.levels.last().map(|it| it.taken.clone()).unwrap_or_default();
        if !self.has_outer_merged {
            taken.columns.clear();
        }
        Level { taken, ..Level::default() }
    }

    /// Names the items of a FROM clause, and makes `level` the innermost one.
    fn enter_level(&mut self, mut level: Level<'a>, clause: FromClause<'_>) -> Renaming {
        let renaming = clause.choose(&mut level.taken, &self.column_names, &mut self.names);
        self.constants.uses.extend(&renaming.reads);
        let (items, relations) = (renaming.items.iter(), &self.resolution.relations);
        level.relations =
            items.filter_map(|(at, name)| Some((relations.get(at)?, name.clone()))).collect();
        self.levels.push(level);
        renaming
    }

    /// Names the FROM items of a SELECT, expands its stars and fixes its output names.
    fn enter_select(&mut self, select: &mut Select, order_by: Option<&mut OrderBy>) {
        let level = Level { select: Some(address(&*select)), ..self.inner_level() };
        let renaming =
            self.enter_level(level, FromClause::new(&select.from, self.resolution, self.after));
        select.from.iter_mut().for_each(|item| renaming.apply(item));
        let outputs = self.fix_outputs(&mut select.projection);
        // A star that is not expanded leaves the ordinals unknown.
        if outputs.len() < select.projection.len() {
            return;
        }
        let mut keys: Vec<&mut Expr> = Vec::new();
        if let GroupByExpr::Expressions(list, _) = &mut select.group_by {
            keys.extend(list);
        }
        if let Some(Distinct::On(list)) = &mut select.distinct {
            keys.extend(list);
        }
        if let Some(OrderBy { kind: OrderByKind::Expressions(list), .. }) = order_by {
            keys.extend(list.iter_mut().map(|key| &mut key.expr));
        }
        keys.into_iter().for_each(|key| self.number_outputs(key, &outputs));
    }

    /// Gives every output column its name as an alias. Returns the names.
    fn fix_outputs(&mut self, projection: &mut Vec<SelectItem>) -> Vec<String> {
        let mut names = Vec::new();
        let aliased =
            |expr, name: &str| SelectItem::ExprWithAlias { expr, alias: identifier(name) };
        for mut item in std::mem::take(projection) {
            match item {
                SelectItem::UnnamedExpr(expr) => {
                    let name = column_name(&expr);
                    projection.push(aliased(expr, &name));
                    names.push(name);
                    continue;
                }
                SelectItem::ExprWithAlias { ref alias, .. } => names.push(fold_ident(alias)),
                SelectItem::QualifiedWildcard(
                    SelectItemQualifiedWildcardKind::Expr(ref row),
                    _,
                ) => {
                    if let Some(relation) = self.row_of(row)
                        && let Some(fields) = self.columns_of(relation)
                    {
                        for (field, column) in fields.into_iter().zip(&relation.columns) {
                            projection.push(aliased(field, &column.name));
                            names.push(column.name.clone());
                        }
                        continue;
                    }
                }
                SelectItem::Wildcard(ref star) | SelectItem::QualifiedWildcard(_, ref star) => {
                    let columns = self.resolution.stars.get(&star.wildcard_token.0.span);
                    names.extend(columns.into_iter().flatten().map(|(name, _)| name.clone()));
                    let is_kept = self.result_star == Some(star.wildcard_token.0.span);
                    let items = columns.filter(|_| !is_kept).and_then(|columns| {
                        let items = columns.iter().map(|(name, meaning)| {
                            let column = meaning.and_then(|it| self.reference(it, name));
                            Some(aliased(column.or_else(|| self.returned_column(name))?, name))
                        });
                        items.collect::<Option<Vec<_>>>()
                    });
                    if let Some(items) = items {
                        projection.extend(items);
                        continue;
                    }
                }
                SelectItem::ExprWithAliases { .. } => {}
            }
            if let SelectItem::QualifiedWildcard(kind, _) = &mut item
                && let SelectItemQualifiedWildcardKind::ObjectName(name) = kind
            {
                self.rename_relation(name);
            }
            projection.push(item);
        }
        names
    }

    /// Replaces output names in a key by their ordinals, which no new column can capture.
    fn number_outputs(&self, key: &mut Expr, outputs: &[String]) {
        match key {
            Expr::Identifier(name) if !self.resolution.references.contains_key(&name.span) => {
                let name = fold_ident(name);
                if let Some(index) = outputs.iter().position(|output| *output == name) {
                    *key = Expr::value(Value::Number((index + 1).to_string(), false));
                }
            }
            Expr::Tuple(keys) => keys.iter_mut().for_each(|key| self.number_outputs(key, outputs)),
            Expr::Rollup(sets) | Expr::Cube(sets) | Expr::GroupingSets(sets) => {
                sets.iter_mut().flatten().for_each(|key| self.number_outputs(key, outputs));
            }
            _ => {}
        }
    }

    /// Returns the expression that has a meaning now. `written`: the last part of its old name.
    fn reference(&mut self, meaning: Meaning, written: &str) -> Option<Expr> {
        let relation = |instance: usize| self.names.relations.get(&instance).map(|it| in_front(it));
        let (id, is_qualified) = match meaning {
            Meaning::Row(instance) => return relation(instance).map(Expr::Identifier),
            Meaning::System(instance) => {
                let parts = vec![relation(instance)?, identifier(written)];
                return Some(Expr::CompoundIdentifier(parts));
            }
            Meaning::Column(id) => (id, true),
            Meaning::Merged { first, cast_to } => match self.names.uncast.get(&first) {
                Some((id, ty)) if cast_to.is_some_and(|to| to.ty == ty.ty) => (*id, true),
                _ => (first, false),
            },
        };
        let (qualifier, column) = (relation(id.instance)?, self.names.columns.get(&id)?);
        self.constants.uses.extend(&column.reads);
        Some(match is_qualified {
            true => Expr::CompoundIdentifier(vec![qualifier, identifier(&column.name)]),
            false => Expr::Identifier(in_front(&column.name)),
        })
    }

    /// Rewrites a column reference. Returns `None` if `parts` is no complete reference.
    fn column(&mut self, parts: &[Ident]) -> Option<Expr> {
        if let Some(expr) = self.parameter(parts).or_else(|| self.target_reference(parts)) {
            return Some(expr);
        }
        let found = self.resolution.references.get(&parts.first()?.span)?;
        let meaning = found.meaning.filter(|_| found.n_parts == parts.len())?;
        self.reference(meaning, &fold_ident(parts.last()?))
    }

    /// Rewrites the column of `t.a[1]` or `(t).a`, which the parser reads as a field of `t`.
    fn column_with_fields(&mut self, root: &mut Expr, chain: &mut Vec<AccessExpr>) -> Option<()> {
        if let (Some(relation), Some(AccessExpr::Dot(Expr::Identifier(field)))) =
            (self.row_of(root), chain.first())
        {
            let column = relation.columns.iter().find(|it| it.name == fold_ident(field))?;
            let id = ColumnId { instance: relation.instance?, position: column.position };
            *root = self.reference(Meaning::Column(id), &column.name)?;
            chain.remove(0);
            return Some(());
        }
        let mut inner = &*root;
        while let Expr::Nested(next) = inner {
            inner = next;
        }
        let mut parts = match inner {
            Expr::Identifier(ident) => vec![ident.clone()],
            Expr::CompoundIdentifier(parts) => parts.clone(),
            _ => return None,
        };
        let found = self.resolution.references.get(&parts.first()?.span)?;
        let n_fields = found.n_parts.checked_sub(parts.len()).filter(|n| *n > 0)?;
        for access in chain.get(..n_fields)? {
            let AccessExpr::Dot(Expr::Identifier(field)) = access else { return None };
            parts.push(field.clone());
        }
        *root = self.column(&parts)?;
        chain.drain(..n_fields);
        Some(())
    }

    /// Finds the innermost FROM item that had this name.
    fn relation(&self, name: &ObjectName) -> Option<&(&'a FromRelation, String)> {
        let written = name_parts(name).pop()?;
        let mut relations = self.levels.iter().rev().flat_map(|level| &level.relations);
        relations.find(|(relation, _)| relation.name == written)
    }

    fn rename_relation(&self, name: &mut ObjectName) {
        if let Some((_, current)) = self.relation(name) {
            *name = vec![in_front(current)].into();
        } else if let Some(current) = name_parts(name).last().and_then(|it| self.target_name(it)) {
            *name = vec![current].into();
        }
    }

    /// Returns the columns of `t.*` in a row constructor.
    fn fields(&mut self, name: &ObjectName) -> Option<Vec<Expr>> {
        if let Some(fields) = self.parameter_fields(name) {
            return Some(fields.into_iter().map(|it| it.1).collect());
        }
        let relation = self.relation(name)?.0;
        self.columns_of(relation)
    }

    /// Returns the columns that an item of a row or of VALUES stands for: `t.*` or `(t).*`.
    fn expansion(&mut self, item: &Expr) -> Option<Vec<Expr>> {
        match item {
            Expr::QualifiedWildcard(name, _) => self.fields(name),
            item => self.columns_of(self.row_of(expanded_row(item)?)?),
        }
    }

    fn expand_items(&mut self, items: &mut Vec<Expr>) {
        for item in std::mem::take(items) {
            match self.expansion(&item) {
                Some(columns) => items.extend(columns),
                None => items.push(item),
            }
        }
    }

    /// Expands the stars of the VALUES lists that are the body of a query, or its operands.
    fn expand_values(&mut self, body: &mut SetExpr) {
        let mut pending = vec![body];
        while let Some(body) = pending.pop() {
            match body {
                SetExpr::Values(values) => {
                    values.rows.iter_mut().for_each(|row| self.expand_items(&mut row.content));
                }
                SetExpr::SetOperation { left, right, .. } => {
                    pending.extend([&mut **left, &mut **right]);
                }
                _ => {}
            }
        }
    }

    /// Returns the FROM item if an expression is its whole row.
    fn row_of(&self, expr: &Expr) -> Option<&'a FromRelation> {
        self.resolution.whole_row(expr).map(|(_, relation)| relation)
    }

    fn columns_of(&mut self, relation: &FromRelation) -> Option<Vec<Expr>> {
        let instance = relation.instance?;
        let fields = relation.columns.iter().map(|column| {
            let id = ColumnId { instance, position: column.position };
            self.reference(Meaning::Column(id), &column.name)
        });
        fields.collect()
    }

    fn star_arguments(&mut self, args: &mut Vec<FunctionArg>, is_row: bool) {
        for mut arg in std::mem::take(args) {
            let fields = match &arg {
                _ if !is_row => None,
                FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) => self.fields(name),
                FunctionArg::Unnamed(FunctionArgExpr::Expr(item)) => self.expansion(item),
                _ => None,
            };
            if let Some(fields) = fields {
                let fields = fields.into_iter().map(FunctionArgExpr::Expr);
                args.extend(fields.map(FunctionArg::Unnamed));
                continue;
            }
            if let FunctionArg::Unnamed(FunctionArgExpr::QualifiedWildcard(name)) = &mut arg {
                self.rename_relation(name);
            }
            args.push(arg);
        }
    }

    fn constant(&mut self, value: &mut ValueWithSpan, ty: Option<TypeMod>) {
        if let (Some(ty), Some(text)) = (ty, untyped_string(&value.value))
            && let Some(text) =
                self.reshape_constant(text, ty).or_else(|| self.constants.string(text, ty))
        {
            *value = Value::SingleQuotedString(text).with_empty_span();
        }
    }
}

impl VisitorMut for Speller<'_> {
    type Break = Infallible;

    /// WITH and ORDER BY are outside of the `Select` node, but share its names.
    fn pre_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        match &mut *query.body {
            SetExpr::Select(select) => self.enter_select(select, query.order_by.as_mut()),
            body => {
                self.levels.push(self.inner_level());
                self.expand_values(body);
            }
        }
        for lock in &mut query.locks {
            if let Some(mut name) = cortex_sql_parser::marks::locked_table(lock) {
                self.rename_relation(&mut name);
                cortex_sql_parser::marks::set_locked_table(lock, name);
            }
        }
        ControlFlow::Continue(())
    }

    fn post_visit_query(&mut self, query: &mut Query) -> ControlFlow<Infallible> {
        if let SetExpr::Values(values) = &mut *query.body {
            for row in &mut values.rows {
                self.expand_rows(&mut row.content, |it| Some(it), |it| it);
            }
        }
        self.levels.pop();
        ControlFlow::Continue(())
    }

    fn pre_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        let is_new = self.levels.last().is_none_or(|it| it.select != Some(address(&*select)));
        if is_new {
            self.enter_select(select, None);
        }
        self.selects.push(is_new);
        ControlFlow::Continue(())
    }

    fn post_visit_select(&mut self, select: &mut Select) -> ControlFlow<Infallible> {
        if self.selects.pop() == Some(true) {
            self.levels.pop();
        }
        self.expand_row_items(&mut select.projection);
        drop_implied_aliases(&mut select.projection);
        ControlFlow::Continue(())
    }

    fn pre_visit_statement(&mut self, statement: &mut Statement) -> ControlFlow<Infallible> {
        self.enter_write(statement);
        ControlFlow::Continue(())
    }

    fn post_visit_statement(&mut self, statement: &mut Statement) -> ControlFlow<Infallible> {
        self.leave_write(statement);
        ControlFlow::Continue(())
    }

    fn pre_visit_relation(&mut self, name: &mut ObjectName) -> ControlFlow<Infallible> {
        if let Some(current) = self.current_name(name) {
            *name = current;
        }
        ControlFlow::Continue(())
    }

    fn post_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        self.table_call(factor);
        ControlFlow::Continue(())
    }

    fn post_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        self.expand_constructor(expr);
        if let Some(cast) = self.cast_of_call(expr) {
            *expr = cast;
        }
        if let Expr::Function(function) = expr
            && let FunctionArguments::List(list) = &mut function.args
        {
            self.call(&mut function.name, &mut list.args);
        }
        if let Some(call) = self.call_of_operator(expr) {
            *expr = call;
        }
        if let Expr::Cast { expr: row, data_type, .. } = expr
            && !self.resolution.cast_rows.contains(&address(&**row))
            && let Some(row_type) = self.constants.type_name(data_type).and_then(RowTypeId::of)
        {
            self.reshape_row(row, row_type);
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_table_factor(&mut self, factor: &mut TableFactor) -> ControlFlow<Infallible> {
        if let TableFactor::Table { alias: Some(alias), .. }
        | TableFactor::Function { alias: Some(alias), .. } = factor
        {
            let types = alias.columns.iter_mut().filter_map(|it| it.data_type.as_mut());
            for ty in types {
                self.constants.type_name(ty);
            }
        }
        ControlFlow::Continue(())
    }

    fn pre_visit_expr(&mut self, expr: &mut Expr) -> ControlFlow<Infallible> {
        let mut replacement = None;
        match expr {
            Expr::Identifier(ident)
                if let Some(&(id, number)) = self.resolution.fields.get(&ident.span) =>
            {
                replacement = self.field(id, number).map(Expr::Identifier)
            }
            Expr::Identifier(ident) => replacement = self.column(std::slice::from_ref(ident)),
            Expr::CompoundIdentifier(parts) => replacement = self.column(parts),
            Expr::CompoundFieldAccess { root, access_chain } => {
                self.parameter_in_front(root, access_chain);
                let is_column = self.column_with_fields(root, access_chain).is_some();
                if is_column && access_chain.is_empty() {
                    replacement = Some(Expr::clone(root));
                }
            }
            Expr::QualifiedWildcard(name, _) => self.rename_relation(name),
            Expr::Collate { collation, .. } => self.constants.collation(collation),
            Expr::Tuple(items) => self.expand_items(items),
            Expr::Function(function) => {
                if let FunctionArguments::List(list) = &mut function.args {
                    self.star_arguments(&mut list.args, name_parts(&function.name) == ["row"]);
                }
            }
            // The name of the row type would not follow a rename of its relation.
            Expr::Cast { expr: row, data_type, .. }
                if self.resolution.cast_rows.contains(&address(&**row)) =>
            {
                *data_type = DataType::Custom(vec![Ident::new("record")].into(), Vec::new());
            }
            Expr::TypedString(literal) => {
                self.constants.type_name(&mut literal.data_type);
                let ty = self.resolution.constant_type(&literal.value);
                self.constant(&mut literal.value, ty);
            }
            Expr::Interval(interval) if interval.leading_field.is_none() => {
                if let Expr::Value(value) = &mut *interval.value {
                    self.constant(value, Some(TypeMod::plain(SqlType::Interval)));
                }
            }
            Expr::Value(value) => {
                let ty = self.resolution.constant_type(value);
                self.constant(value, ty);
            }
            _ => {}
        }
        if let Some(replacement) = replacement {
            *expr = replacement;
        }
        ControlFlow::Continue(())
    }
}

/// Removes the aliases that repeat the name that a column has anyway.
fn drop_implied_aliases(items: &mut Vec<SelectItem>) {
    let plain = std::mem::take(items).into_iter().map(|item| match item {
        SelectItem::ExprWithAlias { expr, alias } if column_name(&expr) == fold_ident(&alias) => {
            SelectItem::UnnamedExpr(expr)
        }
        other => other,
    });
    *items = plain.collect();
}
