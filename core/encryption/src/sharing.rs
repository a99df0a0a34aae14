//! Lets each key of a ring open the slices of writers that wrap their data keys for one master key only: TiKV, and release f2dccb1b. Their
//! metas cannot be rewritten, so their wrapping keys are stored in the ring.

use std::collections::HashSet;

use pitr_archive::encryption::key_rings;
use pitr_env::SystemClock;
use pitr_format::{Class, Ts};
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::SharedStorage;

use crate::rings::{OpenRing, has_several_keys};
use crate::rotation::{open_newest, replace};
use crate::slice_walk::SliceWalk;
use crate::wrapping_key::{KmsOrigin, WrappingKey};
use crate::{KeyError, Keys};

/// Shares the key files of a log before TiKV writes with them.
pub async fn share_key_files(storage: &SharedStorage, keys: &Keys) -> Result<(), KeyError> {
    let files = file_keys(keys).await;
    match share(storage, keys, files.clone()).await {
        // Another process that starts the same log may have been first.
        Err(KeyError::Wrong(_)) => share(storage, keys, files).await,
        result => result,
    }
}

/// Shares the wrapping keys of the slices that only `keys` open. Reads the metas that were flushed `since`, or all metas and sorted parts.
pub async fn share_used_keys(
    storage: &SharedStorage,
    keys: &Keys,
    since: Option<Ts>,
) -> Result<(), KeyError> {
    let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
    if !rings.first().is_some_and(has_several_keys) {
        return Ok(());
    }
    let open = OpenRing::open(keys, &rings).await?;
    share(
        storage,
        keys,
        unshared_keys(storage, keys, &open, since).await?,
    )
    .await
}

async fn share(
    storage: &SharedStorage,
    keys: &Keys,
    mut wrapping_keys: Vec<WrappingKey>,
) -> Result<(), KeyError> {
    if wrapping_keys.is_empty() {
        return Ok(());
    }
    let mut open = open_newest(storage, keys).await?;
    let before = open.ring.clone();
    wrapping_keys.retain(|key| open.needs_sharing(key));
    open.share(&wrapping_keys)?;
    replace(storage, &before, open.ring).await.map(drop)
}

/// The master keys that are files. A file that is no master key is that of a plain data key, which wraps nothing.
pub(crate) async fn file_keys(keys: &Keys) -> Vec<WrappingKey> {
    let mut found = Vec::new();
    for master in &keys.masters {
        if master.file().is_some() {
            found.extend(master.new_wrapping_key(&keys.clouds).await.ok());
        }
    }
    found
}

/// The wrapping keys of the slices that `keys` open and the ring does not.
pub(crate) async fn unshared_keys(
    storage: &SharedStorage,
    keys: &Keys,
    open: &OpenRing,
    since: Option<Ts>,
) -> Result<Vec<WrappingKey>, KeyError> {
    let (shared, mut files) = (open.shared_keys(), file_keys(keys).await);
    files.retain(|file| shared.iter().all(|key| key.bytes != file.bytes));
    if files.is_empty() && keys.masters.iter().all(|master| master.file().is_some()) {
        return Ok(Vec::new());
    }
    let (mut found, mut requested) = (Vec::new(), HashSet::new());
    let mut slices = SliceWalk::new(storage, since).await?;
    while let Some((_, info)) = slices.next().await? {
        let Some(Mode::MasterKeyBased(wrapped)) = info.mode else {
            continue;
        };
        let contents = wrapped.data_key_encrypted_content;
        let opens = |key: &WrappingKey| contents.iter().any(|content| key.open(content).is_some());
        let Some(content) = contents.first().filter(|_| !shared.iter().any(opens)) else {
            continue;
        };
        let (opening, others): (Vec<_>, _) = files.into_iter().partition(opens);
        found.extend(opening);
        files = others;
        // With a KMS, each process of TiKV has its own wrapping key.
        if KmsOrigin::of(content).is_some_and(|origin| requested.insert(origin)) {
            for master in &keys.masters {
                found.extend(
                    unless_other_key(master.wrapping_key_of(content, &keys.clouds).await)?
                        .flatten(),
                );
            }
        }
    }
    Ok(found)
}

/// A KMS refuses what another of its keys has encrypted. A failure that may pass says nothing about that.
pub(crate) fn unless_other_key<T>(result: Result<T, KeyError>) -> Result<Option<T>, KeyError> {
    match result {
        Err(
            error @ (KeyError::Wrong(_) | KeyError::Unavailable(_) | KeyError::Unusable { .. }),
        ) if error.class() != Class::Retry => Ok(None),
        result => result.map(Some),
    }
}
