//! `cdcpb.ChangeData`: the store's changes as a stream, with the behaviour of a real TiKV.
//!
//! [`hub::Hub`] watches every applied write and knows who subscribed what; [`register`] opens a
//! subscription and runs its initial [`scan`]; [`rows`] turns changes into rows; [`queue`] is the
//! bounded way out to one client; [`ticker`] sends resolved timestamps; [`service`] is the gRPC
//! side.
//!
//! The faults of TiKV belong to its behaviour: [`key_mode`] misreads keys, and locks outlive their
//! transactions ([`hub`]). Left out are the subscriptions of RawKV.

pub mod host;
pub mod hub;
pub mod key_mode;
pub mod queue;
pub mod register;
pub mod resolved;
pub mod rows;
pub mod scan;
pub mod service;
#[cfg(test)]
mod tests;
pub mod ticker;
pub mod version;
