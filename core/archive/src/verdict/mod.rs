//! Decides what an archive can restore. All functions are pure; [`inventory`](crate::inventory) loads their [`Facts`].
//!
//! A restore applies the log to an [`Origin`]: a snapshot, or the empty start of the log. Everything that can make it wrong is a
//! [`Gap`], and [`Gap::effect`] grades it. A [`Purpose`] selects the gaps that concern a reader.
//!
//! ```text
//! log         ├────────────┤ gap ├─────────────┤
//! snapshots       A                  B             C
//! exact       ├────────────┤         ├─────────┤   │
//! ```

mod facts;
mod gap;
mod inherited;
mod purpose;
#[cfg(test)]
mod tests;

pub use facts::{Facts, Period, Verdict};
pub use gap::{Cause, Gap, Grade, Origin};

#[doc(hidden)]
pub use inherited::Inherited;
pub use purpose::Purpose;
