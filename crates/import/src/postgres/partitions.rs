//! Turns each partitioned table into one table, which receives the rows of all partitions.

use std::collections::HashMap;

use anyhow::Result;

use super::{
    dump::{Id, lines},
    schema::Schema,
    snapshot::Snapshot,
};
use crate::{error::server, say};

/// The partitions and their objects. The last column is true for an object that checks or changes
/// rows, and that the partitioned table lacks.
const PARTS: &str = "
    SELECT o.class, o.oid, o.is_lost
    FROM (SELECT tableoid, oid, oid, false FROM pg_class
          UNION ALL SELECT c.tableoid, c.oid, indrelid, indisunique AND NOT c.relispartition
              FROM pg_index JOIN pg_class c ON c.oid = indexrelid
          UNION ALL SELECT tableoid, oid, conrelid, conparentid = 0 AND coninhcount = 0
              FROM pg_constraint
          UNION ALL SELECT tableoid, oid, tgrelid, true FROM pg_trigger
          UNION ALL SELECT tableoid, oid, adrelid, false FROM pg_attrdef
          UNION ALL SELECT tableoid, oid, stxrelid, false FROM pg_statistic_ext
          UNION ALL SELECT tableoid, oid, polrelid, false FROM pg_policy
    ) o (class, oid, relation, is_lost)
    JOIN pg_class p ON p.oid = o.relation AND p.relispartition AND p.relkind IN ('r', 'p', 'f')";

pub async fn merge(schema: &mut Schema, snapshot: &Snapshot) -> Result<()> {
    let mut parts: HashMap<Id, bool> = HashMap::new();
    for row in snapshot.client.query(PARTS, &[]).await.map_err(server)? {
        parts.insert((row.try_get(0)?, row.try_get(1)?), row.try_get(2)?);
    }
    schema.refuse(
        |it| parts.get(&it.id) == Some(&true),
        "it applies to one partition only. HINT: Define it on the partitioned table.",
    );
    for objects in [&mut schema.before, &mut schema.after] {
        objects.retain(|it| !parts.contains_key(&it.id) && !it.kind.ends_with(" ATTACH"));
    }
    for table in schema.before.iter_mut().filter(|it| it.kind == "TABLE") {
        let all: Vec<&str> = lines(&table.sql).collect();
        let Some(first) = all.iter().position(|it| it.starts_with("PARTITION BY ")) else {
            continue;
        };
        let n_lines =
            1 + all[first..].iter().take_while(|it| !it.trim_end().ends_with(';')).count();
        let rest = all.get(first + n_lines..).unwrap_or_default();
        table.sql = format!("{};\n{}", all[..first].concat(), rest.concat());
        say!(
            "Note: {} becomes one table with the rows of all its partitions. The bounds, checks, \
             indexes and privileges of single partitions are not copied.",
            table.name
        );
    }
    Ok(())
}
