//! User-defined types: enum types, range types and domains.

use std::sync::Arc;

use cortex_errors::PlanError;
use cortex_shard_api::{
    Oid, ScalarExpr, SqlType, TypeMod,
    collation::Collation,
    value::{
        EnumType,
        enumerated::{EnumTypes, EnumValues},
    },
};
use serde::{Deserialize, Serialize};

use super::{Catalog, ColumnDefault, Namespace, require_upgrade};
use crate::security::Grants;

/// A user-defined type. Its array type has the next OID.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct UserType {
    pub oid: Oid,
    pub schema: Oid,
    pub owner: Oid,
    pub name: String,
    pub definition: TypeDefinition,
    /// `pg_enum.enumsortorder` of each value. Empty while the values are numbered from 1.
    #[serde(default)]
    pub sort_orders: Vec<f32>,
    #[serde(default, skip_serializing_if = "Grants::is_default")]
    pub grants: Grants,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub enum TypeDefinition {
    /// Its values in order, as they are stored (`cortex_shard_api::value::enumerated`).
    Enum(Vec<String>),
    Domain(Domain),
    Composite(crate::row_types::Composite),
    /// A range type or its multirange type. The OID tells which, and contains the subtype.
    #[doc(hidden)]
    Range {
        constructors: Vec<Oid>,
    },
}

/// A base type with constraints. Its values are values of the base type.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Domain {
    pub base: TypeMod,
    pub not_null: bool,
    pub default: Option<ColumnDefault>,
    pub checks: Vec<DomainCheck>,
    /// The collation, if it differs from the base type's.
    #[serde(default)]
    pub collation: Option<Collation>,
    /// The domain, or array of a domain, that this domain is defined over. `base` is its base type.
    #[serde(default)]
    pub over: Option<Oid>,
}

/// One of the domains whose constraints apply to the values of a type.
#[derive(Clone, Copy, Debug)]
pub struct DomainLevel<'a> {
    pub oid: Oid,
    pub domain: &'a Domain,
    /// The name in error messages: of the outermost domain that the value or element has.
    pub reported_as: &'a str,
    /// Whether the constraints apply to each element of the value.
    pub of_elements: bool,
}

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct DomainCheck {
    pub oid: Oid,
    pub name: String,
    /// The condition, bound to a row whose only column is the value.
    pub expr: ScalarExpr,
    /// The source text, with VALUE.
    pub sql: String,
    /// NOT VALID: values stored before the constraint was added may violate it.
    #[serde(default)]
    pub not_valid: bool,
}

impl UserType {
    /// Returns the OID of the array type of a user's type. An array type is its own.
    #[doc(hidden)]
    pub fn array_oid(oid: Oid) -> Oid {
        Oid(oid.0 | 1)
    }

    /// Returns the OID of a user's type, given that of the type or of its array type.
    #[doc(hidden)]
    pub fn element_oid(oid: Oid) -> Oid {
        Oid(oid.0 & !1)
    }

    /// Returns `pg_enum.enumsortorder` of the value at a position.
    pub fn sort_order(&self, position: usize) -> f32 {
        self.sort_orders.get(position).copied().unwrap_or(position as f32 + 1.0)
    }

    /// Returns the SQL type of columns and expressions of this type.
    pub fn sql_type(&self) -> TypeMod {
        match &self.definition {
            TypeDefinition::Enum(_) => {
                TypeMod::plain(SqlType::Enum(EnumType::named(self.oid.0, &self.name)))
            }
            TypeDefinition::Range { .. } => {
                TypeMod::plain(*EnumType::named(self.oid.0, &self.name).sql_type())
            }
            TypeDefinition::Domain(domain) => domain.base,
            TypeDefinition::Composite(_) => {
                cortex_shard_api::value::row_type::RowTypeId::Composite(self.oid).value_type()
            }
        }
    }

    /// Returns the type of the values and, for a domain or an array of one, its OID.
    pub fn declared(&self, is_array: bool) -> Result<(TypeMod, Option<Oid>), PlanError> {
        let ty = self.sql_type();
        let domain = self.domain().map(|_| Oid(self.oid.0 + u32::from(is_array)));
        if !is_array {
            return Ok((ty, domain));
        }
        if domain.is_some() {
            require_upgrade("an array of a domain")?;
        }
        let array = ty.ty.array().filter(|_| ty.ty.element().is_none()).ok_or_else(|| {
            PlanError::unsupported(
                format!("arrays of type {} are not supported", self.name),
                "Use a multidimensional array of the element type.",
            )
        })?;
        Ok((TypeMod { ty: array, typmod: ty.typmod }, domain))
    }

    pub fn domain(&self) -> Option<&Domain> {
        match &self.definition {
            TypeDefinition::Domain(domain) => Some(domain),
            TypeDefinition::Enum(_)
            | TypeDefinition::Composite(_)
            | TypeDefinition::Range { .. } => None,
        }
    }

    /// Returns the functions that were created with a range type.
    #[doc(hidden)]
    pub fn constructors(&self) -> &[Oid] {
        match &self.definition {
            TypeDefinition::Range { constructors } => constructors,
            _ => &[],
        }
    }
}

impl Catalog {
    pub fn put_type(&mut self, ty: UserType) {
        let is_renamed = self.types.get(&ty.oid).is_some_and(|old| old.name != ty.name);
        self.types.insert(ty.oid, Arc::new(ty));
        if is_renamed { self.know_types() } else { self.know_enums() }
    }

    pub fn remove_type(&mut self, oid: Oid) {
        let removed = self.types.remove(&oid);
        let checks =
            removed.as_ref().and_then(|ty| ty.domain()).map_or(&[][..], |it| &it.checks[..]);
        checks.iter().map(|it| it.oid).chain([oid]).for_each(|it| self.remove_comments(it));
        self.know_enums();
    }

    pub fn type_by_name(&self, schema: Oid, name: &str) -> Option<&Arc<UserType>> {
        self.types.values().find(|ty| ty.schema == schema && ty.name == name)
    }

    /// Returns the type with this OID, or the element type if the OID is that of an array type.
    pub fn type_by_oid(&self, oid: Oid) -> Option<&Arc<UserType>> {
        self.types.get(&UserType::element_oid(oid))
    }

    /// Returns the domains that constrain a domain or an array of a domain, innermost first.
    pub fn domain_levels(&self, oid: Oid) -> Vec<DomainLevel<'_>> {
        let mut levels: Vec<DomainLevel<'_>> = Vec::new();
        let mut next = Some(oid);
        while let Some(oid) = next
            && let Some(ty) = self.type_by_oid(oid)
            && let Some(domain) = ty.domain()
        {
            let (reported_as, of_elements) = match levels.last() {
                Some(outer) if oid == ty.oid => (outer.reported_as, outer.of_elements),
                _ => (ty.name.as_str(), oid != ty.oid),
            };
            levels.push(DomainLevel { oid: ty.oid, domain, reported_as, of_elements });
            next = domain.over;
        }
        levels.reverse();
        levels
    }

    /// Resolves a type OID from a client to a built-in or user-defined type.
    pub fn sql_type(&self, oid: u32) -> Option<SqlType> {
        let users = || {
            let found = self.type_by_oid(Oid(oid))?;
            let ty = found.sql_type().ty;
            if found.oid.0 == oid { Some(ty) } else { ty.array() }
        };
        SqlType::from_oid(oid).or_else(users)
    }

    /// Rebuilds the enum labels from `types`.
    pub(super) fn know_enums(&mut self) {
        let enums = self.types.values().filter_map(|ty| match &ty.definition {
            TypeDefinition::Enum(values) => {
                let values = EnumValues {
                    name: ty.name.clone(),
                    values: values.clone(),
                    uncommitted: Vec::new(),
                };
                Some((ty.oid.0, values))
            }
            TypeDefinition::Domain(_)
            | TypeDefinition::Composite(_)
            | TypeDefinition::Range { .. } => None,
        });
        self.enums = EnumTypes::new(enums.collect());
    }

    /// Like `know_enums`, and also updates the type names that columns show.
    pub(super) fn know_types(&mut self) {
        self.know_enums();
        let types = &self.types;
        let named = |ty: SqlType| {
            let known = ty.element().unwrap_or(ty);
            let current =
                types.get(&known.user_oid()?).filter(|ty| ty.name != known.catalog_name())?;
            let current = current.sql_type().ty;
            if ty.element().is_some() { current.array() } else { Some(current) }
        };
        self.tables.change_each(|table| {
            let columns = &table.descriptor.columns;
            if columns.iter().all(|column| named(column.ty.ty).is_none()) {
                return;
            }
            let descriptor = Arc::make_mut(&mut Arc::make_mut(table).descriptor);
            for column in &mut descriptor.columns {
                column.ty.ty = named(column.ty.ty).unwrap_or(column.ty.ty);
            }
        });
    }
}

impl Namespace {
    /// A user's type by name, through the search path unless a schema is given.
    pub fn user_type(&self, schema: Option<&str>, name: &str) -> Option<Arc<UserType>> {
        let path = self.search_path.iter().map(String::as_str);
        let schemas: Vec<&str> = schema.map_or_else(|| path.collect(), |schema| vec![schema]);
        schemas.into_iter().find_map(|schema| {
            let schema = self.catalog.schema_by_name(schema)?;
            self.catalog.type_by_name(schema.oid, name).cloned()
        })
    }
}
