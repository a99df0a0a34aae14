//! Whether an archive has everything that a restore to one point in time needs, and what is missing if not.

mod interval;
pub(crate) mod proof;
mod refusal;

pub use self::interval::Interval;
pub use self::refusal::describe_damage;
pub use proof::{LogProof, has_unsupervised_period};
