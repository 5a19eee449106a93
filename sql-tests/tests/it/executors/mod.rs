//! The row executor returns what DataFusion and PostgreSQL return, and reads few rows for it.

mod generated;
mod hidden_entries;
mod large_tables;
mod rows_read;
mod session;
mod statements;
