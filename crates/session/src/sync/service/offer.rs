//! Resolves publications to the tables, columns and rows that one role may read.

use std::{
    collections::{BTreeMap, BTreeSet, HashMap},
    sync::Arc,
};

use cortex_errors::{PgError, SqlState};
use cortex_planner::{
    catalog::{
        Catalog, Table,
        deparse::{
            Deparser, IndexPart, column_default, column_names, default_text, index_definition,
            quote, quote_literal, with_search_path,
        },
        edit::OPTIONAL_EXTENSIONS,
        format::encode,
        publications::Member,
        security::{Authority, Privileges},
        written_calls::unmarked,
    },
    cortexql::is_keyspace,
};
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType, TypeMod,
    expr::columns_of,
    ids::Lsn,
    value::{record, text::type_name},
};
use cortex_sync::{
    merge::Rule,
    protocol::{self, Column, Schema},
};
use parking_lot::Mutex;
use xxhash_rust::xxh3::xxh3_64;

use super::Caller;
use crate::{
    replication::position::system_identifier,
    sync::{
        access::Access,
        connection::{text_settings, to_text},
        hash_of,
    },
};

/// The cache is emptied at this size.
const OFFERS_MAX: usize = 4096;

/// The database, the role and the publications.
type OfferKey = (Oid, Oid, Vec<String>);

/// The offers for one version of the catalog.
#[derive(Default)]
pub(super) struct Offers(Mutex<(u64, HashMap<OfferKey, Arc<Offer>>)>);

pub(super) struct Offer {
    pub catalog: Arc<Catalog>,
    pub schema: Schema,
    /// In the order of `Schema::tables`.
    pub tables: Vec<Offered>,
    /// The position in `tables` for each table that stores rows.
    pub by_leaf: HashMap<Oid, usize>,
}

pub(super) struct Offered {
    pub table: Arc<Table>,
    pub access: Access,
    /// The table's position of each value of a `Row`.
    pub positions: Vec<usize>,
    /// The row filters, if the primary key decides them.
    pub key_filters: Option<Vec<ScalarExpr>>,
}

impl Offer {
    pub fn of(caller: &Caller, publications: &[String]) -> Result<Arc<Offer>, PgError> {
        let (catalog, cache) = (caller.gateway.catalog_of(caller.database), &caller.gateway.sync);
        let key = (caller.database, caller.role, publications.to_vec());
        if let (version, offers) = &*cache.offers.0.lock()
            && *version == catalog.version
            && let Some(offer) = offers.get(&key)
        {
            return Ok(offer.clone());
        }
        let offer = with_search_path(Vec::new(), || Offer::new(caller, catalog, publications));
        let (offer, (version, offers)) = (Arc::new(offer?), &mut *cache.offers.0.lock());
        if *version != offer.catalog.version || offers.len() >= OFFERS_MAX {
            (*version, *offers) = (offer.catalog.version, HashMap::new());
        }
        offers.insert(key, offer.clone());
        Ok(offer)
    }

    fn new(caller: &Caller, catalog: Arc<Catalog>, names: &[String]) -> Result<Offer, PgError> {
        let mut members = BTreeMap::<Oid, (&Arc<Table>, Vec<Option<&Member>>)>::new();
        for name in names {
            let Some(publication) = catalog.publication_by_name(name).filter(|it| it.is_sync)
            else {
                let message = format!("publication \"{name}\" with sync = true does not exist");
                return Err(PgError::new(SqlState::UNDEFINED_OBJECT, message)
                    .with_hint("On the cluster, use CREATE PUBLICATION ... WITH (sync = true)."));
            };
            for table in catalog.published_roots(publication) {
                let (_, all) = members.entry(table.descriptor.oid).or_insert((table, Vec::new()));
                all.push(publication.restriction(table));
            }
        }
        let is_created = |it: &&str| *it != "citus" && catalog.has_extension_named(it);
        let extensions = OPTIONAL_EXTENSIONS.into_iter().filter(is_created).map(String::from);
        let mut schema = Schema {
            cluster: system_identifier(&caller.gateway).to_string(),
            extensions: extensions.collect(),
            ..Schema::default()
        };
        let (authority, mut tables, mut by_leaf) =
            (catalog.authority(caller.role), Vec::new(), HashMap::new());
        for (table, memberships) in members.values() {
            let is_offered = |it: &&Arc<Table>| members.contains_key(&it.descriptor.oid);
            if table.is_partition() && catalog.ancestors(table).iter().any(is_offered) {
                continue;
            }
            let leaves = match table.is_partitioned() {
                true => catalog.leaves(table.descriptor.oid),
                false => vec![*table],
            };
            let source = Source { catalog: &catalog, authority: &authority, table, memberships };
            match source.offer(&leaves) {
                Ok((definition, offered)) => {
                    by_leaf.extend(leaves.iter().map(|it| (it.descriptor.oid, tables.len())));
                    let revision = source.revision(caller.role, &leaves, &definition, &offered)?;
                    if table.descriptor.ttl.is_some() && !definition.options.contains_key("ttl") {
                        schema.warnings.push(format!(
                            "table \"{}\" keeps expired rows until a later round: its TTL column is not synced",
                            table.descriptor.qualified_name()
                        ));
                    }
                    schema.tables.push(protocol::Table { revision, ..definition });
                    tables.push(offered);
                }
                Err(cause) => {
                    let name = table.descriptor.qualified_name();
                    schema.warnings.push(format!("table \"{name}\" is not synced: {cause}"));
                }
            }
        }
        schema.version = format!("{:x}", hash_of(&schema)?);
        Ok(Offer { schema, tables, by_leaf, catalog: catalog.clone() })
    }

    pub fn cursor(&self, lsn: Lsn) -> String {
        format!("{}:{:x}", self.schema.cluster, lsn.0)
    }

    /// Returns the LSN of a cursor, unless it is that of another cluster.
    pub fn lsn(&self, cursor: &str) -> Option<Lsn> {
        let digits = cursor.strip_prefix(&self.schema.cluster)?.strip_prefix(':')?;
        u64::from_str_radix(digits, 16).ok().map(Lsn)
    }

    /// Returns the position of a table.
    pub fn find(&self, id: u32) -> Option<usize> {
        self.schema.tables.binary_search_by_key(&id, |it| it.id).ok()
    }
}

/// Returns the type that a device uses, if it lacks this one.
fn substitute(ty: TypeMod) -> Option<TypeMod> {
    let element = ty.ty.element().unwrap_or(ty.ty);
    let other = match element {
        _ if element.user_oid().is_some() || record::is_in(element) => SqlType::Text,
        _ if element.names_object() => SqlType::Oid,
        _ => return None,
    };
    Some(TypeMod::plain(ty.ty.element().and(other.array()).unwrap_or(other)))
}

struct Source<'s> {
    catalog: &'s Arc<Catalog>,
    authority: &'s Authority<'s>,
    table: &'s Arc<Table>,
    /// One for each publication. `None` has the whole table.
    memberships: &'s [Option<&'s Member>],
}

impl Source<'_> {
    /// Returns the reason if the role's devices cannot have the table.
    fn offer(&self, leaves: &[&Arc<Table>]) -> Result<(protocol::Table, Offered), &'static str> {
        let (catalog, table, descriptor) = (self.catalog, self.table, &self.table.descriptor);
        let refusal = leaves.iter().chain([&table]).find_map(|it| it.sync_refusal());
        refusal.map_or(Ok(()), Err)?;
        if leaves.iter().any(|it| !catalog.is_publishable(it)) {
            return Err("it has an unlogged partition");
        }
        let filters: Option<Vec<_>> =
            self.memberships.iter().map(|it| it.and_then(|it| it.filter.as_ref())).collect();
        let inputs = BTreeSet::from_iter(filters.iter().flatten().flat_map(|it| columns_of(it)));
        if !inputs.iter().chain(&descriptor.primary_key).all(|at| self.is_readable(*at)) {
            return Err("the role may not read its primary key or the columns of its row filter");
        } else if !descriptor.primary_key.iter().all(|at| self.is_sent(*at)) {
            return Err("its column list lacks the primary key");
        }
        let sent =
            Vec::from_iter(descriptor.live_columns().map(|it| it.0).filter(|it| self.is_sent(*it)));
        let options = table.options.iter().filter(|it| it.0 == "metric").cloned();
        let ttl = descriptor.ttl.filter(|at| sent.contains(at));
        let ttl = ttl.map(|at| ("ttl".to_owned(), descriptor.columns[at].name.clone()));
        let definition = protocol::Table {
            id: descriptor.oid.0,
            schema: catalog
                .schemas
                .get(&table.schema)
                .map(|it| it.name.clone())
                .unwrap_or_default(),
            name: descriptor.name.clone(),
            columns: sent.iter().map(|at| self.column(*at)).collect(),
            key: descriptor.primary_key.iter().map(|at| *at as u16 + 1).collect(),
            options: options.chain(ttl).collect(),
            indexes: self.indexes(&sent),
            revision: String::new(),
            is_restricted: self.authority.is_under_policies(table),
        };
        let mut access = Access::new(&definition);
        if table.is_partitioned() {
            access.relation.clone_from(&access.name);
        }
        for (order, at) in access.order.iter_mut().zip(&descriptor.primary_key) {
            access.has_scalar_key &= substitute(descriptor.columns[*at].ty).is_none();
            order.extend(table.columns[*at].collation.map(|_| " COLLATE \"C\""));
        }
        if let Some(filters) = &filters {
            let deparser = Deparser { catalog, columns: &column_names(table), pretty: false };
            let texts = Vec::from_iter(filters.iter().map(|it| format!("({})", deparser.top(it))));
            access.filter = format!(" AND ({})", texts.join(" OR "));
        }
        let is_of_key = inputs.iter().all(|at| descriptor.primary_key.contains(at));
        let offered = Offered {
            table: table.clone(),
            access,
            positions: definition.stored().map(|it| usize::from(it.number) - 1).collect(),
            key_filters: filters
                .filter(|_| is_of_key)
                .map(|it| it.into_iter().map(unmarked).collect()),
        };
        Ok((definition, offered))
    }

    fn is_readable(&self, position: usize) -> bool {
        let privileges = |it| self.authority.privileges(&it, Some(position));
        let table = self.catalog.securable(self.table.descriptor.oid);
        self.authority.require(self.table.schema, Privileges::USAGE).is_ok()
            && table.is_some_and(|it| privileges(it).contains(Privileges::SELECT))
    }

    /// A device computes a generated column itself, so it needs the inputs.
    fn is_sent(&self, position: usize) -> bool {
        let lists = self.memberships.iter().map(|it| it.and_then(|it| it.columns.as_ref()));
        let inputs = self.table.descriptor.generation(position).map(columns_of);
        self.is_readable(position)
            && lists.into_iter().any(|list| list.is_none_or(|it| it.contains(&position)))
            && inputs.into_iter().flatten().all(|at| at != position && self.is_sent(at))
    }

    fn column(&self, position: usize) -> Column {
        let descriptor = &self.table.descriptor;
        let column = &descriptor.columns[position];
        let option = |name| self.table.hints.columns.get(&position).and_then(|it| it.get(name));
        // A key has either a document or bytes.
        let is_value = is_keyspace(descriptor) && ["value", "raw"].contains(&&*column.name);
        let rule = if is_value && column.name == "value" { Rule::Json } else { Rule::Lww };
        let is_generated = descriptor.generation(position).is_some();
        Column {
            number: position as u16 + 1,
            name: column.name.clone(),
            ty: type_name(substitute(column.ty).unwrap_or(column.ty)),
            not_null: column.not_null,
            default: self.default(position).filter(|_| !is_generated),
            generated: column_default(self.catalog, self.table, position).filter(|_| is_generated),
            merge: option("merge").and_then(|it| Rule::named(it)).unwrap_or(rule),
            group: option("merge_group").cloned().or(is_value.then(|| "value".to_owned())),
        }
    }

    /// Returns `None` for a sequence, whose values devices would repeat.
    fn default(&self, position: usize) -> Option<String> {
        let default = self.table.columns[position].default.as_ref()?;
        match &default.expr {
            ScalarExpr::Literal { value, ty } if substitute(*ty).is_some() => {
                to_text(value, ty.ty, &text_settings(self.catalog)).map(|it| quote_literal(&it))
            }
            _ if default.sql.contains("nextval(") => None,
            _ => Some(default_text(self.catalog, default)),
        }
    }

    /// Only the cluster decides uniqueness, so a pulled row never collides with a queued one.
    fn indexes(&self, sent: &[usize]) -> BTreeMap<String, String> {
        let (descriptor, mut indexes) = (&self.table.descriptor, BTreeMap::new());
        for index in descriptor.public_indexes() {
            let at = descriptor.indexes.iter().position(|it| it.oid == index.oid);
            let text = index_definition(self.catalog, self.table, at, IndexPart::default());
            let head = format!(".{} USING ", quote(&descriptor.name));
            if let Some((_, method)) = text.split_once(&head)
                && index.input_columns().all(|at| sent.contains(&at))
            {
                indexes.insert(index.name.clone(), format!("USING {method}"));
            }
        }
        indexes
    }

    /// Hashes everything that can change the offered rows without a logged change.
    fn revision(
        &self,
        role: Oid,
        leaves: &[&Arc<Table>],
        definition: &protocol::Table,
        offered: &Offered,
    ) -> Result<String, PgError> {
        let versions = leaves.iter().map(|it| &it.descriptor).map(|it| (it.storage, it.version));
        // A renamed label or a new attribute changes the text of values.
        let types = offered.positions.iter().map(|at| self.table.descriptor.columns[*at].ty.ty);
        let types = Vec::from_iter(types.map(|it| it.element().unwrap_or(it)));
        let labels = types.iter().filter_map(|it| self.catalog.types.get(&it.user_oid()?));
        let has_rows = types.iter().any(|it| record::is_in(*it));
        let policies = definition.is_restricted.then_some((role, &self.table.row_security));
        let all = (
            Vec::from_iter(versions),
            (Vec::from_iter(labels), has_rows.then_some(self.catalog.version)),
            (&offered.positions, &offered.access.filter, policies),
        );
        Ok(format!("{:x}", xxh3_64(&encode(&all)?)))
    }
}
