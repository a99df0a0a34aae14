//! Opens the [`State`](crate::State) of an archive at a point in time. Embedders and all commands use the one function [`open`].
//!
//! 1. [`choose`] resolves the time of a [`Request`], and opens the snapshot that the verdict prefers.
//! 2. [`open`] plans and proves the log since then, and tries another snapshot if that log has a gap.
//!
//! A [`Hook`] adds what only the caller knows, such as facts about JuiceFS volumes, or a cached plan.

mod choice;
mod embedder;
mod error;
mod hook;
mod proof;
mod request;
pub(crate) mod start;

pub use choice::{choose, latest, resolve};
pub use error::OpenError;
pub use hook::Hook;
pub use proof::open;
pub use request::{Begin, ExternalSnapshot, Request, Time};
pub use start::Start;
