//! Sends batches over several connections, each batch as one COPY.
//!
//! A batch with a bad row commits nothing, so its halves are sent again until the row is alone. A
//! batch with a partial or unknown outcome is never sent again, and ends the import.

use std::{pin::pin, sync::Arc, time::Duration};

use anyhow::{Result, anyhow};
use bytes::Bytes;
use futures::{SinkExt, future::join_all};
use parking_lot::Mutex;
use tokio::sync::{RwLock, mpsc};
use tokio_postgres::Client;

use super::{
    batch::{Batch, Batches},
    ledger::Ledger,
    rejects::Rejects,
};
use crate::{
    error::{Failure, describe},
    interrupt::Interrupts,
    progress::Progress,
};

/// Retries after a conflict. They run alone, so only other clients can cause another conflict.
const RETRIES_MAX: u32 = 5;
const RETRY_PAUSE: Duration = Duration::from_millis(100);

/// Size of a COPY message, far below the server's limit.
const MESSAGE_BYTES: usize = 256 << 10;

pub struct Load {
    statement: String,
    progress: Progress,
    pub ledger: Mutex<Ledger>,
    pub rejects: Mutex<Rejects>,
    /// The errors that end the import. No batch is started after the first.
    pub errors: Mutex<Vec<String>>,
    /// Held exclusively by a retry, because batches with equal keys deadlock with each other.
    turn: RwLock<()>,
}

impl Load {
    pub fn new(statement: String, rejects: Rejects, progress: Progress) -> Arc<Load> {
        let (ledger, errors, turn) = Default::default();
        Arc::new(Load { statement, progress, ledger, rejects: rejects.into(), errors, turn })
    }

    /// Loads the batches. The outcome is in `ledger`, `rejects` and `errors`.
    pub async fn run(
        self: &Arc<Load>,
        mut batches: Batches,
        clients: &[Client],
        mut interrupts: Interrupts,
    ) {
        let (sender, receiver) = mpsc::channel(1);
        let load = self.clone();
        let reading = tokio::task::spawn_blocking(move || -> Result<()> {
            let reject = |line, reason: &str, raw: &[u8]| {
                load.reject(line, reason, raw)?;
                load.rejects.lock().check_limit()
            };
            while !load.is_stopped()
                && let Some(batch) = batches.next(reject)?
                && sender.blocking_send(batch).is_ok()
            {}
            Ok(())
        });
        let receiver = tokio::sync::Mutex::new(receiver);
        let working = join_all(clients.iter().map(|client| self.work(client, &receiver)));
        let interrupted = async {
            interrupts.next().await;
            self.stop(anyhow!("the import was interrupted"));
            // Running batches may finish, unless a second signal arrives.
            interrupts.next().await;
        };
        tokio::select! {
            _ = working => {}
            () = interrupted => {}
        }
        drop(receiver);
        if let Err(error) = reading.await.unwrap_or_else(|panic| Err(panic.into())) {
            self.stop(error);
        }
        self.progress.finish();
    }

    fn stop(&self, error: anyhow::Error) {
        let (mut errors, error) = (self.errors.lock(), format!("{error:#}"));
        if !errors.contains(&error) {
            errors.push(error);
        }
    }

    fn is_stopped(&self) -> bool {
        !self.errors.lock().is_empty()
    }

    fn reject(&self, line: u64, reason: &str, raw: &[u8]) -> Result<()> {
        self.progress.advance(1);
        self.rejects.lock().add(line, reason, raw)
    }

    async fn work(&self, client: &Client, batches: &tokio::sync::Mutex<mpsc::Receiver<Batch>>) {
        while !self.is_stopped() {
            let Some(batch) = batches.lock().await.recv().await else { return };
            if let Err(error) = self.send(client, &batch).await {
                self.stop(error);
            }
        }
    }

    async fn send(&self, client: &Client, batch: &Batch) -> Result<()> {
        let mut pending = vec![(0..batch.rows.len(), 0)];
        while let Some((rows, n_retries)) = pending.pop() {
            let _turn = match n_retries {
                0 => (Some(self.turn.read().await), None),
                _ => (None, Some(self.turn.write().await)),
            };
            if self.is_stopped() {
                break;
            }
            let span = batch.span(&rows);
            self.ledger.lock().sending(&span);
            let Err((failure, reason)) = self.copy(client, batch.text(&rows), rows.len()).await
            else {
                self.ledger.lock().committed(&span);
                self.progress.advance(rows.len() as u64);
                continue;
            };
            if failure != Failure::Unknown {
                self.ledger.lock().rolled_back(&span);
            }
            match failure {
                Failure::BadRow if rows.len() == 1 => {
                    self.reject(span.first_line, &reason, batch.raw(rows.start))?;
                    self.ledger.lock().settle(&span);
                    self.rejects.lock().check_limit()?;
                }
                Failure::BadRow => {
                    let middle = rows.start.midpoint(rows.end);
                    pending.extend([(middle..rows.end, 0), (rows.start..middle, 0)]);
                }
                Failure::Conflict if n_retries < RETRIES_MAX => {
                    tokio::time::sleep(RETRY_PAUSE * n_retries).await;
                    pending.push((rows, n_retries + 1));
                }
                _ => return Err(anyhow!(reason)),
            }
        }
        Ok(())
    }

    async fn copy(
        &self,
        client: &Client,
        mut text: Bytes,
        n_rows: usize,
    ) -> Result<(), (Failure, String)> {
        let before_commit = |error| (Failure::before_commit(&error), describe(&error));
        let mut sink = pin!(client.copy_in(&self.statement).await.map_err(before_commit)?);
        while !text.is_empty() {
            sink.send(text.split_to(text.len().min(MESSAGE_BYTES))).await.map_err(before_commit)?;
        }
        match sink.finish().await {
            Ok(n) if n == n_rows as u64 => Ok(()),
            Ok(n) => Err((Failure::Unknown, format!("the server stored {n} of {n_rows} rows"))),
            Err(error) => Err((Failure::of(&error), describe(&error))),
        }
    }
}
