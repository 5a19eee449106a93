//! The function call protocol, which drivers use for large objects. A call runs as a SELECT.

use bytes::Bytes;
use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    cursor::Cursor, encode::text::TextContext, message::Bind, statement::Execution,
};
use cortex_shard_api::{Oid, SqlType};

use super::Connection;

/// In a DataRow, the type, the length and the number of columns precede the first value.
const ROW_HEADER_BYTES: usize = 7;

/// Splits a FunctionCall message into the function and a Bind message with the same other fields.
fn decode(body: &[u8]) -> Result<(u32, Bind), PgError> {
    let fields = body
        .split_first_chunk::<4>()
        .and_then(|(oid, rest)| Some((oid, rest.split_last_chunk::<2>()?)));
    let (oid, (arguments, format)) =
        fields.ok_or_else(|| PgError::new(SqlState("08P01"), "invalid FunctionCall message"))?;
    let (no_names, one_format) = ([0, 0], [0, 1]);
    let bind = [&no_names, arguments, &one_format, format].concat();
    Ok((u32::from_be_bytes(*oid), Bind::decode(bind.into())?))
}

impl Connection {
    /// Handles a FunctionCall message. Returns an error only if the connection must close.
    pub(super) async fn function_call(&mut self, body: Bytes) -> Result<(), PgError> {
        let outcome = self.run_function(&body).await;
        self.end_query(outcome).await
    }

    /// Returns the SELECT that calls a built-in function. Their names and types need no quotes.
    fn select_of(&self, function: u32) -> Result<String, PgError> {
        let signature = self
            .sql
            .object_name(SqlType::Regprocedure, function)
            .filter(|_| function < Oid::FIRST_USER.0);
        let Some((name, types)) =
            signature.as_deref().and_then(|it| it.strip_suffix(')')?.split_once('('))
        else {
            return Err(PgError::unsupported(
                "the function call protocol supports only built-in functions",
                "Call the function in a SELECT.",
            ));
        };
        let args = Vec::from_iter(
            (1..).zip(types.split_terminator(',')).map(|(n, ty)| format!("${n}::{ty}")),
        );
        Ok(format!(
            "SELECT pg_catalog.{}({})",
            name.trim_start_matches("pg_catalog."),
            args.join(", ")
        ))
    }

    async fn run_function(&mut self, body: &[u8]) -> Result<(), PgError> {
        let (function, bind) = decode(body)?;
        let text = self.select_of(function)?;
        self.guard.begin(&*self.sql);
        let malformed = || PgError::internal("the call of a function is no query");
        let statement = self.parse_text(&text).await?.pop().ok_or_else(malformed)?;
        let prepared = self.guard.run(&mut self.wire, self.sql.prepare(&statement, &[])).await?;
        let values = self.parameters(&bind, Some(&prepared))?;
        let Connection { wire, guard, sql, .. } = self;
        let Execution::Rows { columns, rows, tag } =
            guard.run(wire, sql.execute(&prepared, values, true)).await?
        else {
            return Err(malformed());
        };
        if wire.encoding().is_foreign() && columns.iter().any(|it| it.ty.ty.is_string()) {
            return Err(PgError::unsupported(
                "the function call protocol returns strings only in UTF8",
                "Call the function in a SELECT.",
            ));
        }
        let (mut cursor, mut row, mut n_rows) = (Cursor::new(columns, rows, tag), Vec::new(), 0);
        while n_rows < 2 {
            let encoded = {
                let (session, scratch) = (&**sql, &mut String::new());
                let object_name = |ty, oid| session.object_name(ty, oid);
                let mut context = TextContext {
                    settings: &session.value_settings(),
                    object_name: &object_name,
                    scratch,
                };
                cursor.encode_some(&mut row, &bind.result_formats, 1, &mut context)?
            };
            match encoded {
                Some(n) => n_rows += n,
                None if guard.run(wire, cursor.read_on(sql.as_mut(), 2)).await? => {}
                None => break,
            }
        }
        let value = row.get(ROW_HEADER_BYTES..).filter(|_| n_rows == 1).ok_or_else(|| {
            PgError::unsupported(
                "the function call protocol cannot return a set",
                "Call the function in a SELECT.",
            )
        })?;
        self.sql.completed(&prepared, n_rows);
        self.guard.end();
        self.end_implicit().await?;
        self.tell();
        let length = u32::try_from(value.len() + 4).map_err(|_| malformed())?;
        self.wire.out.push(b'V');
        self.wire.out.extend_from_slice(&length.to_be_bytes());
        self.wire.out.extend_from_slice(value);
        Ok(())
    }
}
