//! A running cluster: the connection to it, its TiKV versions, its JuiceFS volumes, and the keys that a command selects in it.

pub mod cluster;
pub mod juicefs;
pub mod source;
pub mod tikv_version;

pub use self::source::Source;
