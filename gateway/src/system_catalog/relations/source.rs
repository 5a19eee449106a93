//! What the rows of system relations are made from.

use cortex_planner::catalog::Catalog;
use cortex_shard_api::ValueError;

use super::rows::Rows;
use crate::system_catalog::session_info::SessionInfo;

/// What a function that makes rows may see.
pub struct Source<'a> {
    pub catalog: &'a Catalog,
    pub session: &'a dyn SessionInfo,
}

/// Makes the rows of a relation.
pub(super) type Fill = fn(&Source<'_>, &mut Rows) -> Result<(), ValueError>;
