//! Builds the definition of a new or altered table, and validates its columns, keys and types.

use std::sync::Arc;

use cortex_functions::{
    collation::{Collation, KNOWN_SINCE},
    quoting::in_quotes,
    scalar::evaluate,
};
use cortex_query_planner::{
    PlanError, PlanErrorKind,
    bind::collation::{Collated, not_collatable},
    catalog::{Catalog, ColumnDefault, ColumnExtra, Identity, Table},
};
use cortex_shard_api::{
    Datum, Oid, ScalarExpr, SqlType, TypeMod,
    descriptor::{
        ColumnDescriptor, IndexColumn, IndexDescriptor, IndexMethod, IndexState, TableDescriptor,
    },
    version::is_spoken_by_all,
};
use cortex_sql_parser::{
    ddl::{ColumnDefinition, QualifiedName, SourceExpr},
    parse_fragment,
};
use sqlparser::ast::Expr;

use super::{Ddl, generated::refuse_other_values, undefined_column};

/// Maximum number of columns of a table, including dropped ones, because attribute numbers are
/// small.
pub const COLUMNS_MAX: usize = 1600;

/// Maximum number of columns of a key or an index.
pub const KEY_COLUMNS_MAX: usize = 32;

/// Names that every table of PostgreSQL has already.
pub(crate) const SYSTEM_COLUMNS: &[&str] =
    &["tableoid", "cmax", "xmax", "cmin", "xmin", "ctid", "cortex_key", "cortex_version"];

impl Ddl<'_> {
    /// Appends a column without its constraints; makes its sequence. `missing` is for rows that exist already.
    pub(crate) fn append_column(
        &mut self,
        table: &mut Table,
        column: &ColumnDefinition,
    ) -> Result<usize, PlanError> {
        self.check_new_column(table, column)?;
        refuse_other_values(column, &table.descriptor.name)?;
        let position = table.descriptor.columns.len();
        let version = table.descriptor.version;
        let mut not_null = column.not_null == Some(true) || column.serial;
        if (column.serial || column.identity.is_some()) && column.not_null == Some(false) {
            return Err(PlanError::new(
                PlanErrorKind::Syntax,
                format!(
                    "conflicting NULL/NOT NULL declarations for column \"{}\" of table \"{}\"",
                    column.name, table.descriptor.name
                ),
            )
            .at(column.position));
        }
        not_null |= column.identity.is_some();
        Arc::make_mut(&mut table.descriptor).columns.push(ColumnDescriptor {
            name: column.name.clone(),
            ty: column.ty,
            not_null,
            dropped: false,
            added_in: version,
            missing: Datum::Null,
        });
        let mut extra = ColumnExtra::default();
        if column.serial {
            if column.default.is_some() || column.identity.is_some() {
                return Err(multiple_defaults(column, &table.descriptor.name));
            }
            let default = self.serial_default(table, position, column.ty)?;
            extra.default = Some(default);
        } else if let Some((identity, options)) = &column.identity {
            if column.default.is_some() {
                return Err(PlanError::new(
                    PlanErrorKind::Syntax,
                    format!(
                        "both default and identity specified for column \"{}\" of table \"{}\"",
                        column.name, table.descriptor.name
                    ),
                )
                .at(column.position));
            }
            check_identity_type(column.ty, column.domain)?;
            extra = self.identity_extra(table, position, *identity, options)?;
        }
        extra.domain = column.domain;
        let collation =
            self.written_collation(column.collation, column.named_collation.as_ref())?;
        let collation = self.column_collation(column.ty.ty, column.domain, collation);
        extra.collation = collation.map_err(|error| error.at(column.position))?;
        if extra.identity.is_none() && !column.serial && column.generated.is_none() {
            self.set_column_default(&mut extra, &column.name, column.ty, column.default.as_ref())?;
        }
        table.columns.push(extra);
        if column.is_virtual {
            self.notice("00000", format!("virtual column \"{}\" is stored", column.name));
        }
        for (name, value) in &column.hints {
            self.set_hint(table, position, name, Some(value));
        }
        Ok(position)
    }

    /// Gives a column this default, or else the default of its domain.
    pub(crate) fn set_column_default(
        &self,
        extra: &mut ColumnExtra,
        column: &str,
        ty: TypeMod,
        default: Option<&SourceExpr>,
    ) -> Result<(), PlanError> {
        let Some(default) = default else { return self.inherit_default(extra) };
        extra.default = self.bind_default(column, ty, default)?;
        extra.inherits_default = extra.domain.map(|_| false);
        // The column checks its domain, so `'1'::domain` is stored and printed as the constant.
        if let Expr::Cast { expr: written, .. } = &default.expr
            && matches!(**written, Expr::Value(_))
            && let Some(bound) = extra.default.as_mut().filter(|_| extra.domain.is_some())
            && let ScalarExpr::Case { branches, otherwise: None, .. } = &bound.expr
            && let [(checks, constant)] = &branches[..]
            && matches!(evaluate(checks, &[], &[], self.env.eval), Ok(Datum::Bool(true)))
        {
            bound.expr = constant.clone();
        }
        if extra.default.is_none() && extra.domain.is_some() {
            // DEFAULT NULL overrides the default of the domain.
            let expr = ScalarExpr::Literal { value: Datum::Null, ty };
            let (oid, sql) = (self.catalog.ids.oid()?, default.sql.clone());
            extra.default = Some(ColumnDefault { oid, expr, sql });
        }
        Ok(())
    }

    /// True if every process can store collations in the catalog. Otherwise COLLATE "C" is accepted
    /// but not stored, which changes no order.
    pub(crate) fn keeps_collations(&self) -> bool {
        self.env.version >= KNOWN_SINCE
    }

    /// Returns a column's declared collation: that of COLLATE, or else of its domain. Fails with
    /// 42804 for a non-collatable type.
    pub(crate) fn column_collation(
        &self,
        ty: SqlType,
        domain: Option<Oid>,
        given: Option<Collation>,
    ) -> Result<Option<Collation>, PlanError> {
        let Some(given) = given else {
            let domain = domain.and_then(|domain| self.catalog.type_by_oid(domain));
            return Ok(domain.and_then(|ty| ty.domain()?.collation));
        };
        match Collated::of_type(ty) {
            Collated::Not => Err(not_collatable(ty)),
            _ => Ok(Collated::Implicit(given).declared(ty).filter(|_| self.keeps_collations())),
        }
    }

    /// Copies another object's default for use by a column.
    pub(crate) fn own_default(&self, default: ColumnDefault) -> Result<ColumnDefault, PlanError> {
        Ok(ColumnDefault { oid: self.catalog.ids.oid()?, ..default })
    }

    fn check_new_column(&self, table: &Table, column: &ColumnDefinition) -> Result<(), PlanError> {
        if table.descriptor.column(&column.name).is_some() {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateColumn,
                format!(
                    "column \"{}\" of relation \"{}\" already exists",
                    column.name, table.descriptor.name
                ),
            )
            .at(column.position));
        }
        if SYSTEM_COLUMNS.contains(&column.name.as_str()) {
            return Err(PlanError::new(
                PlanErrorKind::DuplicateColumn,
                format!("column name \"{}\" conflicts with a system column name", column.name),
            )
            .at(column.position));
        }
        if table.descriptor.columns.len() >= COLUMNS_MAX {
            return Err(PlanError::new(
                PlanErrorKind::TooManyColumns,
                format!("tables can have at most {COLUMNS_MAX} columns"),
            ));
        }
        let ty = column.ty.ty;
        if matches!(ty, SqlType::Unknown | SqlType::Void | SqlType::Record)
            && cortex_shard_api::value::row_type::RowTypeId::of(column.ty).is_none()
        {
            return Err(PlanError::new(
                PlanErrorKind::InvalidTableDefinition,
                format!("column \"{}\" has pseudo-type {}", column.name, ty.sql_name()),
            )
            .at(column.position));
        }
        self.check_known(ty)
    }

    /// Rejects types that a process of the cluster cannot read.
    pub(crate) fn check_known(&self, ty: SqlType) -> Result<(), PlanError> {
        if ty.since() <= self.env.version {
            return Ok(());
        }
        Err(PlanError::unsupported(
            format!(
                "cannot create a column of type {} while a process runs an earlier release",
                ty.sql_name()
            ),
            "Upgrade all processes first: cortex.nodes lists them.",
        ))
    }

    /// A bound default; `DEFAULT NULL` is none.
    pub(crate) fn bind_default(
        &self,
        column: &str,
        ty: TypeMod,
        default: &SourceExpr,
    ) -> Result<Option<ColumnDefault>, PlanError> {
        let mut expr = self.env.binder.default(&self.namespace(), column, ty, &default.expr)?;
        self.resolve_relations(&mut expr)?;
        // PostgreSQL keeps DEFAULT NULL where it needs a cast to the length of the column.
        let has_length = ty.typmod >= 0
            && !matches!(ty.ty.element().unwrap_or(ty.ty), SqlType::Record | SqlType::Interval);
        if !has_length && matches!(&expr, ScalarExpr::Literal { value: Datum::Null, .. }) {
            return Ok(None);
        }
        Ok(Some(ColumnDefault { oid: self.catalog.ids.oid()?, expr, sql: default.sql.clone() }))
    }

    /// Resolves the name in `nextval('s')` to the relation, so that the reference survives a
    /// rename.
    fn resolve_relations(&self, expr: &mut ScalarExpr) -> Result<(), PlanError> {
        let args: &mut [ScalarExpr] = match expr {
            ScalarExpr::Call { args, .. } => args,
            ScalarExpr::Cast { arg, .. } => std::slice::from_mut(&mut **arg),
            _ => return Ok(()),
        };
        for arg in args {
            let name = match &*arg {
                ScalarExpr::Cast { arg, to, .. } if to.ty == SqlType::Regclass => literal_text(arg),
                ScalarExpr::Call { args, ty, .. } if ty.ty == SqlType::Regclass => {
                    args.first().and_then(literal_text)
                }
                _ => None,
            };
            match name {
                Some(name) => {
                    let name = relation_name(&self.catalog, &name)?;
                    let oid =
                        self.lookup(&name)?.ok_or_else(|| super::undefined_relation(&name))?;
                    *arg = ScalarExpr::literal(Datum::Oid(oid.0), SqlType::Regclass);
                }
                None => self.resolve_relations(arg)?,
            }
        }
        Ok(())
    }

    pub(crate) fn identity_extra(
        &mut self,
        table: &Table,
        position: usize,
        identity: Identity,
        options: &cortex_sql_parser::ddl::SequenceOptions,
    ) -> Result<ColumnExtra, PlanError> {
        let default = self.sequence_default(table, position, options)?;
        Ok(ColumnExtra {
            default: Some(default),
            identity: Some(identity),
            ..ColumnExtra::default()
        })
    }

    fn serial_default(
        &mut self,
        table: &Table,
        position: usize,
        ty: TypeMod,
    ) -> Result<ColumnDefault, PlanError> {
        let options =
            cortex_sql_parser::ddl::SequenceOptions { ty: Some(ty.ty), ..Default::default() };
        self.sequence_default(table, position, &options)
    }

    /// Positions of named columns, with PostgreSQL's errors for keys.
    pub(crate) fn key_columns(
        &self,
        table: &Table,
        names: &[String],
        what: &str,
    ) -> Result<Vec<usize>, PlanError> {
        let mut positions = Vec::with_capacity(names.len());
        for name in names {
            let position = table.descriptor.column(name).ok_or_else(|| {
                PlanError::new(
                    PlanErrorKind::UndefinedColumn,
                    format!("column \"{name}\" named in key does not exist"),
                )
            })?;
            if positions.contains(&position) {
                return Err(PlanError::new(
                    PlanErrorKind::DuplicateColumn,
                    format!("column \"{name}\" appears twice in {what} constraint"),
                ));
            }
            check_ordered(table.descriptor.columns[position].ty.ty)?;
            positions.push(position);
        }
        check_key_length(positions.len())?;
        Ok(positions)
    }

    /// A new index's descriptor on fresh storage.
    pub(crate) fn new_index(
        &self,
        name: String,
        unique: bool,
        constraint: bool,
        columns: Vec<IndexColumn>,
    ) -> Result<IndexDescriptor, PlanError> {
        Ok(IndexDescriptor {
            oid: self.catalog.ids.oid()?,
            name,
            storage: self.catalog.ids.storage()?,
            unique,
            constraint,
            columns,
            expressions: Vec::new(),
            predicate: None,
            state: IndexState::Public,
            method: IndexMethod::Ordered,
            nulls_not_distinct: false,
            omits_slot: is_spoken_by_all(IndexDescriptor::OMITS_SLOT_SINCE),
            included: Vec::new(),
            excludes: Vec::new(),
        })
    }

    /// The same table on fresh storage, indexes too: for rewrites and TRUNCATE.
    pub(crate) fn move_storage(&self, table: &mut Table) -> Result<(), PlanError> {
        self.choose_row_keys(table)?;
        table.move_storage(&self.catalog.ids)
    }
}

/// Fails with 22023 unless an identity column can have this type.
pub(crate) fn check_identity_type(ty: TypeMod, domain: Option<Oid>) -> Result<(), PlanError> {
    if ty.ty.is_integer() && domain.is_none() {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::InvalidParameterValue,
        "identity column type must be smallint, integer, or bigint",
    ))
}

fn literal_text(expr: &ScalarExpr) -> Option<String> {
    match expr {
        ScalarExpr::Literal { value: Datum::Text(text), .. } => Some(text.to_string()),
        ScalarExpr::Cast { arg, .. } => literal_text(arg),
        _ => None,
    }
}

/// A relation's name inside a string.
fn relation_name(catalog: &Catalog, text: &str) -> Result<QualifiedName, PlanError> {
    let invalid = || PlanError::new(PlanErrorKind::InvalidParameterValue, "invalid name syntax");
    let parsed =
        parse_fragment(text, |cursor| Ok((cursor.qualified_name()?, cursor.database_names.pop())));
    let (mut name, database) = parsed.map_err(|_| invalid())?;
    catalog.check_database_names(&database)?;
    name.position = None;
    Ok(name)
}

/// Position of a live column; 42703 otherwise.
pub(crate) fn column_position(table: &Table, name: &str) -> Result<usize, PlanError> {
    table.descriptor.column(name).ok_or_else(|| undefined_column(name, &table.descriptor.name))
}

/// An ascending index column with NULLs last.
pub(crate) fn ascending(column: usize) -> IndexColumn {
    IndexColumn { column: Some(column), descending: false, nulls_first: false }
}

/// Fails with 42704 for types without an order.
pub(crate) fn check_ordered(ty: SqlType) -> Result<(), PlanError> {
    let scalar = ty.element().unwrap_or(ty);
    if scalar == SqlType::Record {
        return Err(PlanError::unsupported(
            "a composite value cannot be a key",
            "Use an expression index over its fields.",
        ));
    }
    if scalar.is_comparable() && scalar != SqlType::Jsonpath {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::UndefinedObject,
        format!(
            "data type {} has no default operator class for access method \"btree\"",
            ty.sql_name()
        ),
    )
    .with_hint(
        "You must specify an operator class for the index or define a default operator class for the data type.",
    ))
}

pub(crate) fn check_key_length(columns: usize) -> Result<(), PlanError> {
    if columns <= KEY_COLUMNS_MAX {
        return Ok(());
    }
    Err(PlanError::new(
        PlanErrorKind::TooManyColumns,
        format!("cannot use more than {KEY_COLUMNS_MAX} columns in an index"),
    ))
}

fn multiple_defaults(column: &ColumnDefinition, table: &str) -> PlanError {
    PlanError::new(
        PlanErrorKind::Syntax,
        format!(
            "multiple default values specified for column \"{}\" of table \"{table}\"",
            column.name
        ),
    )
    .at(column.position)
}

/// Returns the FROM item that reads a table without its partitions and children.
pub(crate) fn only(descriptor: &TableDescriptor) -> String {
    format!("ONLY {}", qualified(descriptor))
}

/// The table's name as SQL text.
pub(crate) fn qualified(descriptor: &TableDescriptor) -> String {
    format!("{}.{}", in_quotes(&descriptor.schema), in_quotes(&descriptor.name))
}
