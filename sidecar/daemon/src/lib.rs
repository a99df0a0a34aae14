//! The daemon that `tikv-pitr serve` runs: its configuration, its roles in the cluster, and its admin server.

pub mod admin;
pub mod advice;
pub mod config;
pub mod front;
pub mod json;
pub mod serve;
pub mod server;
pub mod stderr;
pub mod storage;
