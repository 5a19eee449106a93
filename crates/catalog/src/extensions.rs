//! The extensions that a database has created, and their comments.
//!
//! Release 0.3 stored one list for all databases, as comments. A database reads that list until it
//! changes an extension in an upgraded cluster. A new database starts with an empty list.

use std::sync::Arc;

use cortex_shard_api::Oid;
use serde::{Deserialize, Serialize};

use crate::{
    Catalog, CommentKey,
    edit::{EXTENSIONS, extension, extension_comment},
    security::DatabaseAccess,
};

/// An extension that was created or commented on in a database.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Extension {
    pub key: CommentKey,
    pub comment: Option<Arc<str>>,
}

impl Catalog {
    /// Returns the current database's own list, or `None` if it reads the shared list.
    pub(crate) fn own_extensions(&self) -> Option<&[Extension]> {
        self.database_access.get(&self.current_database())?.extensions.as_deref()
    }

    /// Like `has_extension`, by name.
    #[doc(hidden)]
    pub fn has_extension_named(&self, name: &str) -> bool {
        extension(name).is_some_and(|it| self.has_extension(it))
    }

    /// Returns true if the extension was created or commented on in the current database.
    pub fn has_extension(&self, extension: Oid) -> bool {
        match self.own_extensions() {
            Some(own) => own.iter().any(|it| it.key.object == extension),
            None => self.comments.contains_key(&extension_comment(extension)),
        }
    }

    /// Creates an extension in the current database, or replaces its comment.
    pub fn put_extension(&mut self, extension: Oid, comment: Option<&str>) {
        let key = extension_comment(extension);
        self.replace_extension(key, Some(Extension { key, comment: comment.map(Arc::from) }));
    }

    pub fn remove_extension(&mut self, extension: Oid) {
        self.replace_extension(extension_comment(extension), None);
    }

    fn replace_extension(&mut self, key: CommentKey, new: Option<Extension>) {
        let mut list = match self.own_extensions() {
            Some(own) => own.to_vec(),
            None if DatabaseAccess::stores_options() => self.shared_extensions(),
            None => {
                match new {
                    Some(new) => self.comments.insert(key, new.comment.unwrap_or_default()),
                    None => self.comments.remove(&key),
                };
                return;
            }
        };
        list.retain(|it| it.key != key);
        list.extend(new);
        self.edit_database(self.current_database(), |it| it.extensions = Some(list));
    }

    fn shared_extensions(&self) -> Vec<Extension> {
        let keys = EXTENSIONS.iter().map(|it| extension_comment(it.1));
        keys.filter_map(|key| {
            Some(Extension { key, comment: Some(self.comments.get(&key)?.clone()) })
        })
        .collect()
    }
}

#[cfg(test)]
mod tests {
    use cortex_shard_api::ShardId;

    use super::*;
    use crate::Database;

    #[test]
    fn shared_list_of_an_earlier_release_applies_only_to_existing_databases() {
        let (kept, dropped) = (EXTENSIONS[2].1, EXTENSIONS[3].1);
        let mut catalog = Catalog::default();
        catalog.comments.extend([kept, dropped].map(|it| (extension_comment(it), Arc::from("x"))));
        catalog.remove_extension(dropped);
        assert!(catalog.has_extension(kept) && !catalog.has_extension(dropped));
        let (existing, oid) = (Oid(20_000), Oid(20_001));
        assert!(catalog.seen_from(existing).has_extension(dropped));
        let database =
            Database { oid, name: "new".into(), owner: Oid(10), collate: None, ctype: None };
        catalog.create_database(database, Oid(20_002), ShardId::HOME);
        assert!(!catalog.seen_from(oid).has_extension(kept));
    }
}
