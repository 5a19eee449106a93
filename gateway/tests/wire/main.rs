//! Tests the wire protocol over raw sockets, with well-behaved and malformed clients.
//!
//! The SQL layer is scripted (`script`), so the tests cover only the wire layer.

mod client;
mod script;

mod copy;
mod encodings;
mod hostile;
mod protocol;
mod startup;
