//! How an operation fails: an error code, an exit code, and what the user should do next.
//!
//! The errors of the libraries are converted into a [`Failure`] here, so that each has the same code in every command.

mod advice;
mod authority;
mod capture;
mod cluster;
pub mod codes;
mod failure;
mod next_command;
mod objects;
pub mod restore;
mod storage;

pub use advice::Advice;
pub use cluster::code_of_cluster;
pub use codes::Code;
pub use failure::{
    Details, Exit, Failure, FailureBody, FailureClass, FailureDocument, chain, code_of,
};
pub use next_command::{Argument, NextCommand};
pub use storage::{code_of_cause, code_of_storage};
