//! Stores a follower's `Takeover` beside its log until the follower leads.
//!
//! The changes apply only while the log has the same end. A follower that has received further
//! entries has a leader again, so its promotion has failed.

use cortex_shard_api::{LogIndex, ShardError, ids::Term, takeover::Takeover};

use crate::{core::Core, missing, sequences, storage::Op};

const METADATA_KEY: &str = "takeover";

fn end_of_log(core: &Core) -> (Term, LogIndex) {
    let last = core.log.last_point();
    (last.term, last.index)
}

pub(crate) fn store(core: &Core, takeover: &Takeover) -> Result<(), ShardError> {
    let value = postcard::to_vec(&(end_of_log(core), takeover));
    let value =
        value.map_err(|it| ShardError::Internal { shard: core.id, what: it.to_string() })?;
    let stored = core.log.set_metadata(METADATA_KEY, Some(value.into()));
    stored.map_err(|error| error.into_shard_error(core.id))
}

/// Returns the operations for the first entry of a new leader.
pub(crate) fn ops(core: &Core) -> Result<Vec<Op>, ShardError> {
    let Some(value) = core.log.metadata(METADATA_KEY) else { return Ok(Vec::new()) };
    let malformed = |error| ShardError::Corrupt {
        shard: core.id,
        what: format!("the stored takeover is malformed: {error}"),
    };
    let (end, takeover): ((Term, LogIndex), Takeover) =
        postcard::from_bytes(&value).map_err(malformed)?;
    let mut ops = Vec::new();
    if end == end_of_log(core) {
        ops.extend(takeover.missing.iter().map(|storage| missing::op(*storage, true)));
        for reservation in &takeover.reservations {
            ops.extend(sequences::skip_op(core, reservation)?);
        }
    }
    Ok(ops)
}
