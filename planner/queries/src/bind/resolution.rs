//! Record of what the names and constants of a stored query resolved to.
//!
//! The binder fills a `Resolution` while it binds the text of a view. `spelled_out` uses it to
//! rewrite that text and to list its dependencies, and `catalog::deparse` uses it to print casts.
//! Names are keyed by their source position. Other nodes are keyed by their address, so the record
//! is valid only for the syntax tree that was bound.

use std::{
    collections::{BTreeSet, HashMap, HashSet},
    ops::ControlFlow,
    sync::Arc,
};

use cortex_functions::registry::{ArgType, Form};
use cortex_shard_api::{
    Oid, SqlType, TypeMod,
    value::{ValueSettings, row_type::RowTypeId},
};
use cortex_sql_parser::{marks::is_rows_from, walk};
use sqlparser::{
    ast::{
        Expr, FunctionArg, FunctionArgExpr, Ident, ObjectName, Query, Spanned, Statement,
        TableAlias, TableFactor, TableWithJoins, Value, ValueWithSpan, Visitor,
        WildcardAdditionalOptions,
    },
    tokenizer::Span,
};

use super::{
    Binder, Clause, Scope, TypedExpr,
    definition::Definition,
    names::{ScopeColumn, ScopeRelation, fold_ident},
    records::{field_named, numbered_fields},
    routines::signature::arg_type,
    typed::Kind,
};
use crate::{
    PlanError,
    catalog::{
        Namespace, Relation, aggregates::Support, dependencies::Object, naming::split_qualified,
    },
};

/// A column of one FROM item.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub struct ColumnId {
    /// As in `ColumnRef`.
    pub instance: usize,
    pub position: usize,
}

/// The target of a name in an expression.
#[derive(Clone, Copy, Debug)]
pub enum Meaning {
    Column(ColumnId),
    /// A computed USING column, identified by its first input column.
    Merged {
        first: ColumnId,
        /// The type of the result if it is only a cast of `first`.
        cast_to: Option<TypeMod>,
    },
    /// The whole row of the FROM item with this instance.
    Row(usize),
    /// A system column of the FROM item with this instance.
    System(usize),
}

/// A resolved name of one to four parts.
#[derive(Clone, Copy, Debug)]
pub struct Reference {
    /// `None` for an output column of a set operation or VALUES.
    pub meaning: Option<Meaning>,
    pub n_parts: usize,
    /// True if the target belongs to an enclosing query.
    pub is_outer: bool,
}

/// A table, view, subquery, function or aliased join in FROM.
#[derive(Clone, Debug)]
pub struct FromRelation {
    /// `None` without columns.
    pub instance: Option<usize>,
    /// The name that qualifies its columns.
    pub name: String,
    /// The user's table, view or sequence that it reads.
    pub source: Option<Oid>,
    pub columns: Vec<FromColumn>,
}

#[derive(Clone, Debug)]
pub struct FromColumn {
    pub position: usize,
    pub name: String,
    pub ty: TypeMod,
}

/// The columns of a FROM item that are the fields of one function's result.
#[derive(Debug)]
pub struct FunctionRow {
    pub id: RowTypeId,
    pub numbers: Vec<usize>,
    /// The number of the item's columns after these.
    pub n_after: usize,
}

/// A call of a user's routine.
#[derive(Debug)]
pub struct CalledRoutine {
    pub oid: Oid,
    /// The types that the arguments are converted to.
    pub wanted: Vec<SqlType>,
    /// For each argument, the type of its parameter, unless the argument has exactly that type.
    pub casts: Vec<Option<(SqlType, Option<Oid>)>>,
}

impl CalledRoutine {
    fn new<'e>(oid: Oid, args: impl IntoIterator<Item = &'e TypedExpr>, form: &Form) -> Self {
        let declared = form.types.iter().zip(&form.domains);
        let (wanted, casts) = (args.into_iter().zip(declared))
            .map(|(arg, declared)| match declared {
                (&ArgType::Type(ty), &domain) => {
                    let is_exact = ty == arg.ty.ty && arg.domain == domain.into();
                    (ty, (!is_exact).then_some((ty, domain)))
                }
                _ => (arg.ty.ty, None),
            })
            .unzip();
        CalledRoutine { oid, wanted, casts }
    }
}

/// The relation that a name means.
#[derive(Debug)]
pub struct Source {
    /// `None` for a system relation.
    pub oid: Option<Oid>,
    pub schema: String,
}

impl Source {
    pub fn of(namespace: &Namespace, name: &ObjectName) -> Option<Source> {
        let (schema, name) = super::write::split_name(name).ok()?;
        let (oid, schema) = match namespace.relation(schema.as_deref(), &name)? {
            Relation::Table(table) => (table.descriptor.oid, table.schema),
            Relation::View(view) => (view.oid, view.schema),
            Relation::Sequence(sequence) => (sequence.oid, sequence.schema),
            Relation::System(system) => {
                return Some(Source { oid: None, schema: system.schema.to_owned() });
            }
        };
        Some(Source {
            oid: Some(oid),
            schema: namespace.catalog.schemas.get(&schema)?.name.clone(),
        })
    }
}

#[derive(Debug, Default)]
pub struct Resolution {
    pub(crate) doubtful_calls: Vec<super::routines::DoubtfulCall>,
    /// By the address of the `TableFactor`.
    pub relations: HashMap<usize, FromRelation>,
    /// By the position of the name's first part.
    pub references: HashMap<Span, Reference>,
    /// The instance of each `t.*` that is one value, by the position of `t`.
    pub whole_rows: HashMap<Span, usize>,
    /// Addresses of the whole rows that are cast to the row type of their relation.
    pub cast_rows: HashSet<usize>,
    /// Names and meanings of the columns of each `*`.
    pub stars: HashMap<Span, Vec<(String, Option<Meaning>)>>,
    /// Tables whose primary key makes an ungrouped column valid.
    pub grouped_by_key: BTreeSet<Oid>,
    pub output_types: Vec<SqlType>,
    /// The user-defined routine of each call, by the position of its name.
    pub routines: HashMap<Span, CalledRoutine>,
    /// The positions of the type names that cast in the syntax of a call.
    pub cast_calls: HashSet<Span>,
    /// The function of each user's operator and the types of its operands, by the address of the
    /// left one.
    pub(crate) operators: HashMap<usize, (Support, CalledRoutine)>,
    /// The relation of each name that is no WITH query, by the position of the name.
    pub sources: HashMap<Span, Source>,
    /// The name of the relation that has each of `references`.
    pub owners: HashMap<Span, String>,
    /// For each name of a routine's parameter: the `n` of `$n`, and the number of its parts.
    pub parameters: HashMap<Span, (usize, usize)>,
    /// The named row type and the number of each selected field, by the position of its name.
    pub fields: HashMap<Span, (RowTypeId, usize)>,
    /// The named row type of each parameter that has one, by the `n` of `$n`.
    pub parameter_rows: HashMap<usize, RowTypeId>,
    /// The calls in a FROM item that return a named row type, last to first, by instance.
    pub function_rows: HashMap<usize, Vec<FunctionRow>>,
    /// The items of `relations`, by the position of their name.
    named_relations: HashMap<Span, FromRelation>,
    /// The type of each string constant, by position and text; `None` if it has several.
    constants: HashMap<(usize, String), Option<TypeMod>>,
    /// By the address of the `Expr`.
    types: HashMap<usize, TypeMod>,
    /// The addresses of the expressions that have a domain.
    with_domain: HashSet<usize>,
    /// Number of characters before each line of the text.
    line_starts: Vec<usize>,
}

/// Returns the key of a node of the syntax tree.
pub(crate) fn address<T>(node: &T) -> usize {
    std::ptr::from_ref(node).addr()
}

/// Returns the text of a string constant that takes its type from the context.
pub(crate) fn untyped_string(value: &Value) -> Option<&str> {
    match value {
        Value::SingleQuotedString(text)
        | Value::EscapedStringLiteral(text)
        | Value::UnicodeStringLiteral(text) => Some(text),
        Value::DollarQuotedString(text) => Some(&text.value),
        _ => None,
    }
}

/// Returns the alias of a FROM item.
pub(crate) fn alias_of(factor: &TableFactor) -> Option<&TableAlias> {
    match factor {
        TableFactor::Table { alias, .. }
        | TableFactor::Derived { alias, .. }
        | TableFactor::TableFunction { alias, .. }
        | TableFactor::Function { alias, .. }
        | TableFactor::UNNEST { alias, .. }
        | TableFactor::NestedJoin { alias, .. } => alias.as_ref(),
        _ => None,
    }
}

/// Returns the source position that identifies a FROM item.
fn name_span(factor: &TableFactor) -> Option<Span> {
    let span = match (alias_of(factor), factor) {
        (Some(alias), _) => alias.name.span,
        (None, TableFactor::Table { name, .. } | TableFactor::Function { name, .. }) => name.span(),
        (None, other) => other.span(),
    };
    Some(span).filter(|it| *it != Span::empty())
}

/// Returns the parts of a name, folded.
pub(crate) fn name_parts(name: &ObjectName) -> Vec<String> {
    name.0.iter().filter_map(|part| part.as_ident()).map(fold_ident).collect()
}

impl Resolution {
    /// Binds a query or an expression that was parsed from `sql`, and returns the record.
    pub fn record(
        namespace: &Namespace,
        settings: &ValueSettings,
        sql: &str,
        bind: impl FnOnce(&mut Binder<'_>) -> Result<(), PlanError>,
    ) -> Result<Resolution, PlanError> {
        let lengths = sql.split_inclusive('\n').map(|line| line.chars().count());
        let starts = lengths.scan(0, |sum, length| Some(std::mem::replace(sum, *sum + length)));
        let mut binder = Binder::for_principal(
            crate::bind::security::Principal::SERVER,
            namespace,
            settings,
            sql.into(),
            Vec::new(),
        );
        binder.describes_only = true;
        // The target of a write and `excluded` can have the instances 0 and 1.
        binder.instances = 1;
        binder.resolution =
            Some(Box::new(Resolution { line_starts: starts.collect(), ..Resolution::default() }));
        bind(&mut binder)?;
        let doubtful_calls = binder.routines.doubtful_calls;
        Ok(Resolution { doubtful_calls, ..*binder.resolution.unwrap_or_default() })
    }

    /// Returns the record of a view's query that was parsed from `sql`. The query is stored
    /// already, or has been bound under the rules for new statements.
    pub fn of_query(
        namespace: &Namespace,
        settings: &ValueSettings,
        sql: &str,
        query: &Query,
        stored: Option<&Definition>,
    ) -> Result<Resolution, PlanError> {
        let mut output_types = Vec::new();
        let resolution = Resolution::record(namespace, settings, sql, |binder| {
            binder.is_stored_query = true;
            binder.routines.definition = stored.cloned().map(Arc::new);
            let bound = binder.bind_subselect(query)?;
            output_types.extend(bound.columns.iter().map(|column| column.ty.ty));
            Ok(())
        })?;
        Ok(Resolution { output_types, ..resolution })
    }

    /// Returns the called routines, and the relations that `regclass` constants name.
    pub fn named_objects(&self, namespace: &Namespace) -> Vec<Object> {
        let names =
            self.constants.iter().filter(|it| it.1.is_some_and(|ty| ty.ty == SqlType::Regclass));
        let relations = names.filter_map(|((_, name), _)| {
            let mut parts = split_qualified(name)?;
            let name = parts.pop()?;
            namespace
                .relation_oid(parts.pop().as_deref(), &name)
                .filter(|it| *it >= Oid::FIRST_USER)
        });
        relations
            .map(Object::Relation)
            .chain(self.routines.values().map(|it| Object::Routine(it.oid)))
            .chain(
                self.operators
                    .values()
                    .filter(|it| it.0.built_in.is_none())
                    .map(|it| Object::Routine(it.0.oid)),
            )
            .collect()
    }

    /// Keys the FROM items by the nodes of this tree. The binder binds copies of some parts of a write.
    pub fn attach_to(&mut self, statement: &Statement) {
        struct Attach<'a>(&'a mut Resolution);
        impl Visitor for Attach<'_> {
            type Break = ();

            fn pre_visit_table_factor(&mut self, factor: &TableFactor) -> ControlFlow<()> {
                if let Some(relation) =
                    name_span(factor).and_then(|it| self.0.named_relations.get(&it))
                {
                    self.0.relations.insert(address(factor), relation.clone());
                }
                ControlFlow::Continue(())
            }
        }
        let _ = walk::visit(statement, &mut Attach(self));
    }

    pub fn relation(&self, factor: &TableFactor) -> Option<&FromRelation> {
        self.relations.get(&address(factor))
    }

    /// Returns the name and the FROM item of a whole-row reference: `t` or `t.*`.
    pub fn whole_row<'e>(&self, expr: &'e Expr) -> Option<(&'e Ident, &FromRelation)> {
        let (name, instance) = match expr {
            Expr::Nested(inner) => return self.whole_row(inner),
            Expr::Identifier(name) => match self.references.get(&name.span)?.meaning? {
                Meaning::Row(instance) => (name, instance),
                _ => return None,
            },
            Expr::QualifiedWildcard(name, _) => {
                let name = name.0.last()?.as_ident()?;
                (name, *self.whole_rows.get(&name.span)?)
            }
            _ => return None,
        };
        Some((name, self.relations.values().find(|it| it.instance == Some(instance))?))
    }

    /// Returns the type of an expression before any implicit cast.
    pub fn type_of(&self, expr: &Expr) -> Option<TypeMod> {
        self.types.get(&address(expr)).copied()
    }

    pub fn has_domain(&self, expr: &Expr) -> bool {
        self.with_domain.contains(&address(expr))
    }

    /// Returns the type that a string constant was read as.
    pub fn constant_type(&self, value: &ValueWithSpan) -> Option<TypeMod> {
        let start = value.span.start;
        let line = usize::try_from(start.line).ok()?.checked_sub(1)?;
        let position = self.line_starts.get(line)? + usize::try_from(start.column).ok()?;
        *self.constants.get(&(position, untyped_string(&value.value)?.to_owned()))?
    }
}

impl Binder<'_> {
    /// Returns `None` unless a record is requested, and inside the texts of other views.
    pub(super) fn recording(&mut self) -> Option<&mut Resolution> {
        self.resolution.as_deref_mut().filter(|_| self.view_depth == 0)
    }

    /// Records the relations of one item of a FROM list. They are the last ones of `scope`.
    pub(crate) fn note_from(&mut self, item: &TableWithJoins, scope: &Scope) {
        self.note_factor(&item.relation, scope);
        item.joins.iter().for_each(|join| self.note_factor(&join.relation, scope));
    }

    pub(crate) fn note_factor(&mut self, factor: &TableFactor, scope: &Scope) {
        if let Some(resolution) = self.recording()
            && let Some(relation) = from_relation(factor, scope, &resolution.sources)
        {
            resolution.named_relations.extend(name_span(factor).map(|it| (it, relation.clone())));
            resolution.relations.insert(address(factor), relation);
        }
    }

    /// Records the target of a column reference.
    pub(super) fn note_column(&mut self, parts: &[Ident], scope: &Scope, clause: Clause) {
        let Some(first) = parts.first() else { return };
        // The checks of a domain have a text of their own.
        if self.recording().is_none() || first.span == Span::empty() || clause == Clause::Check {
            return;
        }
        let names: Vec<String> = parts.iter().map(fold_ident).collect();
        let scopes = std::iter::once(scope).chain(self.outer.iter().rev().map(|it| &**it));
        let found = scopes.enumerate().find_map(|(level, scope)| {
            let meaning = look_up(&names, scope)?;
            let reference = Reference { meaning, n_parts: parts.len(), is_outer: level > 0 };
            Some((reference, owner(&names, scope)))
        });
        // `f.x` is a parameter even beside a relation `f`, unless that has the column.
        let is_column =
            found.as_ref().is_some_and(|it| !matches!(it.0.meaning, Some(Meaning::System(_))));
        if !is_column && self.note_parameter(parts, &names).is_some() {
            return;
        }
        if let (Some((reference, owner)), Some(resolution)) = (found, self.recording()) {
            resolution.references.insert(first.span, reference);
            resolution.owners.extend(owner.map(|it| (first.span, it)));
        }
    }

    /// Records a name of a routine's parameter with its fields. Returns `None` for other names.
    pub(super) fn note_parameter(&mut self, parts: &[Ident], names: &[String]) -> Option<()> {
        self.recording()?;
        let variables = self.routines.variables.as_ref()?;
        let find = |names: &[String]| variables.program.variable(variables.scope?, names);
        let (slot, n_parts) = find(names)?;
        let number = (1..=slot + 1).find(|it| find(&[format!("${it}")]) == Some((slot, 1)))?;
        let ty = variables.types.get(slot)?.ty;
        self.recording()?.parameters.insert(parts[0].span, (number, n_parts));
        self.recording()?.parameter_rows.extend(RowTypeId::of(ty).map(|it| (number, it)));
        let _ = parts[n_parts..].iter().try_fold(ty, |ty, field| self.note_field(ty, field));
        Some(())
    }

    /// Records a field of a named row type. Returns the type of the field.
    pub(super) fn note_field(&mut self, row: TypeMod, name: &Ident) -> Option<TypeMod> {
        let namespace = self.namespace;
        let resolution = self.recording().filter(|_| name.span != Span::empty())?;
        let id = RowTypeId::of(row)?;
        let (number, field) = field_named(&namespace.catalog, id, &fold_ident(name))?;
        resolution.fields.insert(name.span, (id, number));
        Some(field.ty)
    }

    /// Records the row types of the calls in the only relation of `scope`, each with `n_after`.
    pub(crate) fn note_function_rows(&mut self, scope: &Scope, rows: &[(TypeMod, usize)]) {
        let (namespace, instance) =
            (self.namespace, scope.relations.first().and_then(ScopeRelation::instance));
        let (Some(resolution), Some(instance)) = (self.recording(), instance) else { return };
        let rows = rows.iter().filter_map(|&(ty, n_after)| {
            let id = RowTypeId::of(ty)?;
            let numbers =
                numbered_fields(&namespace.catalog, id).into_iter().map(|it| it.0).collect();
            Some(FunctionRow { id, numbers, n_after })
        });
        resolution.function_rows.insert(instance, rows.collect());
    }

    /// Records the table, view, sequence or system relation of a name.
    pub(crate) fn note_source(&mut self, name: &ObjectName) {
        let namespace = self.namespace;
        if let Some(resolution) = self.recording().filter(|_| name.span() != Span::empty()) {
            resolution.sources.extend(Source::of(namespace, name).map(|it| (name.span(), it)));
        }
    }

    /// Records the relation of a `t.*` that is one value.
    pub(super) fn note_whole_row(&mut self, name: &Ident, scope: &Scope) {
        if self.recording().is_none() {
            return;
        }
        let relation = self.relation_in_sight(&fold_ident(name), scope);
        let instance = relation.filter(|it| !it.scalar).and_then(ScopeRelation::instance);
        if let (Some(instance), Some(resolution)) = (instance, self.recording()) {
            resolution.whole_rows.insert(name.span, instance);
        }
    }

    /// Records a whole row that is cast to the row type of its relation.
    pub(super) fn note_cast_row(&mut self, row: &Expr) {
        if let Some(resolution) = self.recording() {
            resolution.cast_rows.insert(address(row));
        }
    }

    /// Records the columns of `*` or `t.*`.
    pub(crate) fn note_star(&mut self, star: &WildcardAdditionalOptions, columns: &[ScopeColumn]) {
        let Some(resolution) = self.recording() else { return };
        let columns = columns.iter().map(|it| (it.name.clone(), meaning_of(&it.expr)));
        resolution.stars.insert(star.wildcard_token.0.span, columns.collect());
    }

    /// Records the type that a string constant is read as.
    pub(super) fn note_constant(&mut self, position: Option<usize>, text: &str, ty: TypeMod) {
        let (Some(position), Some(resolution)) = (position, self.recording()) else { return };
        let known = resolution.constants.entry((position, text.to_owned())).or_insert(Some(ty));
        known.take_if(|known| known.ty != ty.ty);
    }

    pub(super) fn note_type(&mut self, expr: &Expr, bound: &TypedExpr) {
        if let Some(resolution) = self.recording() {
            resolution.types.insert(address(expr), bound.ty);
            resolution.with_domain.extend(bound.domain.oid().map(|_| address(expr)));
        }
    }

    /// Records ungrouped columns that are valid because the query groups by their primary key.
    pub(crate) fn note_determined(&mut self, columns: &[TypedExpr]) {
        let Some(resolution) = self.recording() else { return };
        for column in columns {
            if let Kind::Column { column, .. } = &column.kind
                && let Some(table) = &column.table
            {
                resolution.grouped_by_key.insert(table.descriptor.oid);
            }
        }
    }
}

fn from_relation(
    factor: &TableFactor,
    scope: &Scope,
    sources: &HashMap<Span, Source>,
) -> Option<FromRelation> {
    let written = match factor {
        // Without an alias, ROWS FROM has the name of its first function.
        TableFactor::Function { name, args, .. } if is_rows_from(name) => match args.first()? {
            FunctionArg::Unnamed(FunctionArgExpr::Expr(Expr::Function(first))) => {
                name_parts(&first.name)
            }
            FunctionArg::Unnamed(FunctionArgExpr::Expr(first)) => {
                vec![crate::query::output::column_name(first)]
            }
            _ => return None,
        },
        TableFactor::Table { name, .. } | TableFactor::Function { name, .. } => name_parts(name),
        TableFactor::UNNEST { .. } => vec!["unnest".to_owned()],
        _ => Vec::new(),
    };
    let stored = match factor {
        TableFactor::Table { name, args: None, .. } => sources.get(&name.span()),
        _ => None,
    };
    let (schema, name) = match alias_of(factor) {
        Some(alias) => (None, fold_ident(&alias.name)),
        None => (stored.map(|it| &it.schema), written.last()?.clone()),
    };
    let is_it = |relation: &&ScopeRelation| {
        relation.name == name
            && (schema.is_none() || relation.schema.is_none() || relation.schema.as_ref() == schema)
    };
    let relation = scope.relations.iter().rfind(is_it)?;
    let source = stored.and_then(|it| it.oid);
    let columns = relation.columns.iter().map(|column| {
        let position = first_column(&column.expr)?.position;
        Some(FromColumn { position, name: column.name.clone(), ty: column.expr.ty })
    });
    let columns = columns.collect::<Option<_>>()?;
    Some(FromRelation { instance: relation.instance(), name, source, columns })
}

/// Looks a name up in one scope. The outer `None` means that the scope does not have it.
fn look_up(names: &[String], scope: &Scope) -> Option<Option<Meaning>> {
    let (name, qualifier) = names.split_last()?;
    let in_columns = |columns: &[ScopeColumn]| {
        columns.iter().find(|column| column.name == *name).map(|column| meaning_of(&column.expr))
    };
    let Some((table, before)) = qualifier.split_last() else {
        if let Some(meaning) = in_columns(&scope.visible) {
            return Some(meaning.filter(|_| !scope.relations.is_empty()));
        }
        if let Some(relation) = scope.relations.iter().find(|relation| relation.name == *name) {
            return Some(relation.instance().map(|instance| match relation.scalar {
                true => Meaning::Column(ColumnId { instance, position: 0 }),
                false => Meaning::Row(instance),
            }));
        }
        let table = scope.relations.iter().find(|it| {
            it.oid.is_some() && name == "tableoid" || it.hidden_column(name).is_some()
        })?;
        return Some(table.instance().map(Meaning::System));
    };
    let relation = scope.relations.iter().find(|relation| {
        relation.name == *table
            && before.last().is_none_or(|schema| relation.schema.as_ref() == Some(schema))
    })?;
    Some(in_columns(&relation.columns).unwrap_or_else(|| relation.instance().map(Meaning::System)))
}

/// Returns the name of the relation that has a column, or whose whole row the name is.
fn owner(names: &[String], scope: &Scope) -> Option<String> {
    let (name, qualifier) = names.split_last()?;
    let has_column = |it: &&ScopeRelation| it.columns.iter().any(|it| it.name == *name);
    let by_column = || scope.relations.iter().find(has_column).map(|it| &it.name);
    Some(qualifier.last().or_else(by_column).unwrap_or(name).clone())
}

fn meaning_of(expr: &TypedExpr) -> Option<Meaning> {
    let first = first_column(expr)?;
    Some(match &expr.kind {
        Kind::Column { .. } => Meaning::Column(first),
        Kind::Cast { arg, .. } if matches!(arg.kind, Kind::Column { .. }) => {
            Meaning::Merged { first, cast_to: Some(expr.ty) }
        }
        _ => Meaning::Merged { first, cast_to: None },
    })
}

fn first_column(expr: &TypedExpr) -> Option<ColumnId> {
    match &expr.kind {
        Kind::Column { column, .. } => {
            Some(ColumnId { instance: column.instance, position: column.position })
        }
        _ => expr.children().into_iter().find_map(first_column),
    }
}

impl Binder<'_> {
    pub(super) fn note_operator(&mut self, left: &Expr, function: &Support, args: [&TypedExpr; 2]) {
        let routine = self.namespace.catalog.routines.get(&function.oid);
        let inputs = routine.into_iter().flat_map(|it| it.inputs());
        let form = inputs.map(|it| (arg_type(it.ty), it.ty.domain())).collect();
        let called = CalledRoutine::new(function.oid, args, &form);
        if let Some(resolution) = self.recording() {
            resolution.operators.insert(address(left), (function.clone(), called));
        }
    }

    pub(super) fn note_routine<'e>(
        &mut self,
        name: &ObjectName,
        oid: Oid,
        args: impl IntoIterator<Item = &'e TypedExpr>,
        form: &Form,
    ) {
        if let Some(resolution) = self.recording() {
            resolution.routines.insert(name.span(), CalledRoutine::new(oid, args, form));
        }
    }

    /// Records a call whose name is that of a type.
    pub(super) fn note_cast_call(&mut self, name: &ObjectName) {
        if let Some(resolution) = self.recording() {
            resolution.cast_calls.insert(name.span());
        }
    }
}
