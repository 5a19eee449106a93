//! The interface between a client's connection and its SQL session.
//!
//! Start with `statement`: `cortex_session` implements its traits, and `cortex_wire` calls them.
//! The other modules hold the state and the formats that both sides use. None opens a socket.
//!
//! # Subsystems
//!
//! - **Cursors**: cursor positions, backward scrolling and WITH HOLD.
//!   - `crates/session-api/src/cursor/`
//!   - `crates/session/src/read/cursor.rs`

pub mod statement;

pub mod parse;

pub mod names;

pub mod cursor;

pub mod message;

pub mod encode;

pub mod copy;

pub mod auth;

#[doc(hidden)]
pub mod replication;
