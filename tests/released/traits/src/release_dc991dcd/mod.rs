//! The traits that are new or different in `dc991dcd`.
//!
//! New: `Interceptor`. `Source` and `Target` gained provided methods, so their minimal implementations are the earlier ones. All other
//! traits, and all services, are identical to those of `4f1170cf`.

pub mod capture;
pub mod restore_worker;
pub mod storage;
