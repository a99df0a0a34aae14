//! Storages as users specify them: URLs, logins, listings and object versions.

pub mod json;
pub mod listing;
pub mod logins;
pub mod object_versions;
pub mod storage;
pub mod storage_url;

pub use self::storage_url::StorageUrl;
