//! Short reads of several tables in one request.

use std::sync::Arc;

use crate::{
    ShardError, TableDescriptor,
    client::{GetRequest, Key, RequestContext, ScanRowsRequest, ScanSpec, ShardClient, StoredRow},
};

/// A `GetRequest` or a `ScanRowsRequest` without its context.
#[derive(Clone, Debug)]
pub enum RowRead {
    Get { table: Arc<TableDescriptor>, keys: Vec<Key> },
    Scan { spec: ScanSpec, reverse: bool },
}

impl RowRead {
    pub fn table(&self) -> &Arc<TableDescriptor> {
        match self {
            RowRead::Get { table, .. } => table,
            RowRead::Scan { spec, .. } => &spec.table,
        }
    }

    /// Sends the read as a request of its own. The result omits missing rows.
    pub async fn send(
        self,
        shard: &dyn ShardClient,
        context: RequestContext,
    ) -> Result<Vec<StoredRow>, ShardError> {
        match self {
            RowRead::Get { table, keys } => {
                let found = shard.get(GetRequest { context, table, keys }).await?;
                Ok(found.into_iter().flatten().collect())
            }
            RowRead::Scan { spec, reverse } => {
                shard.scan_rows(ScanRowsRequest { context, spec, reverse }).await
            }
        }
    }
}

#[derive(Clone, Debug)]
pub struct ReadAllRequest {
    pub context: RequestContext,
    pub reads: Vec<RowRead>,
}

impl ReadAllRequest {
    pub fn tables(&self) -> Vec<Arc<TableDescriptor>> {
        self.reads.iter().map(|it| it.table().clone()).collect()
    }
}
