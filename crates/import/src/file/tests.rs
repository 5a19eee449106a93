//! Tests of detection and inference together: from the bytes of a file to types and COPY text.

use std::io::Write;

use anyhow::Result;

use super::{
    batch::Batches,
    plan::Plan,
    survey,
    table::{Column, Table},
};
use crate::{
    options::{CsvFlags, DateOrder, Decimal, FileFlags},
    progress::Progress,
};

#[derive(Debug, PartialEq)]
struct Imported {
    columns: String,
    /// COPY text with `|` between the values.
    rows: String,
    rejects: Vec<(u64, String)>,
}

/// Parses flags that are separated by spaces.
fn flags(line: &str) -> Result<FileFlags> {
    use clap::{Args, FromArgMatches};
    let command = FileFlags::augment_args(clap::Command::new("import").no_binary_name(true));
    Ok(FileFlags::from_arg_matches(&command.try_get_matches_from(line.split(' '))?)?)
}

fn rows_with(bytes: impl AsRef<[u8]>, line: &str) -> Result<String> {
    Ok(import_with(bytes.as_ref(), &flags(line)?)?.rows)
}

fn import_with(bytes: &[u8], flags: &FileFlags) -> Result<Imported> {
    let mut temporary = tempfile::NamedTempFile::new()?;
    temporary.write_all(bytes)?;
    let mut file = survey(temporary.path(), flags)?;
    let names = file.names();
    let mut plan = Plan::new(file.inference(flags, &names))?;
    let sql = plan.create_table("t", None)?.replace('"', "");
    let definitions = sql.lines().filter_map(|it| it.strip_prefix("    "));
    let definitions: Vec<&str> = definitions.map(|it| it.trim_end_matches(',')).collect();
    let column = |(name, sql_type): (&str, &str)| Column {
        name: name.to_owned(),
        sql_type: sql_type.replace("tz", " with time zone"),
        fields: Vec::new(),
        is_generated: false,
        is_required: false,
    };
    let columns = definitions.iter().filter_map(|it| it.split_once(' ')).map(column).collect();
    let converters = plan.converters(&Table { columns, references_itself: false }, true, "UTC")?;
    let reader = file.source.open(Progress::hidden())?;
    let mut batches = Batches::new(reader, converters, file.survey.n_records);
    let (mut rows, rejects) = (String::new(), std::cell::RefCell::new(Vec::new()));
    let reject = |line, reason: &str, _: &[u8]| {
        rejects.borrow_mut().push((line, reason.to_owned()));
        Ok(())
    };
    while let Some(batch) = batches.next(reject)? {
        rows += &str::from_utf8(&batch.text(&(0..batch.rows.len())))?.replace('\t', "|");
    }
    Ok(Imported { columns: definitions.join(", "), rows, rejects: rejects.into_inner() })
}

fn import(bytes: impl AsRef<[u8]>) -> Result<Imported> {
    import_with(bytes.as_ref(), &FileFlags::default())
}

#[track_caller]
fn assert_refused(bytes: impl AsRef<[u8]>, part: &str) {
    let outcome = import(bytes).map_err(|error| format!("{error:#}"));
    assert!(outcome.as_ref().is_err_and(|it| it.contains(part)), "{outcome:?}");
}

fn gzip(bytes: &[u8]) -> Result<Vec<u8>> {
    let mut encoder = flate2::write::GzEncoder::new(Vec::new(), flate2::Compression::fast());
    encoder.write_all(bytes)?;
    Ok(encoder.finish()?)
}

const CLEAN: &str =
    "zip,city,total,day\n01067,Zürich,1234.5,2024-02-01\n80331,Köln,0.25,2024-02-13\n";

#[test]
fn csv_as_people_save_it_equals_the_clean_file() -> Result<()> {
    let clean = import(CLEAN)?;
    assert_eq!(clean.columns, "zip text, city text, total numeric, day date");
    assert_eq!(clean.rows, "01067|Zürich|1234.5|2024-02-01\n80331|Köln|0.25|2024-02-13\n");
    let german = "Umsatz 2024;;;\r\n;;;\r\nZIP;City;Total;Day\r\n\
                  01067;Zürich;1.234,5;01.02.2024\r\n\r\n80331;Köln;0,25;13.02.2024\r\n";
    let utf16 =
        |text: &str, bytes: fn(u16) -> [u8; 2]| text.encode_utf16().flat_map(bytes).collect();
    let variants: [Vec<u8>; 11] = [
        encoding_rs::WINDOWS_1252.encode(german).0.into(),
        utf16(&format!("\u{feff}{}", CLEAN.replace(',', "\t")), u16::to_le_bytes),
        utf16(CLEAN, u16::to_be_bytes),
        format!("\u{feff}{CLEAN}").into(),
        format!("sep=|\n{}", CLEAN.replace(',', "|")).into(),
        format!("Sales\nby city\nin euros\n{CLEAN}").into(),
        CLEAN.replace('\n', "\r").into(),
        CLEAN.replace('\n', ",\n").into(),
        CLEAN.replace(',', ", ").into(),
        CLEAN.replace("2024-02-01", "\"Feb 1, 2024\"").into(),
        gzip(CLEAN.as_bytes())?,
    ];
    for variant in variants {
        assert_eq!(import(&variant)?, clean, "{}", String::from_utf8_lossy(&variant));
    }
    Ok(())
}

#[test]
fn encoding_is_detected_from_a_late_line() -> Result<()> {
    let mut bytes = format!("city\n{}", "Berlin\n".repeat(20_000)).into_bytes();
    bytes.extend(b"M\xfcnchen\n");
    assert!(import(bytes)?.rows.ends_with("Berlin\nMünchen\n"));
    Ok(())
}

#[test]
fn single_column_with_decimal_commas_is_not_split() -> Result<()> {
    assert_eq!(import("price\n1,5\n2,25\n")?.rows, "1.5\n2.25\n");
    Ok(())
}

#[test]
fn quoting_separates_null_from_the_empty_string() -> Result<()> {
    let imported = import("a,n\n,\"1\"\n\"\",\"\"\n\"x\"\"\r\ny,\",3\n")?;
    assert_eq!(imported.rows, "\\N|1\n|\\N\nx\"\\r\\ny,|3\n");
    Ok(())
}

#[test]
fn ambiguous_values_need_a_flag() -> Result<()> {
    let file = "day;n\n01/02/2024;1.234\n";
    assert_refused(file, "--decimal");
    assert_refused("day\n01/02/2024\n", "--date-order");
    assert_refused("day\n13/02/24\n", "--date-order");
    assert_refused("a,n\nx,\"1,234\"\n", "--decimal");
    assert_refused("at\n2024-01-01 10:00Z\n2024-01-01 10:00\n", "--time-zone");
    assert_refused("1,ann\n2,bob\n", "--no-header");
    assert_refused("a,b;c\nx,y;z\n", "--delimiter");
    let (decimal, date_order) = (Some(Decimal::Comma), Some(DateOrder::Mdy));
    let flags = FileFlags { decimal, date_order, ..FileFlags::default() };
    assert_eq!(import_with(file.as_bytes(), &flags)?.rows, "2024-01-02|1234\n");
    Ok(())
}

#[test]
fn units_and_totals_need_a_flag() -> Result<()> {
    let file = "item,weight\n,kg\ntea,1\ncup,2\nTotal,3\n";
    assert_refused(file, "--header-rows 2");
    assert_refused(file.replace(",kg\n", ""), "--footer-rows 1");
    let csv = CsvFlags { header_rows: Some(2), footer_rows: Some(1), ..CsvFlags::default() };
    let imported = import_with(file.as_bytes(), &FileFlags { csv, ..FileFlags::default() })?;
    assert_eq!(imported.rows, "tea|1\ncup|2\n");
    Ok(())
}

#[test]
fn malformed_rows_are_rejected_with_their_line() -> Result<()> {
    let imported = import(b"a,b\n\"\xc3\xa9\n\",1\nshort\n\"x\"y,2\n\xff,3\nz\0,4\na,b\nok,5\n")?;
    assert_eq!(imported.rows, "é\\n|1\nok|5\n");
    assert_eq!(imported.rejects.iter().map(|it| it.0).collect::<Vec<_>>(), [4, 5, 6, 7, 8]);
    assert_refused("a,b\n1,\"open\n2,x\n", "line 2 is not closed");
    Ok(())
}

#[test]
fn json_keeps_digits_strings_and_nesting() -> Result<()> {
    let rows = [
        r#"{"id": 18446744073709551617, "zip": "123", "v": [0.5, 1], "ids": [1], "mixed": 1}"#,
        r#"{"id": 0.10, "zip": "", "v": null, "mixed": "1", "at": "2024-01-01T00:00:00+02:00"}"#,
    ];
    let imported = import(rows.join("\n"))?;
    let columns = "id numeric, zip text, v vector(2), ids jsonb, mixed jsonb, at timestamptz";
    assert_eq!(imported.columns, columns);
    let expected = "18446744073709551617|123|[0.5,1]|[1]|1|\\N\n\
                    0.10||\\N|\\N|\"1\"|2024-01-01 00:00:00+02:00\n";
    assert_eq!(imported.rows, expected);
    assert_eq!(import(format!("[\n{}\n]", rows.join(",\n")))?, imported);
    Ok(())
}

#[test]
fn bad_json_lines_are_rejected() -> Result<()> {
    let deep = format!("{{\"a\":{}{}}}", "[".repeat(200), "]".repeat(200));
    let imported = import(format!("{{\"a\":1}}\n{{\"a\":\n{{\"a\":1,\"a\":2}}\n7\n{deep}\n"))?;
    assert_eq!(imported.rows, "1\n");
    assert_eq!(imported.rejects.iter().map(|it| it.0).collect::<Vec<_>>(), [2, 3, 4, 5]);
    Ok(())
}

#[test]
fn input_over_a_limit_is_refused() -> Result<()> {
    assert_refused("a,".repeat(2000), "more than 1600 fields");
    assert_refused("a".repeat(33 << 20), "longer than 32 MB");
    assert_refused((0..2000).map(|n| format!("{{\"k{n}\":1}}\n")).collect::<String>(), "1600 keys");
    assert_refused(&gzip(CLEAN.as_bytes())?[..40], "gzip data is damaged");
    assert_refused("PAR1 and no more", "no Parquet footer");
    assert_refused(b"PK\x03\x04", "save it as CSV");
    Ok(())
}

#[test]
fn parquet_lists_and_timestamps_are_assembled() -> Result<()> {
    use parquet::{
        data_type::{FloatType, Int64Type},
        file::writer::SerializedFileWriter,
        schema::parser::parse_message_type,
    };
    let schema = parse_message_type(
        "message m {
            optional int64 at (TIMESTAMP(NANOS, true));
            optional group v (LIST) { repeated group list { required float element; } }
        }",
    )?;
    let mut writer = SerializedFileWriter::new(Vec::new(), schema.into(), Default::default())?;
    let mut group = writer.next_row_group()?;
    if let Some(mut column) = group.next_column()? {
        column.typed::<Int64Type>().write_batch(&[1000], Some(&[1, 0]), None)?;
        column.close()?;
    }
    if let Some(mut column) = group.next_column()? {
        column.typed::<FloatType>().write_batch(&[0.1, 2.0], Some(&[0, 2, 2]), Some(&[0, 0, 1]))?;
        column.close()?;
    }
    group.close()?;
    let imported = import(writer.into_inner()?)?;
    assert_eq!(imported.columns, "at timestamptz, v vector(2)");
    assert_eq!(imported.rows, "1970-01-01 00:00:00.000001+00:00|\\N\n\\N|[0.1,2.0]\n");
    Ok(())
}

#[test]
fn money_and_array_elements_follow_the_flags() -> Result<()> {
    let file = "amount;days\n1,50;[\"01/02/03\"]\n";
    let types = "--type amount=money --type days=date[]";
    assert_eq!(rows_with(file, &format!("{types} --date-order dmy"))?, "1.50|{\"2003-02-01\"}\n");
    assert!(rows_with(file, types).is_err_and(|it| it.to_string().contains("--date-order")));
    Ok(())
}

#[test]
fn columns_with_different_decimal_separators_need_a_flag() -> Result<()> {
    let file = "sizes,weight\n\"1,2\",1.250\n";
    assert_refused(file, "--decimal");
    assert_refused("sizes;weight\n1,2;1.25\n", "--decimal");
    assert_eq!(rows_with(file, "--decimal point")?, "1,2|1.250\n");
    assert_eq!(rows_with(file, "--type sizes=text")?, "1,2|1.250\n");
    assert_eq!(rows_with(file, "--ignore sizes")?, "1.250\n");
    Ok(())
}

#[test]
fn header_that_could_be_a_title_or_a_comment_needs_a_flag() -> Result<()> {
    let unnamed = "name,\nRome,Italy\nOslo,Norway\n";
    assert_refused(unnamed, "--skip-lines 0 or --skip-lines 1");
    assert_eq!(rows_with(unnamed, "--skip-lines 0")?, "Rome|Italy\nOslo|Norway\n");
    assert_refused("# a, b\n# c, d\nid,name\nx,y\n", "--skip-lines 0 or --skip-lines 2");
    assert_eq!(import("# x,y\n1,2\n")?.columns, "x bigint, y bigint");
    assert_eq!(import("Cities,\n\nname,country\nRome,Italy\n")?.rows, "Rome|Italy\n");
    Ok(())
}

#[test]
fn stray_quotes_that_join_rows_need_a_flag() -> Result<()> {
    let file = "id,title,year\n1,\"Heroes,1977\n2,Single 12\",1980\n";
    assert_refused(file, "--no-quotes");
    assert_refused(file.replace(',', "\t"), "--no-quotes");
    assert_eq!(rows_with(file, "--no-quotes")?.lines().count(), 2);
    assert_eq!(rows_with(file, "--quotes")?.lines().count(), 1);
    assert_eq!(import("id,address\n1,\"Main St\nRome, Italy\"\n")?.rows.lines().count(), 1);
    Ok(())
}

#[test]
fn other_values_of_a_column_separate_codes_from_quantities() -> Result<()> {
    for (values, sql_type) in [
        ("1e5\n2.5", "numeric"),
        ("12E3\n4711", "text"),
        ("+1\n-2", "bigint"),
        ("+1\n+49", "text"),
        ("+4930123456\n-1", "text"),
        ("9:00:00\n10:30:00", "time"),
        ("09:00-12:00", "text"),
        ("2024.1.2\n2022.10.10", "text"),
        ("2024.01.02", "date"),
    ] {
        assert_eq!(import(format!("v\n{values}\n"))?.columns, format!("v {sql_type}"), "{values}");
    }
    Ok(())
}

#[test]
fn json_envelope_needs_the_key_of_its_array() -> Result<()> {
    let file = r#"{"s":"[\"{","result":{"x":[1],"items":[{"id":1},{"id":2}]},"n":2}"#;
    for file in [file.to_owned(), file.replace(":[", ":[\n"), file.replace(',', ",\n")] {
        assert_refused(&file, "--json-array \"result.items\"");
        assert_eq!(rows_with(&file, "--json-array result.items")?, "1\n2\n");
        assert_eq!(rows_with(&file, "--format jsonl")?.lines().count(), 1);
        assert!(rows_with(&file, "--json-array items").is_err());
        assert!(rows_with(&file[..file.len() - 1], "--json-array result.items").is_err());
    }
    Ok(())
}

#[test]
fn names_keep_their_marks_and_avoid_system_columns() -> Result<()> {
    assert_eq!(import("क्षेत्र,ชื่อ,XMin\na,b,c\n")?.columns, "क्षेत्र text, ชื่อ text, xmin_ text");
    Ok(())
}

#[test]
fn parquet_files_of_other_writers_keep_their_values() -> Result<()> {
    let lists = import(include_bytes!("../../testdata/lists.parquet"))?;
    let columns = "tags text[], ids bigint[], f64 vector(2), dec numeric(10,2)[], i8 integer";
    assert_eq!(lists.columns, columns);
    assert!(lists.rows.contains("|{\"1234567.89\"}|"), "{lists:?}");
    let arrow = import(include_bytes!("../../testdata/arrow-types.parquet"))?;
    assert_eq!(arrow.columns, "month text, day date, wait interval, laps interval[], fine text");
    let row = "2024-01|2024-01-02|00:01:30|{\"-00:00:01.5\",NULL}|00:00:00.000000001\n";
    assert_eq!(arrow.rows, row);
    let infinite = import(include_bytes!("../../testdata/infinity.parquet"))?;
    assert!(infinite.rows.starts_with("infinity|infinity\n"));
    assert_refused(include_bytes!("../../testdata/bad-checksum.parquet"), "checksum");
    let variant = include_bytes!("../../testdata/variant.parquet");
    assert_refused(variant, "--ignore v");
    assert_eq!(rows_with(variant, "--ignore v")?, "1\n");
    Ok(())
}

#[test]
fn parquet_legacy_annotations_follow_the_specification() -> Result<()> {
    use parquet::{
        data_type::Int32Type, file::writer::SerializedFileWriter,
        schema::parser::parse_message_type,
    };
    let schema = parse_message_type(
        "message m {
            optional int32 at (TIME_MILLIS);
            required group m (MAP_KEY_VALUE) {
                repeated group map { required int32 key; required int32 value; }
            }
            required group l (LIST) { repeated group element { repeated int32 n; } }
        }",
    )?;
    let mut writer = SerializedFileWriter::new(Vec::new(), schema.into(), Default::default())?;
    let mut group = writer.next_row_group()?;
    for (value, level) in [(1000, 1), (1, 1), (2, 1), (3, 2)] {
        let Some(mut column) = group.next_column()? else { break };
        column.typed::<Int32Type>().write_batch(&[value], Some(&[level]), Some(&[0]))?;
        column.close()?;
    }
    group.close()?;
    assert_eq!(import(writer.into_inner()?)?.rows, "00:00:01+00:00|{\"1\":2}|[{\"n\":[3]}]\n");
    Ok(())
}
