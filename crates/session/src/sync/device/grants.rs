//! Carries the local privileges of a table over to the table that replaces it.

use std::collections::BTreeSet;

use cortex_functions::quoting::in_quotes;
use cortex_planner::catalog::{Catalog, edit::EVERYBODY};
use cortex_shard_api::Oid;
use cortex_sync::protocol::Table;

use super::tables::local_table;
use crate::sync::access::Access;

fn grantee(catalog: &Catalog, role: Oid) -> String {
    if role == EVERYBODY { "PUBLIC".to_owned() } else { in_quotes(&catalog.role_name(role)) }
}

/// Returns the statements that give the table `new` of the catalog `after` the privileges that
/// `old` had `before`. Columns are matched by number within one cluster, and else by name.
pub(super) fn statements(
    [before, after]: [&Catalog; 2],
    [old, new]: [&Table; 2],
    is_same_cluster: bool,
) -> Vec<String> {
    let Some((dropped, created)) = local_table(before, old).zip(local_table(after, new)) else {
        return Vec::new();
    };
    let (name, mut all) = (Access::new(new).name, Vec::new());
    // Default privileges must not bring back what was revoked.
    for role in BTreeSet::from_iter(created.grants.roles().filter(|it| *it != created.owner)) {
        all.push(format!("REVOKE ALL ON {name} FROM {}", grantee(after, role)));
    }
    // The policies may not fit the new types. Without them, the grants must open no row.
    if dropped.row_security.is_enabled {
        all.push(format!("ALTER TABLE {name} ENABLE ROW LEVEL SECURITY"));
    }
    let column_list = |at: usize| {
        let old = old.columns.iter().find(|it| it.name == dropped.descriptor.columns[at].name)?;
        let new = new.columns.iter().find(|it| match is_same_cluster {
            true => it.number == old.number,
            false => it.name == old.name,
        })?;
        created.descriptor.column(&new.name).map(|_| format!(" ({})", in_quotes(&new.name)))
    };
    let of_table = dropped.grants.acl.iter().map(|acl| (String::new(), acl));
    let of_columns = dropped.grants.columns.iter();
    let of_columns = of_columns.filter_map(|(at, acl)| Some((column_list(*at)?, acl)));
    for (columns, acl) in of_table.chain(of_columns) {
        for item in acl.0.iter().filter(|it| it.grantee != dropped.owner) {
            let role = grantee(before, item.grantee);
            for (privilege, word, _) in item.privileges.each() {
                let option =
                    if item.grantable.contains(privilege) { " WITH GRANT OPTION" } else { "" };
                all.push(format!("GRANT {word}{columns} ON {name} TO {role}{option}"));
            }
        }
    }
    all
}
