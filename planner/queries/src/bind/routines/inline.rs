//! Replaces calls of simple functions by their bodies, so that pruning and indexes still apply.

use std::{borrow::Cow, sync::Arc};

use cortex_functions::{
    registry::{CastContext, Volatility},
    scalar,
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    value::row_type::{RowTypeId, RowTypes},
};
use cortex_sql_parser::{
    Ast,
    plpgsql::{Conflict, Op, Program, Source, Sql},
};
use sqlparser::ast::{Expr, Query, SelectItem, Statement};

use super::{Variables, call::Chosen};
use crate::{
    PlanError,
    bind::{
        Binder, Clause, Scope, TypedExpr,
        collation::Collated,
        domains::ValueDomain,
        fast::plain_select,
        typed::{Kind, is_stable},
        write::is_write,
    },
    catalog::{
        Namespace, Table,
        links::Link,
        naming::split_qualified,
        routines::{DeclaredType, Routine, RoutineVolatility},
    },
    query::{Relational, parts::has_writes_in_with},
};

/// Bodies are inlined into each other up to this depth.
const DEPTH_MAX: usize = 8;
/// An argument is copied to each use, so its size is limited.
const ARGUMENT_NODES_MAX: usize = 100;

pub(super) fn query_of(sql: &Sql) -> Option<&Query> {
    let Ast::Sql(statement) = &**sql.ast.as_ref().ok()? else { return None };
    match &**statement {
        Statement::Query(query)
            if !is_write(query) && !has_writes_in_with(query) && query.locks.is_empty() =>
        {
            Some(query)
        }
        _ => None,
    }
}

/// Returns the expression of a query that consists of nothing else.
pub(super) fn only_expression(query: &Query) -> Option<&Expr> {
    let select = plain_select(query).filter(|it| it.from.is_empty() && it.selection.is_none())?;
    match &select.projection[..] {
        _ if query.order_by.is_some() || query.limit_clause.is_some() => None,
        [SelectItem::UnnamedExpr(expr) | SelectItem::ExprWithAlias { expr, .. }] => Some(expr),
        _ => None,
    }
}

fn reads_other_table(arg: &TypedExpr, table: &Table) -> bool {
    arg.any(&mut |it| {
        let Kind::Column { column, .. } = &it.kind else { return false };
        column.table.as_ref().is_some_and(|it| it.descriptor.oid != table.descriptor.oid)
    })
}

fn is_copyable(arg: &TypedExpr) -> bool {
    let mut n_nodes = 0;
    is_stable(arg)
        && !arg.has_set()
        && !arg.any(&mut |node| {
            n_nodes += 1;
            n_nodes > ARGUMENT_NODES_MAX
                || matches!(
                    node.kind,
                    Kind::Subquery(_) | Kind::Again(_) | Kind::Aggregate(_) | Kind::Window(_)
                )
        })
}

impl Binder<'_> {
    /// Runs `bind` with the parameters standing for the arguments. Returns `None` if the routine
    /// must be called. The call then reports any error in the body.
    pub(super) fn inside<T>(
        &mut self,
        routine: &Routine,
        args: &[TypedExpr],
        bind: impl FnOnce(&mut Self, &Arc<Program>) -> Option<T>,
    ) -> Option<T> {
        let (options, state) = (&routine.options, &self.routines);
        // The role makes no difference to a body that reads neither tables nor the session.
        let is_plain = (!options.is_security_definer || state.compiling.is_some())
            && options.settings.iter().all(|it| state.must_inline && it.0 == "search_path")
            && routine.returns.domain().is_none();
        // A cached plan would keep the time.
        let is_timed =
            options.volatility != RoutineVolatility::Immutable && routine.has_relative_time();
        if !is_plain
            || is_timed
            || state.keeps_calls
            || self.describes_only
            || state.inlining.contains(&routine.oid)
            || state.inlining.len() >= DEPTH_MAX
            || !args.iter().all(is_copyable)
        {
            return None;
        }
        let collation = super::call::input_collation(args).declared(SqlType::Text);
        let (program, mut args) = (routine.program().ok()?, args.iter());
        let mut values: Vec<_> = routine
            .parameters
            .iter()
            .map(|it| it.mode.is_input().then(|| args.next().cloned())?)
            .collect();
        values.resize(program.variables.len(), None);
        let conflict = program.conflict.unwrap_or(Conflict::Error);
        let variables = Variables {
            program: program.clone(),
            scope: None,
            types: Vec::new(),
            conflict,
            tables: Vec::new(),
            collation,
        };
        let outer =
            (self.routines.variables.replace(variables), self.routines.values.replace(values));
        let definition = self.routines.definition.take();
        self.routines.inlining.push(routine.oid);
        let bound = self.as_caller(|it| it.apart(|it| bind(it, program)));
        self.routines.inlining.pop();
        self.routines.definition = definition;
        (self.routines.variables, self.routines.values) = outer;
        bound
    }

    pub(super) fn enter(&mut self, sql: &Sql) {
        if let Some(variables) = &mut self.routines.variables {
            variables.scope = Some(sql.scope);
        }
    }

    fn inline_expression(&mut self, sql: &Sql, ty: TypeMod) -> Option<TypedExpr> {
        let expr = only_expression(query_of(sql)?)?;
        self.enter(sql);
        let value = self
            .bind_expr(expr, &Scope::empty(), Clause::Values)
            .ok()
            .filter(|it| !it.has_subquery())?;
        self.try_coerce(value, ty, CastContext::Assignment).ok()?.ok()
    }

    /// Translates a body that consists of IF and RETURN.
    fn inline_code(
        &mut self,
        program: &Program,
        at: usize,
        ty: TypeMod,
        n_steps: &mut usize,
    ) -> Option<TypedExpr> {
        *n_steps = n_steps.checked_sub(1)?;
        match &program.code[at].op {
            Op::Result(value) | Op::Return(Some(value)) => self.inline_expression(value, ty),
            Op::Jump(to) if *to > at => self.inline_code(program, *to, ty, n_steps),
            Op::JumpUnless { condition, to } => {
                let condition = self.inline_expression(condition, SqlType::Bool.into())?;
                let branches = vec![(condition, self.inline_code(program, at + 1, ty, n_steps)?)];
                let otherwise = Some(Box::new(self.inline_code(program, *to, ty, n_steps)?));
                Some(TypedExpr::new(Kind::Case { branches, otherwise }, ty))
            }
            _ => None,
        }
    }

    /// Returns the namespace for the functions and types of the text that is being bound.
    pub(crate) fn body_namespace(&self) -> Cow<'_, Namespace> {
        match self.routines.body_path.clone() {
            Some(search_path) => Cow::Owned(Namespace { search_path, ..self.namespace.clone() }),
            None => Cow::Borrowed(self.namespace),
        }
    }

    /// Returns the search path for a body that is copied into a stored expression. A restore has an
    /// empty path, so the function's own schema and `public` come last.
    fn path_inside(&self, routine: &Routine) -> Vec<String> {
        let own = self.namespace.catalog.schemas.get(&routine.schema).map(|it| it.name.clone());
        let mut path: Vec<String> =
            match routine.options.settings.iter().find(|it| it.0 == "search_path") {
                Some((_, list)) => {
                    list.split(',').filter_map(|it| split_qualified(it)?.pop()).collect()
                }
                None => self
                    .body_namespace()
                    .search_path
                    .iter()
                    .cloned()
                    .chain(own)
                    .chain(["public".to_owned()])
                    .collect(),
            };
        path.retain(|schema| self.check_schema(Some(schema)).is_ok());
        path
    }

    /// Returns an expression that computes the value of a function without the session: its body,
    /// or where shards must evaluate it, a call of the compiled function.
    pub(super) fn inline_value(
        &mut self,
        routine: &Routine,
        args: &[TypedExpr],
        ty: TypeMod,
        clause: Clause,
    ) -> Option<TypedExpr> {
        if routine.returns_set || matches!(ty.ty, SqlType::Record | SqlType::Void) {
            return None;
        }
        let is_immutable = routine.options.volatility == RoutineVolatility::Immutable;
        // A query can use an index only if both have the same expression.
        let is_indexed = || {
            let mut tables = self.namespace.catalog.linked_tables(Link::Indexed(routine.oid));
            tables.any(|table| !args.iter().any(|it| reads_other_table(it, table)))
        };
        let in_shard = self.routines.must_inline
            || matches!(
                clause,
                Clause::Check
                    | Clause::Generated
                    | Clause::IndexExpression
                    | Clause::IndexPredicate
            )
            || is_immutable && is_indexed();
        let path = in_shard.then(|| self.path_inside(routine));
        let state = &mut self.routines;
        let outer = (state.must_inline, state.is_in_check, state.body_path.take());
        let calls = (state.has_calls, state.has_stable_calls);
        (state.must_inline, state.body_path) = (in_shard, path);
        state.is_in_check |= clause == Clause::Check;
        let mut value = self.inline_body(routine, args, ty);
        let needs_settings = |body: &TypedExpr| {
            is_immutable
                && !self.routines.is_in_check
                && !self.is_compiling()
                && body.to_row_scalar().is_some_and(|it| !scalar::is_immutable(&it))
        };
        if in_shard
            && value.as_ref().is_none_or(needs_settings)
            && let Some(compiled) = self.compile_call(routine, args, ty)
        {
            // The calls of the attempt to inline are gone.
            (self.routines.has_calls, self.routines.has_stable_calls) = calls;
            value = Some(compiled);
        }
        let state = &mut self.routines;
        (state.must_inline, state.is_in_check, state.body_path) = outer;
        if let (Some(compiling), Some(_)) = (&mut state.compiling, &value) {
            compiling.routines.insert(routine.oid);
        }
        value
    }

    fn inline_body(
        &mut self,
        routine: &Routine,
        args: &[TypedExpr],
        ty: TypeMod,
    ) -> Option<TypedExpr> {
        let is_immutable = routine.options.volatility == RoutineVolatility::Immutable;
        let body = self.inside(routine, args, |binder, program| {
            let is_wanted = program.is_sql || is_immutable || binder.routines.must_inline;
            (is_wanted && routine.outputs().count() == 0)
                .then(|| binder.inline_code(program, 0, ty, &mut 64))?
        })?;
        let is_volatile = body.any(&mut |it| matches!(&it.kind, Kind::Call { call, .. } if call.volatility == Volatility::Volatile));
        if is_volatile && !routine.is_volatile() {
            return None;
        }
        if !routine.options.is_strict || args.is_empty() {
            return Some(body);
        }
        let is_null =
            args.iter().map(|arg| TypedExpr::boolean(Kind::IsNull(Box::new(arg.clone()))));
        let branches = vec![(
            TypedExpr::or(is_null.collect()),
            TypedExpr::new(Kind::Literal(Datum::Null), ty),
        )];
        Some(TypedExpr::new(Kind::Case { branches, otherwise: Some(Box::new(body)) }, ty))
    }

    /// Returns the query of a function in FROM, if the function is nothing else.
    pub(crate) fn inline_set(&mut self, chosen: &Chosen) -> Result<Option<Relational>, PlanError> {
        let Chosen { routine, args, .. } = chosen;
        let is_fixed = |arg: &TypedExpr| {
            !arg.any(&mut |it| matches!(it.kind, Kind::Column { .. } | Kind::Plan(_)))
        };
        if !routine.returns_set || routine.options.is_strict || !args.iter().all(is_fixed) {
            return Ok(None);
        }
        let (_, ty) = self.describe_call(routine, args)?;
        let single = || {
            vec![(
                routine
                    .outputs()
                    .find_map(|it| it.name.clone())
                    .unwrap_or_else(|| routine.name.clone()),
                ty,
            )]
        };
        let fields = self.row_type(ty).unwrap_or_else(single);
        let has_domain =
            routine.outputs().any(|it| matches!(it.ty, DeclaredType::Value(_, Some(_))));
        let had_calls = std::mem::take(&mut self.routines.has_calls);
        let rows = self.inside(routine, args, |binder, program| {
            let sql = only_query(program)?;
            binder.enter(sql);
            binder.bind_subselect(query_of(sql)?).ok()
        });
        // A volatile function that only reads sees the same rows inlined, unless the statement
        // also calls functions that write.
        let is_pure = |rows: &Relational| {
            !routine.is_volatile()
                || !had_calls
                    && !self.routines.has_calls
                    && crate::query::is_volatile_plan(&rows.plan).is_ok_and(|it| !it)
        };
        let fits = |rows: &Relational| {
            let is_same = |given: TypeMod, wanted: TypeMod| {
                given == wanted || given.ty == wanted.ty && wanted.typmod < 0
            };
            let catalog = &self.namespace.catalog;
            let named = RowTypeId::of(ty).and_then(|id| catalog.row_fields(id)).unwrap_or_default();
            // Only a call checks the values that do not come from a column of the same domain.
            let is_checked = named.iter().zip(&rows.columns).all(|(field, it)| {
                field.domain.is_none() || field.domain == catalog.source_domain(it.source)
            });
            is_checked
                && rows.columns.len() == fields.len()
                && rows.columns.iter().zip(&fields).all(|(it, field)| is_same(it.ty, field.1))
        };
        let mut rows = rows
            .filter(|it| !has_domain && ty != SqlType::Record.into() && is_pure(it) && fits(it));
        self.routines.has_calls |= had_calls;
        for (at, (column, (name, _))) in
            rows.iter_mut().flat_map(|it| &mut it.columns).zip(fields).enumerate()
        {
            let declared = match ty.ty {
                SqlType::Record => self.namespace.catalog.field_collation(ty, at),
                _ => super::call::input_collation(args)
                    .known()
                    .filter(|_| column.collated != Collated::Not),
            };
            column.collated = Collated::of_column(column.ty.ty, declared);
            (column.name, column.source) = (name, (0, 0));
            column.domain = match routine.is_polymorphic() {
                true => ValueDomain::Unknown,
                false => self.field_domain(ty, at).unwrap_or(ValueDomain::Base),
            };
        }
        Ok(rows)
    }

    /// Returns the assignments of a trigger function that only sets fields of NEW and returns it.
    /// `rows` are the new and the old row.
    pub(crate) fn inline_trigger(
        &mut self,
        routine: &Routine,
        rows: [TypedExpr; 2],
    ) -> Option<Vec<(String, TypedExpr)>> {
        self.inside(routine, &[], |binder, program| {
            let (new, mut assigned) = (program.found + 1, Vec::new());
            binder.routines.values.as_mut()?.splice(new..new + 2, rows.map(Some));
            for (at, instruction) in program.code.iter().enumerate() {
                let mut row = crate::bind::records::Constructor::of(
                    binder.routines.values.as_ref()?[new].as_ref()?,
                )?;
                match &instruction.op {
                    Op::Jump(to) if *to == at + 1 => {}
                    Op::Assign { target, value } if target.variable == new && at < DEPTH_MAX => {
                        let place =
                            row.names.iter().position(|it| Some(it) == target.field.as_ref())?;
                        row.fields[place] = binder
                            .inline_expression(value, row.fields[place].ty)
                            .filter(is_copyable)?;
                        assigned.push((row.names[place].clone(), row.fields[place].clone()));
                        let row = binder.with_row_type(row.into_record(-1).ok()?);
                        binder.routines.values.as_mut()?[new] = Some(row);
                    }
                    Op::Return(Some(value)) if value.text.eq_ignore_ascii_case("select new") => {
                        return Some(assigned);
                    }
                    _ => return None,
                }
            }
            None
        })
    }
}

impl Binder<'_> {
    /// Binds `SELECT * FROM f(...)` as the vector search that is the function's whole body.
    pub fn bind_search_call(
        &mut self,
        query: &Query,
    ) -> Option<crate::bind::fast_search::FastSearch> {
        use sqlparser::ast::{TableFactor, TableWithJoins};
        let select = plain_select(query).filter(|it| {
            it.selection.is_none() && query.order_by.is_none() && query.limit_clause.is_none()
        })?;
        let (
            [SelectItem::Wildcard(_)],
            [
                TableWithJoins {
                    relation:
                        TableFactor::Table {
                            name,
                            alias: None,
                            args: Some(args),
                            with_ordinality: false,
                            ..
                        },
                    joins,
                },
            ],
        ) = (&select.projection[..], &select.from[..])
        else {
            return None;
        };
        let chosen = self
            .choose_routine(name, &args.args, &Scope::empty(), Clause::FromFunction)
            .ok()?
            .filter(|_| joins.is_empty())?;
        let columns = self.inline_set(&chosen).ok()??.columns;
        let mut search = self.inside(&chosen.routine, &chosen.args, |binder, program| {
            let sql = only_query(program)?;
            binder.enter(sql);
            binder.bind_fast_search(query_of(sql)?)
        })?;
        search.columns = columns
            .into_iter()
            .map(|it| crate::bind::OutputColumn { name: it.name, ty: it.ty, source: (0, 0) })
            .collect();
        Some(search)
    }
}

/// Returns the query of a body that only returns the rows of one.
fn only_query(program: &Program) -> Option<&Sql> {
    let mut ops = program
        .code
        .iter()
        .enumerate()
        .filter(|(at, it)| !matches!(it.op, Op::Jump(to) if to == at + 1))
        .map(|it| &it.1.op);
    match (ops.next()?, ops.next()) {
        (
            Op::Result(sql) | Op::ReturnQuery(Source::Static(sql)),
            None | Some(Op::End | Op::Return(None)),
        ) => Some(sql),
        _ => None,
    }
}
