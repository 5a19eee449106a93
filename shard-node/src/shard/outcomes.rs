//! Handlers of the requests that store and report the outcomes of commits (docs/adr/0042).

use cortex_shard_api::{
    Datum, LogIndex, ShardError, TxnId,
    client::WriteOutcome,
    commits::{
        CommitNote, ParticipantRecord, Receipt, RecordHead, RecordState, Resolution, TableWrites,
    },
    rekeys::{QueueAnswer, QueueRequest, Ticket},
    row::apart::SkippedColumns,
};

use super::gate::Admitted;
use crate::txn::{receipts, records, request::Request};

impl Admitted<'_> {
    pub(super) async fn commit_noted(
        &self,
        txn: TxnId,
        note: CommitNote,
    ) -> Result<LogIndex, ShardError> {
        let found = self.forget(txn).ok_or(ShardError::TransactionLost { shard: self.core.id })?;
        let response = note.answer.as_ref().map(|answer| {
            let rows = vec![vec![Datum::Bytea(answer[..].into())]];
            receipts::encode_response(
                &WriteOutcome::Done { affected: 0, rows },
                SkippedColumns::NONE,
            )
        });
        {
            let mut state = found.state.lock();
            (state.note, state.response) = (note, response.unwrap_or_default());
        }
        self.commit_txn(found, &Default::default()).await
    }

    pub(super) async fn queue_rekey(
        &self,
        request: QueueRequest,
        known: Ticket,
    ) -> Result<QueueAnswer, ShardError> {
        self.check_open()?;
        Ok(self.core.rekey_queue.serve(self.tenure, request, known).await)
    }

    pub(super) async fn resolve_receipt(&self, receipt: Receipt) -> Result<Resolution, ShardError> {
        self.ask(|reply| Request::Abort { tenure: self.tenure, receipt, reply }).await?;
        let found = receipts::resolution(&*self.core.published.load().snapshot, receipt);
        let found = found.map_err(|error| self.core.storage_error(error))?;
        found.ok_or(ShardError::OutcomeUnknown { shard: self.core.id })
    }

    pub(super) async fn describe_writes(
        &self,
        txn: TxnId,
        key_bytes: u32,
    ) -> Result<Vec<TableWrites>, ShardError> {
        let found = self.transactions.lock().get(&txn).cloned();
        let found = found.ok_or(ShardError::TransactionLost { shard: self.core.id })?;
        Ok(found.writes.read().summary(key_bytes as usize))
    }

    pub(super) async fn list_records(&self, first: TxnId) -> Result<Vec<RecordHead>, ShardError> {
        self.check_open()?;
        let state = self.core.published.load().snapshot.clone();
        let page = crate::blocking(move || records::page(&*state, first)).await;
        page.map_err(|_| self.stopped())?.map_err(|error| self.core.storage_error(error))
    }

    pub(super) async fn read_record(
        &self,
        txn: TxnId,
    ) -> Result<(RecordState, Option<ParticipantRecord>), ShardError> {
        // In this order: a transaction ends only after its commit is published.
        if self.core.validated.contains(txn) || self.core.locks.holds_any(txn) {
            return Ok((RecordState::Open, None));
        }
        // A restart may still find a commit whose write has failed.
        self.check_open().and(self.core.check_healthy())?;
        let found = records::read(&*self.core.published.load().snapshot, txn);
        found.map_err(|error| self.core.storage_error(error))
    }

    pub(super) async fn update_records(&self, heads: Vec<RecordHead>) -> Result<(), ShardError> {
        let ops: Result<_, _> = heads.iter().map(records::update_op).collect();
        let (tenure, ops) = (self.tenure, ops.map_err(|error| self.core.storage_error(error))?);
        self.ask(|reply| Request::Write { tenure, guard: None, ops, reply }).await.map(drop)
    }
}
