//! Enum types and domains.

use std::sync::Arc;

use cortex_functions::{collation::Collation, scalar::replace_columns};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, StorageId, TypeMod, ValueErrorKind,
    descriptor::{CheckDescriptor, ColumnDescriptor},
    value::enumerated::{at_place, between, in_order, label, place},
};

use super::{Ddl, Violation, Work, table::empty_table};
use crate::{
    PlanError, PlanErrorKind,
    bind::ddl::{
        AlterDomain, AlterType, ColumnDefinition, CreateDomain, DomainChange, DomainConstraint,
        Drop, NamedType, Neighbour, ObjectKind, QualifiedName, TypeChange,
    },
    catalog::{
        ColumnExtra, Domain, DomainCheck, Schema, Table, TypeDefinition, UserType,
        naming::{NAME_BYTES_MAX, choose},
    },
};

/// Values of an enum type at most: each statement that reads one has them all at hand.
const VALUES_MAX: usize = 100_000;

impl Ddl<'_> {
    pub(super) fn create_enum(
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

    fn put_new_type(
        &mut self,
        name: &QualifiedName,
        definition: TypeDefinition,
    ) -> Result<(), PlanError> {
        let schema = self.creation_schema(name)?;
        self.check_type_name(&schema, &name.name)?;
        let owner = self.env.current_role;
        let oid = self.catalog.ids.type_oid()?;
        let (schema, name) = (schema.oid, name.name.clone());
        self.catalog.put_type(UserType { oid, schema, owner, name, definition });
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
    pub(super) fn user_type(&self, name: &QualifiedName) -> Result<Arc<UserType>, PlanError> {
        self.namespace().user_type(name.schema.as_deref(), &name.name).ok_or_else(|| {
            PlanError::new(
                PlanErrorKind::UndefinedObject,
                format!("type \"{name}\" does not exist"),
            )
            .at(name.position)
        })
    }

    /// Gives columns the types that the parser could not know.
    pub(super) fn settle_types(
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

    /// What a named type is to a column, and the domain if it is one.
    pub(super) fn named_type(
        &self,
        named: &NamedType,
    ) -> Result<(TypeMod, Option<Oid>), PlanError> {
        let ty = self.user_type(&named.name)?;
        let domain = ty.domain().map(|_| ty.oid);
        match (named.is_array, domain) {
            (false, domain) => Ok((ty.sql_type(), domain)),
            (true, None) => {
                let array = ty.sql_type().ty.array();
                Ok((TypeMod::plain(array.unwrap_or(SqlType::Text)), None))
            }
            (true, Some(_)) => Err(PlanError::unsupported(
                "arrays of domains are not supported",
                "Use an array of the type that the domain is over.",
            )
            .at(named.name.position)),
        }
    }

    pub(super) fn alter_type(&mut self, command: &AlterType) -> Result<(), PlanError> {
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
            TypeChange::OwnerTo(role) => ty.owner = self.role(role)?,
            TypeChange::AddValue { label, if_not_exists, neighbour } => {
                return self.add_value(ty, label, *if_not_exists, neighbour.as_ref());
            }
            TypeChange::RenameValue { from, to } => return self.rename_value(ty, from, to),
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
                format!("type \"{name}\" has as many values as a type can have: {VALUES_MAX}"),
            ));
        }
        let at = match neighbour {
            None => values.len(),
            Some(Neighbour::Before(other)) => position_of(values, other)?,
            Some(Neighbour::After(other)) => position_of(values, other)? + 1,
        };
        let before = at.checked_sub(1).map_or("", |before| place(&values[before]));
        let new = between(before, values.get(at).map(|after| place(after)));
        values.insert(at, at_place(&new, added));
        self.catalog.put_type(ty);
        Ok(())
    }

    /// Values carry their labels, so the rows that have this one are written anew.
    fn rename_value(&mut self, mut ty: UserType, from: &str, to: &str) -> Result<(), PlanError> {
        check_label(to)?;
        let sql_type = ty.sql_type();
        let values = enum_values(&mut ty)?;
        if values.iter().any(|value| label(value) == to) {
            let message = format!("enum label \"{to}\" already exists");
            return Err(PlanError::new(PlanErrorKind::DuplicateObject, message));
        }
        let at = position_of(values, from)?;
        let new = at_place(place(&values[at]), to);
        let old = std::mem::replace(&mut values[at], new.clone());
        let constant =
            |value: &str| ScalarExpr::Literal { value: Datum::Enum(value.into()), ty: sql_type };
        let (old, new) = (constant(&old), constant(&new));
        self.catalog.put_type(ty);
        for (oid, column) in self.columns_of_type(sql_type.ty) {
            self.replace_values(oid, column, &old, &new)?;
        }
        Ok(())
    }

    fn replace_values(
        &mut self,
        oid: Oid,
        column: usize,
        old: &ScalarExpr,
        new: &ScalarExpr,
    ) -> Result<(), PlanError> {
        let mut table = self.next_version(oid)?;
        let from = table.descriptor.clone();
        self.work.push(Work::Lock(from.clone()));
        let ty = from.columns[column].ty;
        if ty.ty.element().is_some() {
            return Err(PlanError::unsupported(
                "a value of an enum type cannot be renamed while arrays of it are stored",
                format!(
                    "Column \"{}\" of table \"{}\" has such arrays.",
                    from.columns[column].name, from.name
                ),
            ));
        }
        let value = ScalarExpr::Column { position: column, ty };
        let is_old = ScalarExpr::Call {
            function: "texteq(text,text)".to_owned(),
            args: vec![value.clone(), old.clone()],
            ty: TypeMod::plain(SqlType::Bool),
        };
        let mut columns = super::placement::same_columns(&from).to_vec();
        columns[column] = ScalarExpr::Case {
            branches: vec![(is_old, new.clone())],
            otherwise: Some(Box::new(value)),
            ty,
        };
        if let Some(default) = &mut table.columns[column].default
            && let (ScalarExpr::Literal { value, .. }, ScalarExpr::Literal { value: old, .. }) =
                (&default.expr, old)
            && value.is_identical(old)
        {
            default.expr = new.clone();
        }
        self.move_storage(&mut table)?;
        let to = table.descriptor.clone();
        self.work.push(Work::Convert { from, to, columns: columns.into() });
        self.catalog.put_table(table);
        Ok(())
    }

    /// Live columns of an enum type or of arrays of it: (table, position).
    fn columns_of_type(&self, ty: SqlType) -> Vec<(Oid, usize)> {
        let tables = self.catalog.tables.values();
        let columns = tables.flat_map(|table| {
            let columns = table.descriptor.live_columns();
            let of_type = columns
                .filter(|(_, column)| column.ty.ty == ty || column.ty.ty.element() == Some(ty));
            of_type.map(|(position, _)| (table.descriptor.oid, position))
        });
        columns.collect()
    }

    /// Columns that are of a user's type.
    fn columns_with(&self, ty: &UserType) -> Vec<(Oid, usize)> {
        if ty.domain().is_none() {
            return self.columns_of_type(ty.sql_type().ty);
        }
        let tables = self.catalog.tables.values();
        let columns = tables.flat_map(|table| {
            let of_domain = table.columns.iter().enumerate();
            let of_domain = of_domain.filter(|(_, extra)| extra.domain == Some(ty.oid));
            of_domain.map(|(position, _)| (table.descriptor.oid, position))
        });
        columns.collect()
    }

    pub(super) fn drop_types(&mut self, command: &Drop) -> Result<(), PlanError> {
        for name in &command.names {
            let ty = match self.user_type(name) {
                Ok(ty) => ty,
                Err(error) if command.if_exists => {
                    self.notice("00000", format!("{}, skipping", error.message));
                    continue;
                }
                Err(error) => return Err(error),
            };
            if command.kind == ObjectKind::Domain && ty.domain().is_none() {
                let message = format!("\"{}\" is not a domain", name.name);
                return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
            }
            let columns = self.columns_with(&ty);
            let described = |ddl: &Ddl<'_>, (table, column): &(Oid, usize)| {
                let name = ddl.catalog.tables[table].descriptor.columns[*column].name.clone();
                format!("column {name} of {}", ddl.describe_relation(*table))
            };
            if !columns.is_empty() && !command.cascade {
                let lines = columns.iter().map(|column| {
                    format!("{} depends on type {}", described(self, column), ty.name)
                });
                return Err(PlanError::new(
                    PlanErrorKind::DependentObjects,
                    format!("cannot drop type {} because other objects depend on it", ty.name),
                )
                .with_detail(lines.collect::<Vec<_>>().join("\n"))
                .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
            }
            for (table, column) in columns {
                let descriptor = &self.table_by_oid(table)?.descriptor;
                self.work.push(Work::Lock(descriptor.clone()));
                let name = descriptor.columns[column].name.clone();
                let what = described(self, &(table, column));
                self.notice("00000", format!("drop cascades to {what}"));
                self.drop_column(table, &name, false, true)?;
            }
            self.catalog.remove_type(ty.oid);
        }
        Ok(())
    }

    /// What is left in a schema that is dropped.
    pub(super) fn drop_types_in(
        &mut self,
        schema: &Schema,
        cascade: bool,
    ) -> Result<(), PlanError> {
        let types = self.catalog.types.values().filter(|ty| ty.schema == schema.oid);
        let names: Vec<QualifiedName> = types
            .map(|ty| QualifiedName {
                schema: Some(schema.name.clone()),
                name: ty.name.clone(),
                position: None,
            })
            .collect();
        if names.is_empty() {
            return Ok(());
        }
        if !cascade {
            let lines =
                names.iter().map(|name| format!("type {name} depends on schema {}", schema.name));
            return Err(PlanError::new(
                PlanErrorKind::DependentObjects,
                format!("cannot drop schema {} because other objects depend on it", schema.name),
            )
            .with_detail(lines.collect::<Vec<_>>().join("\n"))
            .with_hint("Use DROP ... CASCADE to drop the dependent objects too."));
        }
        let kind = ObjectKind::Type;
        let (called, if_exists) = (kind.word(), false);
        self.drop_types(&Drop { kind, called, names, if_exists, cascade })
    }

    pub(super) fn create_domain(&mut self, command: &CreateDomain) -> Result<(), PlanError> {
        let base = match &command.named_type {
            None => command.ty,
            Some(named) => match self.named_type(named)? {
                (ty, None) => ty,
                (_, Some(_)) => {
                    return Err(PlanError::unsupported(
                        "domains over domains are not supported",
                        "Repeat the conditions over the type that the other domain is over.",
                    ));
                }
            },
        };
        self.check_known(base.ty)?;
        let mut domain = Domain {
            base,
            not_null: command.not_null,
            default: None,
            checks: Vec::new(),
            collation: self.column_collation(base.ty, None, command.collation)?,
        };
        if let Some(default) = &command.default {
            domain.default = self.bind_default(&command.name.name, base, default)?;
        }
        for check in &command.checks {
            self.add_domain_check(&command.name.name, &mut domain, check)?;
        }
        self.put_new_type(&command.name, TypeDefinition::Domain(domain))
    }

    fn add_domain_check(
        &self,
        domain_name: &str,
        domain: &mut Domain,
        check: &DomainConstraint,
    ) -> Result<(), PlanError> {
        let is_taken = |name: &str| domain.checks.iter().any(|check| check.name == name);
        let name = match &check.name {
            None => choose(domain_name, None, "check", is_taken),
            Some(name) if is_taken(name) => {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateObject,
                    format!("constraint \"{name}\" for domain \"{domain_name}\" already exists"),
                ));
            }
            Some(name) => name.clone(),
        };
        let over = self.value_alone(domain.base, domain.collation)?;
        let expr = self.env.binder.check(&self.namespace(), &over, &check.expr.expr)?;
        let (oid, sql) = (self.catalog.ids.oid()?, check.expr.sql.clone());
        domain.checks.push(DomainCheck { oid, name, expr, sql });
        Ok(())
    }

    /// What conditions of a domain are over: VALUE.
    fn value_alone(&self, ty: TypeMod, collation: Option<Collation>) -> Result<Table, PlanError> {
        let schema = Schema {
            oid: Oid::INVALID,
            name: String::new(),
            owner: Oid::INVALID,
            home: cortex_shard_api::ShardId::HOME,
            database: Oid::INVALID,
        };
        let mut table = empty_table(Oid::INVALID, &schema, "domain", StorageId(0), Oid::INVALID);
        Arc::make_mut(&mut table.descriptor).columns.push(ColumnDescriptor {
            name: "value".to_owned(),
            ty,
            not_null: false,
            dropped: false,
            added_in: 1,
            missing: Datum::Null,
        });
        table.columns.push(ColumnExtra { collation, ..ColumnExtra::default() });
        Ok(table)
    }

    pub(super) fn alter_domain(&mut self, command: &AlterDomain) -> Result<(), PlanError> {
        let mut ty = UserType::clone(&*self.user_type(&command.name)?);
        let (oid, name) = (ty.oid, ty.name.clone());
        let TypeDefinition::Domain(domain) = &mut ty.definition else {
            let message = format!("\"{name}\" is not a domain");
            return Err(PlanError::new(PlanErrorKind::WrongObjectType, message));
        };
        let default_before = domain.default.as_ref().map(|default| default.sql.clone());
        match &command.change {
            DomainChange::AddCheck(check) => self.add_domain_check(&name, domain, check)?,
            DomainChange::DropCheck { name: check, if_exists } => {
                let before = domain.checks.len();
                domain.checks.retain(|other| other.name != *check);
                if domain.checks.len() == before {
                    let message =
                        format!("constraint \"{check}\" of domain \"{name}\" does not exist");
                    if !if_exists {
                        return Err(PlanError::new(PlanErrorKind::UndefinedObject, message));
                    }
                    self.notice("00000", format!("{message}, skipping"));
                }
            }
            DomainChange::SetDefault(default) => {
                domain.default = match default {
                    Some(default) => self.bind_default(&name, domain.base, default)?,
                    None => None,
                };
            }
            DomainChange::SetNotNull(not_null) => domain.not_null = *not_null,
        }
        let default = domain.default.clone();
        let columns = self.columns_with(&ty);
        self.catalog.put_type(ty);
        let mut tables: Vec<Oid> = columns.into_iter().map(|(table, _)| table).collect();
        tables.dedup();
        for table in tables {
            let mut table = self.next_version(table)?;
            self.work.push(Work::Lock(self.table_by_oid(table.descriptor.oid)?.descriptor.clone()));
            // A column without a default of its own has a copy of the domain's.
            for column in table.columns.iter_mut().filter(|column| column.domain == Some(oid)) {
                if matches!(command.change, DomainChange::SetDefault(_))
                    && column.default.as_ref().map(|it| &it.sql) == default_before.as_ref()
                {
                    column.default = default.clone().map(|it| self.own_default(it)).transpose()?;
                }
            }
            self.add_domain_checks(&mut table);
            self.verify_domain(&table, oid);
            self.catalog.put_table(table);
        }
        Ok(())
    }

    /// What a table's columns must satisfy because of their domains, in the place of what there was.
    pub(super) fn add_domain_checks(&self, table: &mut Table) {
        let mut texts = std::mem::take(&mut table.check_sql).into_iter();
        let descriptor = Arc::make_mut(&mut table.descriptor);
        let own: Vec<(CheckDescriptor, String)> = std::mem::take(&mut descriptor.checks)
            .into_iter()
            .map(|check| (check, texts.next().unwrap_or_default()))
            .filter(|(check, _)| !is_of_domain(check))
            .collect();
        (descriptor.checks, table.check_sql) = own.into_iter().unzip();
        for (position, extra) in table.columns.iter().enumerate() {
            let Some(ty) = extra.domain.and_then(|domain| self.catalog.types.get(&domain)) else {
                continue;
            };
            let Some(domain) = ty.domain() else { continue };
            let column = ScalarExpr::Column { position, ty: domain.base };
            let conditions = domain_conditions(&ty.name, domain, &column);
            for expr in conditions {
                let name = ty.name.clone();
                descriptor.checks.push(CheckDescriptor { oid: Oid::INVALID, name, expr });
                table.check_sql.push(String::new());
            }
        }
    }

    /// Rows that are there must satisfy a domain as it is now.
    fn verify_domain(&mut self, table: &Table, domain: Oid) {
        let descriptor = &table.descriptor;
        for (position, extra) in table.columns.iter().enumerate() {
            if extra.domain != Some(domain) {
                continue;
            }
            let Some(ty) = self.catalog.types.get(&domain).cloned() else { continue };
            let Some(definition) = ty.domain() else { continue };
            let column = cortex_functions::quoting::in_quotes(&descriptor.columns[position].name);
            let from = super::table::qualified(descriptor);
            if definition.not_null {
                let violation = Violation::NotNull {
                    table: descriptor.name.clone(),
                    column: descriptor.columns[position].name.clone(),
                };
                self.verify(
                    format!("SELECT 1 FROM {from} WHERE {column} IS NULL LIMIT 1"),
                    violation,
                );
            }
            for check in &definition.checks {
                let violation = Violation::Check {
                    table: descriptor.name.clone(),
                    constraint: check.name.clone(),
                };
                let sql = format!(
                    "SELECT 1 FROM (SELECT {column} AS value FROM {from}) v WHERE NOT ({}) LIMIT 1",
                    check.sql
                );
                self.verify(sql, violation);
            }
        }
    }

    fn schema_by_oid(&self, oid: Oid) -> Result<Arc<Schema>, PlanError> {
        self.catalog.schemas.get(&oid).cloned().ok_or_else(|| {
            PlanError::new(PlanErrorKind::Internal, format!("no schema with OID {oid}"))
        })
    }
}

/// Whether a check belongs to a column's domain: the domain lists it, not the table.
pub fn is_of_domain(check: &CheckDescriptor) -> bool {
    check.oid == Oid::INVALID
}

/// Calls that are true, or fail because a value is none of the domain.
fn domain_conditions(name: &str, domain: &Domain, value: &ScalarExpr) -> Vec<ScalarExpr> {
    let boolean = TypeMod::plain(SqlType::Bool);
    let text = |text: &str| ScalarExpr::literal(Datum::Text(text.into()), SqlType::Text);
    let mut conditions = Vec::new();
    if domain.not_null {
        let is_there = ScalarExpr::Not(Box::new(ScalarExpr::IsNull(Box::new(value.clone()))));
        conditions.push(ScalarExpr::Call {
            function: "domain_not_null(bool,text)".to_owned(),
            args: vec![is_there, text(name)],
            ty: boolean,
        });
    }
    for check in &domain.checks {
        let holds = replace_columns(&check.expr, &|_| value.clone());
        conditions.push(ScalarExpr::Call {
            function: "domain_check(bool,text,text)".to_owned(),
            args: vec![holds, text(name), text(&check.name)],
            ty: boolean,
        });
    }
    conditions
}

fn enum_values(ty: &mut UserType) -> Result<&mut Vec<String>, PlanError> {
    match &mut ty.definition {
        TypeDefinition::Enum(values) => Ok(values),
        TypeDefinition::Domain(_) => Err(PlanError::new(
            PlanErrorKind::WrongObjectType,
            format!("\"{}\" is not an enum", ty.name),
        )),
    }
}

fn position_of(values: &[String], wanted: &str) -> Result<usize, PlanError> {
    values.iter().position(|value| label(value) == wanted).ok_or_else(|| {
        let message = format!("\"{wanted}\" is not an existing enum label");
        PlanError::new(PlanErrorKind::InvalidParameterValue, message)
    })
}

/// 42602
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
