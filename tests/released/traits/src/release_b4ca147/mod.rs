//! The traits that are new or different in `b4ca147`.
//!
//! New: `Ledger`. `Storage` required `replace`, and gained provided methods. `Sink` and `Target` gained provided methods, so their
//! minimal implementations are those of `014bde40`. All other traits, and all services, are identical to those of `41c4b89`.

pub mod restore_worker;
pub mod storage;
