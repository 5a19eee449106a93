//! Implements `acldefault`, which returns the default privileges of an object type.

use cortex_planner::catalog::deparse;
use cortex_shard_api::{Datum, SqlType, ValueError, ValueErrorKind, value::ArrayValue};

use super::{Call, Result};

/// Object type letters, with the privileges of PUBLIC and of the owner.
const DEFAULTS: [(&str, &str, &str); 13] = [
    ("c", "", ""),
    ("r", "", "arwdDxt"),
    ("s", "", "rwU"),
    ("d", "Tc", "CTc"),
    ("f", "X", "X"),
    ("l", "U", "U"),
    ("L", "", "rw"),
    ("n", "", "UC"),
    ("p", "", "sA"),
    ("t", "", "C"),
    ("F", "", "U"),
    ("S", "", "U"),
    ("T", "U", "U"),
];

impl Call<'_> {
    /// `acldefault(kind, owner)`
    pub(super) fn default_rights(&self) -> Result<Datum> {
        let kind = self.text(0).unwrap_or_default();
        let Some((_, everybody, owner)) = DEFAULTS.iter().find(|(letter, ..)| *letter == kind)
        else {
            return Err(ValueError::new(
                ValueErrorKind::Internal,
                format!("unrecognized objtype abbreviation: {kind}"),
            ));
        };
        let oid = self.oid(1).unwrap_or_default();
        let catalog = self.session.catalog();
        let name = catalog.role(oid);
        let name = name.map_or_else(|| oid.to_string(), |role| deparse::quote(&role.name));
        let items = [("", *everybody), (&*name, *owner)].into_iter();
        let items = items.filter(|(_, rights)| !rights.is_empty());
        let item = |(grantee, rights)| Datum::Text(format!("{grantee}={rights}/{name}").into());
        Ok(Datum::Array(Box::new(ArrayValue::flat(SqlType::Aclitem, items.map(item).collect()))))
    }
}
