//! Reads the types that Parquet lacks from the metadata `ARROW:schema`. Without it, durations and
//! the periods of pandas look like plain integers.

use anyhow::{Context, Result};
use arrow::{
    datatypes::{DataType, Field, TimeUnit},
    ipc::convert::try_schema_from_ipc_buffer,
};
use base64::{Engine, prelude::BASE64_STANDARD};
use parquet::file::metadata::FileMetaData;

use super::scalar::{NANOS_PER_SECOND, Scalar};

/// Returns the meaning of each primitive column in schema order, where Arrow's type adds one.
pub fn read(metadata: &FileMetaData) -> Result<Vec<Option<Scalar>>> {
    let entry =
        metadata.key_value_metadata().into_iter().flatten().find(|it| it.key == "ARROW:schema");
    let Some(text) = entry.and_then(|it| it.value.as_ref()) else { return Ok(Vec::new()) };
    let schema = try_schema_from_ipc_buffer(&BASE64_STANDARD.decode(text)?)?;
    let (columns, mut leaves) = (metadata.schema_descr(), Vec::new());
    let roots = columns.root_schema().get_fields();
    // A program that rewrites a file can keep the metadata of other columns.
    let is_current =
        roots.iter().map(|it| it.name()).eq(schema.fields().iter().map(|it| it.name()));
    schema.fields().iter().for_each(|it| push_field(it, &mut leaves));
    let is_usable = is_current && leaves.len() == columns.num_columns();
    (is_usable || leaves.iter().all(Option::is_none))
        .then_some(leaves)
        .context("it describes other columns")
}

fn push_field(field: &Field, leaves: &mut Vec<Option<Scalar>>) {
    match field.extension_type_name() {
        Some("pandas.period") => {
            let period = field.extension_type_metadata().and_then(period);
            leaves.push(Some(period.unwrap_or(Scalar::OtherPeriod)));
        }
        _ => push_type(field.data_type(), leaves),
    }
}

fn push_type(data_type: &DataType, leaves: &mut Vec<Option<Scalar>>) {
    match data_type {
        DataType::Struct(fields) => fields.iter().for_each(|it| push_field(it, leaves)),
        DataType::List(field)
        | DataType::LargeList(field)
        | DataType::ListView(field)
        | DataType::LargeListView(field)
        | DataType::FixedSizeList(field, _)
        | DataType::Map(field, _)
        | DataType::RunEndEncoded(_, field) => push_field(field, leaves),
        DataType::Dictionary(_, values) => push_type(values, leaves),
        DataType::Duration(unit) => leaves.push(Some(Scalar::Duration { tick: tick(*unit) })),
        // The Rust writer stores the next three types without an annotation.
        DataType::Timestamp(TimeUnit::Second, zone) => {
            leaves.push(Some(Scalar::Timestamp { tick: NANOS_PER_SECOND, is_utc: zone.is_some() }));
        }
        DataType::Time32(TimeUnit::Second) => {
            leaves.push(Some(Scalar::Time { tick: NANOS_PER_SECOND, is_utc: false }));
        }
        DataType::Date64 => {
            leaves
                .push(Some(Scalar::Timestamp { tick: tick(TimeUnit::Millisecond), is_utc: false }));
        }
        _ => leaves.push(None),
    }
}

fn tick(unit: TimeUnit) -> i128 {
    match unit {
        TimeUnit::Second => NANOS_PER_SECOND,
        TimeUnit::Millisecond => 1_000_000,
        TimeUnit::Microsecond => 1000,
        TimeUnit::Nanosecond => 1,
    }
}

fn period(metadata: &str) -> Option<Scalar> {
    let seconds = |n: i128| Scalar::Timestamp { tick: n * NANOS_PER_SECOND, is_utc: false };
    Some(match serde_json::from_str::<serde_json::Value>(metadata).ok()?["freq"].as_str()? {
        "Y-DEC" | "A-DEC" => Scalar::Period { per_year: 1 },
        "Q-DEC" => Scalar::Period { per_year: 4 },
        "M" => Scalar::Period { per_year: 12 },
        "D" => Scalar::Date,
        "h" | "H" => seconds(3600),
        "min" | "T" => seconds(60),
        "s" | "S" => seconds(1),
        _ => return None,
    })
}
