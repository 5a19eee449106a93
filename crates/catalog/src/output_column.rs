//! Describes a result to the client.

use cortex_shard_api::TypeMod;

/// One column of a statement's result.
#[derive(Clone, Debug)]
pub struct OutputColumn {
    pub name: String,
    pub ty: TypeMod,
    /// Table OID and attribute number where the column comes straight from a table; (0, 0)
    /// otherwise.
    pub source: (u32, i16),
}
