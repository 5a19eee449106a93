//! Implements `execute`: sends the request over the connection and fetches its batches by Arrow
//! Flight.
//!
//! Both calls start together, and `DoGet` waits on the shard until the fragment runs. The typed
//! answer on the connection reports whether it started. A later error, or the final report, arrives
//! in the `app_metadata` of the last Flight message (`protocol::Trailer`). HTTP/2 provides
//! back-pressure. Dropping the stream ends the `DoGet` and the fragment.

use std::{
    pin::Pin,
    sync::{Arc, atomic::Ordering},
    task::{Context, Poll, ready},
};

use arrow::record_batch::RecordBatch;
use arrow_flight::{
    FlightData, Ticket as FlightTicket, decode::FlightRecordBatchStream, error::FlightError,
    flight_service_client::FlightServiceClient,
};
use cortex_limits::Monitor;
use cortex_shard_api::{
    ShardError, ShardId,
    client::{BatchStream, Fragment, FragmentRequest},
    report::FragmentReport,
};
use futures::{Stream, StreamExt, future::BoxFuture};
use tokio_util::sync::WaitForCancellationFutureOwned;
use tonic::{Streaming, transport::Channel};

use super::{
    Shared,
    connection::{InUse, reason_of},
};
use crate::protocol::{BEFORE_VERSIONS, MESSAGE_BYTES_MAX, Ticket, Trailer, call::Call, frame};

/// Runs a fragment.
pub(super) async fn execute(
    shared: &Arc<Shared>,
    request: FragmentRequest,
) -> Result<BatchStream, ShardError> {
    let shard = shared.endpoint.shard;
    let (version, fragment) = match request.fragment {
        Fragment::Plan(plan) => plan.encode()?,
        Fragment::Bytes { version, bytes } => (version, bytes),
    };
    let (report, column_memory) = (request.report, request.column_memory);
    let query_memory = Monitor::current().map(|monitor| monitor.budget() as u64);
    let connection = shared.connection().await?;
    connection.room().await;
    let channel =
        connection.local.get().is_none().then(|| connection.flight.for_stream()).transpose();
    let channel = channel.map_err(|reason| ShardError::Unavailable { shard, reason })?;
    let sent = connection.send(shared, |tables| {
        let context = shared.reading(&request.context, tables.epoch)?;
        let report = report.is_some();
        Ok(Call::Execute { context, version, fragment, report, column_memory, query_memory })
    })?;
    let Some(mut sent) = sent else {
        return Err(ShardError::Internal { shard, what: "a fragment without a shard".to_owned() });
    };
    let (session, speaks) = (connection.session.load(Ordering::Acquire), connection.version);
    let closed = Box::pin(connection.closed.clone().cancelled_owned());
    let mut guard = Guard { connection, id: sent.id, is_wanted: true, channel };
    let Some(channel) = guard.channel.as_deref().cloned() else {
        sent.answer::<()>().await?;
        let local = guard.connection.local.get().ok_or_else(|| disconnected(shard))?;
        let batches = local.batches(guard.id, report).await.ok_or_else(|| disconnected(shard))?;
        let source = Source::Local(batches);
        return Ok(Box::pin(Batches { shard, source, guard, report: None, closed }));
    };
    let mut opening: BoxFuture<'static, Opened> =
        Box::pin(do_get(channel, Ticket { session, request: sent.id }));
    let mut opened = None;
    let answer = {
        let answer = sent.answer::<()>();
        tokio::pin!(answer);
        loop {
            tokio::select! {
                biased;
                answer = &mut answer => break answer,
                early = &mut opening, if opened.is_none() => opened = Some(early),
            }
        }
    };
    if let Err(error) = answer {
        guard.is_wanted = false;
        return Err(error);
    }
    let source = match opened {
        Some(Ok(data)) => Source::Open(decoder(data, speaks, report.clone())),
        Some(Err(status)) => return Err(lost(shard, &status)),
        None => Source::Opening(opening),
    };
    Ok(Box::pin(Batches { shard, source, guard, report, closed }))
}

type Opened = Result<Streaming<FlightData>, tonic::Status>;

async fn do_get(channel: Channel, ticket: Ticket) -> Opened {
    let mut client = FlightServiceClient::new(channel).max_decoding_message_size(MESSAGE_BYTES_MAX);
    let ticket = frame::encode(BEFORE_VERSIONS, &ticket)
        .map_err(|error| tonic::Status::internal(error.to_string()))?
        .freeze();
    Ok(client.do_get(FlightTicket { ticket }).await?.into_inner())
}

fn disconnected(shard: ShardId) -> ShardError {
    ShardError::Unavailable { shard, reason: "the connection of this request was lost".to_owned() }
}

fn lost(shard: ShardId, status: &tonic::Status) -> ShardError {
    ShardError::Unavailable { shard, reason: reason_of(status) }
}

/// Flight data as batches; the last piece may be an error or a report.
fn decoder(
    data: Streaming<FlightData>,
    version: u32,
    report: Option<Arc<FragmentReport>>,
) -> FlightRecordBatchStream {
    let data = data.filter_map(move |piece| {
        let piece = match piece {
            Ok(piece) if !piece.data_header.is_empty() || piece.app_metadata.is_empty() => {
                Some(Ok(piece))
            }
            Ok(piece) => match frame::decode::<Trailer>(version, &piece.app_metadata) {
                Ok(Trailer::Failed(error)) => {
                    Some(Err(FlightError::ExternalError(Box::new(error))))
                }
                Ok(Trailer::Report(operators)) => {
                    if let Some(report) = &report {
                        report.fill(operators);
                    }
                    None
                }
                Err(error) => Some(Err(FlightError::DecodeError(error.to_string()))),
            },
            Err(status) => Some(Err(FlightError::Tonic(Box::new(status)))),
        };
        std::future::ready(piece)
    });
    FlightRecordBatchStream::new_from_flight_data(data)
}

enum Source {
    Opening(BoxFuture<'static, Opened>),
    Open(FlightRecordBatchStream),
    Local(BatchStream),
    Over,
}

/// Cancels the fragment when dropped, because `DoGet` may not have reached the shard yet.
struct Guard {
    connection: InUse,
    id: u64,
    is_wanted: bool,
    /// `None` for a local session.
    channel: Option<Arc<Channel>>,
}

impl Drop for Guard {
    fn drop(&mut self) {
        if self.is_wanted {
            self.connection.cancel(self.id);
        }
    }
}

struct Batches {
    shard: ShardId,
    source: Source,
    guard: Guard,
    report: Option<Arc<FragmentReport>>,
    closed: Pin<Box<WaitForCancellationFutureOwned>>,
}

impl Stream for Batches {
    type Item = Result<RecordBatch, ShardError>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let this = self.get_mut();
        let mut next = this.poll_source(context);
        if next.is_pending() && this.closed.as_mut().poll(context).is_ready() {
            this.over();
            next = Poll::Ready(Some(Err(disconnected(this.shard))));
        }
        let is_superseded = this.guard.connection.is_superseded.load(Ordering::Acquire);
        next.map_err(|error| match error {
            // The shard has a new leader, so a retry can succeed.
            ShardError::Unavailable { shard, .. } if is_superseded && shard == this.shard => {
                ShardError::NotLeader { shard }
            }
            other => other,
        })
    }
}

impl Batches {
    fn over(&mut self) {
        self.source = Source::Over;
        self.guard.is_wanted = false;
    }

    fn poll_source(
        &mut self,
        context: &mut Context<'_>,
    ) -> Poll<Option<Result<RecordBatch, ShardError>>> {
        loop {
            match &mut self.source {
                Source::Over => return Poll::Ready(None),
                Source::Opening(opening) => match ready!(opening.as_mut().poll(context)) {
                    Ok(data) => {
                        let version = self.guard.connection.version;
                        self.source = Source::Open(decoder(data, version, self.report.clone()));
                    }
                    Err(status) => {
                        self.source = Source::Over;
                        return Poll::Ready(Some(Err(lost(self.shard, &status))));
                    }
                },
                Source::Local(batches) => {
                    let next = ready!(batches.poll_next_unpin(context));
                    if !matches!(next, Some(Ok(_))) {
                        self.over();
                    }
                    return Poll::Ready(next);
                }
                Source::Open(batches) => {
                    let next = ready!(batches.poll_next_unpin(context));
                    return Poll::Ready(match next {
                        Some(Ok(batch)) => Some(Ok(batch)),
                        Some(Err(error)) => {
                            self.over();
                            Some(Err(shard_error(self.shard, error)))
                        }
                        None => {
                            self.over();
                            None
                        }
                    });
                }
            }
        }
    }
}

fn shard_error(shard: ShardId, error: FlightError) -> ShardError {
    match error {
        FlightError::ExternalError(error) => match error.downcast::<ShardError>() {
            Ok(error) => *error,
            Err(error) => ShardError::Internal { shard, what: error.to_string() },
        },
        FlightError::Tonic(status) => lost(shard, &status),
        other => ShardError::Internal { shard, what: other.to_string() },
    }
}
