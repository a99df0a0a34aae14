//! Reads the log in place of a slice of a sorted part that is damaged or gone: slowly, and with the same result.

use std::collections::BTreeSet;

use pitr_env::Env;
use pitr_format::record::append_record;
use pitr_format::sha256::Sha256;
use pitr_format::sorted_part::SortedPartName;
use pitr_storage::SharedStorage;

use super::parts::flush_of;
use super::records::{for_each, is_read};
use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, FetchError, fetch};
use crate::open::{MetaNames, read_one};
use crate::slices::{ReadLimits, Slice, coalesce};

/// Whether the object is a sorted part, so that [`recover`] has what is missing of it.
pub fn is_sorted(object: &str) -> bool {
    SortedPartName::parse(object).is_some()
}

/// The plaintexts of slices of one sorted part, made of the log. The part's own checksums of them are compared, so they have the same
/// records.
pub async fn recover(
    storage: &SharedStorage,
    env: &Env,
    slices: &[Slice],
) -> Result<Vec<Vec<u8>>, FetchError> {
    let Some(object) = slices.first().map(|slice| &slice.object) else {
        return Ok(Vec::new());
    };
    let Some(part) = SortedPartName::parse(object) else {
        return Err(Damage::new(object, "it is not a sorted part of the log").into());
    };
    tracing::warn!(
        object,
        slices = slices.len(),
        "a sorted part is damaged, and the log is read instead"
    );
    let paths = MetaNames::all(storage).paths_where(|meta| {
        flush_of(&meta.path).is_some_and(|(store_id, flush_ts)| part.has_flush(store_id, flush_ts))
    });
    let mut found = vec![BTreeSet::new(); slices.len()];
    for path in paths.await? {
        let meta = read_one(storage.as_ref(), env.clock.as_ref(), path).await?;
        let mut sources = meta.content?.slices;
        sources
            .retain(|source| is_read(source) && slices.iter().any(|slice| overlap(slice, source)));
        for read in coalesce(sources, &ReadLimits::default())? {
            let bytes = fetch(storage.as_ref(), env.clock.as_ref(), &read, ATTEMPTS).await?;
            for_each::<Damage>(&read, &bytes, |source, key, value| {
                let has = |slice: &Slice| {
                    let info = &slice.info;
                    slice.cf == source.cf && info.start_key <= key && key <= &info.end_key[..]
                };
                if let Some(slice) = slices.iter().position(has) {
                    found[slice].insert((key.to_vec(), value.to_vec()));
                }
                Ok(())
            })?;
        }
    }
    let plain = slices.iter().zip(&found).map(|(slice, records)| {
        let mut plain = Vec::new();
        for (key, value) in records {
            append_record(&mut plain, key, value).map_err(|e| Damage::new(object, e))?;
        }
        if slice.info.sha256[..] == Sha256::digest(&plain)[..] {
            return Ok(plain);
        }
        let what =
            "it is damaged, and the log no longer has the same records: run the command again";
        Err(Damage::new(object, what).into())
    });
    plain.collect()
}

fn overlap(slice: &Slice, source: &Slice) -> bool {
    let (a, b) = (&slice.info, &source.info);
    slice.cf == source.cf && a.start_key <= b.end_key && b.start_key <= a.end_key
}
