//! Serializes plans for shards in other processes (`docs/format/fragment.md`).
//!
//! Operators and expressions are datafusion-proto messages in a flat list, and refer to their
//! children by number (`frame`). Messages therefore never nest, even for a long chain of operators.
//! Scans, functions and nested constants have custom encodings (`scan`, `names`, `constant`).
//! `fragment` and `shard_rpc` send the bytes, and `shard_node::exec` runs the plan.
//!
//! Invariants:
//!
//! - Decoding returns a plan with the encoded meaning, or an error.
//! - Decoding creates only what `kinds` and `names` list, so no message can read a file or call a
//!   foreign function.
//! - For any input, decoding does not panic and allocates at most a multiple of the input length.

use std::{
    panic::{AssertUnwindSafe, catch_unwind},
    sync::Arc,
};

use bytes::Bytes;
use cortex_shard_api::{ShardError, version::in_version};
use datafusion::{error::DataFusionError, physical_plan::ExecutionPlan};

use crate::{failure::find, session::EvalContext};

mod constant;

mod decode;

mod encode;

mod frame;

mod kinds;

mod names;

mod rows;

mod scan;

mod shuffle;

#[cfg(test)]
mod tests;

pub use names::is_encodable;

/// Format version. It increases when the encoding or the behavior of a function changes. A shard
/// accepts only its own version.
pub const VERSION: u16 = 6;

/// Types of `shard-api` are always serialized in this shard protocol version, so that a shard of
/// the previous release can run this release's fragments.
const TYPES_AS_OF: u32 = 9;

/// Maximum size of a fragment. It is far above a typical plan (a few kilobytes) plus its broadcast
/// rows (`planner::rules`), and below the transport's message limit.
pub const BYTES_MAX: usize = 32 << 20;

/// Maximum operators and expressions per fragment. It fits the IN list of a statement of maximum
/// length.
pub const NODES_MAX: usize = 200_000;

/// Maximum depth of operators. Each level uses stack in every pass over a plan.
pub const PLAN_DEPTH_MAX: usize = 500;

/// Maximum depth of expressions: the parser's limit for a chain of operators, plus a margin.
pub const EXPRESSION_DEPTH_MAX: usize = 6_000;

/// Stack size of threads that run fragments. DataFusion traverses expressions recursively, even to
/// drop them.
pub const STACK_BYTES: usize = 32 << 20;

/// Free stack required to encode or decode a plan. With less, the stack grows by `STACK_BYTES`.
const STACK_WHOLE: usize = 16 << 20;

/// Free stack required for one more node. Unoptimized builds have large frames.
const STACK_RED_ZONE: usize = 256 << 10;
const STACK_GROWTH: usize = 4 << 20;

/// Error in encoding or decoding a plan.
#[derive(Clone, Debug, thiserror::Error)]
pub enum CodecError {
    #[error("fragment format {found} is not supported: expected format {VERSION}")]
    Version { found: u16 },
    #[error("fragment of {bytes} bytes exceeds the limit of {BYTES_MAX} bytes")]
    TooBig { bytes: usize },
    #[error("fragment exceeds the limit of {NODES_MAX} operators and expressions")]
    TooManyNodes,
    #[error("fragment exceeds the nesting limit of {limit}")]
    TooDeep { limit: usize },
    #[error("operator {0} cannot be sent between processes")]
    Operator(String),
    #[error("expression {0} cannot be sent between processes")]
    Expression(String),
    #[error("function {0} cannot be sent between processes")]
    Function(String),
    #[error("constant of type {0} cannot be sent between processes")]
    Constant(String),
    #[error("could not decode fragment: {0}")]
    Malformed(String),
}

impl From<CodecError> for DataFusionError {
    fn from(error: CodecError) -> DataFusionError {
        DataFusionError::External(Box::new(error))
    }
}

impl From<DataFusionError> for CodecError {
    fn from(error: DataFusionError) -> CodecError {
        match find::<CodecError>(&error) {
            Some(found) => found.clone(),
            None => CodecError::Malformed(error.strip_backtrace()),
        }
    }
}

impl From<CodecError> for ShardError {
    fn from(error: CodecError) -> ShardError {
        let limit = match &error {
            CodecError::TooBig { .. } => format!("{BYTES_MAX} bytes"),
            CodecError::TooManyNodes => format!("{NODES_MAX} operators and expressions"),
            CodecError::TooDeep { limit } => format!("{limit} levels"),
            CodecError::Version { .. }
            | CodecError::Operator(_)
            | CodecError::Expression(_)
            | CodecError::Function(_)
            | CodecError::Constant(_)
            | CodecError::Malformed(_) => return ShardError::Execution(error.to_string()),
        };
        ShardError::LimitExceeded { what: "a plan for a shard".to_owned(), limit }
    }
}

/// A decoded plan with its evaluation context.
#[derive(Debug)]
pub struct Decoded {
    pub plan: Arc<dyn ExecutionPlan>,
    pub context: Arc<EvalContext>,
}

/// Encodes a plan for one shard in format `VERSION`.
pub fn encode(plan: &Arc<dyn ExecutionPlan>, context: &EvalContext) -> Result<Bytes, CodecError> {
    let encode = || in_version(TYPES_AS_OF, || encode::encode(plan));
    let root = stacker::maybe_grow(STACK_WHOLE, STACK_BYTES, encode)?;
    frame::write(&frame::Header::new(context), root)
}

/// Decodes a plan from untrusted bytes.
pub fn decode(version: u16, bytes: &[u8]) -> Result<Decoded, CodecError> {
    if version != VERSION {
        return Err(CodecError::Version { found: version });
    }
    if bytes.len() > BYTES_MAX {
        return Err(CodecError::TooBig { bytes: bytes.len() });
    }
    let (header, nodes) = frame::read(bytes)?;
    let context = Arc::new(header.context()?);
    // Some DataFusion constructors trust their arguments. A panic there fails only this request.
    let plan = catch_unwind(AssertUnwindSafe(|| {
        let decode = || in_version(TYPES_AS_OF, || decode::decode(&nodes, &context));
        stacker::maybe_grow(STACK_WHOLE, STACK_BYTES, decode)
    }));
    let plan = plan
        .unwrap_or_else(|_| Err(CodecError::Malformed("plan nodes are inconsistent".to_owned())))?;
    Ok(Decoded { plan, context })
}
