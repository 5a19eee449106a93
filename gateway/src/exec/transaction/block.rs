//! Runs BEGIN, COMMIT, ROLLBACK, SET TRANSACTION and the savepoint statements.
//!
//! `commit` implements the commit itself.

use super::{Block, SavepointState};
use crate::{
    error::{PgError, SqlState},
    exec::{session::Session, settings::Modes},
    parse::{IsolationLevel, TransactionModes, TransactionStatement},
    statement::Execution,
};

impl Session {
    pub(crate) async fn run_transaction(
        &mut self,
        statement: &TransactionStatement,
    ) -> Result<Execution, PgError> {
        match statement {
            TransactionStatement::Begin(modes) => self.run_begin(*modes),
            TransactionStatement::Commit { chain } => self.run_commit(*chain).await,
            TransactionStatement::Rollback { chain } => self.run_rollback(*chain).await,
            TransactionStatement::Savepoint(name) => self.run_savepoint(name),
            TransactionStatement::Release(name) => {
                self.require_block("RELEASE SAVEPOINT")?;
                if let Some(transaction) = &mut self.transaction {
                    // READ ONLY ends with the savepoint in which it was set.
                    self.settings.restore_modes(&transaction.release(name)?.settings);
                    self.sync_settings();
                }
                Ok(Execution::command("RELEASE"))
            }
            TransactionStatement::RollbackTo(name) => self.run_rollback_to(name).await,
            TransactionStatement::Import(name) => {
                self.import_snapshot(name)?;
                Ok(Execution::command("SET"))
            }
            TransactionStatement::Set { modes, session: true } => self.set_default_modes(*modes),
            TransactionStatement::Set { modes, session: false } => {
                let mut wanted = self.settings.chosen_modes();
                wanted.change(*modes);
                self.check_modes(wanted)?;
                self.change_modes(*modes);
                if !self.in_any_block() {
                    self.warning("25P01", "SET TRANSACTION can only be used in transaction blocks");
                }
                Ok(Execution::command("SET"))
            }
        }
    }

    fn run_begin(&mut self, modes: TransactionModes) -> Result<Execution, PgError> {
        let mut wanted = self.settings.chosen_modes();
        wanted.change(modes);
        self.check_modes(wanted)?;
        match &mut self.transaction {
            Some(transaction) if transaction.block == Block::Explicit => {
                self.warning("25001", "there is already a transaction in progress");
            }
            // Statements before BEGIN in the same message belong to the block, as in Postgres.
            Some(transaction) => transaction.block = Block::Explicit,
            None => self.begin(Block::Explicit),
        }
        self.change_modes(modes);
        Ok(Execution::command("BEGIN"))
    }

    async fn run_commit(&mut self, chain: bool) -> Result<Execution, PgError> {
        self.check_end_of_block("COMMIT", chain)?;
        let modes = self.settings.chosen_modes();
        let failed = self.transaction.as_ref().is_some_and(|it| it.failed);
        // This also commits an implicit transaction: a later error must not undo its statements.
        self.commit().await?;
        if chain {
            self.chain(modes);
        }
        Ok(Execution::command(if failed { "ROLLBACK" } else { "COMMIT" }))
    }

    async fn run_rollback(&mut self, chain: bool) -> Result<Execution, PgError> {
        self.check_end_of_block("ROLLBACK", chain)?;
        let modes = self.settings.chosen_modes();
        self.rollback().await;
        if chain {
            self.chain(modes);
        }
        Ok(Execution::command("ROLLBACK"))
    }

    /// Without BEGIN, COMMIT and ROLLBACK raise a warning, or fail with 25P01 under AND CHAIN.
    fn check_end_of_block(&mut self, statement: &str, chain: bool) -> Result<(), PgError> {
        if chain {
            return self.require_block(&format!("{statement} AND CHAIN"));
        }
        if !self.in_block() {
            self.warning("25P01", "there is no transaction in progress");
        }
        Ok(())
    }

    fn run_savepoint(&mut self, name: &str) -> Result<Execution, PgError> {
        self.require_block("SAVEPOINT")?;
        let portals = self.names().opened_portals();
        if let Some(transaction) = &mut self.transaction {
            let saved = SavepointState {
                settings: self.settings.mark(),
                constraints: transaction.constraints.clone(),
                ddl: self.ddl.as_ref().map(|ddl| ddl.savepoint()),
                temporary: self.temporary.savepoint(),
                portals,
            };
            transaction.savepoint(name, saved)?;
        }
        Ok(Execution::command("SAVEPOINT"))
    }

    async fn run_rollback_to(&mut self, name: &str) -> Result<Execution, PgError> {
        self.require_block("ROLLBACK TO SAVEPOINT")?;
        let Some(transaction) = &mut self.transaction else {
            return Err(PgError::internal("a block without its transaction"));
        };
        let (mark, saved) = transaction.rollback_to(name, &self.gateway.shards).await?;
        self.functions.advisory().return_to(mark).await;
        self.functions.names.close_portals_after(saved.portals);
        self.settings.return_to(saved.settings);
        transaction.constraints = saved.constraints;
        self.temporary.rollback_to(saved.temporary);
        match (&mut self.ddl, saved.ddl) {
            (Some(ddl), Some(savepoint)) => ddl.rollback_to(&savepoint),
            // All schema changes came after the savepoint. The catalog transaction stays open for
            // more.
            (Some(ddl), None) => ddl.rollback_all(),
            (None, None) => {}
            // A cancelled schema change discarded the transaction's catalog version.
            (None, Some(_)) => {
                transaction.failed = true;
                return Err(PgError::new(
                    SqlState::IN_FAILED_SQL_TRANSACTION,
                    "the transaction's schema changes were lost when a statement was canceled",
                )
                .with_hint("ROLLBACK the whole transaction."));
            }
        }
        self.sync_settings();
        Ok(Execution::command("ROLLBACK"))
    }

    /// SET SESSION CHARACTERISTICS AS TRANSACTION
    fn set_default_modes(&mut self, modes: TransactionModes) -> Result<Execution, PgError> {
        let on = |is_on| if is_on { "on" } else { "off" };
        let defaults = [
            ("default_transaction_isolation", modes.isolation.map(IsolationLevel::name)),
            ("default_transaction_read_only", modes.read_only.map(on)),
            ("default_transaction_deferrable", modes.deferrable.map(on)),
        ];
        for (name, value) in defaults {
            if let Some(value) = value {
                self.settings.set(name, Some(value), false)?;
            }
        }
        self.sync_settings();
        Ok(Execution::command("SET"))
    }

    /// Applies the modes that a statement specifies to the open transaction.
    fn change_modes(&mut self, named: TransactionModes) {
        if named != TransactionModes::default() {
            self.settings.change_modes(named);
            self.sync_settings();
        }
    }

    /// AND CHAIN: the next transaction has the modes of the last one.
    fn chain(&mut self, modes: Modes) {
        self.begin(Block::Explicit);
        self.settings.continue_modes(modes);
        self.sync_settings();
    }

    /// Whether later statements share the transaction: after BEGIN, or in a simple query with
    /// several statements.
    pub(crate) fn in_any_block(&self) -> bool {
        self.is_implicit_block || self.in_block()
    }

    /// Whether the transaction was started with BEGIN.
    pub(crate) fn in_block(&self) -> bool {
        self.transaction.as_ref().is_some_and(|it| it.block == Block::Explicit)
    }

    /// Fails with 25001 after BEGIN, and in a simple query with several statements.
    pub(crate) fn refuse_in_block(&self, statement: &str) -> Result<(), PgError> {
        if !self.in_any_block() {
            return Ok(());
        }
        let message = format!("{statement} cannot run inside a transaction block");
        Err(PgError::new(SqlState::ACTIVE_SQL_TRANSACTION, message)
            .with_hint("Send it as a statement of its own, outside of BEGIN and COMMIT."))
    }

    /// Fails with 25P01 outside a transaction block.
    pub(crate) fn require_block(&self, statement: &str) -> Result<(), PgError> {
        if self.in_block() {
            return Ok(());
        }
        Err(PgError::new(
            SqlState::NO_ACTIVE_SQL_TRANSACTION,
            format!("{statement} can only be used in transaction blocks"),
        ))
    }
}
