//! How far an object is that does its work once. [`super::Restore`] and [`super::Verification`] have one each.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// The progress of the operation.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// The operation has not started.
    #[default]
    Pending,
    /// The operation is running, or waiting to be retried.
    Running,
    /// The operation succeeded.
    Complete,
    /// The operation failed and will not be retried.
    Failed,
}
