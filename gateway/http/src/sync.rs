//! Handles `POST /v1/sync/push` and `POST /v1/sync/pull`. docs/sync.md describes them for users.
//!
//! The body is the argument of an SQL function, so the limits of the SQL port apply to devices too.

use bytes::BytesMut;
use cortex_session::session::gateway::DATABASE;
use cortex_wire::{connection::startup::Parameters, listener::Shared};
use fallible_iterator::FallibleIterator;
use hyper::{Request, StatusCode, body::Incoming};
use postgres_protocol::{
    IsNull,
    message::{backend::Message, frontend},
};

use super::{
    access::Client,
    api::admit,
    link::{Link, broken},
    reply::{self, Failure, Reply, invalid},
    request::Target,
};

/// The defaults of the role must not change how the call is read, or end a long comparison.
const SETTINGS: [(&str, &str); 4] = [
    ("client_encoding", "UTF8"),
    ("cortex.language", "sql"),
    ("statement_timeout", "0"),
    ("application_name", "sync"),
];

/// Calls `cortex.sync_push` or `cortex.sync_pull`.
pub(crate) async fn exchange(
    shared: &Shared,
    client: &Client,
    function: &str,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let (head, body) = request.into_parts();
    let (user, body) = admit(shared, client, &head, body).await?;
    let database = body.parse::<Target>()?.database.unwrap_or_else(|| DATABASE.to_owned());
    let settings = SETTINGS.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    let login = Parameters::new(user, database, settings.collect());
    let mut link = Link::open(shared, client, login).await?;
    let out = &mut link.outbound;
    frontend::parse("", &format!("SELECT cortex.{function}($1)"), [], out).map_err(broken)?;
    let write = |text: &[u8], out: &mut BytesMut| {
        out.extend_from_slice(text);
        Ok(IsNull::No)
    };
    frontend::bind("", "", [], [body.text()], write, [], out)
        .map_err(|_| invalid("the request body is too large", "Send several requests."))?;
    frontend::execute("", 0, out).map_err(broken)?;
    frontend::sync(out);
    drop(body);
    let mut answer = Vec::new();
    loop {
        match link.receive().await? {
            Message::DataRow(row) => {
                let range = row.ranges().next().map_err(broken)?.flatten().unwrap_or_default();
                answer = row.buffer()[range].to_vec();
            }
            Message::ReadyForQuery(_) => {
                return Ok(reply::whole(StatusCode::OK, reply::JSON, answer));
            }
            _ => {}
        }
    }
}
