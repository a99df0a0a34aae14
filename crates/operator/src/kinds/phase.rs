//! How far an object is that does its work once. [`super::Restore`] and [`super::Verification`] have one each.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// How far the work of an object is.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub enum Phase {
    /// It has not begun.
    #[default]
    Pending,
    /// It runs, or waits for its next attempt.
    Running,
    /// It is done.
    Complete,
    /// It ended early and is not tried again.
    Failed,
}
