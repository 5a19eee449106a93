//! Turns an AST and the catalog into an executable plan, without sockets or disks.
//!
//! `cortex_query_planner` plans queries and writes, and `cortex_ddl` plans schema changes.

/// Binding of names, types and parameters.
pub mod bind {
    pub use cortex_ddl::statement_binder as ddl_binder;
    pub use cortex_query_planner::bind::*;

    /// Statements that change the catalog.
    pub mod ddl {
        pub use cortex_ddl as plan;
        pub use cortex_sql_parser::ddl::*;
    }
}

mod deprecated;

pub use cortex_query_planner::*;
#[doc(hidden)]
pub use deprecated::*;
