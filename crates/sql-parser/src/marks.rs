//! Syntax that sqlparser has no node for, stored in nodes that PostgreSQL's grammar never produces.
//!
//! The parser writes these marks, the binder reads them, and the printer turns them back into SQL.
//! Their operands are ordinary child nodes, so sqlparser's visitors reach them.

use std::borrow::Cow;

use sqlparser::ast::{
    AccessExpr, Expr, FunctionArg, FunctionArgExpr, FunctionArguments, GroupByExpr,
    GroupByWithModifier, Ident, Insert, LockClause, LockType, ObjectName, ObjectNamePart, Query,
    SetExpr, Setting, TableFactor, TableSample, Value, WindowSpec,
};

/// Name of the call that stands for `SET a[2] = 5`. No SQL string produces this name.
pub const PART_MARK: &str = "$ part";

const KEY: &str = "conflict target";
const PREDICATE: &str = "conflict predicate";

/// The index keys and predicate of an ON CONFLICT target.
#[derive(Clone, Debug)]
pub struct IndexTarget {
    /// One parenthesized key, or a row of several.
    pub keys: Expr,
    pub predicate: Option<Expr>,
}

impl IndexTarget {
    pub fn attach(self, insert: &mut Insert) {
        let settings = insert.settings.get_or_insert_default();
        let mut push = |key, value| settings.push(Setting { key: Ident::new(key), value });
        push(KEY, self.keys);
        self.predicate.into_iter().for_each(|predicate| push(PREDICATE, predicate));
    }

    pub fn of(insert: &Insert) -> Option<IndexTarget> {
        let settings = insert.settings.as_deref().unwrap_or_default();
        let find = |key| {
            let setting = settings.iter().find(|setting| setting.key.value == key)?;
            Some(setting.value.clone())
        };
        Some(IndexTarget { keys: find(KEY)?, predicate: find(PREDICATE) })
    }

    pub fn keys(&self) -> &[Expr] {
        match &self.keys {
            Expr::Tuple(keys) => keys,
            Expr::Nested(key) => std::slice::from_ref(key),
            key => std::slice::from_ref(key),
        }
    }
}

const CURRENT_ROW: &str = "exclude current row";
const GROUP: &str = "exclude group";
const TIES: &str = "exclude ties";

/// The rows that a window frame excludes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Exclusion {
    CurrentRow,
    /// The current row and its peers.
    Group,
    /// Only the peers of the current row.
    Ties,
}

/// Returns the mark that represents the clause before PARTITION BY.
pub fn exclusion_mark(exclusion: Exclusion) -> &'static str {
    match exclusion {
        Exclusion::CurrentRow => CURRENT_ROW,
        Exclusion::Group => GROUP,
        Exclusion::Ties => TIES,
    }
}

/// Removes the mark from a window's definition.
pub fn take_exclusion(spec: &mut WindowSpec) -> Option<Exclusion> {
    let exclusion = exclusion_of(spec)?;
    spec.partition_by.remove(0);
    Some(exclusion)
}

/// Returns the rows that the frame of a window excludes.
pub fn exclusion_of(spec: &WindowSpec) -> Option<Exclusion> {
    let Some(Expr::Value(first)) = spec.partition_by.first() else { return None };
    let Value::Placeholder(mark) = &first.value else { return None };
    let all = [Exclusion::CurrentRow, Exclusion::Group, Exclusion::Ties];
    all.into_iter().find(|exclusion| exclusion_mark(*exclusion) == mark)
}

/// Name of the call around the array of `f(VARIADIC array)`.
pub(crate) const VARIADIC: &str = "$ variadic";

/// Name of the function in FROM whose arguments are the calls of `ROWS FROM (f(), g())`.
pub(crate) const ROWS_FROM: &str = "$ rows from";

/// Qualifier of the last name in `JoinConstraint::Using` if that name is the alias of the join.
pub(crate) const USING_ALIAS: &str = "$ using alias";

/// Alias of a branch of a recursive query in the SELECT that computes SEARCH and CYCLE for it.
pub(crate) const SEARCH_BRANCH: &str = "*search or cycle*";

/// True for the alias of such a branch. In a stored view it may have a suffix that makes it unique.
pub fn is_search_branch(alias: &Ident) -> bool {
    alias.value.starts_with(SEARCH_BRANCH)
}

/// Modifier that stands for `GROUP BY DISTINCT`.
pub(crate) const DISTINCT_GROUPING: GroupByWithModifier = GroupByWithModifier::Totals;

fn is_mark(part: &ObjectNamePart, mark: &str) -> bool {
    part.as_ident().is_some_and(|ident| ident.quote_style.is_none() && ident.value == mark)
}

/// Returns the arguments of a call of the mark.
fn marked<'a>(expr: &'a Expr, mark: &str) -> Option<&'a [FunctionArg]> {
    let Expr::Function(function) = expr else { return None };
    match (&function.name.0[..], &function.args) {
        ([name], FunctionArguments::List(list)) if is_mark(name, mark) => Some(&list.args),
        _ => None,
    }
}

fn positional(arg: &FunctionArg) -> Option<&Expr> {
    match arg {
        FunctionArg::Unnamed(FunctionArgExpr::Expr(expr)) => Some(expr),
        _ => None,
    }
}

/// Returns the array of an argument that was written `VARIADIC array`.
pub fn variadic_array(argument: &Expr) -> Option<&Expr> {
    positional(marked(argument, VARIADIC)?.first()?)
}

/// Returns the target and the value of an assignment such as `SET a[2] = 5`.
pub fn assigned_part(value: &Expr) -> Option<(&Expr, &Expr)> {
    let [target, value] = marked(value, PART_MARK)? else { return None };
    Some((positional(target)?, positional(value)?))
}

/// True if a `TableFactor::Function` of this name is `ROWS FROM`.
pub fn is_rows_from(name: &ObjectName) -> bool {
    matches!(&name.0[..], [name] if is_mark(name, ROWS_FROM))
}

/// Splits the names of `JoinConstraint::Using` into the columns and the alias of `USING (a) AS j`.
pub fn using_columns(names: &[ObjectName]) -> (&[ObjectName], Option<&Ident>) {
    match names.split_last().map(|(last, columns)| (&last.0[..], columns)) {
        Some(([mark, alias], columns)) if is_mark(mark, USING_ALIAS) => (columns, alias.as_ident()),
        _ => (names, None),
    }
}

/// True for `GROUP BY DISTINCT`, which removes duplicate grouping sets.
pub fn is_distinct_grouping(group_by: &GroupByExpr) -> bool {
    matches!(group_by, GroupByExpr::Expressions(_, modifiers) if modifiers[..] == [DISTINCT_GROUPING])
}

/// Returns the argument of REPEATABLE. `TableSample::offset` holds it unless it is a constant.
pub fn sample_seed(sample: &TableSample) -> Option<Cow<'_, Expr>> {
    let constant = sample.seed.as_ref().map(|seed| Cow::Owned(Expr::Value(seed.value.clone())));
    constant.or(sample.offset.as_ref().map(Cow::Borrowed))
}

/// Returns the fields of `ROW(a, b)`.
pub(crate) fn row_fields(expr: &Expr) -> Option<Vec<Expr>> {
    let Expr::Function(function) = expr else { return None };
    let ([name], FunctionArguments::List(list)) = (&function.name.0[..], &function.args) else {
        return None;
    };
    name.as_ident().filter(|name| name.value.eq_ignore_ascii_case("row"))?;
    list.args.iter().map(|arg| positional(arg).cloned()).collect()
}

fn subscripts_key(column: usize) -> String {
    format!("subscripts {column}")
}

/// Stores the subscripts of a target column, as in `INSERT INTO t (a[1])`.
pub(crate) fn attach_subscripts(insert: &mut Insert, column: usize, access_chain: Vec<AccessExpr>) {
    let root = Box::new(Expr::value(Value::Null));
    let value = Expr::CompoundFieldAccess { root, access_chain };
    let setting = Setting { key: Ident::new(subscripts_key(column)), value };
    insert.settings.get_or_insert_default().push(setting);
}

/// Returns the subscripts of the target column at an index of `Insert::columns`.
pub fn target_subscripts(insert: &Insert, column: usize) -> Option<&[AccessExpr]> {
    let (settings, key) = (insert.settings.as_deref()?, subscripts_key(column));
    match &settings.iter().find(|setting| setting.key.value == key)?.value {
        Expr::CompoundFieldAccess { access_chain, .. } => Some(access_chain),
        _ => None,
    }
}

/// Returns the subscripts of a target column for a change.
pub fn target_subscripts_mut(insert: &mut Insert, column: usize) -> Option<&mut [AccessExpr]> {
    let (settings, key) = (insert.settings.as_mut()?, subscripts_key(column));
    match &mut settings.iter_mut().find(|setting| setting.key.value == key)?.value {
        Expr::CompoundFieldAccess { access_chain, .. } => Some(access_chain),
        _ => None,
    }
}

/// Name of the call in `VALUES (mark('name', arguments))`, which stands for `EXECUTE name (...)`.
pub(crate) const EXECUTE: &str = "$ execute";

/// Returns the statement name and the arguments if the query of CREATE TABLE AS is an EXECUTE.
pub fn executed(query: &Query) -> Option<(String, Vec<Expr>)> {
    let SetExpr::Values(values) = &*query.body else { return None };
    let (name, arguments) =
        marked(values.rows.first()?.content.first()?, EXECUTE)?.split_first()?;
    let Expr::Value(name) = positional(name)? else { return None };
    let arguments = arguments.iter().filter_map(positional).cloned().collect();
    Some((name.value.clone().into_string()?, arguments))
}

/// A first token that selects sqlparser's grammar for the query and all of its subqueries.
pub(crate) const LEGACY: &str = "$ legacy";

/// First part of `LockClause::of` in FOR NO KEY UPDATE and FOR KEY SHARE, which sqlparser lacks. The
/// table's name follows, if the clause has one.
const WEAK_LOCK: &str = "$ weak lock";

/// Returns `LockClause::of` for a table, with the mark of the weaker lock mode if `is_weak`.
pub(crate) fn lock_target(is_weak: bool, table: Option<ObjectName>) -> Option<ObjectName> {
    let mark = is_weak.then(|| ObjectNamePart::Identifier(Ident::new(WEAK_LOCK)));
    let parts: Vec<_> = mark.into_iter().chain(table.into_iter().flat_map(|it| it.0)).collect();
    (!parts.is_empty()).then_some(ObjectName(parts))
}

/// True for FOR NO KEY UPDATE and FOR KEY SHARE.
pub fn is_weak_lock(lock: &LockClause) -> bool {
    lock.of.iter().flat_map(|it| it.0.first()).any(|part| is_mark(part, WEAK_LOCK))
}

/// Returns the table after OF.
pub fn locked_table(lock: &LockClause) -> Option<ObjectName> {
    let parts = &lock.of.as_ref()?.0[usize::from(is_weak_lock(lock))..];
    (!parts.is_empty()).then(|| ObjectName(parts.to_vec()))
}

/// Replaces the table after OF.
pub fn set_locked_table(lock: &mut LockClause, table: ObjectName) {
    lock.of = lock_target(is_weak_lock(lock), Some(table));
}

/// Returns the keywords of a locking clause, such as `FOR KEY SHARE`.
pub fn lock_keywords(lock: &LockClause) -> &'static str {
    match (lock.lock_type, is_weak_lock(lock)) {
        (LockType::Update, false) => "FOR UPDATE",
        (LockType::Update, true) => "FOR NO KEY UPDATE",
        (LockType::Share, false) => "FOR SHARE",
        (LockType::Share, true) => "FOR KEY SHARE",
    }
}

/// Qualifier of the cursor's name in the condition that stands for WHERE CURRENT OF.
const CURRENT_OF: &str = "$ current of";

pub(crate) fn current_of_mark(cursor: &Ident) -> Expr {
    Expr::CompoundIdentifier(vec![Ident::new(CURRENT_OF), cursor.clone()])
}

/// Returns the cursor if the condition is WHERE CURRENT OF.
pub fn current_of(condition: &Expr) -> Option<&Ident> {
    let Expr::CompoundIdentifier(parts) = condition else { return None };
    let [mark, cursor] = &parts[..] else { return None };
    (mark.quote_style.is_none() && mark.value == CURRENT_OF).then_some(cursor)
}

/// The entry of `TableFactor::Table::partitions` that stands for ONLY.
const ONLY: &str = "$ only";

pub(crate) fn with_only(mut factor: TableFactor, is_only: bool) -> TableFactor {
    if let (TableFactor::Table { partitions, .. }, true) = (&mut factor, is_only) {
        partitions.push(Ident::new(ONLY));
    }
    factor
}

/// True for `ONLY t`, which excludes the children and partitions of the table.
pub fn is_only(factor: &TableFactor) -> bool {
    matches!(factor, TableFactor::Table { partitions, .. } if partitions.iter().any(|it| it.value == ONLY))
}

/// Returns the RETURNING list of MERGE.
#[doc(hidden)]
pub fn merge_returning(merge: &sqlparser::ast::Merge) -> Option<&[sqlparser::ast::SelectItem]> {
    let sqlparser::ast::OutputClause::Returning { select_items, .. } = merge.output.as_ref()?
    else {
        return None;
    };
    Some(select_items)
}
