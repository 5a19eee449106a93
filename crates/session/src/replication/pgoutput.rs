//! The output plugin pgoutput: turns events into the messages of protocol version 1.

use std::{collections::HashMap, sync::Arc};

use cortex_cluster::changes::{Event, Transaction};
use cortex_errors::{PgError, SqlState};
use cortex_functions::session::EvalContext;
use cortex_planner::catalog::Catalog;
use cortex_session_api::encode::{
    rows::check_row_length,
    text::{self, TextContext},
};
use cortex_shard_api::{
    Datum, Oid, SqlType,
    changes::{ChangeKind, Relation, RowChange},
    encoding::{Encoding, TextConversion, convert_value},
    ids::Lsn,
    published::IdentityKind,
    value::binary,
};

use super::{options::OutputOptions, parse::CommandOption, table_format::TableFormat};
use crate::session::{Session, functions::SessionHandle};

/// Maximum number of cached tables. Beyond it, the client receives their descriptions again.
const TABLES_MAX: usize = 10_000;

/// A buffer that a large row has grown beyond this size is released afterwards.
const KEEP_BYTES_MAX: usize = 1 << 20;

/// The flag of a Truncate message for RESTART IDENTITY.
const RESTARTS_IDENTITY: u8 = 2;

/// Receives each message with its position.
type Emit<'e> = dyn FnMut(Lsn, &[u8]) + 'e;

/// The state of pgoutput for one client.
pub(super) struct Output {
    publications: Vec<String>,
    catalog: Arc<Catalog>,
    tables: HashMap<Oid, TableFormat>,
    writer: Writer,
}

impl Output {
    pub async fn new(session: &mut Session, options: &[CommandOption]) -> Result<Output, PgError> {
        let OutputOptions { publications, is_binary } = OutputOptions::new(options)?;
        // Another gateway may just have created a publication.
        session.gateway.store.refresh_or_confirm().await?;
        let writer = Writer {
            is_binary,
            encoding: session.settings.client_encoding(),
            context: session.eval_context(),
            session: session.functions.clone(),
            unannounced: None,
            message: Vec::new(),
            scratch: String::new(),
        };
        let catalog = session.gateway.catalog_of(session.database);
        let output = Output { publications, catalog, tables: HashMap::new(), writer };
        output.check_publications()?;
        Ok(output)
    }

    /// Adopts the newest catalog, which has the names of types and objects.
    pub fn follow_catalog(&mut self) -> Result<(), PgError> {
        let Writer { session, context, .. } = &mut self.writer;
        if session.gateway.store.version() == self.catalog.version {
            return Ok(());
        }
        self.catalog = session.gateway.catalog_of(session.database);
        session.set_catalog(self.catalog.clone());
        context.settings.enums = self.catalog.enums.clone();
        context.settings.row_types = Some(self.catalog.clone());
        self.check_publications()
    }

    /// Without this check, a client with a wrong name would confirm changes that it never received.
    fn check_publications(&self) -> Result<(), PgError> {
        let is_sync =
            |name: &&String| self.catalog.publication_by_name(name).is_some_and(|it| it.is_sync);
        if let Some(name) = self.publications.iter().find(is_sync) {
            let message =
                format!("publication \"{name}\" has sync = true, and serves only devices");
            return Err(PgError::new(SqlState::OBJECT_NOT_IN_PREREQUISITE_STATE, message)
                .with_hint("Create another publication, or subscribe WITH (sync = true)."));
        }
        let is_missing = |name: &&String| self.catalog.publication_by_name(name).is_none();
        let Some(name) = self.publications.iter().find(is_missing) else { return Ok(()) };
        let message = format!("publication \"{name}\" does not exist");
        Err(PgError::new(SqlState::UNDEFINED_OBJECT, message)
            .with_hint("List the publications with SELECT pubname FROM pg_publication."))
    }

    /// Emits the messages of an event. A transaction without changes for the client has none.
    pub fn encode(&mut self, event: Event, emit: &mut Emit<'_>) -> Result<(), PgError> {
        match event {
            Event::Begin(transaction) => self.writer.unannounced = Some(transaction),
            Event::Row { lsn, relation, change, is_truncated } => {
                let (table, writer) = self.table(&relation)?;
                if is_truncated && table.sends_truncate {
                    return Ok(());
                }
                if let Some(kind) = table.published_kind(&change, &writer.context)? {
                    writer.announce(table, lsn, emit);
                    writer.row(table, kind, &change)?;
                    writer.send(lsn, emit);
                }
            }
            Event::Truncate { lsn, relations } => self.truncate(lsn, &relations, emit)?,
            Event::Commit(transaction) => self.writer.commit(transaction, emit),
        }
        Ok(())
    }

    /// Returns the format of a table with this definition.
    fn table(
        &mut self,
        relation: &Arc<Relation>,
    ) -> Result<(&mut TableFormat, &mut Writer), PgError> {
        use std::collections::hash_map::Entry;
        if self.tables.len() > TABLES_MAX {
            self.tables.clear();
        }
        let new =
            || TableFormat::new(relation, &self.publications, &self.catalog, self.writer.encoding);
        let table = match self.tables.entry(relation.oid) {
            Entry::Occupied(known) if Arc::ptr_eq(&known.get().relation, relation) => {
                known.into_mut()
            }
            Entry::Occupied(known) => {
                let (old, mut new) = (known.into_mut(), new()?);
                new.is_described = old.is_described && old.description == new.description;
                *old = new;
                old
            }
            Entry::Vacant(place) => place.insert(new()?),
        };
        Ok((table, &mut self.writer))
    }

    fn truncate(
        &mut self,
        lsn: Lsn,
        relations: &[Arc<Relation>],
        emit: &mut Emit<'_>,
    ) -> Result<(), PgError> {
        let mut oids = Vec::new();
        for relation in relations {
            let (table, writer) = self.table(relation)?;
            if table.sends_truncate {
                writer.announce(table, lsn, emit);
                oids.push(relation.oid.0);
            }
        }
        if oids.is_empty() {
            return Ok(());
        }
        let restarts = relations.iter().all(|it| it.published.restarts_identity);
        let message = &mut self.writer.message;
        message.push(b'T');
        message.extend((oids.len() as u32).to_be_bytes());
        message.push(if restarts { RESTARTS_IDENTITY } else { 0 });
        message.extend(oids.into_iter().flat_map(u32::to_be_bytes));
        self.writer.send(lsn, emit);
        Ok(())
    }
}

/// Builds one message at a time.
struct Writer {
    is_binary: bool,
    encoding: Encoding,
    context: EvalContext,
    session: Arc<SessionHandle>,
    /// The current transaction, until its first change is sent.
    unannounced: Option<Transaction>,
    message: Vec<u8>,
    scratch: String,
}

impl Writer {
    fn send(&mut self, lsn: Lsn, emit: &mut Emit<'_>) {
        emit(lsn, &self.message);
        self.message.clear();
        self.message.shrink_to(KEEP_BYTES_MAX);
    }

    /// Emits the messages that must precede a change: Begin, Type and Relation.
    fn announce(&mut self, table: &mut TableFormat, lsn: Lsn, emit: &mut Emit<'_>) {
        if let Some(transaction) = self.unannounced.take() {
            self.message.push(b'B');
            self.message.extend(transaction.commit_lsn.0.to_be_bytes());
            self.message.extend((transaction.micros - binary::EPOCH_2000_MICROS).to_be_bytes());
            self.message.extend(transaction.xid.to_be_bytes());
            self.send(lsn, emit);
        }
        if !std::mem::replace(&mut table.is_described, true) {
            table.description.iter().for_each(|message| emit(lsn, message));
        }
    }

    fn commit(&mut self, transaction: Transaction, emit: &mut Emit<'_>) {
        if self.unannounced.take().is_none() {
            self.message.extend([b'C', 0]);
            self.message.extend(transaction.commit_lsn.0.to_be_bytes());
            self.message.extend(transaction.end_lsn.0.to_be_bytes());
            self.message.extend((transaction.micros - binary::EPOCH_2000_MICROS).to_be_bytes());
            self.send(transaction.end_lsn, emit);
        }
    }

    /// Writes a change as this kind, which a row filter may have changed.
    fn row(
        &mut self,
        table: &TableFormat,
        kind: ChangeKind,
        change: &RowChange,
    ) -> Result<(), PgError> {
        self.message.push(match kind {
            ChangeKind::Insert => b'I',
            ChangeKind::Update => b'U',
            ChangeKind::Delete => b'D',
        });
        self.message.extend_from_slice(&table.relation.oid.0.to_be_bytes());
        if let Some(old) = change.old.as_ref().filter(|_| kind != ChangeKind::Insert) {
            let is_whole = table.relation.published.identity == IdentityKind::Full;
            self.message.push(if is_whole { b'O' } else { b'K' });
            self.tuple(table, old, &[])?;
        }
        if kind != ChangeKind::Delete {
            self.message.push(b'N');
            self.tuple(table, &change.new, &change.unchanged)?;
        }
        check_row_length(self.message.len())
    }

    fn tuple(
        &mut self,
        table: &TableFormat,
        row: &[Datum],
        unchanged: &[usize],
    ) -> Result<(), PgError> {
        let (out, is_foreign) = (&mut self.message, self.encoding.is_foreign());
        let mut context = TextContext {
            settings: &self.context.settings,
            object_name: &|ty, oid| self.session.object_name(ty, oid),
            scratch: &mut self.scratch,
        };
        out.extend_from_slice(&(table.columns.len() as u16).to_be_bytes());
        for &(position, ty) in &table.columns {
            let Some(value) = row.get(position).filter(|it| !matches!(it, Datum::Null)) else {
                out.push(if unchanged.contains(&position) { b'u' } else { b'n' });
                continue;
            };
            // aclitem has no binary format.
            let is_binary = self.is_binary && ty.element().unwrap_or(ty) != SqlType::Aclitem;
            out.push(if is_binary { b'b' } else { b't' });
            let start = out.len() + size_of::<u32>();
            if is_binary {
                out.resize(start, 0);
                binary::encode(value, ty, out);
            } else {
                text::datum(out, ty, value, &mut context);
            }
            if is_foreign {
                let (utf8, conversion) =
                    (out.split_off(start), TextConversion::ToClient(self.encoding));
                convert_value(if is_binary { ty } else { SqlType::Text }, &utf8, conversion, out)?;
            }
            let length = (out.len() - start) as u32;
            out[start - size_of::<u32>()..start].copy_from_slice(&length.to_be_bytes());
        }
        Ok(())
    }
}
