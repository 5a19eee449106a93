//! Names the tables and indexes in a shard's report of damage.

use cortex_shard_api::damage::split_storages;

use crate::Catalog;

/// One file can hold thousands of small tables.
const NAMES_MAX: usize = 10;

impl Catalog {
    /// Replaces the storage IDs at the end of a message by names, if the catalog has any of them.
    #[doc(hidden)]
    pub fn name_storages(&self, text: &str) -> String {
        let Some((message, storages)) = split_storages(text) else { return text.to_owned() };
        let mut names = Vec::new();
        for table in self.tables.values().map(|it| &it.descriptor) {
            if storages.contains(&table.storage) {
                names.push(format!("table \"{}\"", table.qualified_name()));
                continue;
            }
            for index in table.indexes.iter().filter(|it| storages.contains(&it.storage)) {
                names.push(format!(
                    "index \"{}\" of table \"{}\"",
                    index.name,
                    table.qualified_name()
                ));
            }
        }
        let dropped =
            self.dropped.values().filter(|it| it.storages.iter().any(|it| storages.contains(it)));
        names.extend(
            dropped.map(|it| format!("dropped table \"{}.{}\"", it.schema_name(self), it.name)),
        );
        match names.len() {
            0 => text.to_owned(),
            1..=NAMES_MAX => format!("{message} ({})", names.join(", ")),
            n => {
                format!("{message} ({} and {} more)", names[..NAMES_MAX].join(", "), n - NAMES_MAX)
            }
        }
    }
}
