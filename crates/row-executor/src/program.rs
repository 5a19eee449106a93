//! Serializes a block for a shard in another process. Tables are sent separately and referenced by
//! OID.

use std::{
    cell::{Cell, RefCell},
    sync::Arc,
};

use bytes::Bytes;
use cortex_shard_api::TableDescriptor;
use serde::{Deserialize, Deserializer, de::Error};

use crate::plan::Block;

/// A program is sent with each execution, so a larger one costs more than it saves.
const BYTES_MAX: usize = 64 << 10;

/// Decoding and running take stack for each nested block.
const DEPTH_MAX: usize = 16;

thread_local! {
    /// The tables of the program that is being decoded.
    static TABLES: RefCell<Vec<Arc<TableDescriptor>>> = const { RefCell::new(Vec::new()) };
    static DEPTH: Cell<usize> = const { Cell::new(0) };
}

/// Returns `None` if the block is too large or too deep.
pub fn encode(block: &Block, tables: &[Arc<TableDescriptor>]) -> Option<Bytes> {
    let mut buffer = vec![0; BYTES_MAX];
    let bytes = Bytes::copy_from_slice(postcard::to_slice(block, &mut buffer).ok()?);
    decode(&bytes, tables).map(|_| bytes)
}

/// Returns `None` if the bytes are not a valid program over these tables.
pub fn decode(bytes: &[u8], tables: &[Arc<TableDescriptor>]) -> Option<Block> {
    TABLES.set(tables.to_vec());
    DEPTH.set(0);
    let block = (bytes.len() <= BYTES_MAX).then(|| postcard::from_bytes(bytes).ok());
    TABLES.take();
    block.flatten()
}

pub(crate) fn nested<'de, T: Deserialize<'de>, D: Deserializer<'de>>(
    deserializer: D,
) -> Result<T, D::Error> {
    let depth = DEPTH.get();
    if depth >= DEPTH_MAX {
        return Err(D::Error::custom("blocks are nested too deeply"));
    }
    DEPTH.set(depth + 1);
    let block = T::deserialize(deserializer);
    DEPTH.set(depth);
    block
}

pub(crate) mod table {
    use std::sync::Arc;

    use cortex_shard_api::{Oid, TableDescriptor};
    use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error};

    pub fn serialize<S: Serializer>(
        table: &Arc<TableDescriptor>,
        serializer: S,
    ) -> Result<S::Ok, S::Error> {
        table.oid.serialize(serializer)
    }

    pub fn deserialize<'de, D: Deserializer<'de>>(
        deserializer: D,
    ) -> Result<Arc<TableDescriptor>, D::Error> {
        let oid = Oid::deserialize(deserializer)?;
        let table = super::TABLES.with_borrow(|all| all.iter().find(|it| it.oid == oid).cloned());
        table.ok_or_else(|| D::Error::custom("a table was not sent"))
    }
}
