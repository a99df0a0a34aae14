//! A benchmark that skips its work looks fast, so each one compares what it did with its input.

use crate::Result;

/// Fails unless `found` equals `expected`. `subject` names what is counted, such as "records restored".
pub fn expect_count(subject: &str, found: u64, expected: u64) -> Result<()> {
    if found == expected {
        return Ok(());
    }
    Err(format!("{subject}: {found}, expected {expected}").into())
}
