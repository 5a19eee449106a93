//! REINDEX rebuilds expression indexes and partial indexes, whose functions or time zone rules may
//! have changed (`cortex_shard_api::revision`). It also converts the indexes of hash tables to the
//! current format, online unless it runs in a transaction. Vector indexes get a new graph.
//! Other indexes cannot become outdated.

use std::collections::BTreeSet;

use cortex_errors::PgError;
use cortex_planner::{
    bind::ddl::plan::{can_omit_slot, needs_conversion},
    catalog::Relation,
};
use cortex_shard_api::{Oid, TableDescriptor, descriptor::IndexDescriptor, vector::REBUILD_SINCE};
use cortex_sql_parser::ddl::{ConversionStep, DdlCommand, QualifiedName};

use super::{convert_indexes::convert_indexes, index_build::rebuild_index, run_ddl};
use crate::session::Session;

/// Rebuilds the named indexes, the indexes of the named tables or of the schema, or all
/// indexes. `tablespace` becomes theirs. Returns false if there was nothing to do.
pub(crate) async fn renew_indexes(
    session: &mut Session,
    names: &[Vec<String>],
    only_schema: Option<&str>,
    tablespace: Option<&str>,
) -> Result<bool, PgError> {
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
    let (mut commands, mut graphs) = (Vec::new(), Vec::new());
    for table in catalog.tables.values() {
        let TableDescriptor { oid, schema, name, indexes, .. } = &*table.descriptor;
        let is_meant = |(index, name): &(Oid, String)| {
            // The catalog also has the tables of other databases.
            namespace.index(Some(schema), name) == Some(*index)
                && only_schema.is_none_or(|it| it == schema)
                && (names.is_empty() || named.contains(oid) || named.contains(index))
        };
        let meant =
            Vec::from_iter(table.relation_names().into_iter().filter(is_meant).map(|it| it.0));
        let mut renewed = Vec::new();
        for index in indexes.iter().filter(|it| meant.contains(&it.oid)) {
            if is_outdated(&table.descriptor, index) {
                renewed.push(index.oid);
            } else if index.vector().is_some()
                && session.gateway.supports(REBUILD_SINCE)
                && session.gateway.catalog().index(index.oid).is_some()
            {
                graphs.push(index);
            }
        }
        // As in PostgreSQL, the indexes of a partitioned table keep their tablespace.
        let tablespace = tablespace.filter(|_| !table.is_partitioned());
        let moved =
            Vec::from_iter(meant.iter().filter_map(|it| Some((*it, tablespace?.to_owned()))));
        if !renewed.is_empty() || !moved.is_empty() {
            let name =
                QualifiedName { schema: Some(schema.clone()), name: name.clone(), position: None };
            let step = ConversionStep::Renew { table: *oid, renewed, moved };
            commands.push(DdlCommand::ConvertIndexes { name, step });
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
    for command in &commands {
        run_ddl(session, command, &"REINDEX".into(), false).await?;
    }
    Ok(converted.len() + commands.len() + graphs.len() > 0)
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

fn is_outdated(table: &TableDescriptor, index: &IndexDescriptor) -> bool {
    !index.is_internal()
        && (!index.expressions.is_empty()
            || index.predicate.is_some()
            || can_omit_slot(table, index))
}
