//! Serves the PostgreSQL wire protocol for any `SqlService`. It does not plan or run statements.
//!
//! The modules are in the order in which a client meets them.

pub mod listener;

mod unix_socket;

pub mod tls;

pub mod login;

pub mod connection;
