//! Enum types, and the names of all user-defined types.

use std::sync::Arc;

use cortex_query_planner::{
    PlanError, PlanErrorKind,
    catalog::{Schema, TypeDefinition, UserType, naming::NAME_BYTES_MAX, require_upgrade},
};
use cortex_shard_api::{
    Oid, TypeMod, ValueErrorKind,
    value::enumerated::{at_place, between, in_order, label, place},
};
use cortex_sql_parser::ddl::{
    AlterType, ColumnDefinition, NamedType, Neighbour, QualifiedName, TypeChange,
};

use super::{Ddl, rename_value::RenamedValue};

/// Maximum number of values of an enum type. A statement that reads one has them all in memory.
const VALUES_MAX: usize = 100_000;

impl Ddl<'_> {
    pub(crate) fn create_enum(
        &mut self,
        name: &QualifiedName,
        labels: &[String],
    ) -> Result<(), PlanError> {
        for (position, label) in labels.iter().enumerate() {
            check_label(label)?;
            if labels[..position].contains(label) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateObject,
                    format!("enum label \"{label}\" used more than once"),
                ));
            }
        }
        if labels.len() > VALUES_MAX {
            return Err(PlanError::new(
                PlanErrorKind::TooComplex,
                format!("an enum type can have at most {VALUES_MAX} values"),
            ));
        }
        self.put_new_type(name, TypeDefinition::Enum(in_order(labels)))
    }

    pub(crate) fn put_new_type(
        &mut self,
        name: &QualifiedName,
        definition: TypeDefinition,
    ) -> Result<(), PlanError> {
        self.put_type_with_oid(self.catalog.ids.type_oid()?, name, definition)
    }

    pub(crate) fn put_type_with_oid(
        &mut self,
        oid: Oid,
        name: &QualifiedName,
        definition: TypeDefinition,
    ) -> Result<(), PlanError> {
        let schema = self.creation_schema(name)?;
        self.check_type_name(&schema, &name.name)?;
        let owner = self.env.current_role;
        let (schema, name) = (schema.oid, name.name.clone());
        let sort_orders = Vec::new();
        self.catalog.put_type(UserType {
            oid,
            schema,
            owner,
            name,
            definition,
            sort_orders,
            grants: Default::default(),
        });
        Ok(())
    }

    /// 42710 if a type has this name already.
    fn check_type_name(&self, schema: &Schema, name: &str) -> Result<(), PlanError> {
        if self.catalog.type_by_name(schema.oid, name).is_none() {
            return Ok(());
        }
        let message = format!("type \"{name}\" already exists");
        Err(PlanError::new(PlanErrorKind::DuplicateObject, message))
    }

    /// A user's type by name; 42704 otherwise.
    pub(crate) fn user_type(&self, name: &QualifiedName) -> Result<Arc<UserType>, PlanError> {
        self.namespace().user_type(name.schema.as_deref(), &name.name).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedObject,
                format!("type \"{name}\" does not exist"),
            )
            .at(name.position)
        })
    }

    /// Gives columns the types that the parser could not know.
    pub(crate) fn settle_types(
        &self,
        mut columns: Vec<ColumnDefinition>,
    ) -> Result<Vec<ColumnDefinition>, PlanError> {
        for column in &mut columns {
            if let Some(named) = &column.named_type {
                let (ty, domain) = self.named_type(named)?;
                column.ty = ty;
                column.domain = domain;
            }
        }
        Ok(columns)
    }

    /// Resolves a type name to a column type, and to a domain if it names one.
    pub(crate) fn named_type(
        &self,
        named: &NamedType,
    ) -> Result<(TypeMod, Option<Oid>), PlanError> {
        let name = &named.name;
        match self
            .namespace()
            .declared_type(name.schema.as_deref(), &name.name, named.is_array)
            .map_err(|error| error.at(name.position))?
        {
            Some(found) if cortex_shard_api::value::record::is_in(found.0.ty) => {
                self.require_enforcement("a row type").map(|()| found)
            }
            Some(found) => Ok(found),
            None => self.user_type(name)?.declared(named.is_array),
        }
    }

    pub(crate) fn alter_type(&mut self, command: &AlterType) -> Result<(), PlanError> {
        let old = self.user_type(&command.name)?;
        let mut ty = UserType::clone(&old);
        match &command.change {
            TypeChange::RenameTo(name) => {
                let schema = self.schema_by_oid(ty.schema)?;
                self.check_type_name(&schema, name)?;
                ty.name.clone_from(name);
            }
            TypeChange::SetSchema(name) => {
                let schema = self.schema(name)?;
                self.check_type_name(&schema, &ty.name)?;
                ty.schema = schema.oid;
            }
            TypeChange::OwnerTo(role) => {
                for oid in self.with_range_parts(&ty) {
                    self.catalog.set_owner(oid, self.role(role)?);
                }
                return Ok(());
            }
            TypeChange::AddValue { label, if_not_exists, neighbour } => {
                return self.add_value(ty, label, *if_not_exists, neighbour.as_ref());
            }
            TypeChange::RenameValue { from, to } => return self.rename_value(ty, from, to),
            TypeChange::Attributes(changes) => return self.alter_attributes(ty, changes),
        }
        self.catalog.put_type(ty);
        Ok(())
    }

    fn add_value(
        &mut self,
        mut ty: UserType,
        added: &str,
        if_not_exists: bool,
        neighbour: Option<&Neighbour>,
    ) -> Result<(), PlanError> {
        check_label(added)?;
        let name = ty.name.clone();
        let values = enum_values(&mut ty)?;
        if values.iter().any(|value| label(value) == added) {
            let message = format!("enum label \"{added}\" already exists");
            if if_not_exists {
                self.notice("42710", format!("{message}, skipping"));
                return Ok(());
            }
            return Err(PlanError::new(PlanErrorKind::DuplicateObject, message));
        }
        if values.len() >= VALUES_MAX {
            return Err(PlanError::new(
                PlanErrorKind::TooComplex,
                format!("type \"{name}\" already has the maximum number of values: {VALUES_MAX}"),
            ));
        }
        let at = match neighbour {
            None => values.len(),
            Some(Neighbour::Before(other)) => position_of(values, other)?,
            Some(Neighbour::After(other)) => position_of(values, other)? + 1,
        };
        let before = at.checked_sub(1).map_or("", |before| place(&values[before]));
        let new = between(before, values.get(at).map(|after| place(after)));
        let n_before = values.len();
        values.insert(at, at_place(&new, added));
        // A process of the earlier release would drop the numbers.
        if require_upgrade("ADD VALUE").is_ok() {
            ty.sort_orders =
                with_sort_order((0..n_before).map(|it| ty.sort_order(it)).collect(), at);
        }
        self.catalog.put_type(ty);
        self.follow_enum_calls()
    }

    /// Renames a value. Values contain their labels, so the affected rows are rewritten.
    fn rename_value(&mut self, mut ty: UserType, from: &str, to: &str) -> Result<(), PlanError> {
        check_label(to)?;
        let sql_type = ty.sql_type();
        let values = enum_values(&mut ty)?;
        let at = position_of(values, from)?;
        if values.iter().any(|value| label(value) == to) {
            let message = format!("enum label \"{to}\" already exists");
            return Err(PlanError::new(PlanErrorKind::DuplicateObject, message));
        }
        let new = at_place(place(&values[at]), to);
        let old = std::mem::replace(&mut values[at], new.clone());
        self.catalog.put_type(ty);
        self.replace_value(&RenamedValue { ty: sql_type.ty, old: &old, new: &new })
    }

    pub(crate) fn schema_by_oid(&self, oid: Oid) -> Result<Arc<Schema>, PlanError> {
        self.catalog.schemas.get(&oid).cloned().ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, format!("no schema with OID {oid}"))
        })
    }
}

fn enum_values(ty: &mut UserType) -> Result<&mut Vec<String>, PlanError> {
    match &mut ty.definition {
        TypeDefinition::Enum(values) => Ok(values),
        TypeDefinition::Domain(_) | TypeDefinition::Composite(_) | TypeDefinition::Range { .. } => {
            Err(PlanError::new(
                PlanErrorKind::WrongObjectType,
                format!("\"{}\" is not an enum", ty.name),
            ))
        }
    }
}

/// Inserts the sort order of a new value. As in PostgreSQL, the other values keep theirs until
/// no `real` is left between two neighbours.
fn with_sort_order(mut orders: Vec<f32>, at: usize) -> Vec<f32> {
    let new = match (at.checked_sub(1).map(|before| orders[before]), orders.get(at).copied()) {
        (None, None) => 1.0,
        (Some(before), None) => before + 1.0,
        (None, Some(after)) => after - 1.0,
        (Some(before), Some(after)) => {
            let middle = (before + after) / 2.0;
            if middle <= before || middle >= after {
                return with_sort_order((1..=orders.len()).map(|it| it as f32).collect(), at);
            }
            middle
        }
    };
    orders.insert(at, new);
    orders
}

fn position_of(values: &[String], wanted: &str) -> Result<usize, PlanError> {
    values.iter().position(|value| label(value) == wanted).ok_or_else(|| {
        let message = format!("\"{wanted}\" is not an existing enum label");
        PlanError::new(PlanErrorKind::InvalidParameterValue, message)
    })
}

/// Fails with 42602 for an invalid label.
fn check_label(label: &str) -> Result<(), PlanError> {
    if label.len() <= NAME_BYTES_MAX && !label.contains('\u{1}') {
        return Ok(());
    }
    let message = format!("invalid enum label \"{label}\"");
    let detail = format!(
        "Labels must be {NAME_BYTES_MAX} bytes or less, without the character with the code 1."
    );
    Err(PlanError::new(PlanErrorKind::Value(ValueErrorKind::InvalidName), message)
        .with_detail(detail))
}
