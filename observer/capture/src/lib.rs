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
#[doc(hidden)]
pub mod broken_task;
mod clients;
mod context;
mod embedded;
mod error;
mod feed;
#[doc(hidden)]
pub mod gc_holds;
mod gc_safepoint;
#[doc(hidden)]
pub mod host;
#[doc(hidden)]
pub mod log_backup;
#[doc(hidden)]
pub mod members;
#[doc(hidden)]
pub mod reporter;
mod runner;
mod session;
#[doc(hidden)]
pub mod store_seat;
mod subscription;
#[doc(hidden)]
pub mod supervisor;
#[doc(hidden)]
pub mod task_state;
#[doc(hidden)]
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
