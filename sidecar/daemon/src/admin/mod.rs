//! What the running sidecar shows: one board of states, one registry of metrics, one HTTP server.
//!
//! The server comes up before anything else of `serve`, so that a sidecar that cannot reach PD or
//! its storage says so instead of being silent.

pub mod board;
pub mod copy_metrics;
mod health_metrics;
mod history;
pub mod http;
pub mod import_metrics;
pub mod log_level;
mod long_term_metrics;
pub mod metrics;
mod page;
pub mod recent_log;
mod registration;
pub mod standby_metrics;

pub use board::Board;
pub use metrics::Metrics;
