//! The two ways to log a cluster.

use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Who tails the stores and writes the log.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[cfg_attr(feature = "clap", derive(clap::ValueEnum))]
#[serde(rename_all = "lowercase")]
pub enum Source {
    /// A sidecar next to each store, from its change stream.
    #[default]
    Cdc,
    /// TiKV's own log backup, which one `serve` coordinates.
    Builtin,
    /// A fork of TiKV that embeds `pitr-capture`, which one `serve` coordinates.
    Embedded,
}
