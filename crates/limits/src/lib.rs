//! Limits on the time, memory and temporary disk space of statements.
//!
//! A task runs under a [`Monitor`]. Every loop whose length a user controls calls [`check`] or
//! [`poll`], and code that is about to allocate a large buffer calls [`reserve`]. These calls end
//! the statement after a cancel, after a timeout or when memory is short. They also move long work
//! off the runtime's worker thread. Outside of a monitor they do nothing.
//!
//! # Subsystems
//!
//! - **Limits**: cancellation checks, memory accounts, long polls and temporary files
//!   (docs/adr/0021, 0034).
//!   - `crates/limits/src/`
//!   - `crates/allocator/`

mod clock;
mod huge_pages;
mod in_place;
mod interrupt;
mod monitor;
mod scope;

pub mod budget;
pub mod footprint;
pub mod machine;
pub mod process;
pub mod simulation;
pub mod spill;
pub mod threads;

pub use in_place::in_place;
pub use interrupt::Interrupt;
pub use monitor::{Monitor, Reserved, StopOnDrop};
pub use scope::{
    Monitored, check, check_process, count_bytes, guard, guard_future, poll, poll_at, reserve,
    uncounted,
};

#[cfg(test)]
mod tests;
