//! Every record of one key, or of all keys with some bytes in them, in the order in which the archive got them. Metas
//! say which slices may hold a key; only those are read. For bytes all slices of the span are.

use std::ops::ControlFlow;

use pitr_env::Env;
use pitr_format::key::{TS_LEN, decode_prefix, split_versioned};
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_storage::SharedStorage;

use super::findings::{Findings, InspectError, walk};
use super::objects::read_name;
use super::record::Record;
use super::slices;
use super::span::Span;
use crate::compacted::{CompactedLog, is_table};
use crate::open::meta_paths;
use crate::slices::Slice;

/// What is looked for.
#[derive(Clone, Debug)]
pub struct Wanted {
    /// Records of these keys,
    pub keys: Keys,
    /// of this time.
    pub span: Span,
}

/// Keys that are looked for.
#[derive(Clone, Debug)]
pub enum Keys {
    /// This one.
    One(EncodedKey),
    /// Those with these bytes in them.
    With(Vec<u8>),
}

/// Shows what is found and gives its number.
pub async fn search(
    storage: &SharedStorage,
    env: &Env,
    wanted: &Wanted,
    findings: &mut impl Findings,
) -> Result<u64, InspectError> {
    let paths = meta_paths(storage).await?.into_iter();
    let paths = paths.filter(|path| read_name(path).may_meet(wanted.span));
    let mut walk = walk(storage, env, paths.collect());
    let mut found = 0;
    let compacted = CompactedLog::read(storage.as_ref(), env.clock.as_ref(), |table| {
        wanted.may_be_in(&table.slice)
    })
    .await?;
    for (damage, _) in &compacted.damage {
        findings.damage(damage.clone());
    }
    for table in &compacted.tables {
        let flow = search_slice(storage, env, &table.slice, wanted, findings, &mut found);
        if flow.await?.is_break() {
            return Ok(found);
        }
    }
    while let Some(meta) = walk.next().await? {
        match meta.content {
            Err(damage) => findings.damage(damage),
            Ok(content) => {
                let slices = content.slices.iter();
                let wanted_slices =
                    slices.filter(|slice| wanted.may_be_in(slice) && !compacted.has(slice));
                for slice in wanted_slices {
                    let flow = search_slice(storage, env, slice, wanted, findings, &mut found);
                    if flow.await?.is_break() {
                        return Ok(found);
                    }
                }
            }
        }
        if findings.meta().is_break() {
            break;
        }
    }
    Ok(found)
}

async fn search_slice(
    storage: &SharedStorage,
    env: &Env,
    slice: &Slice,
    wanted: &Wanted,
    findings: &mut impl Findings,
    found: &mut u64,
) -> Result<ControlFlow<()>, InspectError> {
    let plain = match &wanted.keys {
        Keys::One(key) if is_table(&slice.object) => {
            let after = [key.as_bytes(), &[0xFF; TS_LEN + 1]].concat();
            let keys = EncodedRange::new(key.as_bytes().to_vec(), after);
            slices::open_table(storage, env, slice, &keys).await?
        }
        _ => slices::open(storage, env, slice).await?,
    };
    let plain = match plain {
        Ok(plain) => plain,
        Err(damage) => {
            findings.damage(damage);
            return Ok(ControlFlow::Continue(()));
        }
    };
    let searched = slices::each_record(slice, &plain, |offset, key, value| {
        if !wanted.is(key) {
            return Ok(ControlFlow::Continue(()));
        }
        *found += 1;
        Ok(findings.record(&Record::read(slice, offset, key, value)?))
    });
    Ok(searched.unwrap_or_else(|damage| {
        findings.damage(damage);
        ControlFlow::Continue(())
    }))
}

impl Wanted {
    fn may_be_in(&self, slice: &Slice) -> bool {
        let info = &slice.info;
        let in_time = self.span.meets(Ts::new(info.min_ts), Ts::new(info.max_ts));
        in_time
            && match &self.keys {
                Keys::One(key) => may_hold(&info.start_key, &info.end_key, key),
                Keys::With(_) => true,
            }
    }

    fn is(&self, versioned: &[u8]) -> bool {
        let Ok((encoded, ts)) = split_versioned(versioned) else {
            return false;
        };
        let is_wanted = match &self.keys {
            Keys::One(key) => encoded == key.as_bytes(),
            Keys::With(part) => decode_prefix(encoded).is_ok_and(|(key, _)| contains(&key, part)),
        };
        is_wanted && self.span.holds(ts)
    }
}

/// Whether a slice with these bounds (versioned keys, both included) may hold a version of `key`.
/// Without bounds it may.
fn may_hold(start: &[u8], end: &[u8], key: &EncodedKey) -> bool {
    if start.is_empty() && end.is_empty() {
        return true;
    }
    let with = |byte| [key.as_bytes(), &[byte; TS_LEN]].concat();
    start <= &with(0xFF)[..] && end >= &with(0)[..]
}

fn contains(key: &[u8], part: &[u8]) -> bool {
    part.is_empty() || key.windows(part.len()).any(|window| window == part)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_bounds_of_a_slice_decide_whether_it_is_read() {
        let key = |raw: &[u8]| EncodedKey::encode(raw);
        let at = |raw: &[u8], ts| key(raw).at(Ts::new(ts)).as_bytes().to_vec();
        let b = key(b"b");
        assert!(may_hold(&at(b"a", 1), &at(b"c", 1), &b));
        assert!(may_hold(&at(b"b", 9), &at(b"b", 1), &b));
        assert!(may_hold(&at(b"b", 1), &at(b"c", 1), &b));
        assert!(may_hold(&[], &[], &b));
        assert!(!may_hold(&at(b"a", 1), &at(b"a", 1), &b));
        assert!(!may_hold(&at(b"b\0", 9), &at(b"c", 1), &b));
    }
}
