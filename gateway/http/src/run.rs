//! Runs the statements of a request one after the other, and passes their results to the output.

use std::collections::VecDeque;

use cortex_errors::{PgError, SqlState};
use cortex_shard_api::SqlType;
use fallible_iterator::FallibleIterator;
use postgres_protocol::{
    IsNull,
    message::{
        backend::{Message, RowDescriptionBody},
        frontend,
    },
};

use super::{
    link::{self, Link, broken},
    output::{Column, Output},
    parameter_types,
    reply::{Failure, invalid},
    request::{Query, Work},
    values,
};

const TEXT_FORMAT: i16 = 0;
const BINARY_FORMAT: i16 = 1;

struct Step {
    query: Query,
    /// True to use the simple protocol, in which a string may hold several statements.
    is_script: bool,
    is_shown: bool,
    /// The position in the request's list.
    index: Option<usize>,
}

/// The progress of a request.
pub(crate) struct Run {
    link: Link,
    output: Box<dyn Output>,
    /// The running step, then those that follow it.
    steps: VecDeque<Step>,
    is_started: bool,
    is_described: bool,
    is_utf8: bool,
    parameter_types: Vec<u32>,
}

impl Run {
    pub fn new(link: Link, output: Box<dyn Output>, work: Work) -> Run {
        let holds_many = output.holds_many_results();
        let steps = match work {
            Work::One(query) => {
                let is_script = holds_many && query.params.as_ref().is_none_or(Vec::is_empty);
                [Step { query, is_script, is_shown: true, index: None }].into()
            }
            Work::Transaction(queries) => {
                let own = |sql: &str| Step {
                    query: Query { query: sql.to_owned(), params: None },
                    is_script: true,
                    is_shown: false,
                    index: None,
                };
                let n_queries = queries.len();
                let given = queries.into_iter().enumerate().map(|(index, query)| Step {
                    query,
                    is_script: false,
                    is_shown: holds_many || index + 1 == n_queries,
                    index: Some(index),
                });
                [own("BEGIN")].into_iter().chain(given).chain([own("COMMIT")]).collect()
            }
        };
        Run {
            link,
            output,
            steps,
            is_started: false,
            is_described: false,
            is_utf8: true,
            parameter_types: Vec::new(),
        }
    }

    /// Appends output until `out` has `n_bytes`. Returns false once the request has succeeded.
    pub async fn fill(&mut self, out: &mut Vec<u8>, n_bytes: usize) -> Result<bool, Failure> {
        while !self.steps.is_empty() {
            if out.len() >= n_bytes {
                return Ok(true);
            }
            let index = self.steps[0].index;
            self.advance(out).await.map_err(|mut failure| {
                failure.index = index;
                failure
            })?;
        }
        self.output.finish(out).map(|()| false)
    }

    /// Ends the output after an error. Returns false if the format cannot express the error.
    pub fn fail(&mut self, out: &mut Vec<u8>, failure: &Failure) -> bool {
        self.output.fail(out, failure)
    }

    fn start(&mut self) -> std::io::Result<()> {
        let (step, out) = (&self.steps[0], &mut self.link.outbound);
        if step.is_script {
            return frontend::query(&step.query.query, out);
        }
        let types = parameter_types::declared(step.query.params.as_deref().unwrap_or_default());
        self.describe(types)
    }

    /// Prepares the running step. The JSON of a parameter is converted by its type, so Bind waits
    /// for the description.
    fn describe(&mut self, types: Vec<u32>) -> std::io::Result<()> {
        let (step, out) = (&self.steps[0], &mut self.link.outbound);
        frontend::parse("", &step.query.query, types, out)?;
        frontend::describe(b'S', "", out)?;
        frontend::flush(out);
        Ok(())
    }

    /// Handles one message of the running step.
    async fn advance(&mut self, out: &mut Vec<u8>) -> Result<(), Failure> {
        if !std::mem::replace(&mut self.is_started, true) {
            self.start().map_err(|error| {
                invalid(format!("invalid query: {error}"), "Remove the NUL character.")
            })?;
        }
        let Step { is_script, is_shown, .. } = self.steps[0];
        match self.link.receive().await? {
            Message::ParameterDescription(body) => {
                self.parameter_types = body.parameters().collect().map_err(broken)?;
                let query = &self.steps[0].query;
                let values = query.params.as_deref().unwrap_or_default();
                if !std::mem::replace(&mut self.is_described, true)
                    && let Some(types) =
                        parameter_types::corrected(&query.query, values, &self.parameter_types)
                {
                    // The description of the result follows, and is outdated too.
                    while !matches!(
                        self.link.receive().await?,
                        Message::NoData | Message::RowDescription(_)
                    ) {}
                    self.describe(types).map_err(broken)?;
                }
            }
            Message::NoData => self.bind(&[])?,
            Message::RowDescription(_) if !self.is_utf8 => return Err(not_utf8()),
            Message::RowDescription(body) => {
                let columns = columns(&body)?;
                if !is_script {
                    self.bind(&columns)?;
                }
                if is_shown {
                    self.output.begin_rows(out, columns)?;
                }
            }
            Message::DataRow(row) if is_shown => {
                let values: Vec<_> = row
                    .ranges()
                    .map(|it| Ok(it.map(|range| &row.buffer()[range])))
                    .collect()
                    .map_err(broken)?;
                self.output.row(out, &values)?;
            }
            Message::CommandComplete(body) if is_shown => {
                self.output.complete(out, body.tag().map_err(broken)?)
            }
            Message::EmptyQueryResponse if is_shown => self.output.complete(out, ""),
            Message::NoticeResponse(body) => self.output.notice(out, link::message(body.fields())),
            Message::CopyInResponse(_) | Message::CopyOutResponse(_) => {
                let hint = "Load files with cortexdb import. To export, send a query with Accept: text/csv.";
                return Err(PgError::unsupported("COPY is not supported over HTTP", hint).into());
            }
            Message::ParameterStatus(body) if body.name().ok() == Some("client_encoding") => {
                self.is_utf8 = body.value().ok() == Some("UTF8");
                // Later statements would be misread. After the last one, the work is committed.
                if !self.is_utf8 && self.steps.len() > 1 {
                    return Err(not_utf8());
                }
            }
            Message::ReadyForQuery(body) => {
                if self.steps.len() == 1 && body.status() != b'I' {
                    let error = PgError::new(
                        SqlState::ACTIVE_SQL_TRANSACTION,
                        "the request left a transaction open, which was rolled back",
                    );
                    return Err(error
                        .with_hint("End it with COMMIT, or send its statements as \"queries\".")
                        .into());
                }
                self.steps.pop_front();
                (self.is_started, self.is_described) = (false, false);
            }
            _ => {}
        }
        Ok(())
    }

    /// Executes the statement that was described.
    fn bind(&mut self, columns: &[Column]) -> Result<(), Failure> {
        let given = self.steps[0].query.params.take().unwrap_or_default();
        if given.len() != self.parameter_types.len() {
            let message = format!(
                "the statement has {} parameters, but {} were given",
                self.parameter_types.len(),
                given.len()
            );
            return Err(invalid(
                message,
                "Give one element of \"params\" for each of $1, $2 and so on.",
            ));
        }
        let texts = given
            .iter()
            .zip(&self.parameter_types)
            .map(|(value, oid)| values::parameter(value, SqlType::from_oid(*oid)));
        let formats = columns
            .iter()
            .map(|it| if self.output.wants_binary(it) { BINARY_FORMAT } else { TEXT_FORMAT });
        let out = &mut self.link.outbound;
        let write = |text: Option<String>, out: &mut bytes::BytesMut| {
            text.as_ref().inspect(|text| out.extend_from_slice(text.as_bytes()));
            Ok(if text.is_some() { IsNull::No } else { IsNull::Yes })
        };
        let too_many = |_| {
            invalid("the statement has too many parameters", "Pass a list of values as one array.")
        };
        frontend::bind("", "", [TEXT_FORMAT], texts, write, formats, out).map_err(too_many)?;
        frontend::execute("", 0, out).map_err(broken)?;
        frontend::sync(out);
        Ok(())
    }
}

fn not_utf8() -> Failure {
    PgError::unsupported(
        "the HTTP API returns only text in UTF-8",
        "Do not set client_encoding, and do not use binary cursors.",
    )
    .into()
}

fn columns(body: &RowDescriptionBody) -> Result<Vec<Column>, Failure> {
    let fields: Vec<_> = body.fields().collect().map_err(|_| not_utf8())?;
    if fields.iter().any(|it| it.format() != TEXT_FORMAT) {
        return Err(not_utf8());
    }
    Ok(fields
        .iter()
        .map(|it| Column {
            name: it.name().to_owned(),
            oid: it.type_oid(),
            ty: SqlType::from_oid(it.type_oid()),
        })
        .collect())
}
