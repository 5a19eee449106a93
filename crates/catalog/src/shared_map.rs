//! An ordered map whose clones share their unchanged parts.
//!
//! Each schema change clones the catalog and compares the two versions. With these maps both steps
//! take time in proportion to the change, not to the number of objects.

use std::{borrow::Borrow, ops::Index, sync::Arc};

use cortex_shard_api::Oid;
use imbl::{OrdMap, ordmap::DiffItem};

/// Assertions visit all entries only up to this size.
const CHECKED_MAX: usize = 64;

/// A value for which it is cheap to check whether an edit has replaced it.
pub trait Shared: Clone {
    fn is_same(&self, other: &Self) -> bool;
}

impl<T: ?Sized> Shared for Arc<T> {
    fn is_same(&self, other: &Self) -> bool {
        Arc::ptr_eq(self, other)
    }
}

impl Shared for Oid {
    fn is_same(&self, other: &Self) -> bool {
        self == other
    }
}

#[derive(Clone, Debug)]
struct Value<V>(V);

impl<V: Shared> PartialEq for Value<V> {
    fn eq(&self, other: &Self) -> bool {
        self.0.is_same(&other.0)
    }
}

/// An ordered map with structural sharing. Its methods behave like those of `BTreeMap`.
#[derive(Clone, Debug)]
pub struct SharedMap<K: Ord, V>(OrdMap<K, Value<V>>);

/// Objects of one kind by OID.
pub type Objects<T> = SharedMap<Oid, Arc<T>>;

type Entries<'a, K, V> = Box<dyn DoubleEndedIterator<Item = (&'a K, &'a V)> + Send + 'a>;

impl<K: Ord, V> Default for SharedMap<K, V> {
    fn default() -> Self {
        SharedMap(OrdMap::new())
    }
}

// With `inline(never)`, other crates call this crate's instances instead of compiling their own.
impl<K: Ord + Clone, V: Shared> SharedMap<K, V> {
    pub fn len(&self) -> usize {
        self.0.len()
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn get(&self, key: &K) -> Option<&V> {
        self.0.get(key).map(|value| &value.0)
    }

    #[inline(never)]
    pub fn get_mut(&mut self, key: &K) -> Option<&mut V> {
        self.0.get_mut(key).map(|value| &mut value.0)
    }

    /// Returns the first key that is not less than `key`.
    pub fn first_key_from(&self, key: &K) -> Option<&K> {
        self.0.get_next(key).map(|(key, _)| key)
    }

    /// Returns the entries whose keys are not less than `key`.
    pub fn iter_from(&self, key: K) -> impl Iterator<Item = (&K, &V)> {
        self.0.range(key..).map(|(key, value)| (key, &value.0))
    }

    pub fn contains_key(&self, key: &K) -> bool {
        self.0.contains_key(key)
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = (&K, &V)> + Clone {
        self.0.iter().map(|(key, value)| (key, &value.0))
    }

    pub fn keys(&self) -> impl DoubleEndedIterator<Item = &K> + Clone {
        self.iter().map(|(key, _)| key)
    }

    pub fn values(&self) -> impl DoubleEndedIterator<Item = &V> + Clone {
        self.iter().map(|(_, value)| value)
    }

    #[inline(never)]
    pub fn insert(&mut self, key: K, value: V) -> Option<V> {
        self.0.insert(key, Value(value)).map(|old| old.0)
    }

    #[inline(never)]
    pub fn remove(&mut self, key: &K) -> Option<V> {
        self.0.remove(key).map(|old| old.0)
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn retain(&mut self, mut keep: impl FnMut(&K, &V) -> bool) {
        for (key, value) in self.clone().iter() {
            if !keep(key, value) {
                self.remove(key);
            }
        }
    }

    /// Calls `change` with a clone of each value, and stores the values that it has replaced.
    pub fn change_each(&mut self, mut change: impl FnMut(&mut V)) {
        for (key, old) in self.clone().iter() {
            let mut new = old.clone();
            change(&mut new);
            if !new.is_same(old) {
                self.insert(key.clone(), new);
            }
        }
    }

    /// Returns the keys that differ in `after`, in order, each with its old and its new value.
    pub fn changes<'a>(
        &'a self,
        after: &'a Self,
    ) -> impl Iterator<Item = (&'a K, Option<&'a V>, Option<&'a V>)> {
        // A change that is missed here would not be stored.
        debug_assert!(
            self.is_large() || self.0.diff(&after.0).count() == self.count_changes(after)
        );
        self.0.diff(&after.0).map(|change| match change {
            DiffItem::Add(key, new) => (key, None, Some(&new.0)),
            DiffItem::Update { old: (key, old), new: (_, new) } => {
                (key, Some(&old.0), Some(&new.0))
            }
            DiffItem::Remove(key, old) => (key, Some(&old.0), None),
        })
    }

    /// Returns true if both maps have the same keys and values.
    pub fn is_same(&self, other: &Self) -> bool {
        self.changes(other).next().is_none()
    }

    pub(crate) fn is_large(&self) -> bool {
        self.len() > CHECKED_MAX
    }

    fn count_changes(&self, after: &Self) -> usize {
        let changed = self.0.iter().filter(|(key, old)| after.0.get(*key) != Some(*old));
        changed.count() + after.keys().filter(|key| !self.contains_key(key)).count()
    }
}

impl<K: Ord + Clone, V: Shared, Q: Borrow<K>> Index<Q> for SharedMap<K, V> {
    type Output = V;

    fn index(&self, key: Q) -> &V {
        &self.0[key.borrow()].0
    }
}

impl<K: Ord + Clone, V: Shared> Extend<(K, V)> for SharedMap<K, V> {
    fn extend<I: IntoIterator<Item = (K, V)>>(&mut self, entries: I) {
        self.0.extend(entries.into_iter().map(|(key, value)| (key, Value(value))));
    }
}

impl<K: Ord + Clone, V: Shared> FromIterator<(K, V)> for SharedMap<K, V> {
    fn from_iter<I: IntoIterator<Item = (K, V)>>(entries: I) -> Self {
        let mut map = SharedMap::default();
        map.extend(entries);
        map
    }
}

impl<'a, K, V> IntoIterator for &'a SharedMap<K, V>
where
    K: Ord + Clone + Send + Sync,
    V: Shared + Send + Sync,
{
    type Item = (&'a K, &'a V);
    type IntoIter = Entries<'a, K, V>;

    fn into_iter(self) -> Entries<'a, K, V> {
        Box::new(self.iter())
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    proptest! {
        #[test]
        fn changes_lead_from_one_version_to_the_next(
            n_keys in 0..3_000u32,
            edits in prop::collection::vec((0..3_100u32, any::<bool>()), 0..60),
        ) {
            let before: SharedMap<u32, Oid> = (0..n_keys).map(|key| (key, Oid(0))).collect();
            let mut after = before.clone();
            for (key, is_kept) in edits {
                if is_kept { after.insert(key, Oid(1)) } else { after.remove(&key) };
            }
            let plain = |map: &SharedMap<u32, Oid>| -> BTreeMap<u32, Oid> {
                map.iter().map(|(key, value)| (*key, *value)).collect()
            };
            let mut replayed = plain(&before);
            for (key, old, new) in before.changes(&after) {
                prop_assert_ne!(old, new);
                let replaced = match new {
                    Some(new) => replayed.insert(*key, *new),
                    None => replayed.remove(key),
                };
                prop_assert_eq!(replaced.as_ref(), old);
            }
            prop_assert_eq!(replayed, plain(&after));
        }
    }
}
