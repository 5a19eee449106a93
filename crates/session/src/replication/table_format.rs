//! Combines a client's publications for one definition of a table: the changes and columns that the
//! client receives, and the messages that describe the table.

use std::sync::Arc;

use cortex_errors::PgError;
use cortex_functions::{scalar, session::EvalContext};
use cortex_planner::catalog::Catalog;
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    changes::{ChangeKind, Relation, RelationColumn, RowChange, Split},
    encoding::Encoding,
    published::{Actions, IdentityKind, Membership},
    value::{record, row_type::type_oid},
};

/// Types below this OID are built in, and every client knows them.
const FIRST_DESCRIBED_TYPE: u32 = 10_000;

pub(super) struct TableFormat {
    pub relation: Arc<Relation>,
    /// The position and type of each column that is sent.
    pub columns: Vec<(usize, SqlType)>,
    /// The Type messages and the Relation message.
    pub description: Vec<Vec<u8>>,
    /// True if the client has received `description`.
    pub is_described: bool,
    pub sends_truncate: bool,
    /// True if the update of a displaced row is sent as a delete and an insert.
    splits_updates: bool,
    inserts: Selection,
    updates: Selection,
    deletes: Selection,
}

/// The rows for which one kind of change is sent.
enum Selection {
    All,
    /// The rows that pass any of these filters.
    Filtered(Vec<ScalarExpr>),
}

impl Selection {
    fn new(memberships: &[&Membership], has_action: fn(Actions) -> bool) -> Selection {
        let sending = memberships.iter().filter(|it| has_action(it.actions));
        let filters: Option<Vec<_>> = sending.map(|it| it.filter.clone()).collect();
        filters.map_or(Selection::All, Selection::Filtered)
    }

    fn contains(&self, row: &[Datum], context: &EvalContext) -> Result<bool, PgError> {
        let Selection::Filtered(filters) = self else { return Ok(true) };
        for filter in filters {
            if scalar::holds(filter, row, &[], context)? {
                return Ok(true);
            }
        }
        Ok(false)
    }
}

impl TableFormat {
    pub fn new(
        relation: &Arc<Relation>,
        publications: &[String],
        catalog: &Catalog,
        encoding: Encoding,
    ) -> Result<TableFormat, PgError> {
        let all = relation.published.publications.iter();
        let memberships: Vec<_> = all.filter(|it| publications.contains(&it.name)).collect();
        let columns = sent_columns(relation, &memberships)?;
        let mut description = Vec::new();
        for column in columns.iter().filter(|it| type_oid(it.ty) >= FIRST_DESCRIBED_TYPE) {
            description.push(type_message(column.ty, catalog, encoding)?);
        }
        if !memberships.is_empty() {
            description.push(relation_message(relation, &columns, encoding)?);
        }
        let sends = |has: fn(Actions) -> bool| memberships.iter().any(|it| has(it.actions));
        Ok(TableFormat {
            relation: relation.clone(),
            columns: columns.iter().map(|it| (it.position, it.ty.ty)).collect(),
            description,
            is_described: false,
            sends_truncate: sends(|it| it.truncate),
            splits_updates: sends(|it| it.insert) && sends(|it| it.delete),
            inserts: Selection::new(&memberships, |it| it.insert),
            updates: Selection::new(&memberships, |it| it.update),
            deletes: Selection::new(&memberships, |it| it.delete),
        })
    }

    /// Returns the kind as which a change is sent, if it is. An update that moves a row into the
    /// filter is an insert for the client, and one that moves it out is a delete.
    pub fn published_kind(
        &self,
        change: &RowChange,
        context: &EvalContext,
    ) -> Result<Option<ChangeKind>, PgError> {
        let is_displaced = change.split == Some(Split::Displaced);
        let (selection, row) = match (change.kind, &change.old) {
            (_, old) if change.split == Some(Split::Moved) => {
                (&self.updates, old.as_ref().unwrap_or(&change.new))
            }
            (ChangeKind::Update, _) if is_displaced && self.splits_updates => {
                let is_in = self.updates.contains(&change.new, context)?;
                return Ok(is_in.then_some(ChangeKind::Insert));
            }
            (ChangeKind::Delete, Some(old)) if is_displaced => match self.splits_updates {
                true => (&self.updates, old),
                false => return Ok(None),
            },
            (ChangeKind::Insert, _) => (&self.inserts, &change.new),
            (ChangeKind::Update, None) => (&self.updates, &change.new),
            (ChangeKind::Delete, Some(old)) => (&self.deletes, old),
            // The table has no replica identity.
            (ChangeKind::Delete, None) => return Ok(None),
            (ChangeKind::Update, Some(old)) => {
                let was_in = self.updates.contains(old, context)?;
                return Ok(match (was_in, self.updates.contains(&change.new, context)?) {
                    (true, true) => Some(ChangeKind::Update),
                    (true, false) => Some(ChangeKind::Delete),
                    (false, true) => Some(ChangeKind::Insert),
                    (false, false) => None,
                });
            }
        };
        Ok(selection.contains(row, context)?.then_some(change.kind))
    }
}

/// Returns the columns on which the publications agree. Generated columns are never sent.
fn sent_columns<'r>(
    relation: &'r Relation,
    memberships: &[&Membership],
) -> Result<Vec<&'r RelationColumn>, PgError> {
    let listed = |membership: &Membership| -> Vec<&'r RelationColumn> {
        let list = membership.columns.as_ref();
        let is_listed = |position| list.is_none_or(|it| it.contains(&position));
        relation.columns.iter().filter(|it| !it.is_generated && is_listed(it.position)).collect()
    };
    let mut lists = memberships.iter().map(|it| listed(it));
    let first = lists.next().unwrap_or_default();
    if lists.all(|list| list.iter().map(|it| it.position).eq(first.iter().map(|it| it.position))) {
        return Ok(first);
    }
    let Relation { schema, name, .. } = relation;
    Err(PgError::unsupported(
        format!(
            "cannot use different column lists for table \"{schema}.{name}\" in different publications"
        ),
        "Subscribe to only one of these publications.",
    ))
}

fn relation_message(
    relation: &Relation,
    columns: &[&RelationColumn],
    encoding: Encoding,
) -> Result<Vec<u8>, PgError> {
    let (mut out, published) = (vec![b'R'], &relation.published);
    out.extend(relation.oid.0.to_be_bytes());
    put_name(&mut out, &relation.schema, encoding)?;
    put_name(&mut out, &relation.name, encoding)?;
    out.push(published.identity.letter());
    out.extend((columns.len() as u16).to_be_bytes());
    for column in columns {
        let is_key =
            published.identity == IdentityKind::Full || published.key.contains(&column.position);
        out.push(u8::from(is_key));
        put_name(&mut out, &column.name, encoding)?;
        out.extend(type_oid(column.ty).to_be_bytes());
        // Only the planner uses these type modifiers.
        let is_internal = column.ty.counts_from_zero() || record::is_in(column.ty.ty);
        out.extend(if is_internal { -1 } else { column.ty.typmod }.to_be_bytes());
    }
    Ok(out)
}

fn type_message(ty: TypeMod, catalog: &Catalog, encoding: Encoding) -> Result<Vec<u8>, PgError> {
    let element = ty.ty.element().unwrap_or(ty.ty);
    let declared = catalog.type_by_oid(Oid(element.oid())).map(|it| (it.schema, it.name.as_str()));
    let (schema, name) = match catalog.row_type_name(ty).or(declared) {
        Some((schema, name)) => (catalog.schemas.get(&schema).map(|it| it.name.as_str()), name),
        // A type of an extension, or one that has been dropped since the change.
        None => (None, element.catalog_name()),
    };
    let mut out = vec![b'Y'];
    out.extend(type_oid(ty).to_be_bytes());
    put_name(&mut out, schema.unwrap_or("public"), encoding)?;
    out.extend(ty.ty.element().map(|_| b'_'));
    put_name(&mut out, name, encoding)?;
    Ok(out)
}

fn put_name(out: &mut Vec<u8>, name: &str, encoding: Encoding) -> Result<(), PgError> {
    encoding.encode(name, out)?;
    out.push(0);
    Ok(())
}
