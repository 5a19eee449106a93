//! Handles `POST /v1/sql`. docs/http.md describes it for users.

use std::io;

use bytes::Bytes;
use cortex_errors::SqlState;
use cortex_session::session::gateway::DATABASE;
use cortex_telemetry::parent::{PARENT_SETTING, TRACEPARENT};
use cortex_wire::{connection::startup::Parameters, listener::Shared};
use http_body_util::{BodyExt, StreamBody};
use hyper::{
    Request, StatusCode, Version,
    body::{Frame, Incoming},
    http::request::Parts,
};

use super::{
    access::{self, Client, Credentials},
    link::Link,
    output::Format,
    reply::{self, Failure, Reply},
    request::{RawBody, SqlRequest, Target},
    request_key::{self, RequestKeys},
    run::Run,
};

/// Output is sent in chunks of this size. An error in the first chunk still sets the status.
const CHUNK_BYTES: usize = 64 << 10;

/// Reads the body of a request and authenticates it. Returns the role and the body.
pub(crate) async fn admit(
    shared: &Shared,
    client: &Client,
    head: &Parts,
    body: Incoming,
) -> Result<(String, RawBody), Failure> {
    access::check_origin(&head.headers)?;
    let credentials = Credentials::of(&head.headers)?;
    let body = RawBody::read(body).await?;
    let database = body.parse::<Target>()?.database;
    access::authenticate(
        shared,
        client,
        &head.headers,
        &credentials,
        database.as_deref().unwrap_or(DATABASE),
    )
    .await?;
    Ok((credentials.user, body))
}

pub(crate) async fn sql(
    shared: &Shared,
    keys: &RequestKeys,
    client: &Client,
    request: Request<Incoming>,
) -> Result<Reply, Failure> {
    let (head, body) = request.into_parts();
    let (user, body) = match admit(shared, client, &head, body).await {
        Err(failure) => return Err(request_key::unchecked(&head.headers, failure)),
        Ok(admitted) => admitted,
    };
    let (format, mut request) = (Format::accepted(&head.headers)?, body.parse::<SqlRequest>()?);
    drop(body);
    // Without chunked encoding, a response that breaks off looks complete.
    if head.version < Version::HTTP_11 && matches!(format, Format::Csv | Format::Arrow) {
        return Err(reply::refusal(
            StatusCode::HTTP_VERSION_NOT_SUPPORTED,
            SqlState::FEATURE_NOT_SUPPORTED,
            "CSV and Arrow need HTTP/1.1",
            "Set proxy_http_version 1.1 in nginx, or accept NDJSON.",
        ));
    }
    let parent = head.headers.get(TRACEPARENT).and_then(|it| it.to_str().ok());
    let parent = parent.map(|it| (PARENT_SETTING.to_owned(), it.to_owned()));
    let login = Parameters::new(
        user,
        request.database.take().unwrap_or_else(|| DATABASE.to_owned()),
        parent.into_iter().chain(request.settings()?).collect(),
    );
    let (output, work) = (format.output(&request)?, request.work()?);
    if let Some(key) = request_key::of(&head.headers)? {
        keys.claim(key).await?;
    }
    let mut run = Run::new(Link::open(shared, client, login).await?, output, work);
    let mut first = Vec::new();
    if !run.fill(&mut first, CHUNK_BYTES).await? {
        return Ok(reply::whole(StatusCode::OK, format.media_type(), first));
    }
    // The body owns the session, so a closed socket ends the statement.
    let chunks = futures::stream::unfold(Some((run, first)), |state| async move {
        let (mut run, mut out) = state?;
        let goes_on = match run.fill(&mut out, CHUNK_BYTES).await {
            Ok(goes_on) => goes_on,
            Err(failure) if run.fail(&mut out, &failure) => false,
            // The response lacks its last chunk, which every client reports as an error.
            Err(failure) => return Some((Err(io::Error::other(failure.message)), None)),
        };
        Some((Ok(Frame::data(Bytes::from(out))), goes_on.then(|| (run, Vec::new()))))
    });
    Ok(reply::with_body(
        StatusCode::OK,
        format.media_type(),
        StreamBody::new(chunks).boxed_unsync(),
    ))
}
