//! The dependency graph of the catalog: the source of `pg_depend` and of what DROP removes.
//!
//! Tables and domains store bound expressions, so their edges are read from these. A view stores
//! text, and next to it the list of the objects that the text resolved to.

use std::collections::{BTreeMap, BTreeSet};

use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    collation::Collation,
    descriptor::ForeignKeyDescriptor,
    expr::{children, columns_of},
    value::row_type::RowTypeId,
};
use serde::{Deserialize, Serialize};

use super::{
    Catalog, Sequence, Table, UserType, View,
    domain_casts::DomainCast,
    expressions::index_expressions,
    schema_objects::{self, class_named_by, collation_node},
    written_calls::{WrittenCall, marked_collation, unmarked},
};

/// Returns the objects that a view uses. A view of an earlier release must be bound for this.
pub type ViewUses<'a> = &'a dyn Fn(&View) -> Vec<Object>;

/// A node of the dependency graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum Object {
    Schema(Oid),
    /// A table, view, sequence or index.
    Relation(Oid),
    /// A table or view, and the column's position.
    Column(Oid, usize),
    Type(Oid),
    /// A table or domain, and the constraint.
    Constraint(Oid, Oid),
    /// The default or generation expression of a column.
    Default(Oid, usize),
    /// The query of a view.
    Rule(Oid),
    /// A table, and one of its row-level security policies.
    Policy(Oid, Oid),
    /// A function or procedure.
    Routine(Oid),
    /// A trigger: its relation and its own OID.
    Trigger(Oid, Oid),
    #[doc(hidden)]
    Publication(Oid),
    /// A table, and its row in `pg_publication_rel`.
    #[doc(hidden)]
    Member(Oid, Oid),
    /// A table, and one of its statistics objects.
    #[doc(hidden)]
    Statistics(Oid, Oid),
    /// A collation or a text search object.
    #[doc(hidden)]
    SchemaObject(Oid),
}

impl Object {
    /// Returns the OID of the object, or of the relation or domain that it is a part of.
    pub fn owner(self) -> Oid {
        match self {
            Object::Schema(oid)
            | Object::Relation(oid)
            | Object::Column(oid, _)
            | Object::Type(oid)
            | Object::Constraint(oid, _)
            | Object::Default(oid, _)
            | Object::Policy(oid, _)
            | Object::Routine(oid)
            | Object::Trigger(oid, _)
            | Object::Publication(oid)
            | Object::Member(oid, _)
            | Object::Statistics(oid, _)
            | Object::SchemaObject(oid)
            | Object::Rule(oid) => oid,
        }
    }
}

/// `pg_depend.deptype`
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Kind {
    /// Dropping the referenced object needs CASCADE.
    Normal,
    /// The dependent object is dropped with the referenced object.
    Automatic,
    /// The dependent object implements the referenced object. Neither exists without the other.
    Internal,
}

/// An edge of the graph.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dependency {
    pub on: Object,
    pub dependent: Object,
    pub kind: Kind,
}

/// An object that has to be dropped with another one.
#[derive(Clone, Copy, Debug)]
pub struct Dependent {
    pub object: Object,
    /// The dropped object that it depends on.
    pub on: Object,
    /// True if it is dropped without CASCADE and without a notice.
    pub is_automatic: bool,
}

/// All dependencies of one version of the catalog.
#[derive(Debug, Default)]
pub struct Graph {
    /// Sorted, without duplicates.
    edges: Vec<Dependency>,
}

impl Graph {
    pub fn new(catalog: &Catalog, uses: ViewUses) -> Graph {
        let Catalog { tables, types, sequences, views, .. } = catalog;
        let all = tables
            .keys()
            .chain(types.keys())
            .chain(sequences.keys())
            .chain(views.keys())
            .chain(catalog.schema_objects.keys())
            .chain(catalog.routines.keys());
        Graph::of_records(catalog, uses, all.copied().collect())
    }

    /// Returns a part of the graph that has everything that depends on `targets`, also indirectly.
    pub fn around(catalog: &Catalog, uses: ViewUses, targets: &[Object]) -> Graph {
        let records = catalog.users.reach(catalog, targets);
        let graph = Graph::of_records(catalog, uses, records);
        let found = |graph: &Graph| graph.cascade(targets).into_iter().map(|it| it.object);
        debug_assert!(
            catalog.is_large() || found(&graph).eq(found(&Graph::new(catalog, uses))),
            "{targets:?}"
        );
        graph
    }

    /// Returns the edges that start at these tables, types, sequences and views.
    pub fn of_records(catalog: &Catalog, uses: ViewUses, oids: BTreeSet<Oid>) -> Graph {
        let mut graph = Graph::default();
        for oid in oids {
            graph.add_record(catalog, oid, uses);
        }
        graph.edges.sort_unstable();
        graph.edges.dedup();
        graph
    }

    /// Adds the edges of everything with this OID. A materialized view is a table and a view.
    pub(super) fn add_record(
        &mut self,
        catalog: &Catalog,
        oid: Oid,
        uses: impl FnOnce(&View) -> Vec<Object>,
    ) {
        if let Some(table) = catalog.tables.get(&oid) {
            self.add_table(catalog, table);
        }
        if let Some(ty) = catalog.types.get(&oid) {
            self.add_type(catalog, ty);
        }
        if let Some(sequence) = catalog.sequences.get(&oid) {
            self.add_sequence(catalog, sequence);
        }
        if let Some(view) = catalog.views.get(&oid) {
            self.add_view(view, uses(view));
        }
        if let Some(routine) = catalog.routines.get(&oid) {
            let result = catalog.types.get(&Oid(routine.returns.oid()));
            let constructed = result.filter(|it| it.constructors().contains(&oid));
            self.add(
                Object::Routine(oid),
                Kind::Internal,
                constructed.map(|it| Object::Type(it.oid)),
            );
            let types =
                routine.signature_types().filter_map(|(ty, domain)| type_object(ty, domain));
            self.add(
                Object::Routine(oid),
                Kind::Normal,
                types
                    .chain([Object::Schema(routine.schema)])
                    .chain(without_implied(routine.uses.clone()))
                    .chain(routine.aggregate.iter().flat_map(|it| it.uses()))
                    .filter(|it| *it != Object::Routine(oid)),
            );
        }
        if let Some(object) = catalog.schema_objects.get(&oid) {
            let uses = object.uses().into_iter().chain([Object::Schema(object.schema)]);
            self.add(Object::SchemaObject(oid), Kind::Normal, uses);
        }
        for trigger in catalog.triggers_of(oid) {
            let this = Object::Trigger(oid, trigger.oid);
            self.add(
                this,
                Kind::Automatic,
                trigger.referenced.into_iter().chain([oid]).map(Object::Relation),
            );
            self.add(this, Kind::Normal, trigger.uses(oid));
            trigger.condition.iter().for_each(|it| self.add_expression(this, &it.expr));
        }
    }

    fn add_sequence(&mut self, catalog: &Catalog, sequence: &Sequence) {
        let this = Object::Relation(sequence.oid);
        self.add(this, Kind::Normal, [Object::Schema(sequence.schema)]);
        let Some((table, position)) = sequence.owned_by else { return };
        let column = catalog.tables.get(&table).and_then(|it| it.columns.get(position));
        let is_identity = column.is_some_and(|column| column.identity.is_some());
        let kind = if is_identity { Kind::Internal } else { Kind::Automatic };
        self.add(this, kind, [Object::Column(table, position)]);
    }

    fn add_view(&mut self, view: &View, uses: Vec<Object>) {
        let (this, rule) = (Object::Relation(view.oid), Object::Rule(view.oid));
        self.add(this, Kind::Normal, [Object::Schema(view.schema)]);
        self.add(rule, Kind::Internal, [this]);
        self.add(rule, Kind::Normal, without_implied(uses));
    }

    pub fn edges(&self) -> &[Dependency] {
        &self.edges
    }

    fn add(&mut self, dependent: Object, kind: Kind, on: impl IntoIterator<Item = Object>) {
        self.edges.extend(on.into_iter().map(|on| Dependency { on, dependent, kind }));
    }

    /// Adds the edges to the types and relations that an expression names.
    fn add_expression(&mut self, dependent: Object, expr: &ScalarExpr) {
        if let Some(WrittenCall { routine: Some(routine), args, body }) = WrittenCall::of(expr) {
            self.add(dependent, Kind::Normal, [Object::Routine(routine)]);
            args.into_iter().for_each(|arg| self.add_expression(dependent, arg));
            // As in PostgreSQL, the calls inside a function's body are no dependencies of its caller.
            return self.add_expression(dependent, &unmarked(body));
        }
        if let Some(DomainCast { domain, value }) = DomainCast::of(expr) {
            // The constraints inside the cast have their edges from the domain.
            self.add(dependent, Kind::Normal, [Object::Type(UserType::element_oid(domain))]);
            return self.add_expression(dependent, value);
        }
        self.add(dependent, Kind::Normal, collation_node(named_collation(expr)));
        match expr {
            ScalarExpr::Literal { value: Datum::Oid(oid), ty }
                if class_named_by(ty.ty).is_some() =>
            {
                self.add(dependent, Kind::Normal, schema_objects::node(*oid));
            }
            ScalarExpr::Literal { value: Datum::Oid(oid), ty }
                if ty.ty == SqlType::Regclass && *oid >= Oid::FIRST_USER.0 =>
            {
                self.add(dependent, Kind::Normal, [Object::Relation(Oid(*oid))]);
            }
            ScalarExpr::Literal { ty, .. }
            | ScalarExpr::Cast { to: ty, .. }
            | ScalarExpr::Array { ty, .. } => self.add(dependent, Kind::Normal, user_type(*ty)),
            ScalarExpr::Call { function, .. } => {
                self.add(dependent, Kind::Normal, called_routine(function).map(Object::Routine))
            }
            _ => {}
        }
        children(expr).into_iter().for_each(|child| self.add_expression(dependent, child));
    }

    /// Adds the edges that drop an index or a constraint with its columns or its table.
    fn add_part(&mut self, part: Object, table: Oid, columns: impl IntoIterator<Item = usize>) {
        let n_before = self.edges.len();
        self.add(part, Kind::Automatic, columns.into_iter().map(|it| Object::Column(table, it)));
        if self.edges.len() == n_before {
            self.add(part, Kind::Automatic, [Object::Relation(table)]);
        }
    }

    fn add_table(&mut self, catalog: &Catalog, table: &Table) {
        let (oid, descriptor) = (table.descriptor.oid, &table.descriptor);
        self.add(Object::Relation(oid), Kind::Normal, [Object::Schema(table.schema)]);
        self.add_columns(catalog, table);
        self.add_indexes(table);
        self.add_lineage(catalog, table);
        for policy in &table.row_security.policies {
            let this = Object::Policy(oid, policy.oid);
            self.add(this, Kind::Automatic, [Object::Relation(oid)]);
            let uses =
                without_implied(policy.conditions().flat_map(|it| &it.uses).copied().collect());
            self.add(this, Kind::Normal, uses.filter(|it| *it != Object::Relation(oid)));
        }
        for member in &table.replication.members {
            let this = Object::Member(oid, member.oid);
            let whole = [Object::Relation(oid), Object::Publication(member.publication)];
            self.add(this, Kind::Automatic, whole);
            let listed = member.columns.iter().flatten().copied();
            let columns = listed.chain(member.filter.iter().flat_map(columns_of));
            self.add(this, Kind::Normal, columns.map(|it| Object::Column(oid, it)));
            member.filter.iter().for_each(|it| self.add_expression(this, it));
        }
        for statistics in &table.hints.statistics {
            let this = Object::Statistics(oid, statistics.oid);
            self.add_part(this, oid, statistics.used_columns());
            self.add(this, Kind::Normal, [Object::Schema(statistics.schema)]);
            statistics.expressions.iter().for_each(|it| self.add_expression(this, it));
        }
        for check in table.own_checks() {
            let this = Object::Constraint(oid, check.oid);
            self.add_part(this, oid, columns_of(&check.expr));
            self.add_expression(this, &check.expr);
        }
        for key in &descriptor.foreign_keys {
            if let Some(whole) = key.part_of {
                let leaf = Object::Relation(key.parent);
                self.add(Object::Constraint(oid, whole), Kind::Normal, [leaf]);
                continue;
            }
            let this = Object::Constraint(oid, key.oid);
            self.add_part(this, oid, key.columns.iter().copied());
            let columns = key.parent_columns.iter().map(|it| Object::Column(key.parent, *it));
            self.add(this, Kind::Normal, columns);
            self.add(this, Kind::Normal, required_index(catalog, key).map(Object::Relation));
        }
    }

    fn add_lineage(&mut self, catalog: &Catalog, table: &Table) {
        let (this, lineage) = (Object::Relation(table.descriptor.oid), &table.lineage);
        let kind = if table.is_partition() { Kind::Automatic } else { Kind::Normal };
        self.add(this, kind, lineage.parents.iter().copied().map(Object::Relation));
        lineage.key_exprs().for_each(|it| self.add_expression(this, it));
        // The table cannot lose a column of its partition key, so it is dropped with the type.
        for position in lineage.key_inputs() {
            let (ty, extra) = (table.descriptor.columns[position].ty, &table.columns[position]);
            self.add(this, Kind::Normal, type_object(ty, extra.domain));
        }
        let indexes = lineage.origins.iter().filter(|it| catalog.index_tables.contains_key(it.1));
        for (index, origin) in indexes {
            self.add(Object::Relation(*index), Kind::Automatic, [Object::Relation(*origin)]);
        }
    }

    fn add_columns(&mut self, catalog: &Catalog, table: &Table) {
        let oid = table.descriptor.oid;
        for (position, column) in table.descriptor.live_columns() {
            let Some(extra) = table.columns.get(position) else { continue };
            let (this, default) = (Object::Column(oid, position), Object::Default(oid, position));
            let domain = extra.domain.and_then(|it| catalog.type_by_oid(it));
            let ty = domain.map(|it| Object::Type(it.oid)).or_else(|| user_type(column.ty));
            self.add(this, Kind::Normal, ty.into_iter().chain(collation_node(extra.collation)));
            if let Some(expr) = table.descriptor.generation(position) {
                self.add(default, Kind::Internal, [this]);
                let inputs = columns_of(expr).into_iter().map(|it| Object::Column(oid, it));
                self.add(default, Kind::Normal, inputs);
                self.add_expression(default, expr);
            } else if let (Some(stored), None) = (&extra.default, extra.identity)
                && extra.inherits_default != Some(true)
            {
                self.add(default, Kind::Automatic, [this]);
                self.add_expression(default, &stored.expr);
            }
        }
    }

    fn add_indexes(&mut self, table: &Table) {
        let (oid, descriptor) = (table.descriptor.oid, &table.descriptor);
        if let Some((constraint, index)) = table.primary_key_oids {
            let this = Object::Constraint(oid, constraint);
            let columns = descriptor.primary_key.iter().chain(table.included_in(index));
            self.add_part(this, oid, columns.copied());
            self.add(Object::Relation(index), Kind::Internal, [this]);
        }
        let indexes = descriptor.indexes.iter().enumerate();
        for (position, index) in indexes.filter(|(_, index)| !index.is_internal()) {
            let this = Object::Relation(index.oid);
            let mut columns: Vec<usize> = index.columns.iter().filter_map(|it| it.column).collect();
            columns.extend(table.included_in(index.oid));
            // As in PostgreSQL, only a plain column stands in for the edge to the table.
            if columns.is_empty() && index.vector().is_none() {
                self.add(this, Kind::Automatic, [Object::Relation(oid)]);
            }
            for expr in index_expressions(index) {
                columns.extend(columns_of(expr));
                self.add_expression(this, expr);
            }
            let named = table.written_expressions(index).flat_map(named_in);
            let named =
                named.filter(|it| matches!(it, Object::Routine(_) | Object::SchemaObject(_)));
            let collations = table.index_collations.get(&index.oid).into_iter().flatten();
            let collations = collations.filter_map(|it| collation_node(Some(it.collation)));
            self.add(this, Kind::Normal, named.chain(collations));
            match table.unique_constraints.iter().find(|(_, _, at)| *at == position) {
                Some((constraint, ..)) => {
                    let constraint = Object::Constraint(oid, *constraint);
                    self.add_part(constraint, oid, columns);
                    self.add(this, Kind::Internal, [constraint]);
                }
                None => self.add_part(this, oid, columns),
            }
        }
    }

    fn add_type(&mut self, catalog: &Catalog, ty: &UserType) {
        let this = Object::Type(ty.oid);
        self.add(this, Kind::Normal, [Object::Schema(ty.schema)]);
        for (position, attribute) in ty.composite().into_iter().flat_map(|it| it.live()) {
            self.add(
                Object::Column(ty.oid, position),
                Kind::Normal,
                type_object(attribute.ty, attribute.domain),
            );
        }
        if let SqlType::Range(own) = ty.sql_type().ty
            && own.is_multirange()
            && ty.domain().is_none()
        {
            self.add(this, Kind::Internal, user_type(SqlType::Range(own.range()).into()));
        }
        let Some(domain) = ty.domain() else { return };
        let parent = domain.over.and_then(|it| catalog.type_by_oid(it));
        let base = parent.map(|it| Object::Type(it.oid)).or_else(|| user_type(domain.base));
        self.add(this, Kind::Normal, base.into_iter().chain(collation_node(domain.collation)));
        if let Some(default) = &domain.default {
            self.add_expression(this, &default.expr);
        }
        for check in &domain.checks {
            let constraint = Object::Constraint(ty.oid, check.oid);
            self.add(constraint, Kind::Automatic, [this]);
            self.add_expression(constraint, &check.expr);
        }
    }

    /// Returns the edges to the objects from `first` to `last`.
    fn edges_to(&self, first: Object, last: Object) -> &[Dependency] {
        let start = self.edges.partition_point(|edge| edge.on < first);
        &self.edges[start..self.edges.partition_point(|edge| edge.on <= last)]
    }

    /// Returns the edges to an object and, for a relation or a composite type, to its columns.
    pub fn dependents(&self, object: Object) -> impl Iterator<Item = &Dependency> {
        let to_columns = match object {
            Object::Relation(oid) | Object::Type(oid) => {
                self.edges_to(Object::Column(oid, 0), Object::Column(oid, usize::MAX))
            }
            _ => &[],
        };
        self.edges_to(object, object).iter().chain(to_columns)
    }

    /// Maps each internal object to the object that it implements.
    pub fn owners(&self) -> BTreeMap<Object, Object> {
        let internal = self.edges.iter().filter(|edge| edge.kind == Kind::Internal);
        internal.map(|edge| (edge.dependent, edge.on)).collect()
    }

    /// Returns all other objects that cannot exist without `targets`, each after its cause.
    pub fn cascade(&self, targets: &[Object]) -> Vec<Dependent> {
        let owners = self.owners();
        let mut found: Vec<Dependent> = Vec::new();
        let mut seen: BTreeSet<Object> = BTreeSet::new();
        let mut automatic: BTreeSet<Object> = targets.iter().copied().collect();
        let mut pending: Vec<(Object, Object)> =
            targets.iter().rev().map(|it| (*it, *it)).collect();
        while let Some((object, on)) = pending.pop() {
            if !seen.insert(object) {
                continue;
            }
            found.push(Dependent { object, on, is_automatic: false });
            let mut next = Vec::new();
            for edge in self.dependents(object) {
                if edge.kind != Kind::Normal {
                    automatic.insert(edge.dependent);
                }
                let owner = owners.get(&edge.dependent).filter(|_| edge.kind == Kind::Normal);
                // A dropped schema does not drop the column of an identity sequence.
                let is_member =
                    matches!((edge.on, edge.dependent), (Object::Schema(_), Object::Relation(_)));
                let owner = owner.filter(|_| !is_member);
                next.push(owner.copied().unwrap_or(edge.dependent));
            }
            // Older objects are reported first.
            next.sort_unstable_by_key(|it| std::cmp::Reverse((it.owner(), *it)));
            pending.extend(next.into_iter().map(|it| (it, object)));
        }
        let targets: BTreeSet<&Object> = targets.iter().collect();
        found.retain(|it| !targets.contains(&it.object));
        for dependent in &mut found {
            let is_part = matches!(dependent.object, Object::Column(..))
                && [Object::Relation, Object::Type]
                    .iter()
                    .any(|whole| seen.contains(&whole(dependent.object.owner())));
            dependent.is_automatic = is_part || automatic.contains(&dependent.object);
        }
        found
    }
}

/// Returns the types, relations and routines that a bound expression names.
pub fn named_in(expr: &ScalarExpr) -> Vec<Object> {
    let mut graph = Graph::default();
    graph.add_expression(Object::Rule(Oid::INVALID), expr);
    graph.edges.into_iter().map(|edge| edge.on).collect()
}

/// Returns the collation if the expression stands for a COLLATE clause.
fn named_collation(expr: &ScalarExpr) -> Option<Collation> {
    match expr {
        ScalarExpr::Call { function, args, .. } if function.starts_with("cortex_collation_key") => {
            let [_, ScalarExpr::Literal { value: Datum::Text(id), .. }] = &args[..] else {
                return None;
            };
            // Without quotes, the collation is that of a column.
            Collation::from_id(id).filter(|_| id.starts_with('"'))
        }
        _ => Collation::from_id(marked_collation(expr)?.1),
    }
}

/// Omits the relations of which a column is used. An edge to a column implies one to its relation.
fn without_implied(uses: Vec<Object>) -> impl Iterator<Item = Object> {
    let by_column: BTreeSet<Object> = (uses.iter())
        .filter(|it| matches!(it, Object::Column(..)))
        .map(|it| Object::Relation(it.owner()))
        .collect();
    uses.into_iter().filter(move |it| !by_column.contains(it))
}

/// Returns the user's type of a value or of the elements of an array.
fn user_type(ty: TypeMod) -> Option<Object> {
    match ty.ty.element().unwrap_or(ty.ty).user_oid() {
        Some(oid) => Some(Object::Type(oid)),
        None => RowTypeId::of(ty).map(|id| match id {
            RowTypeId::Composite(oid) => Object::Type(oid),
            RowTypeId::Relation(oid) => Object::Relation(oid),
        }),
    }
}

/// Returns the unique index that a foreign key needs; `None` if there are several to choose from.
fn required_index(catalog: &Catalog, key: &ForeignKeyDescriptor) -> Option<Oid> {
    let parent = catalog.tables.get(&key.parent)?;
    let wanted: BTreeSet<usize> = key.parent_columns.iter().copied().collect();
    let fits = |columns: &[usize]| columns.iter().copied().collect::<BTreeSet<_>>() == wanted;
    if fits(&parent.descriptor.primary_key) {
        return parent.primary_key_oids.map(|(_, index)| index);
    }
    let mut indexes = parent.descriptor.indexes.iter().filter(|index| {
        index.unique && index.plain_columns().is_some_and(|columns| fits(&columns))
    });
    indexes.next().filter(|_| indexes.next().is_none()).map(|index| index.oid)
}

/// Returns the object that defines a type, unless the type is built in.
pub fn type_object(ty: TypeMod, domain: Option<Oid>) -> Option<Object> {
    domain.map(|it| Object::Type(UserType::element_oid(it))).or_else(|| user_type(ty))
}

/// Returns the routine that a call's signature names.
fn called_routine(signature: &str) -> Option<Oid> {
    signature.strip_prefix("routine:")?.split(':').next()?.parse().ok().map(Oid)
}
