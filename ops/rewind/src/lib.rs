//! Makes key ranges of a live cluster as they were at a point in time, by writing only the differences in ordinary transactions.
//!
//! A rewind undoes the changes of a *period*. Each [`Difference`] has the value of a key at both of its ends, and is written only while
//! the key still has the later one. So later work is never overwritten, and a repeated rewind continues where it stopped.
//!
//! | module | |
//! |---|---|
//! | `target` | checks the cluster, and chooses how to plan |
//! | `applications` | refuses the keys of TiDB and JuiceFS |
//! | `plan` | finds the differences, from the log or by comparing two states |
//! | `logged_changes` | reads the changes of the period from the log |
//! | `differences` | keeps them in a temporary file |
//! | `writer` | writes and verifies them |

mod applications;
mod differences;
mod logged_changes;
mod plan;
mod target;
mod writer;

pub use applications::refuse_in_archive;
pub use differences::{Difference, Differences, Kind, Standing};
pub use logged_changes::{SplitTransaction, SplitTransactions};
pub use plan::{Period, Plan};
pub use target::{Prepared, Request, prepare};
pub use writer::{Conflict, Outcome, Writer};
