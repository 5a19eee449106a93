//! `cargo xtask bench transactions` and `bench bulk`: application workloads beside PostgreSQL.
//!
//! Both servers get the same tables, indexes and statements, in alternating runs. The main figure
//! is the server's CPU time, which depends little on the client and on other load.

/// The two servers, and the measurement of one run.
mod servers;

/// Medians and ratios of the runs.
mod report;

/// Clients that run prepared statements concurrently.
mod clients;

/// `bench transactions`: the options and the order of the runs.
pub mod transactions;

/// Point selects, range reads and writes on one table, in the style of sysbench.
mod single_table;

/// An order entry application, in the style of TPC-C.
mod order_entry;

/// `bench bulk`: COPY, CREATE INDEX and DELETE.
pub mod bulk;
