//! Encodes the response to a request.

use bytes::BytesMut;
use cortex_shard_api::{ShardError, ShardId};
use futures::future::BoxFuture;
use serde::Serialize;

use super::session::Session;
use crate::protocol::{
    FRAME_BYTES_MAX,
    frame::{self, FrameError},
};

/// A request under way; its result is the body of the answer.
pub(super) type Work = BoxFuture<'static, BytesMut>;

pub(super) fn too_large() -> ShardError {
    ShardError::LimitExceeded {
        what: "size of an answer of a shard".to_owned(),
        limit: format!("{} MB", FRAME_BYTES_MAX >> 20),
    }
}

pub(super) fn unreadable(shard: ShardId) -> ShardError {
    ShardError::Internal { shard, what: "could not decode the request".to_owned() }
}

pub(super) fn lost_snapshot(shard: ShardId) -> ShardError {
    let reason = "the snapshot is not open on this connection".to_owned();
    ShardError::Unavailable { shard, reason }
}

/// The responding shard and the protocol version of the connection.
#[derive(Clone, Copy)]
pub(super) struct Responder {
    pub shard: ShardId,
    version: u32,
}

impl Responder {
    pub fn of(session: &Session) -> Responder {
        Responder { shard: session.shard.id(), version: session.version }
    }
}

/// The body of an answer.
pub(super) fn body<T: Serialize>(from: Responder, answer: &Result<T, ShardError>) -> BytesMut {
    let Responder { shard, version } = from;
    frame::encode(version, answer).unwrap_or_else(|error| {
        let error = match error {
            FrameError::TooLarge => too_large(),
            FrameError::Encode | FrameError::Decode | FrameError::Torn => {
                ShardError::Internal { shard, what: error.to_string() }
            }
        };
        // An error with a few words cannot fail to encode.
        frame::encode(version, &Err::<(), _>(error)).unwrap_or_default()
    })
}
