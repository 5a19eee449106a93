//! Single-row constraints, and the messages for their violations.
//!
//! This module covers generated columns, NOT NULL, CHECK, the columns that a constraint depends on,
//! a row's index entries, and error details in PostgreSQL's wording. `insert` and `update` check for
//! duplicates.

use bytes::Bytes;
use cortex_functions::{scalar, session::EvalContext};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, ShardError, SqlType, TableDescriptor, ValueError, ValueErrorKind,
    client::Row,
    descriptor::{IndexDescriptor, IndexKey, IndexMethod, IndexState},
    key,
    value::{ValueSettings, text},
};

/// Longer values are cut in "Failing row contains", as PostgreSQL does.
const FAILING_VALUE_BYTES_MAX: usize = 64;

/// Computes the generated columns.
pub(super) fn generate(
    table: &TableDescriptor,
    row: &mut Row,
    eval: &EvalContext,
) -> Result<(), ShardError> {
    for generated in &table.generated {
        let value = scalar::evaluate(&generated.expr, row, &[], eval)?;
        if let Some(column) = row.get_mut(generated.column) {
            *column = value;
        }
    }
    Ok(())
}

/// Checks NOT NULL, CHECK and the expressions of vector indexes.
pub(super) fn check_row(
    table: &TableDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<(), ShardError> {
    check_changed_row(table, None, row, eval)
}

/// Like `check_row`, for a row that replaces `old`. An unchanged value may violate its
/// domain, because it can be older than a constraint that is NOT VALID.
pub(super) fn check_changed_row(
    table: &TableDescriptor,
    old: Option<&[Datum]>,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<(), ShardError> {
    for (position, column) in table.live_columns() {
        if column.not_null && matches!(row.get(position), None | Some(Datum::Null)) {
            return Err(ShardError::NotNullViolation {
                schema: table.schema.clone(),
                table: table.name.clone(),
                column: column.name.clone(),
                detail: failing_row(table, row),
            });
        }
    }
    for check in &table.checks {
        let checked = scalar::evaluate(&check.expr, row, &[], eval);
        if checked.is_err()
            && check.oid == Oid::INVALID
            && old.is_some_and(|old| has_same_inputs(&check.expr, old, row))
        {
            continue;
        }
        if let Err(ValueError { kind: ValueErrorKind::CheckViolation, message, .. }) = checked {
            return Err(ShardError::DocumentViolation {
                schema: table.schema.clone(),
                table: table.name.clone(),
                constraint: check.name.clone(),
                reason: message.into(),
                detail: failing_row(table, row).into(),
            });
        }
        if matches!(checked?, Datum::Bool(false)) {
            return Err(ShardError::CheckViolation {
                schema: table.schema.clone(),
                table: table.name.clone(),
                constraint: check.name.clone(),
                detail: failing_row(table, row),
            });
        }
    }
    check_indexed_vectors(table, old, row, eval)
}

/// Evaluates the expressions of vector indexes, which read the row only after its commit. Earlier
/// releases stored rows for which they fail, and the other columns of those rows can be updated.
fn check_indexed_vectors(
    table: &TableDescriptor,
    old: Option<&[Datum]>,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<(), ShardError> {
    for index in &table.indexes {
        let IndexMethod::Vector(spec) = &index.method else { continue };
        let check = |row: &[Datum]| -> Result<(), ValueError> {
            if spec.predicate.as_ref().map_or(Ok(true), |it| scalar::holds(it, row, &[], eval))? {
                scalar::evaluate(&spec.vector, row, &[], eval)?;
            }
            Ok(())
        };
        if let Err(error) = check(row)
            && !old
                .is_some_and(|old| check(old).is_err() && has_same_inputs(&spec.vector, old, row))
        {
            return Err(error.into());
        }
    }
    Ok(())
}

/// Whether the columns that the expression reads are identical in both rows.
fn has_same_inputs(expr: &ScalarExpr, old: &[Datum], new: &[Datum]) -> bool {
    let over = |row: &[Datum]| {
        scalar::replace_columns(expr, &|position| {
            ScalarExpr::literal(row.get(position).cloned().unwrap_or_default(), SqlType::Unknown)
        })
    };
    over(old).is_same(&over(new))
}

/// A value as error details show it.
fn show(out: &mut String, table: &TableDescriptor, row: &[Datum], position: usize) {
    let value = row.get(position).unwrap_or(&Datum::Null);
    match table.columns.get(position) {
        Some(column) => show_value(out, value, column.ty.ty),
        None => out.push_str("null"),
    }
}

fn show_value(out: &mut String, value: &Datum, ty: SqlType) {
    match value {
        Datum::Null => out.push_str("null"),
        value => text::format(value, ty, &ValueSettings::default(), out),
    }
}

fn failing_row(table: &TableDescriptor, row: &[Datum]) -> String {
    let mut detail = "Failing row contains (".to_owned();
    for (i, (position, _)) in table.live_columns().enumerate() {
        if i > 0 {
            detail.push_str(", ");
        }
        let mut value = String::new();
        show(&mut value, table, row, position);
        if value.len() > FAILING_VALUE_BYTES_MAX {
            let mut end = FAILING_VALUE_BYTES_MAX;
            while !value.is_char_boundary(end) {
                end -= 1;
            }
            value.truncate(end);
            value.push_str("...");
        }
        detail.push_str(&value);
    }
    detail.push_str(").");
    detail
}

/// `Key (a, b)=(1, x)`
pub(super) fn describe_key(table: &TableDescriptor, columns: &[usize], row: &[Datum]) -> String {
    let names: Vec<&str> = columns
        .iter()
        .filter_map(|position| table.columns.get(*position))
        .map(|column| column.name.as_str())
        .collect();
    let mut detail = format!("Key ({})=(", names.join(", "));
    for (i, position) in columns.iter().enumerate() {
        if i > 0 {
            detail.push_str(", ");
        }
        show(&mut detail, table, row, *position);
    }
    detail.push(')');
    detail
}

/// `Key (lower(a), b)=(x, 1)`
pub(super) fn describe_index_key(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> String {
    if let Some(columns) = index.plain_columns() {
        return describe_key(table, &columns, row);
    }
    let (mut names, mut values) = (Vec::new(), Vec::new());
    for (key, _) in index.keys() {
        let mut shown = String::new();
        match key {
            IndexKey::Column(position) => {
                names.extend(table.columns.get(position).map(|column| column.name.as_str()));
                show(&mut shown, table, row, position);
            }
            IndexKey::Expression(expression) => {
                names.push(&expression.sql);
                // It was computed before, for the entry that is taken.
                let value = scalar::evaluate(&expression.expr, row, &[], eval).unwrap_or_default();
                show_value(&mut shown, &value, expression.expr.ty().ty);
            }
        }
        values.push(shown);
    }
    format!("Key ({})=({})", names.join(", "), values.join(", "))
}

pub(super) fn primary_key_violation(table: &TableDescriptor, row: &[Datum]) -> ShardError {
    let name = table.primary_key_name.clone();
    unique_violation(
        table,
        name.unwrap_or_else(|| format!("{}_pkey", table.name)),
        format!("{} already exists.", describe_key(table, &table.primary_key, row)),
    )
}

pub(super) fn index_violation(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> ShardError {
    let detail = describe_index_key(table, index, row, eval);
    unique_violation(table, index.name.clone(), format!("{detail} already exists."))
}

pub(super) fn unique_violation(
    table: &TableDescriptor,
    constraint: String,
    detail: String,
) -> ShardError {
    ShardError::UniqueViolation {
        schema: table.schema.clone(),
        table: table.name.clone(),
        constraint,
        detail,
    }
}

/// An index entry that a row should have.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IndexEntry {
    /// Position in `TableDescriptor::indexes`.
    pub index: usize,
    pub key: Bytes,
    pub value: Bytes,
    /// The key to lock, so that no other transaction gives the value to another row. `None` if
    /// duplicates are allowed.
    pub claim: Option<Bytes>,
    is_unique: bool,
}

impl IndexEntry {
    /// Whether no other row may have the same key now: a NULL makes entries of unique indexes
    /// distinct.
    pub(super) fn is_unique(&self) -> bool {
        self.is_unique
    }
}

/// Returns all index entries of a row. For new rows (`is_new`), delete-only indexes are skipped.
///
/// Fails if an index's expression or predicate fails, which cannot happen for a stored row.
pub(crate) fn entries(
    table: &TableDescriptor,
    row: &[Datum],
    row_key: &Bytes,
    is_new: bool,
    eval: &EvalContext,
) -> Result<Vec<IndexEntry>, ShardError> {
    let maintained = table
        .stored_indexes()
        .filter(|(_, index)| !(is_new && index.state == IndexState::DeleteOnly));
    let mut all = Vec::new();
    for (position, _) in maintained {
        add_entries(&mut all, table, position, row, row_key, eval)?;
    }
    Ok(all)
}

/// Adds the entries of a row in one index, in the order of their keys.
pub(super) fn add_entries(
    all: &mut Vec<IndexEntry>,
    table: &TableDescriptor,
    position: usize,
    row: &[Datum],
    row_key: &Bytes,
    eval: &EvalContext,
) -> Result<(), ShardError> {
    match table.indexes.get(position).filter(|it| it.is_inverted()) {
        Some(index) => {
            let posting = |(key, value)| IndexEntry {
                index: position,
                key,
                value,
                claim: None,
                is_unique: false,
            };
            all.extend(
                scalar::term_entries(table, index, row, row_key, eval)?.into_iter().map(posting),
            );
        }
        None => all.extend(entry(table, position, row, row_key, eval)?),
    }
    Ok(())
}

/// The row's entry in one index; `None` if a partial index does not have the row.
fn entry(
    table: &TableDescriptor,
    position: usize,
    row: &[Datum],
    row_key: &Bytes,
    eval: &EvalContext,
) -> Result<Option<IndexEntry>, ShardError> {
    let Some(index) = table.indexes.get(position) else { return Ok(None) };
    let entry = scalar::index_entry(table, index, row, row_key, eval)?;
    let Some((key, value)) = entry else { return Ok(None) };
    let is_unique = key::is_unique_entry(index, &value);
    let claim = match index.is_deferrable() {
        true => key::columns_of_entry(table, index, &key)?,
        false => is_unique.then(|| key.clone()),
    };
    Ok(Some(IndexEntry { index: position, key, value, claim, is_unique }))
}
