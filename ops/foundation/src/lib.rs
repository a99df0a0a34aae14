//! What all operations share: the connection to a cluster, its TiKV versions and JuiceFS volumes, and storages, key ranges and times as
//! users specify them.

pub mod cluster;
pub mod json;
pub mod juicefs;
pub mod listing;
pub mod logins;
pub mod object_versions;
pub mod plural;
pub mod ranges;
pub mod size;
pub mod source;
pub mod storage;
pub mod storage_url;
pub mod tikv_version;
pub mod time;

pub use source::Source;
pub use storage_url::StorageUrl;
