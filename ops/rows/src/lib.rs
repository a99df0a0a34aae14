//! How TiDB stores its catalog and its rows in TiKV, and how they are written as SQL and CSV. Nothing here does I/O.
//!
//! All keys are user (raw) keys, without TiKV's encoding and without a timestamp.
//!
//! | module | contents |
//! |---|---|
//! | [`keys`] | the keys of catalog records and of rows |
//! | [`catalog`] | the records of databases and tables |
//! | [`job`] | the records of DDL jobs |
//! | [`row`] | the decoder of rows |
//! | [`primary_key`] | from a primary key as text to the key of its row |
//! | [`value`] | values, and their text as `SELECT` returns it |
//! | [`sql`], [`csv`] | literals, identifiers and fields |
//! | [`create`] | `CREATE` statements |

mod cast;
pub mod catalog;
pub mod create;
pub mod csv;
mod datum;
mod decimal;
mod float;
pub mod job;
mod json;
pub mod keys;
mod kind;
pub mod primary_key;
pub mod row;
pub mod sql;
mod time;
pub mod value;

/// Why a record, a row or a key cannot be used. The text names the column, if there is one; the caller names the table.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum Error {
    /// A type, format, version or feature that this release does not know.
    #[error("{0} is not supported")]
    Unsupported(String),
    /// Stored bytes that TiDB does not write, or that do not match the definition of the table.
    #[error("{0}")]
    Malformed(String),
    /// Text from the user that is not a value of its column.
    #[error("{0}")]
    InvalidInput(String),
}

/// The result of the functions of this crate.
pub type Result<T, E = Error> = std::result::Result<T, E>;
