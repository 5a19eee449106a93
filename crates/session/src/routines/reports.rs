//! RAISE, GET DIAGNOSTICS and the CONTEXT of errors.

use cortex_errors::{PgError, SqlState};
use cortex_planner::catalog::{Catalog, deparse::routine::identity, routines::Language};
use cortex_session_api::statement::Notice;
use cortex_shard_api::{Datum, Oid, SqlType, TypeMod};
use cortex_sql_parser::plpgsql::{Diagnostic, Raise, code_of, is_sqlstate};

use super::{
    control::Control,
    frame::{Caller, Frame},
    values::text,
};
use crate::session::{Session, environment::Environment};

/// CONTEXT ends at this length, which deep recursion reaches.
const CONTEXT_BYTES_MAX: usize = 64 << 10;

/// Appends a line to the CONTEXT of an error that leaves a nested statement.
pub(super) fn add_context(mut error: PgError, line: &str) -> PgError {
    // Only the nested statement could be repeated, and a position would refer to its text.
    (error.is_stale, error.position) = (false, None);
    match &mut error.context {
        _ if line.is_empty() => {}
        Some(context) if context.len() > CONTEXT_BYTES_MAX => {}
        Some(context) => context.extend(["\n", line]),
        None => error.context = Some(line.to_owned()),
    }
    error
}

impl Caller {
    /// Returns the line that names the place. An SQL function has only its statement's line.
    pub fn describe(&self, catalog: &Catalog) -> String {
        let name = if self.routine.oid == Oid::INVALID {
            self.routine.name.clone()
        } else {
            identity(catalog, &self.routine)
        };
        match self.line {
            _ if self.routine.language == Language::Sql => String::new(),
            0 => format!("PL/pgSQL function {name}"),
            line => format!("PL/pgSQL function {name} line {line} {}", self.place),
        }
    }
}

/// Returns the SQLSTATE of a condition name or a code.
pub(crate) fn state_of(condition: &str) -> Result<SqlState, PgError> {
    if !is_sqlstate(condition) {
        return code_of(condition).map(SqlState).ok_or_else(|| {
            PgError::new(
                SqlState::UNDEFINED_OBJECT,
                format!("unrecognized exception condition \"{condition}\""),
            )
        });
    }
    Some(SqlState::raised(condition)).filter(|it| it.0 == condition).ok_or_else(|| {
        let message = "routines have raised too many different SQLSTATE codes";
        PgError::new(SqlState::PROGRAM_LIMIT_EXCEEDED, message)
            .with_hint("Use a fixed set of codes.")
    })
}

impl Frame {
    /// Returns the error that the innermost running handler has caught.
    fn handled(&self, statement: &str) -> Result<&PgError, PgError> {
        let found = self.controls.iter().rev().find_map(|it| match it {
            Control::Handler(error) => Some(error),
            _ => None,
        });
        found.ok_or_else(|| {
            PgError::new(
                SqlState::STACKED_DIAGNOSTICS_WITHOUT_HANDLER,
                format!("{statement} cannot be used outside an exception handler"),
            )
        })
    }

    /// Runs RAISE. Returns the handled error if the statement raises it again.
    pub async fn raise(
        &mut self,
        session: &mut Session,
        raise: &Raise,
    ) -> Result<Option<PgError>, PgError> {
        if raise.condition.is_none() && raise.format.is_none() && raise.options.is_empty() {
            return Ok(Some(self.handled("RAISE without parameters")?.clone()));
        }
        let (mut condition, mut message) =
            (raise.condition.clone(), raise.format.as_ref().map(|_| String::new()));
        for (index, piece) in raise.format.iter().flatten().enumerate() {
            let value = match raise.arguments.get(index) {
                Some(it) => Some(self.text_of(session, it).await?),
                None => None,
            };
            message.get_or_insert_default().extend([
                piece.as_str(),
                value.as_ref().map_or("", |it| it.as_deref().unwrap_or("<NULL>")),
            ]);
        }
        let mut error = PgError::new(SqlState::RAISE_EXCEPTION, "");
        for (option, value) in &raise.options {
            let value = self.text_of(session, value).await?.ok_or_else(|| {
                PgError::new(SqlState("22004"), "RAISE statement option cannot be null")
            })?;
            let (name, field) = match option {
                Diagnostic::Sqlstate => ("ERRCODE", &mut condition),
                Diagnostic::Message => ("MESSAGE", &mut message),
                Diagnostic::Detail => ("DETAIL", &mut error.detail),
                Diagnostic::Hint => ("HINT", &mut error.hint),
                Diagnostic::Column => ("COLUMN", &mut error.column),
                Diagnostic::Constraint => ("CONSTRAINT", &mut error.constraint),
                Diagnostic::DataType => ("DATATYPE", &mut error.data_type),
                Diagnostic::Table => ("TABLE", &mut error.table),
                Diagnostic::Schema => ("SCHEMA", &mut error.schema),
                Diagnostic::RowCount | Diagnostic::CallStack | Diagnostic::Context => {
                    return Err(PgError::internal("invalid option of RAISE"));
                }
            };
            if field.replace(value).is_some() {
                return Err(PgError::new(
                    SqlState::SYNTAX_ERROR,
                    format!("RAISE option already specified: {name}"),
                ));
            }
        }
        let code = condition.as_deref().map(state_of).transpose()?;
        let message =
            message.or(condition).unwrap_or_else(|| SqlState::RAISE_EXCEPTION.0.to_owned());
        let Some(severity) = raise.severity else {
            (error.code, error.message) = (code.unwrap_or(error.code), message);
            return Err(error);
        };
        let code = code.map_or(if severity == "WARNING" { "01000" } else { "00000" }, |it| it.0);
        if session.settings.wants_message(severity) {
            session.notices.extend([Notice {
                severity,
                code,
                message,
                detail: error.detail.take(),
                hint: error.hint.take(),
            }]);
        }
        Ok(None)
    }

    /// Returns an item of GET DIAGNOSTICS.
    pub fn diagnostic(
        &self,
        env: &Environment<'_>,
        item: Diagnostic,
    ) -> Result<(TypeMod, Datum), PgError> {
        let error = self.handled("GET STACKED DIAGNOSTICS");
        let value = match item {
            Diagnostic::RowCount => {
                return Ok((SqlType::Int8.into(), Datum::Int8(self.row_count.cast_signed())));
            }
            Diagnostic::CallStack => {
                let (catalog, own) = (env.catalog(), self.caller(None));
                let callers = std::iter::once(&own).chain(env.routines.stack.iter().rev());
                let lines = callers.flat_map(|it| {
                    [it.statement.as_deref().unwrap_or_default().to_owned(), it.describe(&catalog)]
                });
                Some(lines.filter(|it| !it.is_empty()).collect::<Vec<_>>().join("\n"))
            }
            Diagnostic::Sqlstate => Some(error?.code.0.to_owned()),
            Diagnostic::Message => Some(error?.message.clone()),
            Diagnostic::Detail => error?.detail.clone(),
            Diagnostic::Hint => error?.hint.clone(),
            Diagnostic::Context => error?.context.clone(),
            Diagnostic::Column => error?.column.clone(),
            Diagnostic::Constraint => error?.constraint.clone(),
            Diagnostic::DataType => error?.data_type.clone(),
            Diagnostic::Table => error?.table.clone(),
            Diagnostic::Schema => error?.schema.clone(),
        };
        Ok((SqlType::Text.into(), text(&value.unwrap_or_default())))
    }
}
