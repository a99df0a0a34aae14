//! Reads the beginning of a record in the `lock` column family: its type, its primary key and the start of its transaction.
//!
//! Source: tikv/tikv `components/txn_types/src/lock.rs`.

use pitr_format::{Ts, varint};

/// Returns the start of the lock's transaction, or `None` if committing the lock changes no value.
pub(super) fn start_of_change(record: &[u8]) -> Result<Option<Ts>, String> {
    let start = match record {
        [b'P' | b'D', rest @ ..] => start_after_primary(rest),
        // Lock-only, pessimistic and shared locks.
        [b'L' | b'S' | b'H', ..] => return Ok(None),
        _ => None,
    };

    // Skipping it could lose a commit.
    start.map(Some).ok_or_else(|| {
        "the store has a lock of an unknown form; upgrade tikv-pitr, or let TiKV write the log"
            .to_owned()
    })
}

fn start_after_primary(bytes: &[u8]) -> Option<Ts> {
    // The length is signed, with the sign in its lowest bit.
    let (doubled_length, used) = varint::decode(bytes).ok()?;
    let length = usize::try_from(doubled_length / 2).ok()?;
    let (start, _) = varint::decode(bytes.get(used..)?.get(length..)?).ok()?;
    (doubled_length % 2 == 0).then_some(Ts::new(start))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_puts_and_deletions_have_a_start_and_unknown_forms_are_errors() {
        let start = Ok(Some(Ts::new(300)));
        assert_eq!(start_of_change(b"P\x04ra\xAC\x02\x01v\x011"), start);
        assert_eq!(start_of_change(b"D\x04ra\xAC\x02"), start);

        for record in [&b"L\x04ra\xAC\x02"[..], b"S\x04ra\xAC\x02", b"H\x01"] {
            assert_eq!(start_of_change(record), Ok(None));
        }
        for record in [&b""[..], b"X\x04ra\x01", b"P\x05ra\x01", b"P\x04ra\xAC"] {
            assert!(start_of_change(record).is_err());
        }
    }
}
