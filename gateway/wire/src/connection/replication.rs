//! Runs replication commands, and streams a slot's changes in CopyBoth mode.
//!
//! The stream is read only while the output buffer is empty, so a slow client needs no memory. The
//! client's messages are read during every wait.

use std::{
    convert::Infallible,
    pin::{Pin, pin},
    task::{Context, Poll},
    time::{Duration, SystemTime},
};

use cortex_errors::{PgError, SqlState};
use cortex_session_api::{
    encode,
    encode::EmptyMessage,
    replication::{ReplicationStream, Reply, StandbyStatus, copy_both, keepalive},
};
use tokio::time::{Instant, Sleep, sleep, timeout};

use super::{
    Connection,
    cancel::{Guard, client_gone},
    framing::{Phase, Wire},
    simple::Completion,
};

/// How often the confirmed position is stored. Each time costs a write on the meta shard.
const SAVE_INTERVAL: Duration = Duration::from_secs(1);

/// Time limit for storing the last position. If that fails, the client receives some changes again.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

/// The reason why a stream ends.
enum End {
    /// The client has sent CopyDone.
    Done,
    Failed(PgError),
}

impl From<PgError> for End {
    fn from(error: PgError) -> End {
        End::Failed(error)
    }
}

impl Connection {
    /// Runs a query if it is a replication command. Returns false for SQL.
    pub(super) async fn run_replication_command(&mut self, text: &str) -> Result<bool, PgError> {
        let Connection { wire, guard, sql, .. } = self;
        let done = match guard.run(wire, sql.run_replication_command(text)).await? {
            None => return Ok(false),
            Some(Reply::Done(execution)) => self.deliver(execution, true).await?,
            Some(Reply::Stream(stream)) => self.stream(stream).await?,
        };
        self.guard.end();
        self.end_implicit().await?;
        self.tell();
        done.write(&mut self.wire.out);
        Ok(true)
    }

    async fn stream(
        &mut self,
        mut stream: Box<dyn ReplicationStream>,
    ) -> Result<Completion, PgError> {
        // `statement_timeout` does not apply.
        self.guard.end();
        copy_both(&mut self.wire.out);
        let mut sender = Sender {
            wire: &mut self.wire,
            guard: &mut self.guard,
            lsn: stream.lsn(),
            status: None,
            silence: stream.timeout().map(Silence::new),
        };
        let Err(end) = sender.run(&mut *stream).await;
        if let Some(status) = sender.status {
            stream.confirm(status);
        }
        match timeout(FINISH_TIMEOUT, stream.finish()).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => tracing::warn!(%error, "could not store the position of a slot"),
            Err(_) => tracing::warn!("could not store the position of a slot in time"),
        }
        if let End::Failed(error) = end {
            return Err(error);
        }
        encode::bare(&mut self.wire.out, EmptyMessage::CopyDone);
        // PostgreSQL's subscriber expects both tags.
        Completion::Copied(0).write(&mut self.wire.out);
        Ok(Completion::Tag("START_REPLICATION".to_owned()))
    }
}

/// The connection while it streams.
struct Sender<'c> {
    wire: &'c mut Wire,
    guard: &'c mut Guard,
    /// The position for keepalives. All earlier transactions are sent or in the output buffer.
    lsn: u64,
    /// The newest update that the stream has not seen.
    status: Option<StandbyStatus>,
    silence: Option<Silence>,
}

impl Sender<'_> {
    async fn run(&mut self, stream: &mut dyn ReplicationStream) -> Result<Infallible, End> {
        let (mut announced, mut next_save) = (None, Instant::now() + SAVE_INTERVAL);
        loop {
            if self.wire.out.is_empty() {
                let has_more = stream.encode(&mut self.wire.out)?;
                self.lsn = stream.lsn();
                if !has_more {
                    // Lets the client confirm changes that it does not receive.
                    if announced.replace(self.lsn) != Some(self.lsn) {
                        self.send_keepalive(false);
                    }
                    self.during(stream.fill(SAVE_INTERVAL)).await??;
                }
            }
            self.flush_until(next_save).await?;
            if let Some(status) = self.status.take() {
                stream.confirm(status);
            }
            if Instant::now() >= next_save {
                next_save = Instant::now() + SAVE_INTERVAL;
                self.during(stream.save()).await??;
            }
        }
    }

    /// Serves the client until the work is done.
    async fn during<T>(&mut self, work: impl Future<Output = T>) -> Result<T, End> {
        let mut work = pin!(work);
        std::future::poll_fn(|cx| {
            self.serve(cx)?;
            work.as_mut().poll(cx).map(Ok)
        })
        .await
    }

    /// Serves the client until it has taken the output, or until the deadline.
    async fn flush_until(&mut self, deadline: Instant) -> Result<(), End> {
        let mut deadline = pin!(tokio::time::sleep_until(deadline));
        std::future::poll_fn(|cx| match self.serve(cx)? {
            true => Poll::Ready(Ok(())),
            false => deadline.as_mut().poll(cx).map(Ok),
        })
        .await
    }

    /// Reads and writes what the socket allows. Returns true if all output is sent.
    fn serve(&mut self, cx: &mut Context<'_>) -> Result<bool, End> {
        if let Some(error) = self.guard.stream_interrupted(cx) {
            return Err(error.into());
        }
        self.read_messages()?;
        while !self.wire.is_closed() && self.wire.poll_fill(cx).is_ready() {
            self.read_messages()?;
        }
        if let Some(silence) = &mut self.silence
            && silence.needs_ping(cx)?
        {
            self.send_keepalive(true);
        }
        let is_flushed = self.wire.poll_flush(cx).is_ready();
        if self.wire.is_closed() { Err(client_gone().into()) } else { Ok(is_flushed) }
    }

    fn read_messages(&mut self) -> Result<(), End> {
        while let Some(frame) = self.wire.take_frame(Phase::Session)? {
            let status = match frame.kind {
                b'd' => StandbyStatus::decode(&frame.body)?,
                b'c' => return Err(End::Done),
                b'X' => return Err(client_gone().into()),
                kind => {
                    let message = format!("invalid standby message type \"{}\"", char::from(kind));
                    return Err(PgError::protocol(message).into());
                }
            };
            self.silence.iter_mut().for_each(Silence::restart);
            if let Some(status) = status {
                let flushed = status.flushed.max(self.status.map_or(0, |it| it.flushed));
                self.status = Some(StandbyStatus { flushed, ..status });
                // Waiting output is an answer, too. Replies must not pile up behind it.
                if status.wants_reply && !self.wire.should_flush() {
                    self.send_keepalive(false);
                }
            }
        }
        Ok(())
    }

    fn send_keepalive(&mut self, wants_reply: bool) {
        let now = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros();
        keepalive(&mut self.wire.out, self.lsn, now as i64, wants_reply);
    }
}

/// Enforces `wal_sender_timeout`. A silent client is asked for a reply after half of it.
struct Silence {
    half: Duration,
    timer: Pin<Box<Sleep>>,
    has_pinged: bool,
}

impl Silence {
    fn new(limit: Duration) -> Silence {
        Silence { half: limit / 2, timer: Box::pin(sleep(limit / 2)), has_pinged: false }
    }

    fn restart(&mut self) {
        self.has_pinged = false;
        self.timer.as_mut().reset(Instant::now() + self.half);
    }

    /// Returns true once in each silence, and fails at its limit.
    fn needs_ping(&mut self, cx: &mut Context<'_>) -> Result<bool, PgError> {
        if self.timer.as_mut().poll(cx).is_pending() {
            return Ok(false);
        }
        if self.has_pinged {
            let message = "terminating walsender process due to replication timeout";
            tracing::warn!(target: "connections", "{message}");
            return Err(PgError::fatal(SqlState::CONNECTION_FAILURE, message)
                .with_hint("Send status updates more often, or raise wal_sender_timeout."));
        }
        self.restart();
        self.has_pinged = true;
        // The next poll registers the new deadline.
        cx.waker().wake_by_ref();
        Ok(true)
    }
}
