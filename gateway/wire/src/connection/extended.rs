//! The extended query protocol: Parse, Bind, Describe, Execute, Close and Sync.
//!
//! Responses are buffered and sent at Sync or Flush. A statement whose next message is Sync may
//! autocommit. In a longer pipeline, the statements share the implicit transaction that Sync ends.

use std::{mem, sync::Arc};

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    cursor::Cursor,
    encode,
    encode::EmptyMessage,
    message::{Bind, Execute, Parse, Target, invalid_bytes, read, utf8},
    names::{Portal, PortalState, Statement},
    statement::{Execution, Prepared, TransactionStatus},
};
use cortex_shard_api::{
    Datum, SqlType,
    encoding::{Encoding, TextConversion, convert_value},
    value::{self, ValueSettings},
};

use super::{Connection, portal::Progress, simple::Completion};

impl Connection {
    pub(super) async fn parse(&mut self, body: Bytes) -> Result<(), PgError> {
        let message = Parse::decode(body)?;
        let encoding = self.wire.encoding();
        let name = message.name.read(encoding)?;
        if name.is_empty() {
            self.names.drop_statement("");
        } else {
            self.names.check_new_statement(&name)?;
        }
        let statement = match self.look_ahead.take_parse() {
            Some((prepared, sql)) => Statement::new(Some(prepared), sql, false),
            None => self.prepare(&message.sql.read(encoding)?, &message.parameter_oids).await?,
        };
        self.names.keep_statement(&name, statement)?;
        self.tell();
        encode::bare(&mut self.wire.out, EmptyMessage::ParseComplete);
        Ok(())
    }

    async fn prepare(&mut self, text: &str, parameter_oids: &[u32]) -> Result<Statement, PgError> {
        self.guard.begin(&*self.sql);
        let statements = self.parse_text(text).await?;
        let statement = match statements.as_slice() {
            [] => Statement::new(None, text.into(), false),
            [one] => {
                let work = self.sql.prepare(one, parameter_oids);
                let prepared = self.guard.run(&mut self.wire, work).await;
                Statement::new(Some(prepared?), one.sql.clone(), false)
            }
            _ => {
                return Err(PgError::new(
                    SqlState::SYNTAX_ERROR,
                    "cannot insert multiple commands into a prepared statement",
                ));
            }
        };
        self.guard.end();
        Ok(statement)
    }

    pub(super) fn bind(&mut self, body: Bytes) -> Result<(), PgError> {
        let message = Bind::decode(body)?;
        let encoding = self.wire.encoding();
        let statement = self.names.statement_to_run(&message.statement.read(encoding)?)?;
        let name = message.portal.read(encoding)?;
        self.names.check_new_portal(&name)?;
        let state = PortalState::Bound(self.parameters(&message, statement.prepared.as_ref())?);
        let portal = Portal::new(statement.prepared, statement.sql, message.result_formats, state);
        self.names.open_portal(&name, portal)?;
        encode::bare(&mut self.wire.out, EmptyMessage::BindComplete);
        Ok(())
    }

    pub(super) fn parameters(
        &self,
        message: &Bind,
        prepared: Option<&Arc<Prepared>>,
    ) -> Result<Vec<Datum>, PgError> {
        let encoding = self.wire.encoding();
        let types = prepared.map_or(&[][..], |prepared| prepared.parameters.as_slice());
        let columns = prepared.and_then(|p| p.columns.as_ref()).map(|columns| columns.len());
        check_counts(message, types.len(), columns, encoding)?;
        let settings = self.sql.value_settings();
        let mut parameters = Vec::with_capacity(types.len());
        for (index, (bytes, ty)) in message.parameters.iter().zip(types).enumerate() {
            let binary = message.parameter_formats.is_binary(index);
            parameters.push(match bytes {
                None => Datum::Null,
                Some(bytes)
                    if binary && let Some(row) = prepared.and_then(|it| it.rows.get(&index)) =>
                {
                    row_as_text(*row, bytes, &settings)?
                }
                Some(bytes) if binary && encoding.is_foreign() => {
                    let (mut ours, conversion) = (Vec::new(), TextConversion::FromClient(encoding));
                    convert_value(*ty, bytes, conversion, &mut ours)?;
                    decode_binary(*ty, &ours, index, &settings)?
                }
                Some(bytes) if binary => decode_binary(*ty, bytes, index, &settings)?,
                Some(bytes) if ty.names_object() => {
                    Datum::Oid(self.object_parameter(*ty, &read(bytes, encoding)?)?)
                }
                Some(bytes) => decode_text(*ty, &read(bytes, encoding)?, &settings)?,
            });
        }
        Ok(parameters)
    }

    /// Parses an object given as an OID, or as a name that the catalog resolves.
    fn object_parameter(&self, ty: SqlType, text: &str) -> Result<u32, PgError> {
        match text.trim() {
            none if none == ty.no_object() => Ok(0),
            number => match number.parse() {
                Ok(oid) => Ok(oid),
                Err(_) => self.sql.object_oid(ty, text),
            },
        }
    }

    pub(super) fn describe(&mut self, body: Bytes) -> Result<(), PgError> {
        let encoding = self.wire.encoding();
        match Target::decode(body, "Describe")? {
            Target::Statement(name) => {
                let prepared = self.names.statement(&name.read(encoding)?)?.prepared;
                let out = &mut self.wire.out;
                encode::parameter_description(out, prepared.as_deref());
                match prepared.as_ref().and_then(|prepared| prepared.columns.as_deref()) {
                    Some(columns) => encode::row_description(out, columns, &Default::default()),
                    None => encode::bare(out, EmptyMessage::NoData),
                }
            }
            Target::Portal(name) => {
                let name = name.read(encoding)?;
                let (columns, formats) = match self.names.describe_portal(&name) {
                    Some(found) => found,
                    None => {
                        let columns = self.sql.cursor_columns(&name);
                        (Some(columns.ok_or_else(|| no_portal(&name))?), Default::default())
                    }
                };
                let out = &mut self.wire.out;
                match columns {
                    Some(columns) => encode::row_description(out, &columns, &formats),
                    None => encode::bare(out, EmptyMessage::NoData),
                }
            }
        }
        self.wire.translate(None)
    }

    pub(super) async fn execute(&mut self, body: Bytes) -> Result<(), PgError> {
        let message = Execute::decode(body)?;
        let name = message.portal.read(self.wire.encoding())?;
        let mut portal = self.names.portal_to_run(&name).ok_or_else(|| no_portal(&name))?;
        self.log.run(&portal.sql);
        let before = self.sql.transaction_status();
        self.guard.begin(&*self.sql);
        let result = self.run_portal(&mut portal, message.rows_max).await;
        self.guard.end();
        result?;
        self.forget_deallocated();
        let after = self.sql.transaction_status();
        if before != TransactionStatus::Idle && after == TransactionStatus::Idle {
            self.names.close_unheld();
        }
        self.names.return_portal(&name, portal);
        Ok(())
    }

    async fn run_portal(&mut self, portal: &mut Portal, rows_max: u64) -> Result<(), PgError> {
        let Some(prepared) = &portal.prepared else {
            Completion::Empty.write(&mut self.wire.out);
            return Ok(());
        };
        let cursor = match mem::replace(&mut portal.state, PortalState::Done) {
            PortalState::Bound(parameters) => {
                let autocommit = !self.implicit_open && self.wire.next_is_sync();
                match self.look_ahead.take_execute() {
                    true => {}
                    false if rows_max > 0 => self.sql.limit_rows(rows_max),
                    false if autocommit => {}
                    false => self.run_ahead(prepared, &parameters).await?,
                }
                self.implicit_open |= !autocommit;
                let work = self.sql.execute(prepared, parameters, autocommit);
                let execution = self.guard.run(&mut self.wire, work).await;
                let suspended = self.sql.take_suspended();
                let done = match execution? {
                    Execution::Rows { columns, rows, tag } => {
                        let mut cursor = Cursor::new(columns, rows, tag);
                        cursor.suspended = suspended;
                        return self.run_cursor(portal, cursor, rows_max).await;
                    }
                    Execution::Command(tag) => Completion::Tag(tag),
                    Execution::Empty => Completion::Empty,
                    Execution::CopyIn { format, sink } => {
                        Completion::Copied(self.copy_in(format, sink, autocommit).await?)
                    }
                    Execution::CopyOut { format, data } => {
                        Completion::Copied(self.copy_out(format, data).await?)
                    }
                };
                self.complete(portal, &done);
                return Ok(());
            }
            PortalState::Open(cursor) => cursor,
            PortalState::Done => {
                return Err(PgError::new(
                    SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE,
                    "a portal cannot be run twice unless it returns rows",
                ));
            }
        };
        self.run_cursor(portal, cursor, rows_max).await
    }

    async fn run_cursor(
        &mut self,
        portal: &mut Portal,
        mut cursor: Cursor,
        rows_max: u64,
    ) -> Result<(), PgError> {
        let Connection { wire, guard, sql, .. } = self;
        match super::portal::send(&mut cursor, wire, guard, sql.as_mut(), &portal.formats, rows_max)
            .await?
        {
            Progress::Finished(n) => {
                let tag = cursor.tag;
                portal.state = PortalState::after_rows(cursor);
                self.complete(portal, &Completion::Rows(tag, n));
            }
            Progress::Suspended => {
                portal.state = PortalState::Open(cursor);
                portal.prepared.as_ref().inspect(|prepared| self.sql.completed(prepared, rows_max));
                self.tell();
                encode::bare(&mut self.wire.out, EmptyMessage::PortalSuspended);
            }
        }
        Ok(())
    }

    fn complete(&mut self, portal: &Portal, done: &Completion) {
        portal.prepared.as_ref().inspect(|prepared| self.sql.completed(prepared, done.n_rows()));
        self.tell();
        done.write(&mut self.wire.out);
    }

    /// Handles Close. An unknown name is not an error.
    pub(super) fn close(&mut self, body: Bytes) -> Result<(), PgError> {
        let encoding = self.wire.encoding();
        match Target::decode(body, "Close")? {
            Target::Statement(name) => drop(self.names.drop_statement(&name.read(encoding)?)),
            Target::Portal(name) => drop(self.names.take_portal(&name.read(encoding)?)),
        }
        encode::bare(&mut self.wire.out, EmptyMessage::CloseComplete);
        Ok(())
    }

    pub(super) async fn sync(&mut self) -> Result<(), PgError> {
        (self.skips_to_sync, self.look_ahead) = (false, Default::default());
        self.drop_portals_outside_transaction();
        if let Err(error) = self.end_implicit().await {
            if error.is_fatal() {
                return Err(error);
            }
            self.report(&error).await;
            self.roll_back_implicit().await;
        }
        self.ready().await
    }

    /// Closes the portals whose transaction has ended, except WITH HOLD cursors.
    pub(super) fn drop_portals_outside_transaction(&mut self) {
        if self.sql.transaction_status() == TransactionStatus::Idle {
            self.names.close_unheld();
        }
    }
}

fn no_portal(name: &str) -> PgError {
    PgError::new(SqlState::INVALID_CURSOR_NAME, format!("portal \"{name}\" does not exist"))
}

/// Checks the counts in Bind against the statement. `columns` is `None` if it returns no rows.
fn check_counts(
    bind: &Bind,
    n_types: usize,
    columns: Option<usize>,
    encoding: Encoding,
) -> Result<(), PgError> {
    let (n_formats, n_parameters) = (bind.parameter_formats.n_codes(), bind.parameters.len());
    let violation = |message: String| Err(PgError::new(SqlState::PROTOCOL_VIOLATION, message));
    if n_formats > 1 && n_formats != n_parameters {
        return violation(format!(
            "bind message has {n_formats} parameter formats but {n_parameters} parameters"
        ));
    }
    if n_parameters != n_types {
        let name = bind.statement.read(encoding)?;
        return violation(format!(
            "bind message supplies {n_parameters} parameters, but prepared statement \"{name}\" \
             requires {n_types}"
        ));
    }
    let n_results = bind.result_formats.n_codes();
    match columns {
        Some(n_columns) if n_results > 1 && n_results != n_columns => violation(format!(
            "bind message has {n_results} result formats but query has {n_columns} columns"
        )),
        Some(_) | None => Ok(()),
    }
}

fn decode_text(ty: SqlType, text: &str, settings: &ValueSettings) -> Result<Datum, PgError> {
    if memchr::memchr(0, text.as_bytes()).is_some() {
        return Err(invalid_bytes(&[0]));
    }
    match ty {
        SqlType::Text | SqlType::Varchar | SqlType::Unknown => Ok(Datum::Text(text.into())),
        _ => Ok(value::text::parse(ty, text, settings)?),
    }
}

fn decode_binary(
    ty: SqlType,
    bytes: &[u8],
    index: usize,
    settings: &ValueSettings,
) -> Result<Datum, PgError> {
    // Fast path for the key types of point queries.
    match ty {
        SqlType::Int4 => {
            if let Ok(bytes) = bytes.try_into() {
                return Ok(Datum::Int4(i32::from_be_bytes(bytes)));
            }
        }
        SqlType::Int8 => {
            if let Ok(bytes) = bytes.try_into() {
                return Ok(Datum::Int8(i64::from_be_bytes(bytes)));
            }
        }
        // Text is text in both formats.
        SqlType::Text | SqlType::Varchar | SqlType::Unknown => {
            return decode_text(ty, utf8(bytes)?, &ValueSettings::default());
        }
        _ => {}
    }
    value::binary::decode_with(ty, bytes, settings).map_err(|error| {
        PgError::from(error).with_context(format!("portal parameter ${}", index + 1))
    })
}

/// Converts a binary value of a named row type to the text that its statement reads.
fn row_as_text(
    ty: cortex_shard_api::TypeMod,
    bytes: &[u8],
    settings: &ValueSettings,
) -> Result<Datum, PgError> {
    use cortex_shard_api::value::{binary::decode_typed, text};
    let mut shown = String::new();
    text::format(&decode_typed(ty, bytes, settings)?, ty.ty, settings, &mut shown);
    Ok(Datum::Text(shown.into()))
}
