//! The error of a sort.

use std::path::PathBuf;

use pitr_format::Class;

/// Why sorting failed.
#[derive(Debug, thiserror::Error)]
pub enum SortError {
    /// The temporary directory.
    #[error(
        "sort run {path}: {action}: {source}; check space and permissions of the temporary directory"
    )]
    Run {
        /// The run file.
        path: PathBuf,
        /// What was tried.
        action: &'static str,
        /// The system's answer.
        source: std::io::Error,
    },
}

impl SortError {
    /// The local disk failed; repeating does not help.
    pub fn class(&self) -> Class {
        Class::Permanent
    }
}
