//! The HTTP port: health checks, metrics, the SQL API and the console.
//!
//! `port` accepts and routes requests. The API authenticates a request (`access`), and then runs
//! it over an in-process connection of the wire protocol (`link`). Timeouts, cancellation, limits
//! and logs are therefore those of the SQL port.
//!
//! # Subsystems
//!
//! - **HTTP**: health checks, metrics, the SQL API, the console and the demo.
//!   - `gateway/http/src/`
//!   - `gateway/src/process/demo/`

mod access;
mod api;
mod assets;
pub mod demo;
pub mod health;
mod link;
mod output;
mod parameter_types;
pub mod port;
mod reply;
mod request;
mod request_key;
mod run;
mod sync;
mod values;
