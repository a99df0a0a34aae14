//! The traits of `014bde40`, the first release.

pub mod env;
pub mod observer;
pub mod proto;
pub mod restore_worker;
pub mod storage;
