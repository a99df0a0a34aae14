//! The index of metas: copies of many `.meta` objects in one ([`pitr_format::meta_index`]), because a log that is flushed every ten
//! seconds has millions of them, and each would be a request.
//!
//! The originals stay, so stock tools and earlier versions see no difference, and whatever is wrong with the index only costs time.
//! `extend` writes it, `reader` is the place from which plans and proofs get their metas, `compare` is a part of `verify data`.
//!
//! **When a copy counts.** A reader has three ways:
//!
//! - *Listing*: it lists every name, and the index only saves the reading. A copy counts if the listing has an object of that name and
//!   size. This is always right, and takes one request for 1,000 metas.
//! - *Trusting*: it lists what is newer than an hour before the end of the index, and takes the names before that from the index. A meta
//!   that came later than that, or that somebody brought back, would be missed. So the result counts only if the chain of the metas
//!   ([`pitr_format::chain`]) proves that nothing is missing; otherwise the reader begins again and lists. For logs that TiKV writes,
//!   their [seals](crate::seals) prove it; without those they are always listed.
//! - *Since a moment*: either of the two, without what was flushed before. This is how a restore that begins with a snapshot costs
//!   the same however old the log is. Here too the result counts only if the chain proves it, and the chain also says that the older
//!   metas hold nothing newer.
//!
//! **Metas that others change.** `br log truncate` takes log objects out of a meta once all of their records lie below the truncate
//! safepoint, which it writes first. So a copy that refers to such an object is not used, and names below the safepoint are listed.
//! After migrations that took records out of the log, the index is not used at all. Metas that `log start --take-over` moved out are
//! known by the copies that it leaves.
//!
//! **Key sections.** Each object begins with the slices and the coverage of its metas, sorted by key (`key_writer`, `key_reader`). A
//! query of some keys fetches only their blocks (`plan::by_keys`).
//!
//! **Levels.** New metas are copied a few at a time. Four objects of a size are merged into one of the next, up to `parts::MAX_PART`; they are
//! removed after it is durable. Two writers may be at work at once: objects may overlap, and each has all metas of its time.
//! The metas of about the last hour are not merged with older ones, so reading them costs the same in a log of any length.

mod chain_runs;
pub(crate) mod compare;
mod extend;
pub(crate) mod key_reader;
mod key_writer;
mod parts;
pub(crate) mod reader;
#[cfg(test)]
mod tests;

pub use extend::{Extension, add_key_sections, extend};
pub use parts::forget;
pub(crate) use parts::truncate;
