//! The inputs from which the rows of system relations are built.

use cortex_planner::catalog::{Catalog, security::Authority};
use cortex_shard_api::ValueError;

use super::rows::Rows;
use crate::session_info::SessionInfo;

/// The inputs of a function that builds rows.
pub struct Source<'a> {
    pub catalog: &'a Catalog,
    pub session: &'a dyn SessionInfo,
}

/// A function that builds the rows of a relation.
pub(super) type Fill = fn(&Source<'_>, &mut Rows) -> Result<(), ValueError>;

impl Source<'_> {
    pub fn authority(&self) -> Authority<'_> {
        self.catalog.authority(self.session.current_role())
    }
}
