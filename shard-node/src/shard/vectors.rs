//! Answers the requests about the state of vector indexes.

use std::sync::Arc;

use cortex_shard_api::{
    ShardError, StorageId, TableDescriptor,
    centroids::{CentroidRequest, CentroidStatus},
    vector::{VectorIndexStatus, VectorProblem},
};

use super::gate::Admitted;
use crate::index::vector;

impl Admitted<'_> {
    pub(super) async fn vector_index(
        &self,
        table: Arc<TableDescriptor>,
        index: usize,
    ) -> Result<VectorIndexStatus, ShardError> {
        self.check_open()?;
        vector::status(self, &table, index).await
    }

    pub(super) async fn rebuild_vector_index(&self, index: StorageId) -> Result<(), ShardError> {
        self.check_open()?;
        vector::rebuild(self, index).await
    }

    pub(super) async fn share_centroids(
        &self,
        table: StorageId,
        index: StorageId,
        request: CentroidRequest,
    ) -> Result<CentroidStatus, ShardError> {
        self.check_open()?;
        vector::share_centroids(self, table, index, request).await
    }

    pub(super) async fn vector_problems(
        &self,
    ) -> Result<Vec<(StorageId, VectorProblem)>, ShardError> {
        Ok(self.core.vectors.problems())
    }
}
