#![doc = include_str!("../README.md")]
//!
//! # Structure
//!
//! [`join`] combines the following parts. The sidecar combines them too, with its own [`host::Host`] and [`reporter::Reporter`].
//!
//! ```text
//! store_seat       makes this process the only writer for its store
//! supervisor       follows the tasks in PD
//! └─ runner        one per task: starts a new session after each failure
//!    └─ session    source → observer → archive, then checkpoints and the GC safepoint
//! log_backup       reports durable progress to the coordinator
//! ```

mod background;
pub mod broken_task;
mod clients;
mod context;
mod embedded;
mod error;
mod feed;
pub mod gc_holds;
mod gc_safepoint;
pub mod host;
pub mod log_backup;
pub mod members;
pub mod reporter;
mod runner;
mod session;
pub mod store_seat;
mod subscription;
pub mod supervisor;
pub mod task_state;
pub mod time;

pub use background::BackgroundTask;
pub use clients::Clients;
pub use context::{Context, Settings};
pub use embedded::{Config, OpenStorage, join, task_storage};
pub use error::{BoxError, CaptureError};
pub use feed::Feed;
pub use subscription::{Subscription, SubscriptionError};
// The crates whose types appear in this API, so that a host needs no other dependency.
pub use {pitr_cluster, pitr_observer};
