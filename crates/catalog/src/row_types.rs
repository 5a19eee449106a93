//! Composite types, and the row types of tables and views.

use cortex_errors::PlanError;
use cortex_shard_api::{
    Oid, SqlType, TypeMod,
    types::SCALARS,
    value::row_type::{FIRST_RELATION_TYPE, RowField, RowTypeId, RowTypes},
};
use serde::{Deserialize, Serialize};

use crate::{Catalog, Namespace, Relation, TypeDefinition, UserType};

#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Composite {
    /// The type's OID in `pg_class`.
    pub relation: Oid,
    pub attributes: Vec<Attribute>,
}

#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Attribute {
    pub name: String,
    pub ty: TypeMod,
    pub domain: Option<Oid>,
    /// A dropped attribute keeps its number, but values have no field for it.
    pub is_dropped: bool,
}

impl Composite {
    pub fn live(&self) -> impl Iterator<Item = (usize, &Attribute)> {
        self.attributes.iter().enumerate().filter(|it| !it.1.is_dropped)
    }
}

impl UserType {
    pub fn composite(&self) -> Option<&Composite> {
        match &self.definition {
            TypeDefinition::Composite(composite) => Some(composite),
            _ => None,
        }
    }
}

impl RowTypes for Catalog {
    fn row_fields(&self, id: RowTypeId) -> Option<Vec<RowField>> {
        let field = |name: &String, ty, domain| RowField { name: name.clone(), ty, domain };
        Some(match id {
            RowTypeId::Composite(oid) => self
                .types
                .get(&oid)?
                .composite()?
                .live()
                .map(|(_, it)| field(&it.name, it.ty, it.domain))
                .collect(),
            RowTypeId::Relation(oid) => match self.tables.get(&oid) {
                Some(table) => table
                    .descriptor
                    .live_columns()
                    .map(|(at, it)| {
                        field(&it.name, it.ty, table.columns.get(at).and_then(|it| it.domain))
                    })
                    .collect(),
                None => self
                    .views
                    .get(&oid)?
                    .columns
                    .iter()
                    .map(|(name, ty)| field(name, *ty, None))
                    .collect(),
            },
        })
    }
}

impl Catalog {
    /// Returns true if a field of a named row type has a domain, at any depth.
    pub fn has_field_domains(&self, ty: TypeMod) -> bool {
        let fields = RowTypeId::of(ty).and_then(|id| self.row_fields(id));
        fields.iter().flatten().any(|it| it.domain.is_some() || self.has_field_domains(it.ty))
    }

    /// Returns the declared collation of a field of a named row type.
    pub fn field_collation(
        &self,
        ty: TypeMod,
        index: usize,
    ) -> Option<cortex_shard_api::collation::Collation> {
        let oid = RowTypeId::of(ty)?.owner();
        if let Some(table) = self.tables.get(&oid) {
            return table.columns.get(table.descriptor.live_columns().nth(index)?.0)?.collation;
        }
        if let Some(view) = self.views.get(&oid) {
            return *view.collations.get(index)?;
        }
        let (_, attribute) = self.types.get(&oid)?.composite()?.live().nth(index)?;
        self.domain_levels(attribute.domain?).last()?.domain.collation
    }

    /// Returns the domain of a result column that comes from this table and attribute number.
    pub fn source_domain(&self, source: (u32, i16)) -> Option<Oid> {
        self.source_column(source)?.domain
    }

    /// Returns the column with this table and attribute number.
    pub fn source_column(&self, (table, number): (u32, i16)) -> Option<&crate::ColumnExtra> {
        self.tables.get(&Oid(table))?.columns.get(usize::try_from(number - 1).ok()?)
    }

    /// Returns the schema and the name of a named row type, or of the elements of an array.
    pub fn row_type_name(&self, ty: TypeMod) -> Option<(Oid, &str)> {
        let object = self.securable(RowTypeId::of(ty)?.owner())?;
        Some((object.schema?, object.name))
    }

    /// Returns the named row type, or the array of one, that clients know by this OID.
    pub fn row_type_by_oid(&self, oid: u32) -> Option<TypeMod> {
        let id = match oid.checked_sub(FIRST_RELATION_TYPE) {
            Some(number) => RowTypeId::Relation(Oid(number / 2)),
            None => RowTypeId::Composite(Oid(oid & !1)),
        };
        self.row_fields(id).map(|_| with_array(id.value_type(), oid % 2 == 1))
    }
}

fn with_array(ty: TypeMod, is_array: bool) -> TypeMod {
    if is_array { TypeMod { ty: SqlType::Array(&SqlType::Record), ..ty } } else { ty }
}

impl Namespace {
    /// Resolves the name of a user's type, of a relation's row type, or else of a type that
    /// `SqlType::yields_to_users`. Also returns the domain.
    pub fn declared_type(
        &self,
        schema: Option<&str>,
        name: &str,
        is_array: bool,
    ) -> Result<Option<(TypeMod, Option<Oid>)>, PlanError> {
        if let Some(found) = self.user_type(schema, name) {
            return found.declared(is_array).map(Some);
        }
        let oid = match self.relation(schema, name) {
            Some(Relation::Table(table)) => table.descriptor.oid,
            Some(Relation::View(view)) => view.oid,
            _ => {
                let is_public = schema.is_none_or(|it| it == "public");
                let is_named = |it: &&SqlType| it.yields_to_users() && it.catalog_name() == name;
                let found = SCALARS.iter().find(is_named).filter(|_| is_public);
                let found = found.and_then(|it| if is_array { it.array() } else { Some(*it) });
                return Ok(found.map(|it| (TypeMod::plain(it), None)));
            }
        };
        Ok(Some((with_array(RowTypeId::Relation(oid).value_type(), is_array), None)))
    }
}
