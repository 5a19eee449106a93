//! Dispatches the statements that run from their AST, and implements DISCARD, VACUUM and REINDEX.

use std::sync::Arc;

use cortex_planner::catalog::Relation;

use super::session::Session;
use crate::{
    error::{PgError, SqlState},
    parse::{Ast, DiscardTarget, Parsed},
    statement::{Execution, Prepared},
};

impl Session {
    pub async fn run_utility(
        &mut self,
        prepared: &Arc<Prepared>,
        parsed: &Parsed,
        autocommit: bool,
    ) -> Result<Execution, PgError> {
        match &*parsed.ast {
            Ast::Transaction(statement) => self.run_transaction(statement).await,
            Ast::Set { name, value, scope } => self.run_set(name, value, *scope),
            Ast::SetConstraints { names, deferred } => {
                self.run_set_constraints(names.as_deref(), *deferred).await
            }
            Ast::Show { name } => self.run_show(name.as_deref(), prepared),
            Ast::Reset { name } => self.run_reset(name.as_deref()),
            Ast::Discard(target) => self.run_discard(*target).await,
            Ast::Maintenance { command: word, tables, schema, concurrently } => {
                self.run_maintenance(word, tables, schema.as_deref(), *concurrently).await
            }
            Ast::Analyze(statement) => self.run_analyze(statement).await,
            Ast::Checkpoint => Ok(Execution::command("CHECKPOINT")),
            Ast::LockTable(lock) => self.run_lock_table(lock).await,
            Ast::Prepare { name, types, statement } => {
                self.run_prepare(name, types, statement, parsed)
            }
            Ast::Deallocate { name } => self.run_deallocate(name.as_deref()),
            Ast::CloseCursor { name } => self.run_close(name.as_deref()),
            Ast::Unlisten => Ok(Execution::command("UNLISTEN")),
            Ast::Copy(copy) => self.run_copy(copy, parsed, autocommit).await,
            Ast::Sql(_)
            | Ast::CortexQl(_)
            | Ast::Ddl(_)
            | Ast::DeclareCursor { .. }
            | Ast::Explain { .. }
            | Ast::Execute { .. }
            | Ast::Fetch { .. } => {
                Err(PgError::internal("a statement of `run` came to the utility path"))
            }
        }
    }

    async fn run_discard(&mut self, target: DiscardTarget) -> Result<Execution, PgError> {
        let tag = match target {
            DiscardTarget::All => {
                if self.in_block() {
                    return Err(PgError::new(
                        SqlState::ACTIVE_SQL_TRANSACTION,
                        "DISCARD ALL cannot run inside a transaction block",
                    ));
                }
                self.names().close_portals();
                self.settings.reset_all();
                self.names().drop_statements();
                self.functions.discard();
                self.advisory().unlock_all().await;
                self.sync_settings();
                self.temporary.discard();
                self.temporary.commit();
                "DISCARD ALL"
            }
            // Plans are revalidated against the catalog version, so there is nothing to discard.
            DiscardTarget::Plans => "DISCARD PLANS",
            DiscardTarget::Sequences => {
                self.functions.discard();
                "DISCARD SEQUENCES"
            }
            DiscardTarget::Temp => {
                self.temporary.discard();
                if self.transaction.is_none() {
                    self.temporary.commit();
                }
                "DISCARD TEMP"
            }
        };
        Ok(Execution::command(tag))
    }

    /// VACUUM and REINDEX. Storage compacts itself and shards repair their indexes, but the named
    /// objects must exist.
    async fn run_maintenance(
        &mut self,
        word: &'static str,
        tables: &[Vec<String>],
        schema: Option<&str>,
        concurrently: bool,
    ) -> Result<Execution, PgError> {
        match (word, tables, schema) {
            ("VACUUM", ..) => self.refuse_in_block(word)?,
            _ if concurrently => self.refuse_in_block("REINDEX CONCURRENTLY")?,
            ("REINDEX", [], Some("pg_catalog")) => self.refuse_in_block("REINDEX SYSTEM")?,
            ("REINDEX", [], Some(_)) => self.refuse_in_block("REINDEX SCHEMA")?,
            ("REINDEX", [], None) => self.refuse_in_block("REINDEX DATABASE")?,
            _ => {}
        }
        let namespace = self.namespace();
        for parts in tables {
            namespace.catalog.check_database_of(parts)?;
            let (schema, name) = match &parts[..] {
                [name] => (None, name),
                [schema, name] | [_, schema, name] => (Some(schema.as_str()), name),
                _ => continue,
            };
            let is_index = word == "REINDEX" && namespace.index(schema, name).is_some();
            match namespace.relation(schema, name) {
                None if !is_index => {
                    let message = format!("relation \"{}\" does not exist", parts.join("."));
                    return Err(PgError::new(SqlState::UNDEFINED_TABLE, message));
                }
                Some(Relation::System(_)) if concurrently => {
                    return Err(PgError::unsupported(
                        "cannot reindex system catalogs concurrently",
                        "Leave CONCURRENTLY out.",
                    ));
                }
                _ => {}
            }
        }
        if let Some(name) = schema.filter(|name| namespace.catalog.schema_by_name(name).is_none()) {
            let message = format!("schema \"{name}\" does not exist");
            return Err(PgError::new(SqlState::INVALID_SCHEMA_NAME, message));
        }
        if word == "REINDEX" && self.renew_indexes(tables, schema).await? == 0 {
            self.notice(
                "REINDEX has nothing to do".to_owned(),
                "Shards maintain their indexes automatically.",
                Some("To rebuild an index, use DROP INDEX and CREATE INDEX."),
            );
        }
        Ok(Execution::command(word))
    }
}
