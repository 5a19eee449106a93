//! `cortexdb import`: loads a CSV, JSON Lines or Parquet file, or copies a PostgreSQL database.
//!
//! The command is an ordinary client of a gateway, so this crate depends on no crate of the
//! server. docs/import.md describes it for users.

mod connect;
mod error;
mod file;
mod interrupt;
mod options;
mod postgres;
pub mod progress;
mod sql;
pub mod tls;

use std::io::Write as _;

pub use connect::Target;
pub use options::Options;

/// Prints a line of the report. A closed pipe must not end an import halfway, as `println!` would.
macro_rules! say {
    ($($argument:tt)*) => {{
        use std::io::Write as _;
        let _ = writeln!(std::io::stdout(), $($argument)*);
    }};
}
pub(crate) use say;

/// Runs one import. An error states which rows the server has stored.
pub async fn run(options: Options) -> anyhow::Result<()> {
    let target = Target::new(&options.login)?;
    // Standard output begins with the CREATE TABLE statement, which scripts read.
    let _ = writeln!(std::io::stderr(), "Target: {target}.");
    match options.source.to_str().filter(|source| postgres::is_url(source)) {
        Some(url) => {
            options.refuse_file_flags()?;
            postgres::import(url, &options, &target).await
        }
        None => {
            options.refuse_database_flags()?;
            file::import(options, &target).await
        }
    }
}

/// Returns a count with its noun, such as "1 row" or "2 rows".
fn counted(n: u64, noun: &str) -> String {
    format!("{n} {noun}{}", if n == 1 { "" } else { "s" })
}
