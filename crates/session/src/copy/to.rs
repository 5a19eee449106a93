//! COPY TO STDOUT: encodes a query's rows in one of three formats, with one CopyData message for
//! each row.

use std::{collections::BTreeSet, sync::Arc};

use arrow::record_batch::RecordBatch;
use bytes::{Buf, Bytes};
use cortex_cluster::catalog::hold::run_holding;
use cortex_errors::{PgError, SqlState};
use cortex_functions::{
    encoding::{Encoding, TextConversion, convert_value},
    quoting::in_quotes,
};
use cortex_planner::{bind::OutputColumn, catalog::Relation};
use cortex_session_api::{
    copy::{
        CopyColumn, CopyFormat, CopyOptions, CopyTarget, Header, binary::BinaryWriter,
        csv::CsvWriter, text::TextWriter,
    },
    encode,
    encode::{
        rows::{check_row_width, encode_batch},
        text::TextContext,
    },
    message::Formats,
    parse,
    statement::{CopyShape, CopyStream, Execution, RowSource},
};
use cortex_shard_api::{
    Datum, SqlType, TypeMod,
    client::Row,
    value::{ValueSettings, binary, text},
};
use futures::{StreamExt, TryStreamExt, stream};

use super::{column_positions, options, split};
use crate::{
    command::run_command,
    plans::{plan::Plan, prepare::bind_copied},
    read::{
        fast::{run_calling_row, run_fast_row, run_fast_select},
        fast_search::run_fast_search,
        query::run_select,
        rows::BatchRows,
    },
    retry::schema_change::{Attempts, RERUNS_MAX, next_attempt, tables_of},
    session::{Session, functions::SessionHandle},
    transaction::snapshots::schema_changed,
    write::{parts::run_parts, run_write},
};

/// Runs `COPY table [(columns)] TO` as a query over the table.
pub(super) async fn copy_table_to(
    session: &mut Session,
    name: &[String],
    columns: &[String],
    given: &parse::CopyOptions,
) -> Result<Execution, PgError> {
    let (schema, relation) = split(name)?;
    let from = match schema {
        Some(schema) => format!("{}.{}", in_quotes(schema), in_quotes(relation)),
        None => in_quotes(relation),
    };
    let list = match (columns, session.namespace().relation(schema, relation)) {
        (_, Some(Relation::Table(table))) if table.is_partitioned() => {
            let message = format!("cannot copy from partitioned table \"{relation}\"");
            return Err(PgError::new(SqlState::WRONG_OBJECT_TYPE, message)
                .with_hint("Try the COPY (SELECT ...) TO variant."));
        }
        // The same columns as COPY FROM reads: generated ones are left out.
        ([], Some(Relation::Table(table))) => {
            let name = |position: usize| in_quotes(&table.descriptor.columns[position].name);
            column_positions(&table, &[])?.into_iter().map(name).collect()
        }
        ([], _) => vec!["*".to_owned()],
        (columns, _) => columns.iter().map(|column| in_quotes(column)).collect(),
    };
    let list = list.join(", ");
    let sql: Arc<str> = format!("SELECT {list} FROM ONLY {from}").into();
    let parsed = parse::parse_sql_text(&sql)?;
    match parsed.first().map(|parsed| &*parsed.ast) {
        Some(query) => {
            // Positions in the generated query do not apply to the user's statement.
            let copied = copy_query_to(session, &sql, query, given, false).await;
            copied.map_err(|mut error| {
                error.position = None;
                error
            })
        }
        None => Err(PgError::internal("COPY generated an invalid query")),
    }
}

/// COPY (query) TO.
pub(super) async fn copy_query_to(
    session: &mut Session,
    sql: &Arc<str>,
    query: &parse::Ast,
    given: &parse::CopyOptions,
    autocommit: bool,
) -> Result<Execution, PgError> {
    let execution = run_copied(session, sql, query, autocommit).await?;
    let Execution::Rows { columns, rows, .. } = execution else {
        return Err(PgError::internal("a query without rows"));
    };
    check_row_width(columns.len())?;
    let target = CopyTarget {
        table: String::new(),
        columns: columns
            .iter()
            .map(|column| CopyColumn { name: column.name.clone(), ty: column.ty })
            .collect(),
    };
    let (format, options) = options::resolve(given, &target)?;
    let shape = CopyShape { binary: format == CopyFormat::Binary, columns: columns.len() };
    let (settings, functions) = (session.eval_context().settings, session.functions.clone());
    let mut writer = RowWriter::new(format, &options, columns, settings, functions);
    writer.encoding = match given.encoding {
        Some(encoding) if format != CopyFormat::Binary => encoding,
        _ => session.settings.client_encoding(),
    };
    let data = written(writer, &target, rows);
    Ok(Execution::CopyOut { format: shape, data })
}

/// Binds and runs the query of COPY (query) TO. Retries while the schema changes before the
/// first row.
async fn run_copied(
    session: &mut Session,
    sql: &Arc<str>,
    query: &parse::Ast,
    autocommit: bool,
) -> Result<Execution, PgError> {
    let mut attempts = Attempts::new(session.catalog().version, BTreeSet::new());
    let (mut reruns, mut held) = (0, None);
    loop {
        let (plan, access) = &bind_copied(&session.environment(), sql, query)?;
        attempts.tables = tables_of(&session.environment(), plan);
        let run = run_command(
            session,
            (plan, access),
            Default::default(),
            Box::new(move |session, _| Box::pin(run_copied_once(session, plan, autocommit))),
        );
        match run_holding(held, attempts.hold_limit(), run).await {
            Err(error) if error.is_stale && session.snapshot().is_some() => {
                return Err(schema_changed());
            }
            Err(error) if error.is_stale && reruns < RERUNS_MAX => reruns += 1,
            done => return done,
        }
        held = next_attempt(session, &mut attempts).await?;
    }
}

/// The rows of a query that COPY is to send.
async fn run_copied_once(
    session: &mut Session,
    plan: &Plan,
    autocommit: bool,
) -> Result<Execution, PgError> {
    match plan {
        Plan::FastRow(fast) if session.routines.code.calls => {
            run_calling_row(session, fast, &[]).await
        }
        Plan::FastRow(fast) => run_fast_row(&session.environment(), fast, &[]),
        Plan::FastSelect(fast) => run_fast_select(session, fast, &[]).await,
        Plan::FastSearch(search) => run_fast_search(session, search, &[], &[]).await,
        Plan::Query(query) => run_select(session, query, &[], &[]).await,
        Plan::Write(write) if write.bound.result_columns().is_some() => {
            run_write(session, write, &[], Arc::from(Vec::new()), autocommit).await
        }
        Plan::Parts(plan) if plan.columns().is_some() => {
            run_parts(session, plan, &[], Arc::from(Vec::new())).await
        }
        _ => Err(PgError::new(
            SqlState::FEATURE_NOT_SUPPORTED,
            "COPY query must have a RETURNING clause",
        )
        .with_hint("Use a query, a pipeline, or a write with RETURNING.")),
    }
}

/// The rows as COPY sends them: header, rows, trailer.
fn written(writer: RowWriter, target: &CopyTarget, rows: RowSource) -> CopyStream {
    let begin = writer.begin(target).transpose().map(|begun| begun.map(|bytes| (bytes, 0)));
    let end = writer.end().map(|bytes| (bytes, 0));
    let writer = Arc::new(writer);
    let body: CopyStream = match rows {
        RowSource::Rows(rows) => {
            Box::pin(stream::iter(rows.map(move |row| Ok((writer.row(&row)?, 1)))))
        }
        RowSource::Batches(batches) => {
            let rows_of = move |batch: RecordBatch| {
                let (writer, mut at) = (writer.clone(), 0);
                let pieces = std::iter::from_fn(move || {
                    let rows = (at < batch.num_rows()).then(|| writer.rows(&batch, at))?;
                    at += rows.len();
                    Some(rows)
                });
                stream::iter(pieces.flatten().map(|row| row.map(|bytes| (bytes, 1_u64))))
            };
            Box::pin(batches.map_ok(rows_of).try_flatten())
        }
    };
    Box::pin(stream::iter(begin).chain(body).chain(stream::iter(end.map(Ok))))
}

/// Writes rows of one COPY.
struct RowWriter {
    format: Format,
    columns: Arc<[OutputColumn]>,
    types: Vec<SqlType>,
    settings: ValueSettings,
    /// Looks up the names that `regclass` and similar types print.
    session: Arc<SessionHandle>,
    header: Header,
    encoding: Encoding,
}

enum Format {
    Text(TextWriter),
    Csv(CsvWriter),
    Binary(BinaryWriter),
}

impl RowWriter {
    fn new(
        format: CopyFormat,
        options: &CopyOptions,
        columns: Arc<[OutputColumn]>,
        settings: ValueSettings,
        session: Arc<SessionHandle>,
    ) -> RowWriter {
        RowWriter {
            format: match format {
                CopyFormat::Text => Format::Text(TextWriter::new(options)),
                CopyFormat::Csv => Format::Csv(CsvWriter::new(options, columns.len())),
                CopyFormat::Binary => Format::Binary(BinaryWriter),
            },
            types: columns.iter().map(|column| column.ty.ty).collect(),
            columns,
            settings,
            session,
            header: options.header,
            encoding: Encoding::UTF8,
        }
    }

    /// Returns the header, if any.
    fn begin(&self, target: &CopyTarget) -> Result<Option<Bytes>, PgError> {
        let mut out = Vec::new();
        match &self.format {
            Format::Text(writer) if self.header != Header::No => {
                writer.header(target.names(), &mut out);
            }
            Format::Csv(writer) if self.header != Header::No => {
                writer.header(target.names(), &mut out);
            }
            Format::Binary(writer) => {
                writer.header(&mut out);
                return Ok(Some(out.into()));
            }
            Format::Text(_) | Format::Csv(_) => return Ok(None),
        }
        self.encoded(out).map(Some)
    }

    /// Returns the trailer, if any.
    fn end(&self) -> Option<Bytes> {
        let Format::Binary(writer) = &self.format else { return None };
        let mut out = Vec::new();
        writer.trailer(&mut out);
        Some(out.into())
    }

    /// Converts text to the client's encoding.
    fn encoded(&self, text: Vec<u8>) -> Result<Bytes, PgError> {
        if !self.encoding.is_foreign() {
            return Ok(text.into());
        }
        let mut out = Vec::with_capacity(text.len());
        TextConversion::ToClient(self.encoding).apply(&text, &mut out)?;
        Ok(out.into())
    }

    /// A value's binary form for a client whose text is not UTF-8.
    fn converted(&self, value: &Datum, ty: SqlType) -> Result<Option<Vec<u8>>, PgError> {
        if !self.encoding.is_foreign() {
            return Ok(None);
        }
        let (mut ours, mut out) = (Vec::new(), Vec::new());
        binary::encode(value, ty, &mut ours);
        convert_value(ty, &ours, TextConversion::ToClient(self.encoding), &mut out)?;
        Ok(Some(out))
    }

    /// Appends the text of a value as a DataRow has it.
    fn format_value(&self, value: &Datum, ty: TypeMod, shown: &mut String) {
        let is_vector = ty.vector_oid().is_some();
        if !is_vector && !ty.ty.element().unwrap_or(ty.ty).names_object() {
            return text::format(value, ty.ty, &self.settings, shown);
        }
        let object_name = |ty, oid| self.session.object_name(ty, oid);
        let (settings, scratch) = (&self.settings, &mut String::new());
        let mut context = TextContext { settings, object_name: &object_name, scratch };
        let mut field = Vec::new();
        match is_vector {
            true => encode::text::vector(&mut field, ty.ty, value, &mut context),
            false => encode::text::datum(&mut field, ty.ty, value, &mut context),
        }
        // A field begins with its length.
        shown.push_str(&String::from_utf8_lossy(&field[size_of::<u32>()..]));
    }

    fn row(&self, row: &Row) -> Result<Bytes, PgError> {
        let mut out = Vec::new();
        if let Format::Binary(writer) = &self.format {
            writer.begin_row(row.len(), &mut out);
        }
        let mut shown = String::new();
        for (column, (value, ty)) in row.iter().zip(&self.types).enumerate() {
            let is_null = matches!(value, Datum::Null);
            if let Format::Binary(writer) = &self.format {
                let converted = self.converted(value, *ty)?;
                let write = |out: &mut Vec<u8>| match &converted {
                    Some(bytes) => out.extend_from_slice(bytes),
                    None => binary::encode(
                        &cortex_shard_api::value::tid::with_handles(value, *ty, &self.settings),
                        *ty,
                        out,
                    ),
                };
                writer.field((!is_null).then_some(write), &mut out);
                continue;
            }
            shown.clear();
            if !is_null {
                self.format_value(value, self.columns[column].ty, &mut shown);
            }
            self.text_field(column, (!is_null).then_some(shown.as_str()), &mut out);
        }
        if matches!(self.format, Format::Binary(_)) {
            return Ok(out.into());
        }
        self.end_line(&mut out);
        self.encoded(out)
    }

    fn text_field(&self, column: usize, field: Option<&str>, out: &mut Vec<u8>) {
        match &self.format {
            Format::Text(writer) => writer.field(column, field, out),
            Format::Csv(writer) => writer.field(column, field, out),
            Format::Binary(_) => {}
        }
    }

    fn end_line(&self, out: &mut Vec<u8>) {
        match &self.format {
            Format::Text(writer) => writer.end_row(out),
            Format::Csv(writer) => writer.end_row(out),
            Format::Binary(_) => {}
        }
    }

    /// Encodes at least one row of a batch, starting at row `from`.
    fn rows(&self, batch: &RecordBatch, from: usize) -> Vec<Result<Bytes, PgError>> {
        if matches!(self.format, Format::Binary(_)) || self.encoding.is_foreign() {
            let reader = BatchRows::new(batch, &self.types);
            return (from..batch.num_rows()).map(|at| self.row(&reader.row(at)?)).collect();
        }
        match self.lines(batch, from) {
            Ok((mut text, lengths)) => {
                lengths.into_iter().map(|it| Ok(text.split_to(it))).collect()
            }
            Err(error) => vec![Err(error)],
        }
    }

    /// Returns the next lines of a batch, and their lengths. The fields come from DataRow messages,
    /// whose encoder reads arrays without creating datums.
    fn lines(&self, batch: &RecordBatch, from: usize) -> Result<(Bytes, Vec<usize>), PgError> {
        /// The type, the length and the number of fields.
        const HEADER_BYTES: usize = 7;
        let object_name = |ty, oid| self.session.object_name(ty, oid);
        let (settings, scratch) = (&self.settings, &mut String::new());
        let context = &mut TextContext { settings, object_name: &object_name, scratch };
        let (mut messages, formats) = (Vec::new(), &Formats::default());
        encode_batch(&mut messages, batch, from, usize::MAX, &self.columns, formats, context)?;
        let (mut out, mut lengths) = (Vec::with_capacity(messages.len()), Vec::new());
        let mut rest = &messages[..];
        while !rest.is_empty() {
            let start = out.len();
            rest.advance(HEADER_BYTES);
            for column in 0..self.columns.len() {
                // NULL has the length -1.
                let field = usize::try_from(rest.get_i32()).ok().and_then(|n| rest.split_off(..n));
                let field = field.map(std::str::from_utf8).transpose();
                let field = field.map_err(|_| PgError::internal("a value's text is not UTF-8"))?;
                self.text_field(column, field, &mut out);
            }
            self.end_line(&mut out);
            lengths.push(out.len() - start);
        }
        Ok((out.into(), lengths))
    }
}
