//! The constraints that one row decides alone, and error details in PostgreSQL's wording.

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, ShardError, SqlType, TableDescriptor, TypeMod, ValueError,
    ValueErrorKind,
    client::Row,
    descriptor::{ForeignKeyDescriptor, IndexDescriptor, IndexKey, IndexMethod},
    key::{KeyOrder, encode_datum},
    value::{ValueSettings, text},
};

use crate::{partitions, scalar, session::EvalContext};

/// Longer values are cut in "Failing row contains", as PostgreSQL does.
const FAILING_VALUE_BYTES_MAX: usize = 64;

/// Computes the generated columns.
pub fn generate(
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

/// Checks NOT NULL, CHECK, the bounds of a partition and the expressions of vector indexes.
pub fn check_row(
    table: &TableDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<(), ShardError> {
    check_changed_row(table, None, row, eval)
}

/// Like `check_row`, for a row that replaces `old`. An unchanged value may violate its
/// domain, because it can be older than a constraint that is NOT VALID.
pub fn check_changed_row(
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
    check_bounds(table, row, eval)?;
    check_indexed_vectors(table, old, row, eval)
}

fn check_bounds(
    table: &TableDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> Result<(), ShardError> {
    if partitions::is_within(&table.bounds, row, eval)? {
        return Ok(());
    }
    // A constraint without a name stands for the bound.
    Err(ShardError::CheckViolation {
        schema: table.schema.clone(),
        table: table.name.clone(),
        constraint: String::new(),
        detail: failing_row(table, row),
    })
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
        // An update reads all inputs of an index if it changes one of them.
        if index.input_columns().any(|at| cortex_shard_api::row::apart::is_unread(table, row, at)) {
            continue;
        }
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
pub fn describe_key(table: &TableDescriptor, columns: &[usize], row: &[Datum]) -> String {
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
pub fn describe_index_key(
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

/// Returns the error for removing the key of `old`, which rows of `child` still reference.
pub fn still_referenced(
    parent: &TableDescriptor,
    child: &TableDescriptor,
    foreign_key: &ForeignKeyDescriptor,
    old: &[Datum],
) -> ShardError {
    let key = describe_key(parent, &foreign_key.parent_columns, old);
    ShardError::ForeignKeyViolation {
        schema: child.schema.clone(),
        table: child.name.clone(),
        constraint: foreign_key.name.clone(),
        message: format!(
            "update or delete on table \"{}\" violates foreign key constraint \"{}\" on table \"{}\"",
            parent.name, foreign_key.name, child.name
        ),
        detail: format!("{key} is still referenced from table \"{}\".", child.name),
    }
}

#[doc(hidden)]
pub fn upsert_changes_partition() -> ValueError {
    let message = "ON CONFLICT DO UPDATE cannot move a row to another partition";
    ValueError::new(ValueErrorKind::Unsupported, message)
        .with_hint("Change the partition key with UPDATE or MERGE.")
}

/// Returns the error for a row whose referenced row does not exist.
pub fn missing_parent(
    child: &TableDescriptor,
    foreign_key: &ForeignKeyDescriptor,
    parent: &TableDescriptor,
    row: &[Datum],
) -> ShardError {
    let key = describe_key(child, &foreign_key.columns, row);
    let detail = format!("{key} is not present in table \"{}\".", parent.name);
    invalid_reference(child, foreign_key, detail)
}

pub fn invalid_reference(
    child: &TableDescriptor,
    foreign_key: &ForeignKeyDescriptor,
    detail: String,
) -> ShardError {
    ShardError::ForeignKeyViolation {
        schema: child.schema.clone(),
        table: child.name.clone(),
        constraint: foreign_key.name.clone(),
        message: format!(
            "insert or update on table \"{}\" violates foreign key constraint \"{}\"",
            child.name, foreign_key.name
        ),
        detail,
    }
}

pub fn primary_key_violation(table: &TableDescriptor, row: &[Datum]) -> ShardError {
    let name = table.primary_key_name.clone();
    unique_violation(
        table,
        name.unwrap_or_else(|| format!("{}_pkey", table.name)),
        format!("{} already exists.", describe_key(table, &table.primary_key, row)),
    )
}

pub fn index_violation(
    table: &TableDescriptor,
    index: &IndexDescriptor,
    row: &[Datum],
    eval: &EvalContext,
) -> ShardError {
    if index.is_key_order() {
        return primary_key_violation(table, row);
    }
    let detail = describe_index_key(table, index, row, eval);
    unique_violation(table, index.name.clone(), format!("{detail} already exists."))
}

pub fn unique_violation(table: &TableDescriptor, constraint: String, detail: String) -> ShardError {
    ShardError::UniqueViolation {
        schema: table.schema.clone(),
        table: table.name.clone(),
        constraint,
        detail,
    }
}

/// Converts the values of one side of a foreign key to the types of the other side. Returns `None`
/// if no value there equals them.
pub fn convert_key(
    values: &[Datum],
    from: (&TableDescriptor, &[usize]),
    to: (&TableDescriptor, &[usize]),
    eval: &EvalContext,
) -> Option<Vec<Datum>> {
    let mut converted = Vec::with_capacity(values.len());
    for ((value, from_column), to_column) in values.iter().zip(from.1).zip(to.1) {
        let from_type = from.0.columns.get(*from_column)?.ty;
        let to_type = TypeMod::plain(to.0.columns.get(*to_column)?.ty.ty);
        if from_type.ty == to_type.ty {
            converted.push(value.clone());
            continue;
        }
        let cast = scalar::cast(value.clone(), from_type, to_type, false, eval).ok()?;
        // A value that the cast rounds, such as 1.5 as an integer, equals nothing.
        let plain = TypeMod::plain(from_type.ty);
        let back = scalar::cast(cast.clone(), to_type, plain, false, eval).ok()?;
        let encoded = |value| {
            let mut bytes = Vec::new();
            encode_datum(&mut bytes, value, plain.ty, KeyOrder::default());
            bytes
        };
        if encoded(&back) != encoded(value) {
            return None;
        }
        converted.push(cast);
    }
    Some(converted)
}
