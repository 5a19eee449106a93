//! The inputs from which the rows of system relations are built.

use std::{collections::BTreeSet, sync::Arc};

use cortex_planner::catalog::{
    Catalog, Objects, Sequence, Table, UserType, View, security::Authority, triggers::Trigger,
};
use cortex_shard_api::{Oid, ValueError};

use super::{
    facts::{self, RelationFacts},
    rows::Rows,
};
use crate::session_info::SessionInfo;

/// The inputs of a function that builds rows.
pub struct Source<'a> {
    pub catalog: &'a Catalog,
    pub session: &'a dyn SessionInfo,
    /// Always `All`, except for the relations of `narrowing`.
    pub part: Part<'a>,
}

/// The rows of a system relation to build.
#[derive(Clone, Copy, Default)]
pub enum Part<'a> {
    #[default]
    All,
    /// The rows about these tables, views and sequences.
    Of(&'a BTreeSet<Oid>),
    /// The rows about no table, view or sequence of a user.
    Shared,
}

/// A function that builds the rows of a relation.
pub(super) type Fill = fn(&Source<'_>, &mut Rows) -> Result<(), ValueError>;

impl<'a> Source<'a> {
    pub fn authority(&self) -> Authority<'_> {
        self.catalog.authority(self.session.current_role())
    }

    fn among<T: Send + Sync>(
        &self,
        objects: &'a Objects<T>,
    ) -> Box<dyn Iterator<Item = &'a Arc<T>> + 'a> {
        match self.part {
            Part::All => Box::new(objects.values()),
            Part::Of(oids) => Box::new(oids.iter().filter_map(|oid| objects.get(oid))),
            Part::Shared => Box::new(std::iter::empty()),
        }
    }

    pub(super) fn tables(&self) -> impl Iterator<Item = &'a Arc<Table>> + use<'a> {
        self.among(&self.catalog.tables)
    }

    /// Includes materialized views.
    pub(super) fn views(&self) -> impl Iterator<Item = &'a Arc<View>> + use<'a> {
        self.among(&self.catalog.views)
    }

    pub(super) fn plain_views(&self) -> impl Iterator<Item = &'a Arc<View>> + use<'a> {
        let tables = &self.catalog.tables;
        self.views().filter(|view| !tables.contains_key(&view.oid))
    }

    pub(super) fn sequences(&self) -> impl Iterator<Item = &'a Arc<Sequence>> + use<'a> {
        self.among(&self.catalog.sequences)
    }

    /// Returns each trigger with its relation.
    pub(super) fn triggers(&self) -> impl Iterator<Item = (Oid, &'a Trigger)> + use<'a> {
        let (catalog, tables) = (self.catalog, self.tables().map(|it| it.descriptor.oid));
        let relations = tables.chain(self.plain_views().map(|it| it.oid));
        relations.flat_map(|oid| catalog.triggers_of(oid).iter().map(move |it| (oid, it)))
    }

    /// Returns each column that is not dropped as its table and position.
    pub(super) fn live_columns(&self) -> impl Iterator<Item = (&'a Table, usize)> + use<'a> {
        self.tables()
            .flat_map(|table| table.descriptor.live_columns().map(move |it| (&**table, it.0)))
    }

    pub(super) fn has_shared(&self) -> bool {
        !matches!(self.part, Part::Of(_))
    }

    pub(super) fn types(&self) -> impl Iterator<Item = &'a Arc<UserType>> + use<'a> {
        self.has_shared().then(|| self.catalog.types.values()).into_iter().flatten()
    }

    pub(super) fn system_relations(&self) -> impl Iterator<Item = &'static RelationFacts> + use<> {
        self.has_shared().then(|| facts::RELATIONS.iter()).into_iter().flatten()
    }

    pub(super) fn listed_relations(&self) -> impl Iterator<Item = &'static RelationFacts> + use<> {
        self.system_relations().filter(|it| it.is_listed())
    }
}
