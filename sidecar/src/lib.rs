//! The binary `tikv-pitr`: the daemon and the command line, thin faces of `pitr-operations`, and the adapters between the
//! libraries (`observer`, `restore-worker`) and a cluster. A library only so that tests can call what the verbs call.

pub mod admin;
mod advice;
pub mod cli;
pub mod config;
mod earlier_identity;
pub mod front;
pub mod json;
pub mod serve;
mod stderr;
pub mod storage;
