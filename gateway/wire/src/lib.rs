//! Serves the PostgreSQL wire protocol for any `SqlService`. It does not plan or run statements.
//!
//! The modules are in the order in which a client meets them.
//!
//! # Subsystems
//!
//! - **Accepting**: sockets become connections, within a connection limit.
//!   - `gateway/wire/src/{listener,unix_socket}.rs`
//! - **Login**: the authentication method for an address, role and database, by rules or by
//!   default; the delay after wrong passwords.
//!   - `gateway/wire/src/login/`
//! - **Messages**: messages become calls of `SqlSession`, and results become messages.
//!   - `gateway/wire/src/connection/`
//!   - `crates/session-api/src/statement.rs`
//! - **Client encodings**: conversion of encodings other than UTF-8, on the wire and in COPY.
//!   - `gateway/wire/src/connection/encoding.rs`
//!   - `crates/types/src/encoding/`

pub mod listener;

mod unix_socket;

pub mod tls;

pub mod login;

pub mod connection;
