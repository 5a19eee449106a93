//! The domain of a value, which its base type does not show.

use cortex_shard_api::{Oid, value::row_type::RowTypeId};
use serde::{Deserialize, Serialize};

use self::ValueDomain::{Base, Of, Unknown};
use super::{Catalog, UserType};

/// The domain that PostgreSQL would give a value.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[doc(hidden)]
pub enum ValueDomain {
    /// The value has its base type.
    Base,
    /// A domain, or an array of one (`UserType::array_oid`).
    Of(Oid),
    /// The source of the value records only base types. A call that depends on the domain then
    /// fails or warns, so a missing rule causes no silent wrong call.
    #[default]
    Unknown,
}

impl From<Option<Oid>> for ValueDomain {
    fn from(declared: Option<Oid>) -> ValueDomain {
        declared.map_or(Base, Of)
    }
}

impl ValueDomain {
    pub fn oid(self) -> Option<Oid> {
        if let Of(oid) = self { Some(oid) } else { None }
    }

    /// Returns the domain of an array of such values. An array of arrays has the type of its parts.
    pub fn array(self, is_array: bool) -> ValueDomain {
        match self {
            // A domain over an array has no array type here.
            Of(oid) if is_array && oid == UserType::element_oid(oid) => Unknown,
            Of(oid) => Of(UserType::array_oid(oid)),
            other => other,
        }
    }

    /// Returns the domain that all values have, or else the base type.
    pub fn common(domains: impl IntoIterator<Item = ValueDomain>) -> ValueDomain {
        let domains = Vec::from_iter(domains);
        let mut known = domains.iter().copied().filter(|it| *it != Unknown);
        match known.next() {
            Some(first) if first == Base || known.any(|it| it != first) => Base,
            Some(first) if !domains.contains(&Unknown) => first,
            _ => Unknown,
        }
    }
}

impl Catalog {
    /// Returns the domain of a field of a named row type.
    #[doc(hidden)]
    pub fn field_domain(&self, row: RowTypeId, index: usize) -> Option<ValueDomain> {
        if self.types.is_empty() {
            return Some(Base);
        }
        let declared = match row {
            RowTypeId::Composite(oid) => {
                self.types.get(&oid)?.composite()?.live().nth(index)?.1.domain
            }
            RowTypeId::Relation(oid) => {
                let Some(table) = self.tables.get(&oid) else {
                    return self.view_domain(oid, index);
                };
                let (at, _) = table.descriptor.live_columns().nth(index)?;
                table.columns.get(at).and_then(|it| it.domain)
            }
        };
        Some(declared.into())
    }

    /// Returns the domain of a view's column, or `None` if the relation is no view.
    #[doc(hidden)]
    pub fn view_domain(&self, relation: Oid, position: usize) -> Option<ValueDomain> {
        Some(match self.views.get(&relation)?.domains.get(position).copied().unwrap_or_default() {
            // The domain can be dropped once a view below this one has been replaced.
            Of(oid) if self.type_by_oid(oid).is_none() => Base,
            _ if self.types.is_empty() => Base,
            recorded => recorded,
        })
    }
}
