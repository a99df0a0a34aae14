//! The world around a store: PD, PD's etcd with the task registry, the store's change stream and
//! its transactional and import services.
//!
//! Order of the data: [`tasks`] says what to observe, [`regions`] says where it is and keeps it
//! subscribed through [`cdc`], which turns rows into the records that log backup stores. `poll` reads
//! the keys that the stream omits.
//! [`kv`] and [`import`] are what probes, digests and the restore driver need of a store.
//! [`tls`] is the one triple of certificates that all of them, and what listens, use.
//! Nothing here reads the environment, prints or owns a runtime; tasks are
//! spawned on the caller's tokio runtime.

#[doc(hidden)]
pub mod backoff;
#[doc(hidden)]
pub mod cdc;
#[doc(hidden)]
pub mod etcd;
#[doc(hidden)]
pub mod import;
#[doc(hidden)]
pub mod kv;
#[doc(hidden)]
pub mod net;
#[doc(hidden)]
pub mod pd;
mod poll;
#[doc(hidden)]
pub mod regions;
#[doc(hidden)]
pub mod stores;
#[doc(hidden)]
pub mod tasks;
pub mod tls;
