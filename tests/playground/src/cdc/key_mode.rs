//! Which puts of a command change data takes for what. It goes by the first byte of the key, whatever API the
//! store speaks: `r` is a raw key, with the value format of API V2, everything else a transaction's. So the
//! transactions of keys that begin with `r` are lost, or end the region's subscriptions, and a raw key without
//! room for a timestamp makes the store panic.
//! Source: tikv/tikv `components/cdc/src/delegate.rs` (`sink_put`), `components/api_version/src/api_v2.rs`.

use pitr_restore_worker::engine::EngineCf;

use super::rows::RowError;
use crate::store::change::Modify;

const RAW: u8 = b'r';
const TIMESTAMP: usize = 8;
/// Flags in the last byte of a raw value.
const EXPIRES: u8 = 1;
const DELETED: u8 = 2;

/// Why a command cannot be reported.
#[derive(Debug, PartialEq, Eq)]
pub enum Misread {
    /// The subscriptions of the region end.
    Region(RowError),
    /// The store ends.
    Panic(String),
}

/// What is left for transactional subscribers.
pub fn transactional(mods: &[Modify]) -> Result<Vec<&Modify>, Misread> {
    let mut out = Vec::with_capacity(mods.len());
    for change in mods {
        let Modify::Put { cf, key, value } = change else {
            out.push(change);
            continue;
        };
        if key.first() == Some(&RAW) {
            check_raw_value(value).map_err(|why| Misread::Region(RowError::new(key, why)))?;
            continue;
        }
        if *cf == EngineCf::Default && key.len() < TIMESTAMP {
            let key = hex::encode_upper(key);
            return Err(Misread::Panic(format!(
                "change data unwraps the timestamp of key {key}, which is too short for one: KeyLength"
            )));
        }
        out.push(change);
    }
    Ok(out)
}

fn check_raw_value(value: &[u8]) -> Result<(), &'static str> {
    let Some((flags, rest)) = value.split_last() else {
        return Err("invalid raw value: no flags");
    };
    if flags & !(EXPIRES | DELETED) != 0 {
        return Err("invalid raw value: unknown flags");
    }
    if flags & EXPIRES != 0 && rest.len() < TIMESTAMP {
        return Err("invalid raw value: too short for its end");
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;

    fn put(cf: EngineCf, key: &'static str, value: &'static [u8]) -> Modify {
        Modify::Put {
            cf,
            key: key.into(),
            value: Bytes::from_static(value),
        }
    }

    #[test]
    fn keys_with_r_are_lost_or_end_the_region_by_the_last_byte_of_the_value() {
        let of = |value| transactional(&[put(EngineCf::Write, "rkey", value)]).map(|m| m.len());
        for lost in [&b"v\0"[..], b"v\x02", b"12345678\x01", b"\0"] {
            assert_eq!(of(lost), Ok(0), "{lost:?}");
        }
        for wrong in [&b""[..], b"value", b"v\x04", b"1234567\x01"] {
            assert!(matches!(of(wrong), Err(Misread::Region(_))), "{wrong:?}");
        }
    }

    #[test]
    fn a_key_too_short_for_a_timestamp_is_a_panic_in_the_default_column_family_only() {
        let of = |cf, key| {
            let mods = [put(cf, key, b"v")];
            transactional(&mods).map(|left| left.len())
        };
        assert!(matches!(
            of(EngineCf::Default, "1234567"),
            Err(Misread::Panic(_))
        ));
        assert_eq!(of(EngineCf::Default, "12345678"), Ok(1));
        assert_eq!(of(EngineCf::Lock, "1234567"), Ok(1));
        let gone = [Modify::Delete {
            cf: EngineCf::Default,
            key: "k".into(),
        }];
        assert_eq!(transactional(&gone).map(|left| left.len()), Ok(1));
    }
}
