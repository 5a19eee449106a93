//! CREATE and ALTER of composite types, and the stored values that follow a changed row type.

use cortex_functions::{registry, scalar};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::{records::numbered_fields, routines::signature::resolve_type_for},
    catalog::{
        Catalog, TypeDefinition, UserType,
        dependencies::Object,
        links::Link,
        routines::DeclaredType,
        row_types::{Attribute, Composite},
    },
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    value::{
        record,
        row_type::{RowTypeId, RowTypes},
    },
};
use cortex_sql_parser::ddl::{AttributeChange, AttributeDefinition, QualifiedName};

use super::{Ddl, Work, placement::same_columns, undefined_column};

const ATTRIBUTES_MAX: usize = 1600;

/// True if a value of the type has, at any depth, a field that `is_wanted` accepts.
pub(crate) fn contains(
    catalog: &Catalog,
    ty: TypeMod,
    is_wanted: &dyn Fn(TypeMod) -> bool,
) -> bool {
    let (mut pending, mut seen) =
        (Vec::from_iter(RowTypeId::of(ty)), std::collections::BTreeSet::new());
    while let Some(id) = pending.pop() {
        for field in catalog.row_fields(id).into_iter().flatten() {
            if is_wanted(field.ty) {
                return true;
            }
            pending.extend(RowTypeId::of(field.ty).filter(|it| seen.insert(*it)));
        }
    }
    false
}

/// Returns the argument of `cortex_reshape` for values of a type, or NULL if they stay as they are.
/// `is_one_command` is false if a new field may have got its default from a later command.
pub(crate) fn mapping(
    before: &Catalog,
    after: &Catalog,
    ty: TypeMod,
    is_one_command: bool,
) -> Result<Datum, PlanError> {
    let Some(id) = RowTypeId::of(ty) else { return Ok(Datum::Null) };
    let (old, new) = (numbered_fields(before, id), numbered_fields(after, id));
    let (mut rules, mut differs) = (Vec::new(), old != new);
    for (number, field) in &new {
        let source = old.iter().position(|it| it.0 == *number);
        if source.is_some_and(|at| old[at].1.ty != field.ty) {
            return Err(PlanError::unsupported(
                format!(
                    "cannot alter the type of \"{}\" because a column uses its row type",
                    field.name
                ),
                "Change the column to another type first.",
            ));
        }
        let column = after.tables.get(&id.owner()).and_then(|it| it.columns.get(*number));
        if is_one_command
            && source.is_none()
            && column.and_then(|it| it.default.as_ref()).is_some_and(|it| {
                !matches!(it.expr, ScalarExpr::Literal { value: Datum::Null, .. })
            })
        {
            return Err(PlanError::unsupported(
                format!(
                    "cannot add \"{}\" with a default because a column uses its row type",
                    field.name
                ),
                "Add the column without a default, then set the default.",
            ));
        }
        let inner = if source.is_some() {
            mapping(before, after, field.ty, is_one_command)?
        } else {
            Datum::Null
        };
        differs |= !inner.is_null();
        let source = source.map_or(Datum::Null, |at| Datum::Int4(at as i32));
        rules.push(record::build([
            ("", SqlType::Int4, &source),
            ("", field.ty.ty, &Datum::Null),
            ("", SqlType::Record, &inner),
        ])?);
    }
    if !differs {
        return Ok(Datum::Null);
    }
    Ok(record::build(
        new.iter()
            .zip(&rules)
            .map(|((_, field), rule)| (field.name.as_str(), SqlType::Record, rule)),
    )?)
}

impl Ddl<'_> {
    fn attribute(&self, written: &AttributeDefinition) -> Result<Attribute, PlanError> {
        if written.collation.is_some() {
            return Err(PlanError::unsupported(
                "COLLATE is not supported for the attributes of a composite type",
                "Write COLLATE where the field is compared.",
            ));
        }
        match resolve_type_for(self.env.current_role, &self.namespace(), &written.ty)? {
            DeclaredType::Value(ty, domain)
                if !matches!(ty.ty, SqlType::Void | SqlType::Unknown)
                    && (!record::is_in(ty.ty) || RowTypeId::of(ty).is_some()) =>
            {
                Ok(Attribute { name: written.name.clone(), ty, domain, is_dropped: false })
            }
            _ => Err(PlanError::new(
                PlanErrorKind::InvalidTableDefinition,
                format!("column \"{}\" has a pseudo-type", written.name),
            )),
        }
    }

    pub(crate) fn create_composite(
        &mut self,
        name: &QualifiedName,
        attributes: &[AttributeDefinition],
    ) -> Result<(), PlanError> {
        self.require_enforcement("a composite type")?;
        let attributes =
            attributes.iter().map(|it| self.attribute(it)).collect::<Result<_, _>>()?;
        let composite = Composite { relation: self.catalog.ids.oid()?, attributes };
        check_attributes(&composite)?;
        if self.catalog.names.contains_key(&(self.creation_schema(name)?.oid, name.name.clone())) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateObject,
                format!("type \"{}\" already exists", name.name),
            ));
        }
        self.put_new_type(name, TypeDefinition::Composite(composite))
    }

    pub(crate) fn alter_attributes(
        &mut self,
        mut ty: UserType,
        changes: &[AttributeChange],
    ) -> Result<(), PlanError> {
        let TypeDefinition::Composite(composite) = &mut ty.definition else {
            return Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{}\" is not a composite type", ty.name),
            ));
        };
        for change in changes {
            let find = |name: &str| {
                composite
                    .live()
                    .find(|it| it.1.name == name)
                    .map(|it| it.0)
                    .ok_or_else(|| undefined_column(name, &ty.name))
            };
            match change {
                AttributeChange::Add(written) => {
                    composite.attributes.push(self.attribute(written)?)
                }
                AttributeChange::Drop { name, if_exists, cascade } => match find(name) {
                    Ok(at) => {
                        self.drop_with_dependents(&[Object::Column(ty.oid, at)], *cascade)?;
                        composite.attributes[at].is_dropped = true;
                    }
                    Err(error) if *if_exists => {
                        self.notice("00000", format!("{}, skipping", error.message))
                    }
                    Err(error) => return Err(error),
                },
                AttributeChange::Rename { name, to } => {
                    let at = find(name)?;
                    composite.attributes[at].name.clone_from(to);
                }
                AttributeChange::SetType(written) => {
                    let at = find(&written.name)?;
                    self.refuse_used_column(
                        Object::Column(ty.oid, at),
                        &written.name,
                        "cannot alter type of a column used by a view or rule",
                    )?;
                    composite.attributes[at] = self.attribute(written)?;
                }
            }
        }
        check_attributes(composite)?;
        self.catalog.put_type(ty);
        Ok(())
    }

    /// Rewrites the tables that store values of a row type whose fields have changed. Each value
    /// carries the names and types of its fields.
    pub(crate) fn follow_row_types(&mut self, before: &Catalog) -> Result<(), PlanError> {
        let types = before.types.changes(&self.catalog.types).map(|it| RowTypeId::Composite(*it.0));
        let relations = before
            .tables
            .changes(&self.catalog.tables)
            .map(|it| it.0)
            .chain(before.views.changes(&self.catalog.views).map(|it| it.0));
        let changed: Vec<RowTypeId> = types.chain(relations.map(|it| RowTypeId::Relation(*it))).filter(|id| {
            matches!((before.row_fields(*id), self.catalog.row_fields(*id)), (Some(old), Some(new)) if old != new)
        }).collect();
        if changed.is_empty() {
            return Ok(());
        }
        if let Some(id) = changed.iter().find(|id| {
            contains(&self.catalog, id.value_type(), &|it| {
                RowTypeId::of(it).is_some_and(|it| it == **id)
            })
        }) {
            let name = self.catalog.row_type_name(id.value_type()).map_or("", |it| it.1);
            return Err(PlanError::new(
                PlanErrorKind::InvalidTableDefinition,
                format!("composite type {name} cannot be made a member of itself"),
            ));
        }
        let tables = self.catalog.linked_tables(Link::RowValues);
        let tables = Vec::from_iter(tables.map(|it| it.descriptor.oid));
        tables.into_iter().try_for_each(|oid| self.reshape_table(before, oid))
    }

    pub(crate) fn reshape_table(&mut self, before: &Catalog, oid: Oid) -> Result<(), PlanError> {
        let (from, mut table) =
            (self.table_by_oid(oid)?.descriptor.clone(), self.next_version(oid)?);
        let (mut columns, mut is_changed) = (same_columns(&from).to_vec(), false);
        for (position, column) in from.live_columns() {
            let mapping = mapping(before, &self.catalog, column.ty, !self.follows_only_temporary)?;
            if mapping.is_null() {
                continue;
            }
            let computed = from
                .checks
                .iter()
                .map(|it| &it.expr)
                .chain(from.generated.iter().map(|it| &it.expr))
                .chain(
                    from.indexes
                        .iter()
                        .flat_map(cortex_query_planner::catalog::expressions::index_expressions),
                );
            if from.generation(position).is_some()
                || computed.into_iter().any(|it| scalar::columns_of(it).contains(&position))
            {
                return Err(PlanError::unsupported(
                    format!(
                        "cannot change the row type of column \"{}\" of table \"{}\" while an expression uses it",
                        column.name, from.name
                    ),
                    "Drop the check, index or generated column first.",
                ));
            }
            let function =
                registry::resolve_function("cortex_reshape", &[column.ty.ty, SqlType::Record])?
                    .signature;
            let reshaped = |value| ScalarExpr::Call {
                function: function.clone(),
                args: vec![value, ScalarExpr::literal(mapping.clone(), SqlType::Record)],
                ty: column.ty,
            };
            columns[position] = reshaped(columns[position].clone());
            if let Some(default) = &mut table.columns[position].default {
                let value =
                    scalar::fold(&reshaped(default.expr.clone()), self.env.eval).transpose()?;
                default.expr = value.map_or_else(
                    || reshaped(default.expr.clone()),
                    |value| ScalarExpr::Literal { value, ty: column.ty },
                );
            }
            is_changed = true;
        }
        if is_changed {
            self.work.push(Work::Lock(from.clone()));
            self.move_storage(&mut table)?;
            self.work.push(Work::Convert {
                from,
                to: table.descriptor.clone(),
                columns: columns.into(),
            });
            self.catalog.put_table(table);
        }
        Ok(())
    }
}

fn check_attributes(composite: &Composite) -> Result<(), PlanError> {
    if composite.attributes.len() > ATTRIBUTES_MAX {
        return Err(PlanError::new(
            PlanErrorKind::TooManyColumns,
            format!("composite types can have at most {ATTRIBUTES_MAX} attributes"),
        ));
    }
    let mut names = std::collections::HashSet::new();
    match composite.live().find(|it| !names.insert(&it.1.name)) {
        Some((_, it)) => Err(PlanError::new(
            PlanErrorKind::DuplicateColumn,
            format!("column \"{}\" specified more than once", it.name),
        )),
        None => Ok(()),
    }
}

impl Ddl<'_> {
    /// Returns the names of a table and its column whose row type has a field of the domain.
    pub(crate) fn column_with_field_of(&self, domain: Oid) -> Option<(String, String)> {
        let has_field = |ty: TypeMod| {
            let fields = RowTypeId::of(ty).and_then(|id| self.catalog.row_fields(id));
            fields
                .into_iter()
                .flatten()
                .any(|it| it.domain.map(UserType::element_oid) == Some(domain))
        };
        self.catalog.tables.values().map(|it| &it.descriptor).find_map(|table| {
            let (_, column) = table
                .live_columns()
                .find(|(_, it)| has_field(it.ty) || contains(&self.catalog, it.ty, &has_field))?;
            Some((table.name.clone(), column.name.clone()))
        })
    }
}
