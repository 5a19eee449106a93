//! REINDEX rebuilds expression indexes and partial indexes, whose functions or time zone rules may
//! have changed (`cortex_shard_api::revision`). It also converts the indexes of hash tables to the
//! current format, online unless it runs in a transaction. Vector indexes get a new graph.
//! Other indexes cannot become outdated.

use std::collections::BTreeSet;

use cortex_errors::PgError;
use cortex_planner::{
    bind::ddl::plan::{can_omit_slot, needs_conversion},
    catalog::{
        Catalog, CommentKey, Relation, Table,
        deparse::{self, IndexPart, quote, quote_literal},
        edit::class,
    },
};
use cortex_session_api::{parse, parse::Ast};
use cortex_shard_api::{Oid, TableDescriptor, descriptor::IndexDescriptor, vector::REBUILD_SINCE};
use cortexql::Preference;

use super::{convert_indexes::convert_indexes, index_build::rebuild_index, run_schema_changes};
use crate::session::Session;

/// Rebuilds the named indexes, the indexes of the named tables or of the schema, or all
/// indexes. Returns how many were rebuilt.
pub(crate) async fn renew_indexes(
    session: &mut Session,
    names: &[Vec<String>],
    only_schema: Option<&str>,
) -> Result<usize, PgError> {
    let catalog = session.catalog();
    let named = named_objects(session, names);
    let is_online = session.transaction.is_none() && !session.in_any_block();
    let mut converted = Vec::new();
    for table in catalog.tables.values().filter(|it| is_online && needs_conversion(&it.descriptor))
    {
        if only_schema.is_none_or(|schema| *table.descriptor.schema == *schema)
            && (names.is_empty()
                || table.relation_names().iter().any(|(oid, _)| named.contains(oid)))
        {
            converted.push(table.descriptor.oid);
        }
    }
    for table in &converted {
        convert_indexes(session, *table).await?;
    }
    let catalog = session.catalog();
    let namespace = session.environment().namespace_of(&catalog);
    let is_meant = |(table, position): &(&Table, usize)| {
        let oids = [table.descriptor.oid, table.descriptor.indexes[*position].oid];
        // The catalog also has the tables of other databases.
        let index_name = &table.descriptor.indexes[*position].name;
        let found = namespace.index(Some(&*table.descriptor.schema), index_name);
        found == Some(oids[1])
            && only_schema.is_none_or(|schema| *table.descriptor.schema == *schema)
            && (names.is_empty() || oids.iter().any(|oid| named.contains(oid)))
    };
    let (mut texts, mut graphs) = (Vec::new(), Vec::new());
    for table in catalog.tables.values() {
        for (position, index) in table.descriptor.indexes.iter().enumerate() {
            if !is_meant(&(table, position)) {
                continue;
            }
            if is_outdated(&table.descriptor, index) {
                texts.push(renewal(&catalog, table, position));
            } else if index.vector().is_some()
                && session.gateway.supports(REBUILD_SINCE)
                && session.gateway.catalog().index(index.oid).is_some()
            {
                graphs.push(index);
            }
        }
    }
    for index in &graphs {
        // The old graph stays correct, and scripts of earlier releases expect REINDEX to succeed.
        if let Err(error) = rebuild_index(&session.gateway.store, index.oid).await {
            session.notices.warning(
                error.code.0,
                format!("could not rebuild index \"{}\": {}", index.name, error.message),
            );
        }
    }
    for text in &texts {
        run_text(session, text).await?;
    }
    Ok(converted.len() + texts.len() + graphs.len())
}

/// Sets the tablespace of the indexes that REINDEX has named.
pub(crate) async fn move_indexes(
    session: &mut Session,
    (names, only_schema): (&[Vec<String>], Option<&str>),
    tablespace: &str,
) -> Result<(), PgError> {
    let (catalog, named) = (session.catalog(), named_objects(session, names));
    let (namespace, mut text) = (session.environment().namespace_of(&catalog), String::new());
    // As in PostgreSQL, the indexes of a partitioned table keep their tablespace.
    for table in catalog.tables.values().filter(|it| !it.is_partitioned()) {
        let (schema, is_whole) = (&*table.descriptor.schema, named.contains(&table.descriptor.oid));
        for (oid, name) in table.relation_names() {
            if namespace.index(Some(schema), &name) == Some(oid)
                && only_schema.is_none_or(|it| it == schema)
                && (names.is_empty() || is_whole || named.contains(&oid))
            {
                text += &set_tablespace(&format!("{}.{}", quote(schema), quote(&name)), tablespace);
            }
        }
    }
    run_text(session, &text).await
}

fn set_tablespace(index: &str, tablespace: &str) -> String {
    format!("; ALTER INDEX {index} SET TABLESPACE {}", quote(tablespace))
}

/// Returns the named tables and indexes with their partitions.
fn named_objects(session: &Session, names: &[Vec<String>]) -> BTreeSet<Oid> {
    let catalog = session.catalog();
    let namespace = session.environment().namespace_of(&catalog);
    let object = |parts: &Vec<String>| -> Option<Oid> {
        let (name, schemas) = parts.split_last()?;
        let schema = schemas.last().map(String::as_str);
        namespace.index(schema, name).or_else(|| match namespace.relation(schema, name) {
            Some(Relation::Table(table)) => Some(table.descriptor.oid),
            _ => None,
        })
    };
    names.iter().filter_map(object).flat_map(|it| catalog.with_partitions_of(it)).collect()
}

async fn run_text(session: &mut Session, text: &str) -> Result<(), PgError> {
    for parsed in parse::parse(text, Preference::Sql)? {
        let Ast::Ddl(command) = &*parsed.ast else {
            return Err(PgError::internal("a step of REINDEX was not parsed as DDL"));
        };
        run_schema_changes(session, std::slice::from_ref(&**command), &parsed).await?;
    }
    Ok(())
}

fn is_outdated(table: &TableDescriptor, index: &IndexDescriptor) -> bool {
    !index.is_internal()
        && (!index.expressions.is_empty()
            || index.predicate.is_some()
            || can_omit_slot(table, index))
}

/// Returns the statements that rebuild an index with its comment, tablespace and statistics targets.
fn renewal(catalog: &Catalog, table: &Table, position: usize) -> String {
    let index = &table.descriptor.indexes[position];
    let name = format!("{}.{}", quote(&table.descriptor.schema), quote(&index.name));
    let definition = deparse::with_schemas(true, || {
        deparse::index_definition(catalog, table, Some(position), IndexPart::default())
    });
    let comment = CommentKey { class: class::RELATION, object: index.oid, column: 0 };
    let comment = catalog.comments.get(&comment).map_or(String::new(), |comment| {
        format!("; COMMENT ON INDEX {name} IS {}", quote_literal(comment))
    });
    let mut sql = format!("DROP INDEX {name}; {definition}{comment}");
    sql.extend(table.hints.tablespaces.get(&index.oid).map(|it| set_tablespace(&name, it)));
    let targets = table.statistics_targets.range((index.oid, 0)..=(index.oid, usize::MAX));
    for ((_, position), target) in targets {
        sql += &format!("; ALTER INDEX {name} ALTER {} SET STATISTICS {target}", position + 1);
    }
    sql
}
