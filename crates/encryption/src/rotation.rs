//! Changes which master keys open an archive. Only its key ring is written: no data and no meta.

use std::collections::HashSet;
use std::sync::Arc;

use pitr_archive::encryption::{key_rings, stored_key_rings};
use pitr_archive::open::{MetaWalk, meta_paths};
use pitr_env::SystemClock;
use pitr_format::Class;
use pitr_format::key_ring::{KEYS_DIR, KeyRing};
use pitr_format::object_name::{FLAG_EMPTY, MetaName};
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_proto::encryptionpb::file_encryption_info::Mode;
use pitr_storage::{SharedStorage, StorageError};

use crate::archive_keys::Unlocker;
use crate::rings::{self, OpenRing};
use crate::wrapping_key::{KmsOrigin, WrappingKey};
use crate::{KeyError, Keys, MasterKey};

/// The newest metas that are searched for a slice, to see how a log without a key ring is encrypted.
const SAMPLED_METAS: usize = 64;

/// Fails unless a log with these keys, or with none, may write into the archive. Changes nothing.
pub async fn check(storage: &SharedStorage, keys: &Keys) -> Result<(), KeyError> {
    let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
    let sample = if rings.is_empty() {
        newest_encryption(storage).await?
    } else {
        None
    };
    if keys.is_empty() {
        return match (rings.first(), sample) {
            (None, None) => Ok(()),
            _ => Err(StorageError::no_key("", storage.uri()).into()),
        };
    }
    if !rings.is_empty() {
        return OpenRing::open(keys, &rings).await.map(drop);
    }
    if let Some(info) = sample {
        Unlocker::new(keys.clone(), storage.clone())
            .slice_key(&info)
            .await?;
    }
    for master in &keys.masters {
        master.new_wrapping_key(&keys.clouds).await?;
    }
    Ok(())
}

/// [`check`], and the same for every slice of the log. This reads all metas.
pub async fn check_all(storage: &SharedStorage, keys: &Keys) -> Result<(), KeyError> {
    check(storage, keys).await?;
    let unlocker = Unlocker::new(keys.clone(), storage.clone());
    let mut metas = MetaWalk::over(
        storage.clone(),
        Arc::new(SystemClock::new()),
        meta_paths(storage).await?,
    );
    while let Some(meta) = metas.next().await? {
        let mut infos: Vec<_> = meta
            .content
            .iter()
            .flat_map(|content| &content.slices)
            .filter_map(|slice| slice.info.file_encryption_info.as_ref())
            .collect();
        infos.dedup_by(|next, last| next.mode == last.mode);
        for info in infos {
            unlocker
                .slice_key(info)
                .await
                .map_err(|error| error.of_object(storage.as_ref(), &meta.path))?;
        }
    }
    Ok(())
}

/// Whether the archive has a key ring, or another tool has encrypted its newest slice.
pub async fn is_encrypted(storage: &SharedStorage) -> Result<bool, KeyError> {
    Ok(!key_rings(storage.as_ref(), &SystemClock::new())
        .await?
        .is_empty()
        || newest_encryption(storage).await?.is_some())
}

/// Prepares an archive for a log with these keys: afterwards it has a key ring that each of them opens.
pub async fn enroll(storage: &SharedStorage, keys: &Keys) -> Result<(), KeyError> {
    check(storage, keys).await?;
    if keys.is_empty() {
        return Ok(());
    }
    Unlocker::new(keys.clone(), storage.clone())
        .ring_or_new()
        .await?;
    for master in &keys.masters {
        let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
        match OpenRing::open(&only(master, keys), &rings).await {
            Err(KeyError::Wrong(_)) => drop(add(storage, keys, master).await?),
            opened => drop(opened?),
        }
    }
    Ok(())
}

/// Lets `new` open the archive, and everything that `keys` open in it now. Returns the key ring.
pub async fn add(
    storage: &SharedStorage,
    keys: &Keys,
    new: &MasterKey,
) -> Result<KeyRing, KeyError> {
    if !is_encrypted(storage).await? {
        return Err(KeyError::Wrong(
            "the archive is not encrypted; start its log with a master key first".to_owned(),
        ));
    }
    check(storage, keys).await?;
    let wrapping_key = new.new_wrapping_key(&keys.clouds).await?;
    let old = Keys {
        masters: keys
            .masters
            .iter()
            .filter(|master| *master != new)
            .cloned()
            .collect(),
        ..keys.clone()
    };
    let mut open = open_newest(storage, keys).await?;
    let before = open.ring.clone();
    let retired = wrapping_keys_of(storage, &old, &before).await?;
    open.retire(&retired)?;
    match OpenRing::open(&only(new, keys), std::slice::from_ref(&before)).await {
        Err(KeyError::Wrong(_)) => {
            open.ring
                .wrapped
                .push(rings::wrap_for(new, &wrapping_key, &open.data_key)?)
        }
        opened => drop(opened?),
    }
    // A third key, kept offline for example, has to open what the log writes with the new one.
    if open.ring.wrapped.len() > 2 {
        open.retire(&wrapping_keys_of(storage, &only(new, keys), &open.ring).await?)?;
    }
    replace(storage, &before, open.ring).await
}

/// Takes `old` out of the key ring, after making sure that `keys` open everything that it opened. Returns the key ring.
pub async fn remove(
    storage: &SharedStorage,
    keys: &Keys,
    old: &MasterKey,
) -> Result<KeyRing, KeyError> {
    let mut open = open_newest(storage, keys).await?;
    let (before, old_keys) = (open.ring.clone(), only(old, keys));
    let mut remaining = Vec::new();
    for wrapped in &before.wrapped {
        let alone = KeyRing {
            wrapped: vec![wrapped.clone()],
            ..before.clone()
        };
        match OpenRing::open(&old_keys, &[alone]).await {
            Err(KeyError::Wrong(_)) => remaining.push(wrapped.clone()),
            opened => drop(opened?),
        }
    }
    // An interrupted removal has left older generations that the key still opens.
    let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
    OpenRing::open(&old_keys, &rings).await?;
    open.ring.wrapped = remaining;
    if open.ring.wrapped.is_empty()
        || OpenRing::open(keys, std::slice::from_ref(&open.ring))
            .await
            .is_err()
    {
        return Err(KeyError::Wrong(format!(
            "{old} can only be removed with another master key of the archive"
        )));
    }
    open.retire(&wrapping_keys_of(storage, &old_keys, &before).await?)?;
    // Each key that remains has to open what the log writes with these.
    if open.ring.wrapped.len() > 1 {
        open.retire(&wrapping_keys_of(storage, keys, &before).await?)?;
    }
    let ring = replace(storage, &before, open.ring).await?;
    let (stored, _) = stored_key_rings(storage.as_ref(), &SystemClock::new()).await?;
    for older in stored
        .iter()
        .filter(|older| older.generation < ring.generation)
    {
        storage.delete(&older.path()).await?;
    }
    Ok(ring)
}

fn only(master: &MasterKey, keys: &Keys) -> Keys {
    Keys {
        masters: vec![master.clone()],
        clouds: keys.clouds.clone(),
        ..Keys::default()
    }
}

/// A change must build on the newest generation, which a removed key does not open.
async fn open_newest(storage: &SharedStorage, keys: &Keys) -> Result<OpenRing, KeyError> {
    let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
    match rings.first() {
        Some(newest) => OpenRing::open(keys, std::slice::from_ref(newest)).await,
        None => {
            Unlocker::new(keys.clone(), storage.clone())
                .ring_or_new()
                .await
        }
    }
}

async fn replace(
    storage: &SharedStorage,
    before: &KeyRing,
    mut ring: KeyRing,
) -> Result<KeyRing, KeyError> {
    if ring == *before {
        return Ok(ring);
    }
    ring.generation += 1;
    if rings::store(storage, &ring).await? {
        return Ok(ring);
    }
    Err(KeyError::Wrong(format!(
        "another process has changed `{KEYS_DIR}` meanwhile, or `{}` is damaged; run the command again",
        ring.path()
    )))
}

/// Every wrapping key of these master keys that the archive uses. With a KMS each writer has its own, so all metas are read.
async fn wrapping_keys_of(
    storage: &SharedStorage,
    keys: &Keys,
    ring: &KeyRing,
) -> Result<Vec<WrappingKey>, KeyError> {
    let mut found = Vec::new();
    for master in &keys.masters {
        if master.file().is_some() {
            // A file that is no master key is that of a plain data key, which wraps nothing.
            found.extend(master.new_wrapping_key(&keys.clouds).await.ok());
            continue;
        }
        for content in ring
            .wrapped
            .iter()
            .filter_map(|wrapped| rings::decode(&wrapped.content))
        {
            found.extend(
                unless_other_key(master.wrapping_key_of(&content, &keys.clouds).await)?.flatten(),
            );
        }
    }
    if keys.masters.iter().all(|master| master.file().is_some()) {
        return Ok(found);
    }
    let unlocker = Unlocker::new(keys.clone(), storage.clone());
    let mut seen = HashSet::new();
    let mut metas = MetaWalk::over(
        storage.clone(),
        Arc::new(SystemClock::new()),
        meta_paths(storage).await?,
    );
    while let Some(meta) = metas.next().await? {
        for info in meta
            .content
            .iter()
            .flat_map(|content| &content.slices)
            .filter_map(|slice| slice.info.file_encryption_info.as_ref())
            .collect::<Vec<_>>()
        {
            if kms_origin(info).is_some_and(|origin| seen.insert(origin)) {
                unless_other_key(unlocker.slice_key(info).await)?;
            }
        }
    }
    found.extend(unlocker.wrapping_keys());
    Ok(found)
}

fn kms_origin(info: &FileEncryptionInfo) -> Option<KmsOrigin> {
    match info.mode.as_ref()? {
        Mode::MasterKeyBased(wrapped) => KmsOrigin::of(wrapped.data_key_encrypted_content.first()?),
        _ => None,
    }
}

/// A KMS refuses what another of its keys has encrypted. A failure that may pass says nothing about that.
fn unless_other_key<T>(result: Result<T, KeyError>) -> Result<Option<T>, KeyError> {
    match result {
        Err(error @ (KeyError::Wrong(_) | KeyError::Unusable { .. }))
            if error.class() != Class::Retry =>
        {
            Ok(None)
        }
        result => result.map(Some),
    }
}

/// How the newest slice of the log is encrypted, if it is.
async fn newest_encryption(
    storage: &SharedStorage,
) -> Result<Option<FileEncryptionInfo>, KeyError> {
    let paths = match meta_paths(storage).await {
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    let has_slices = |path: &String| {
        let flags = MetaName::parse(path).ok().and_then(|name| name.flags);
        flags.is_none_or(|flags| flags & FLAG_EMPTY == 0)
    };
    let newest = paths
        .into_iter()
        .rev()
        .filter(has_slices)
        .take(SAMPLED_METAS)
        .collect();
    let mut metas = MetaWalk::over(storage.clone(), Arc::new(SystemClock::new()), newest);
    while let Some(meta) = metas.next().await? {
        if let Some(slice) = meta
            .content
            .ok()
            .and_then(|content| content.slices.into_iter().next())
        {
            return Ok(slice.info.file_encryption_info);
        }
    }
    Ok(None)
}
