//! The command line of `tikv-pitr`. It is a library only so that tests can call it.

pub mod cli;
