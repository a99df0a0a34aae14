//! The program `tikv-pitr`: the command line, and the daemon that connects the libraries (`observer`, `restore-worker`) to a cluster.
//! It is a library only so that tests can call its modules.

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
