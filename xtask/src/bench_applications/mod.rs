//! Benchmarks of application workloads beside PostgreSQL.
//!
//! Both servers get the same tables, indexes and statements, in alternating runs. The main figure
//! is the server's CPU time, which depends little on the client and on other load.

mod servers;

mod report;

mod clients;

pub mod transactions;

mod single_table;

mod order_entry;

pub mod bulk;

pub mod routines;

pub mod replication;

pub mod text;

pub mod tenants;
