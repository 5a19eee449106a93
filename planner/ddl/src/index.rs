//! CREATE INDEX.

use std::sync::Arc;

use cortex_functions::scalar::is_immutable;
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::collation::{Collated, not_collatable},
    catalog::{
        IndexCollation, Table, deparse, deparse::IndexPart, expressions::index_predicate,
        naming::joined_columns, require_upgrade, written_calls::unmarked,
    },
    query::output::column_name,
};
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType,
    descriptor::{IndexColumn, IndexDescriptor, IndexExpression},
    version::is_spoken_by_all,
};
use cortex_sql_parser::ddl::{
    CreateIndex, IndexColumnDefinition, IndexDefinition, OrderedIndexDefinition, pattern_types,
};
use sqlparser::ast::Expr;

use super::{
    Ddl, Work,
    inverted_index::{KeyKind, MIXED_KEYS_SINCE, has_key_classes},
    table::{check_key_length, check_ordered},
};

/// The first protocol version whose processes preserve `Table::written_predicates`.
const WRITTEN_PREDICATES_SINCE: u32 = 11;

/// The meaning of the functions in an index that is bound again.
#[derive(Clone, Copy)]
pub(crate) enum Revisions {
    /// For an index whose entries may be kept.
    Stored,
    Newest,
}

/// Records the INCLUDE columns of a new index. Its entries store them if all processes can.
pub(crate) fn include(table: &mut Table, index: &mut IndexDescriptor, columns: Vec<usize>) {
    if columns.is_empty() {
        return;
    }
    if is_spoken_by_all(IndexDescriptor::KEY_ORDER_SINCE) && !index.is_inverted() {
        index.included.clone_from(&columns);
    }
    table.included.insert(index.oid, columns);
}

impl Ddl<'_> {
    pub(crate) fn create_index(&mut self, command: &CreateIndex) -> Result<(), PlanError> {
        let table = Table::clone(&*self.table(&command.table)?);
        let schema = self.schema(&table.descriptor.schema)?;
        self.only = command.is_only.then_some(table.descriptor.oid);
        if command.concurrently && table.is_partitioned() {
            return Err(PlanError::unsupported(
                format!(
                    "cannot create index on partitioned table \"{}\" concurrently",
                    table.descriptor.name
                ),
                "Create it ON ONLY the table and concurrently on each partition, and then use ALTER INDEX ... ATTACH PARTITION.",
            ));
        }
        if let Some(name) = &command.name {
            if let Some(given) = &name.schema
                && *given != schema.name
            {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    "an index is created in its table's schema; omit the schema name",
                )
                .at(name.position));
            }
            if self.name_taken(&schema, &name.name, command.if_not_exists)? {
                return Ok(());
            }
        }
        match &command.definition {
            IndexDefinition::Ordered(definition) => {
                self.create_ordered_index(command, table, definition)
            }
            IndexDefinition::Vector(definition) => {
                self.create_vector_index(command, table, definition)
            }
        }
    }

    fn create_ordered_index(
        &mut self,
        command: &CreateIndex,
        mut table: Table,
        definition: &OrderedIndexDefinition,
    ) -> Result<(), PlanError> {
        let name =
            |ddl: &Self, table: &Table, joined: &str| Ok(ddl.index_name(command, table, joined));
        let index = self.ordered_index(&mut table, definition, (command.unique, &[]), name)?;
        let before = table.descriptor.clone();
        let descriptor = Arc::make_mut(&mut table.descriptor);
        descriptor.indexes.push(index);
        descriptor.version += 1;
        self.work.push(Work::Lock(before));
        self.settle_keys(&mut table)?;
        self.work.push(Work::BuildIndex {
            table: table.descriptor.clone(),
            index: table.descriptor.indexes.len() - 1,
        });
        self.catalog.put_table(table);
        Ok(())
    }

    /// Returns a new index, and stores its properties in the table. `excludes` has the operators of
    /// an EXCLUDE constraint. `name` receives the joined names of the keys.
    pub(crate) fn ordered_index(
        &mut self,
        table: &mut Table,
        definition: &OrderedIndexDefinition,
        (is_unique, excludes): (bool, &[String]),
        name: impl FnOnce(&Self, &Table, &str) -> Result<String, PlanError>,
    ) -> Result<IndexDescriptor, PlanError> {
        check_key_length(definition.columns.len() + definition.included.len())?;
        let method = definition.instead_of.as_deref().unwrap_or("btree");
        let (mut kinds, mut needs_gin) = (Vec::new(), false);
        let included = included_columns(table, &definition.included, "")?;
        let predicate = definition.predicate.as_ref();
        let predicate = predicate.map(|it| self.index_predicate(table, &it.expr)).transpose()?;
        let (mut columns, mut expressions) = (Vec::new(), Vec::new());
        let mut names: Vec<String> = Vec::new();
        let (mut classes, mut written) = (Vec::new(), Vec::new());
        let mut collations = Vec::new();
        for column in &definition.columns {
            let IndexColumnDefinition { key, class, descending, nulls_first, .. } = column;
            let expr = self.index_expression(table, &key.expr)?;
            let place = columns.len();
            collations.extend(self.index_collation(table, place, column, &expr)?);
            if has_key_classes(method) {
                let class = self.require_key_class(method, class.as_deref(), expr.ty().ty)?;
                classes.extend(class.name.map(|it| (place.to_string(), it.to_owned())));
                kinds.push(class.kind);
                needs_gin |= matches!(expr.ty().ty, SqlType::Array(_) | SqlType::Jsonb);
            } else {
                if let Some(class) = class {
                    check_pattern_class(class, expr.ty().ty)?;
                    classes.push((place.to_string(), class.clone()));
                }
                check_ordered(expr.ty().ty)?;
            }
            // A function that returns its argument can get another body.
            let may_be_call = matches!(key.expr, Expr::Function(_))
                && self.catalog.routines_named(&expression_name(&key.expr)).next().is_some();
            let (column, name) = match expr {
                ScalarExpr::Column { position, .. } if !may_be_call => {
                    (Some(position), table.descriptor.columns[position].name.clone())
                }
                _ => (None, expression_name(&key.expr)),
            };
            let name = free_name(&name, &names);
            if column.is_none() {
                check_value(&name, expr.ty().ty)?;
                written.push(key.expr.clone());
                expressions.push(IndexExpression { expr, name: name.clone(), sql: String::new() });
            }
            names.push(name);
            let (descending, nulls_first) = (*descending, *nulls_first);
            columns.push(IndexColumn { column, descending, nulls_first });
        }
        let joined = joined_names(names, &definition.included);
        let name = name(self, table, &joined)?;
        let mut index = self.new_index(name, is_unique, false, columns)?;
        set_null_treatment(&mut index, definition.nulls_not_distinct)?;
        index.excludes = excludes.to_vec();
        let is_inverted = index.is_exclusion() || kinds.iter().any(|it| *it != KeyKind::Scalar);
        if is_inverted && has_key_classes(method) || matches!(method, "gin" | "spgist") {
            super::inverted_index::check_clauses(method, definition)?;
        }
        if is_inverted {
            self.require_enforcement("an inverted index")?;
            if kinds.iter().any(|it| *it != KeyKind::Terms) {
                self.require_version(MIXED_KEYS_SINCE, "this index")?;
            }
            index.method = super::inverted_index::method(method, &definition.options)?;
            index.omits_slot = true;
        }
        // The descriptor has the parameters of BM25.
        classes.extend(definition.options.iter().filter(|_| method != "bm25").cloned());
        if method != index.stored_method() {
            // PostgreSQL could not restore a GiST index of these types, so the definition shows GIN.
            if index.is_exclusion() || !(method == "gist" && needs_gin) {
                classes.push((Table::DECLARED_METHOD.to_owned(), method.to_owned()));
            }
            if !index.is_exclusion() {
                self.notice("00000", stand_in_notice(&index, method, &kinds));
            }
        }
        (index.expressions, index.predicate) = (expressions, predicate);
        self.keep_written_keys(table, &mut index, &written)?;
        if let Some(predicate) = &definition.predicate {
            self.keep_written_predicate(table, &index, &predicate.expr)?;
        }
        if !classes.is_empty() {
            table.index_options.insert(index.oid, classes);
        }
        if !collations.is_empty() && self.keeps_collations() {
            table.index_collations.insert(index.oid, collations);
        }
        self.choose_tablespace(table, index.oid, definition.tablespace.as_deref());
        include(table, &mut index, included);
        Ok(index)
    }

    /// Returns the collation to store for an index key. Fails with 42804 for a non-collatable type.
    fn index_collation(
        &self,
        table: &Table,
        place: usize,
        column: &IndexColumnDefinition,
        expr: &ScalarExpr,
    ) -> Result<Option<IndexCollation>, PlanError> {
        let ty = expr.ty().ty;
        let is_column = matches!(expr, ScalarExpr::Column { .. });
        let written = self.written_collation(column.collation, column.named_collation.as_ref())?;
        if written.is_none() && (is_column || Collated::of_type(ty) == Collated::Not) {
            return Ok(None);
        }
        let own = self.env.binder.collation(&self.namespace(), table, &column.key.expr)?;
        Ok(match written {
            Some(_) if Collated::of_type(ty) == Collated::Not => return Err(not_collatable(ty)),
            Some(collation) if own.known() != Some(collation) => {
                Some(IndexCollation { place, collation, is_written: true })
            }
            _ if is_column => None,
            _ => own.declared(ty).map(|collation| IndexCollation {
                place,
                collation,
                is_written: false,
            }),
        })
    }

    /// Binds an index expression. Fails with 42P17 unless it is immutable.
    pub(crate) fn index_expression(
        &self,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        let bound = self.env.binder.expression(&self.namespace(), table, expr)?;
        if is_immutable(&bound) { Ok(bound) } else { Err(not_immutable("expression")) }
    }

    /// Binds the predicate of a partial index. Fails with 42P17 unless it is immutable.
    pub(crate) fn index_predicate(
        &self,
        table: &Table,
        expr: &Expr,
    ) -> Result<ScalarExpr, PlanError> {
        let bound = self.env.binder.predicate(&self.namespace(), table, expr)?;
        if is_immutable(&bound) { Ok(bound) } else { Err(not_immutable("predicate")) }
    }

    /// Stores the predicate of an index as it was written, if binding has removed syntax from it.
    pub(crate) fn keep_written_predicate(
        &self,
        table: &mut Table,
        index: &IndexDescriptor,
        predicate: &Expr,
    ) -> Result<(), PlanError> {
        table.written_predicates.remove(&index.oid);
        if self.env.version < WRITTEN_PREDICATES_SINCE {
            return Ok(());
        }
        let written = self.env.binder.check(&self.namespace(), table, predicate)?;
        if !index_predicate(index).is_some_and(|bound| bound.is_same(&written)) {
            table.written_predicates.insert(index.oid, written);
        }
        Ok(())
    }

    /// Stores the key expressions of an index as written, if they have inlined calls or domains.
    pub(crate) fn keep_written_keys(
        &self,
        table: &mut Table,
        index: &mut IndexDescriptor,
        keys: &[Expr],
    ) -> Result<(), PlanError> {
        table.written_keys.remove(&index.oid);
        let types = Vec::from_iter(table.written_keys(index).into_iter().map(ScalarExpr::ty));
        for (at, (key, ty)) in keys.iter().zip(types).enumerate() {
            let written =
                self.env.binder.generation(&self.namespace(), table, &index.name, ty, key)?;
            if !unmarked(&written).is_same(&written)
                || crate::domain_copies::has_domain_cast(&written)
            {
                table.written_keys.entry(index.oid).or_default().insert(at, written);
            } else if !written.letter_functions().is_empty()
                && !written.is_same(table.written_keys(index)[at])
            {
                // Without its COLLATE clause, REINDEX or a restore would choose another variant.
                table.written_keys.entry(index.oid).or_default().insert(at, written);
            }
        }
        self.describe_keys(table, index);
        Ok(())
    }

    /// Updates the texts of the key expressions, which messages show.
    fn describe_keys(&self, table: &Table, index: &mut IndexDescriptor) {
        let part = IndexPart { pretty: true, ..IndexPart::default() };
        let keys = table.written_keys(index).into_iter();
        let texts =
            Vec::from_iter(keys.map(|it| deparse::index_key(&self.catalog, table, it, part)));
        index.expressions.iter_mut().zip(texts).for_each(|(key, sql)| key.sql = sql);
    }

    /// Updates the printed index expressions after a column was renamed.
    pub(crate) fn describe_indexes(&self, table: &mut Table) {
        let mut indexes = table.descriptor.indexes.clone();
        indexes.iter_mut().for_each(|index| self.describe_keys(table, index));
        Arc::make_mut(&mut table.descriptor).indexes = indexes;
    }

    /// Implements `ConversionStep::Renew`. An index keeps its OID, and so its other properties.
    pub(crate) fn renew_indexes(
        &mut self,
        table: Oid,
        renewed: &[Oid],
        moved: &[(Oid, String)],
    ) -> Result<(), PlanError> {
        let old = self.table_by_oid(table)?;
        let mut table = Table::clone(&old);
        let indexes = old.descriptor.indexes.iter().enumerate();
        for (at, index) in indexes.filter(|it| renewed.contains(&it.1.oid) && !it.1.is_internal()) {
            let mut index = index.clone();
            self.rebind_index(&mut table, &mut index, Revisions::Newest)?;
            index.storage = self.catalog.ids.storage()?;
            index.omits_slot |= is_spoken_by_all(IndexDescriptor::OMITS_SLOT_SINCE);
            let included = table.included_in(index.oid).to_vec();
            include(&mut table, &mut index, included);
            Arc::make_mut(&mut table.descriptor).indexes[at] = index;
        }
        for (index, name) in moved {
            self.choose_tablespace(&mut table, *index, Some(name));
        }
        self.put_refreshed(&old, table);
        Ok(())
    }

    /// Rebinds an index's expressions, as CREATE INDEX would now.
    pub(crate) fn rebind_ordered_index(
        &self,
        table: &Table,
        index: &mut IndexDescriptor,
        keys: &[Expr],
        written_predicate: Option<&Expr>,
        revisions: Revisions,
    ) -> Result<(), PlanError> {
        let like_before = |before: &ScalarExpr, bound: ScalarExpr| match revisions {
            Revisions::Stored => bound.in_revisions_of(before),
            Revisions::Newest => bound,
        };
        let places = (0..index.columns.len()).filter(|it| index.columns[*it].column.is_none());
        for (at, (place, key)) in Vec::from_iter(places).into_iter().zip(keys).enumerate() {
            let (expr, before) = (self.index_expression(table, key)?, &index.expressions[at].expr);
            if expr.ty().ty != before.ty().ty {
                self.check_new_key_type(table, index, place, expr.ty().ty)?;
            }
            if !index.is_inverted() {
                check_ordered(expr.ty().ty)?;
            }
            index.expressions[at].expr = like_before(before, expr);
        }
        if let (Some(predicate), Some(written)) = (&mut index.predicate, written_predicate) {
            let bound = self.index_predicate(table, written)?;
            *predicate = like_before(predicate, bound);
        }
        Ok(())
    }

    /// The name given, or one made of the table's and the columns'.
    pub(crate) fn index_name(&self, command: &CreateIndex, table: &Table, columns: &str) -> String {
        match &command.name {
            Some(name) => name.name.clone(),
            None => {
                let of = &table.descriptor.name;
                self.catalog.choose_relation_name(table.schema, of, Some(columns), "idx")
            }
        }
    }
}

/// Describes an index that is stored in another way than its access method says.
fn stand_in_notice(index: &IndexDescriptor, method: &str, kinds: &[KeyKind]) -> String {
    let name = &index.name;
    if index.is_inverted() && !kinds.contains(&KeyKind::Terms) {
        return format!("index \"{name}\" has no effect: conditions on points scan the table");
    }
    let built = if index.is_inverted() { "GIN index" } else { "btree" };
    format!("index \"{name}\" is a {built}, which finds the same rows as {method}")
}

/// Applies NULLS [NOT] DISTINCT to a new index.
pub(crate) fn set_null_treatment(
    index: &mut IndexDescriptor,
    nulls_not_distinct: bool,
) -> Result<(), PlanError> {
    if nulls_not_distinct {
        require_upgrade("NULLS NOT DISTINCT")?;
    }
    index.nulls_not_distinct = nulls_not_distinct;
    Ok(())
}

/// The name of an expression's column in an index, as PostgreSQL chooses it.
fn expression_name(expr: &Expr) -> String {
    match column_name(expr).as_str() {
        "?column?" => "expr".to_owned(),
        name => name.to_owned(),
    }
}

/// Returns the positions of the INCLUDE columns, which may have any type and may be key columns.
/// `named` is inserted into the error for a missing column.
pub(crate) fn included_columns(
    table: &Table,
    names: &[String],
    named: &str,
) -> Result<Vec<usize>, PlanError> {
    let position = |name: &String| {
        table.descriptor.column(name).ok_or_else(|| {
            let message = format!("column \"{name}\"{named} does not exist");
            PlanError::new(PlanErrorKind::UndefinedColumn, message)
        })
    };
    names.iter().map(position).collect()
}

/// Joins the column names, including INCLUDE columns, for a generated index name.
pub(crate) fn joined_names(mut names: Vec<String>, included: &[String]) -> String {
    for name in included {
        let name = free_name(name, &names);
        names.push(name);
    }
    joined_columns(names.iter().map(String::as_str))
}

/// The name, numbered if another column of the index has it.
fn free_name(name: &str, taken: &[String]) -> String {
    let is_free = |name: &String| !taken.contains(name);
    let numbered = (1..).map(|number| format!("{name}{number}"));
    std::iter::once(name.to_owned()).chain(numbered).find(is_free).unwrap_or_default()
}

/// Fails with 42P16 for a pseudo-type.
fn check_value(name: &str, ty: SqlType) -> Result<(), PlanError> {
    if !matches!(ty, SqlType::Unknown | SqlType::Void | SqlType::Record) {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::InvalidTableDefinition,
        format!("column \"{name}\" has pseudo-type {}", ty.sql_name()),
    ))
}

/// SQLSTATE 42P17 for an index expression or predicate that is not immutable.
fn not_immutable(part: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::InvalidObjectDefinition,
        format!("functions in index {part} must be marked IMMUTABLE"),
    )
}

/// Fails with 42804 if a pattern operator class does not accept the type.
fn check_pattern_class(class: &str, ty: SqlType) -> Result<(), PlanError> {
    let accepts = match pattern_types(class) {
        Some(types) => types.contains(&ty),
        None => class != "inet_ops" || ty.is_network(),
    };
    if accepts {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::DatatypeMismatch,
        format!("operator class \"{class}\" does not accept data type {}", ty.sql_name()),
    ))
}
