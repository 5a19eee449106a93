//! SQL clients. A connection is a session of a gateway, driven as the simple query protocol does.

use std::{fmt, sync::Arc, time::Duration};

use cortex_gateway::{
    error::PgError,
    statement::{Execution, RowSource, SqlService, SqlSession},
};
use cortex_shard_api::{Datum, client::Row, value::arrow::datum_at};
use futures::{
    StreamExt,
    channel::{mpsc, oneshot},
};

use crate::world::{
    history,
    process::{self, Kind, Process},
    random, tasks,
};

/// A client closes its connection if a statement takes longer.
const PATIENCE: Duration = Duration::from_secs(15);

const LOCK_TIMEOUT: &str = "4s";

const CANNOT_CONNECT: &str = "08001";
const CONNECTION_LOST: &str = "08006";
const OUTCOME_UNKNOWN: &str = "40003";

pub type Answer = Result<Vec<Row>, Failure>;

/// The error of a statement.
#[derive(Clone, Debug)]
pub struct Failure {
    pub code: &'static str,
    message: String,
}

impl Failure {
    /// Whether the statement may have taken effect, or may still do so.
    pub fn is_ambiguous(&self) -> bool {
        [CONNECTION_LOST, OUTCOME_UNKNOWN].contains(&self.code)
    }

    fn new(code: &'static str, message: &str) -> Failure {
        Failure { code, message: message.to_owned() }
    }
}

impl From<PgError> for Failure {
    fn from(error: PgError) -> Failure {
        Failure::new(error.code.0, &error.message)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} {}", self.code, self.message)
    }
}

impl std::error::Error for Failure {}

/// Returns one column of integers.
pub fn integers(rows: &[Row], column: usize) -> Vec<i64> {
    let integer = |row: &Row| match &row[column] {
        Datum::Int4(value) => i64::from(*value),
        Datum::Int8(value) => *value,
        other => panic!("expected an integer, found {other:?}"),
    };
    rows.iter().map(integer).collect()
}

/// Whether the answer is the single value `true`.
pub fn is_true(rows: &[Row]) -> bool {
    matches!(rows, [row] if matches!(row[..], [Datum::Bool(true)]))
}

type Request = (String, oneshot::Sender<Answer>);

/// A client of one gateway. It reconnects with the first statement after a lost connection.
pub struct Client {
    name: String,
    pub gateway: &'static Process,
    connection: Option<mpsc::UnboundedSender<Request>>,
    /// Names of the connection's prepared statements.
    prepared: Vec<String>,
}

impl Client {
    pub fn new(name: &str, gateway: &'static Process) -> Client {
        Client {
            name: format!("{name}@{gateway}"),
            gateway,
            connection: None,
            prepared: Vec::new(),
        }
    }

    pub fn of_any_gateway(name: &str) -> Client {
        Client::new(name, random::pick(&process::of_kind(Kind::Gateway)))
    }

    pub fn disconnect(&mut self) {
        self.connection = None;
    }

    /// Runs one statement, or several as a pipeline.
    pub async fn run(&mut self, sql: impl Into<String>) -> Answer {
        let sql = sql.into();
        history::note(format_args!("{} > {sql}", self.name));
        let answer = self.send(sql).await;
        match &answer {
            Ok(rows) => history::note(format_args!("{} < {rows:?}", self.name)),
            Err(failure) => history::note(format_args!("{} < ERROR {failure}", self.name)),
        }
        answer
    }

    /// Returns the value of a function call that blocks its thread, such as `nextval`.
    ///
    /// SELECT would evaluate the call in a tokio task, where the simulation cannot take a step.
    /// EXECUTE evaluates its arguments in the session itself.
    pub async fn call(&mut self, call: &str, result_type: &str) -> Answer {
        let name = format!("as_{result_type}");
        if self.connection.is_none() || !self.prepared.contains(&name) {
            self.send(format!("PREPARE {name}({result_type}) AS SELECT $1")).await?;
            self.prepared.push(name.clone());
        }
        self.run(format!("EXECUTE {name}({call})")).await
    }

    async fn send(&mut self, sql: String) -> Answer {
        let connection = match self.connection.take() {
            Some(connection) => connection,
            None => self.connect()?,
        };
        let (reply, answer) = oneshot::channel();
        // If the session has ended, `reply` is dropped and `answer` reports it.
        drop(connection.unbounded_send((sql, reply)));
        match tasks::timeout(PATIENCE, answer).await {
            Some(Ok(answer)) => {
                self.connection = Some(connection);
                answer
            }
            Some(Err(_)) => Err(Failure::new(CONNECTION_LOST, "the session has ended")),
            None => Err(Failure::new(CONNECTION_LOST, "the client has stopped waiting")),
        }
    }

    fn connect(&mut self) -> Result<mpsc::UnboundedSender<Request>, Failure> {
        let down = || Failure::new(CANNOT_CONNECT, "the gateway is down");
        let service = self.gateway.service().ok_or_else(down)?;
        self.prepared.clear();
        let (connection, requests) = mpsc::unbounded();
        tasks::spawn_in(self.gateway, serve(service, requests));
        Ok(connection)
    }
}

/// Runs the gateway's side of a connection.
async fn serve(service: Arc<dyn SqlService>, mut requests: mpsc::UnboundedReceiver<Request>) {
    let options = [("lock_timeout".to_owned(), LOCK_TIMEOUT.to_owned())];
    let process_id = random::within(1..1 << 30) as i32;
    let mut session = match service.open("postgres", "postgres", process_id, &options).await {
        Ok(session) => session,
        Err(error) => return history::note(format_args!("could not open a session: {error}")),
    };
    let shield = session.shield();
    while let Some((sql, reply)) = requests.next().await
        && !shield.is_ended()
    {
        shield.begin_statement();
        let answer = execute(&mut *session, &sql).await;
        let answer = answer.map_err(|error| session.explain_error(&error).unwrap_or(error));
        if answer.is_err() {
            session.failed().await;
            // Ends the failed implicit transaction. The client gets the first error.
            drop(session.sync().await);
        }
        drop(session.take_notices());
        if shield.is_ended() {
            break;
        }
        drop(reply.send(answer.map_err(Failure::from)));
    }
    drop(requests);
    session.close().await;
}

async fn execute(session: &mut dyn SqlSession, sql: &str) -> Result<Vec<Row>, PgError> {
    let mut calls = Vec::from_iter(session.repeated(sql));
    if calls.is_empty() {
        for statement in session.parse(sql)?.iter() {
            calls.push((session.prepare(statement, &[]).await?, Vec::new()));
        }
    }
    let is_single = calls.len() == 1;
    if !is_single {
        session.run_ahead(&calls, true).await?;
    }
    let mut all = Vec::new();
    for (prepared, values) in calls {
        add_rows(session.execute(&prepared, values, is_single).await?, &mut all).await?;
    }
    session.sync().await?;
    Ok(all)
}

async fn add_rows(execution: Execution, all: &mut Vec<Row>) -> Result<(), PgError> {
    match execution {
        Execution::Rows { rows: RowSource::Rows(rows), .. } => all.extend(rows),
        Execution::Rows { rows: RowSource::Batches(mut batches), columns, .. } => {
            while let Some(batch) = batches.next().await.transpose()? {
                for row in 0..batch.num_rows() {
                    let values = batch.columns().iter().zip(columns.iter());
                    let values = values.map(|(array, column)| datum_at(array, row, column.ty.ty));
                    all.push(values.collect::<Result<_, _>>()?);
                }
            }
        }
        _ => {}
    }
    Ok(())
}
