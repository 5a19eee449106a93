//! Implements `has_*_privilege`, `pg_has_role`, `makeaclitem` and `row_security_active`.

use cortex_planner::catalog::{
    Catalog,
    edit::EVERYBODY,
    security::{AclItem, Authority, Privileges, SecurableKind},
};
use cortex_shard_api::{Datum, Oid, ValueError, ValueErrorKind};

use super::{
    Call, Result,
    names::{relation_by_name, split_name},
};
use crate::{
    administration,
    relations::{facts, privileges::acl_item},
};

/// One item of a list such as `'SELECT, UPDATE WITH GRANT OPTION'`: its name in upper case, and
/// whether it asks for the option.
type Asked = (String, bool);

fn asked(list: &str) -> impl Iterator<Item = Asked> {
    list.split(',').map(|item| {
        let item = item.trim().to_uppercase();
        let name =
            item.strip_suffix(" WITH GRANT OPTION").or(item.strip_suffix(" WITH ADMIN OPTION"));
        (name.unwrap_or(&item).to_owned(), name.is_some())
    })
}

fn unrecognized(name: &str) -> ValueError {
    ValueError::new(
        ValueErrorKind::InvalidParameter,
        format!("unrecognized privilege type: \"{name}\""),
    )
}

fn undefined(kind: ValueErrorKind, word: &str, name: &str) -> ValueError {
    ValueError::new(kind, format!("{word} \"{name}\" does not exist"))
}

impl Call<'_> {
    /// `makeaclitem(grantee, grantor, privilege, is_grantable)`
    pub(super) fn make_acl_item(&self) -> Result<Datum> {
        let name = self.text(2).unwrap_or_default();
        let privileges = Privileges::named(name).ok_or_else(|| unrecognized(name))?;
        let grantable = if self.boolean(3) { privileges } else { Privileges::NONE };
        let [grantee, grantor] = [0, 1].map(|position| self.oid(position).unwrap_or_default());
        Ok(acl_item(&self.session.catalog(), &AclItem { grantee, grantor, privileges, grantable }))
    }

    /// Evaluates a function with the arguments `[role,] object, [column,] privileges`.
    pub(super) fn privilege(&self, name: &str) -> Result<Datum> {
        let kind = name.trim_start_matches("has_").trim_end_matches("_privilege");
        let catalog = self.session.catalog();
        let object = usize::from(self.args.len() > 2 + usize::from(kind == "column"));
        let role = if object == 0 {
            self.session.current_role()
        } else {
            self.role_argument(&catalog, 0, kind != "pg_has_role")?
        };
        let (authority, list) =
            (catalog.authority(role), self.text(self.args.len() - 1).unwrap_or_default());
        if kind == "pg_has_role" {
            return has_role(&authority, self.role_argument(&catalog, object, false)?, list);
        }
        let valid = match kind {
            "table" => Privileges::OF_TABLE,
            "column" | "any_column" => Privileges::OF_COLUMN,
            "sequence" => SecurableKind::Sequence.privileges(),
            "schema" => SecurableKind::Schema.privileges(),
            "database" => SecurableKind::Database.privileges(),
            "function" => Privileges::EXECUTE,
            "tablespace" => Privileges::CREATE,
            _ => Privileges::USAGE,
        };
        let held = self.held(&authority, kind, object)?;
        let mut has_any = false;
        for (name, wants_option) in asked(list).filter(|it| kind != "table" || it.0 != "RULE") {
            let privilege = Privileges::named(&name)
                .filter(|it| valid.contains(*it))
                .ok_or_else(|| unrecognized(&name.to_lowercase()))?;
            has_any |= held.is_some_and(|(own, options)| {
                if wants_option { options } else { own }.contains(privilege)
            });
        }
        Ok(held.map_or(Datum::Null, |_| Datum::Bool(has_any)))
    }

    fn role_argument(
        &self,
        catalog: &Catalog,
        position: usize,
        allows_public: bool,
    ) -> Result<Oid> {
        match self.text(position) {
            None => Ok(self.oid(position).unwrap_or_default()),
            Some("public") if allows_public => Ok(EVERYBODY),
            Some(name) => catalog
                .role_by_name(name)
                .map(|it| it.oid)
                .ok_or_else(|| undefined(ValueErrorKind::UndefinedObject, "role", name)),
        }
    }

    fn relation_argument(&self, position: usize) -> Result<Oid> {
        let Some(name) = self.text(position) else {
            return Ok(self.oid(position).unwrap_or_default());
        };
        relation_by_name(self.session, &split_name(name)?)?
            .ok_or_else(|| undefined(ValueErrorKind::UndefinedTable, "relation", name))
    }

    /// Resolves the name or number of a column. Returns `None` for a dropped or unknown number.
    fn column_argument(
        &self,
        position: usize,
        relation: &str,
        columns: &[(usize, &str)],
    ) -> Result<Option<usize>> {
        let Some(name) = self.text(position).filter(|it| !it.starts_with("........pg.dropped."))
        else {
            return Ok(columns
                .iter()
                .map(|it| it.0)
                .find(|it| Some(*it as i64 + 1) == self.integer(position)));
        };
        let missing = || {
            ValueError::new(
                ValueErrorKind::UndefinedColumn,
                format!("column \"{name}\" of relation \"{relation}\" does not exist"),
            )
        };
        Ok(Some(columns.iter().find(|it| it.1 == name).ok_or_else(missing)?.0))
    }

    /// Returns the privileges and the grant options on an object, or `None` for an unknown OID.
    fn held(
        &self,
        authority: &Authority<'_>,
        kind: &str,
        position: usize,
    ) -> Result<Option<(Privileges, Privileges)>> {
        let catalog = authority.catalog;
        // On a built-in object, superusers have every privilege.
        let built_in = |all: Privileges, public: Privileges| {
            Ok(Some(if authority.is_superuser { (all, all) } else { (public, Privileges::NONE) }))
        };
        let by_type = |ty: &str| match self.text(position) {
            Some(_) => Call { args: &self.args[position..=position], ..*self }.object_of_name(ty),
            None => Ok(self.oid(position).unwrap_or_default()),
        };
        let oid = match (kind, self.text(position)) {
            ("table" | "column" | "any_column" | "sequence", _) => {
                self.relation_argument(position)?
            }
            ("schema", Some(name)) => {
                catalog
                    .schema_by_name(name)
                    .ok_or_else(|| undefined(ValueErrorKind::UndefinedSchema, "schema", name))?
                    .oid
            }
            ("database", Some(name)) => catalog
                .database_by_name(name)
                .ok_or_else(|| undefined(ValueErrorKind::UndefinedDatabase, "database", name))?,
            ("schema" | "database", None) => self.oid(position).unwrap_or_default(),
            ("type", _) => match catalog.type_by_oid(by_type("regtype")?) {
                Some(ty) => ty.oid,
                None => return built_in(Privileges::USAGE, Privileges::USAGE),
            },
            ("function", _) if catalog.routines.contains_key(&by_type("regprocedure")?) => {
                by_type("regprocedure")?
            }
            ("function", _) => {
                let is_open = administration::by_oid(by_type("regprocedure")?)
                    .is_none_or(|it| it.id.is_open_to(authority, it.reads_only));
                return built_in(
                    Privileges::EXECUTE,
                    if is_open { Privileges::EXECUTE } else { Privileges::NONE },
                );
            }
            _ => return built_in(Privileges::USAGE | Privileges::CREATE, Privileges::USAGE),
        };
        let is_relation = !matches!(kind, "schema" | "database" | "type" | "function");
        if let Some(system) = facts::relation_by_oid(oid).filter(|_| is_relation) {
            let names = system.columns.iter().map(|it| it.name).enumerate();
            if kind == "column"
                && self
                    .column_argument(position + 1, system.name, &names.collect::<Vec<_>>())?
                    .is_none()
            {
                return Ok(None);
            }
            return built_in(
                Privileges::OF_TABLE,
                if authority.may_read_system(system.schema, system.name) {
                    Privileges::SELECT
                } else {
                    Privileges::NONE
                },
            );
        }
        if let Some((table, _)) = catalog.index(oid) {
            return built_in(
                Privileges::OF_TABLE,
                if authority.acts_as(table.owner) {
                    Privileges::OF_TABLE
                } else {
                    Privileges::NONE
                },
            );
        }
        let is_of_kind = |it: SecurableKind| {
            if is_relation {
                matches!(it, SecurableKind::Table | SecurableKind::Sequence)
            } else {
                it.word() == kind
            }
        };
        let Some(object) = catalog.securable(oid).filter(|it| is_of_kind(it.kind)) else {
            return Ok(None);
        };
        let columns = catalog.relation_columns(oid).unwrap_or_default();
        let on = |column| {
            (authority.privileges(&object, column), authority.grant_options(&object, column))
        };
        Ok(match kind {
            "sequence" if object.kind != SecurableKind::Sequence => {
                return Err(ValueError::new(
                    ValueErrorKind::WrongObjectType,
                    format!("\"{}\" is not a sequence", object.name),
                ));
            }
            "any_column" => Some(
                columns
                    .iter()
                    .map(|it| on(Some(it.0)))
                    .fold(on(None), |all, it| (all.0 | it.0, all.1 | it.1)),
            ),
            "column" => {
                self.column_argument(position + 1, object.name, &columns)?.map(|it| on(Some(it)))
            }
            _ => Some(on(None)),
        })
    }

    pub(super) fn row_security_active(&self) -> Result<Datum> {
        let catalog = self.session.catalog();
        let table = catalog.tables.get(&self.relation_argument(0)?);
        Ok(Datum::Bool(table.is_some_and(|it| {
            catalog.authority(self.session.current_role()).is_under_policies(it)
        })))
    }
}

fn has_role(authority: &Authority<'_>, role: Oid, list: &str) -> Result<Datum> {
    let mut has_any = false;
    for (name, wants_option) in asked(list) {
        has_any |= match name.as_str() {
            "USAGE" | "MEMBER" if wants_option => authority.catalog.is_admin(authority.role, role),
            "USAGE" => authority.acts_as(role),
            "MEMBER" => authority.catalog.is_member(authority.role, role),
            _ => return Err(unrecognized(&name.to_lowercase())),
        };
    }
    Ok(Datum::Bool(has_any))
}
