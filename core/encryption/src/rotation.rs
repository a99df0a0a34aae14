//! Changes which master keys open an archive. Only its key ring is written: no data and no meta.

use std::sync::Arc;

use pitr_archive::encryption::{key_rings, stored_key_rings};
use pitr_archive::open::{MetaWalk, meta_paths};
use pitr_env::SystemClock;
use pitr_format::key_ring::{KEYS_DIR, KeyRing, WrappedKey};
use pitr_format::object_name::MetaName;
use pitr_proto::encryptionpb::FileEncryptionInfo;
use pitr_storage::{SharedStorage, StorageError};

use crate::archive_keys::Unlocker;
use crate::rings::{self, OpenRing};
use crate::sharing::{file_keys, unless_other_key, unshared_keys};
use crate::slice_walk::SliceWalk;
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

/// [`check`], and the same for every slice of the log and of its sorted parts. This reads all metas.
pub async fn check_all(storage: &SharedStorage, keys: &Keys) -> Result<(), KeyError> {
    check(storage, keys).await?;
    let unlocker = Unlocker::new(keys.clone(), storage.clone());
    let mut slices = SliceWalk::new(storage, None).await?;
    while let Some((object, info)) = slices.next().await? {
        unlocker
            .slice_key(&info)
            .await
            .map_err(|error| error.of_object(storage.as_ref(), &object))?;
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
        if unless_other_key(OpenRing::open(&only(master, keys), &rings).await)?.is_none() {
            add(storage, keys, master).await?;
        }
    }
    record_arns(storage, keys).await
}

/// Records the ARN in the entries in which release f2dccb1b recorded only an alias.
pub async fn record_arns(storage: &SharedStorage, keys: &Keys) -> Result<(), KeyError> {
    for master in &keys.masters {
        if !master.is_alias() {
            continue;
        }
        let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
        let Some(before) = rings.first() else { break };
        if let Some(index) = before
            .wrapped
            .iter()
            .position(|entry| entry.name == master.to_string())
        {
            if let Some(mut open) =
                open_entry(&only(master, keys), before, &before.wrapped[index]).await?
            {
                if let Some(wrapping_key) =
                    open.wrapping_key.take().filter(|key| key.arn().is_some())
                {
                    open.ring.wrapped[index] =
                        rings::wrap_for(master, &wrapping_key, &open.data_key)?;
                    open.share(&[wrapping_key])?;
                    // If another process was first, the next call records what is still missing.
                    rings::store(storage, &rings::next_generation(before, open.ring)).await?;
                }
            }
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
    new.check_file()?;
    let both = keys.clone().or(&only(new, keys));
    record_arns(storage, &both).await?;
    let wrapping_key = new.new_wrapping_key(&keys.clouds).await?;
    // An alias that has moved is a new key, although it still opens the entry of its previous one.
    let resolved = match wrapping_key.arn() {
        Some(arn) if new.is_alias() => new.with_key_id(arn),
        _ => new.clone(),
    };
    let old = Keys {
        masters: keys
            .masters
            .iter()
            .filter(|master| **master != resolved)
            .cloned()
            .collect(),
        ..keys.clone()
    };
    let mut open = open_newest(storage, keys).await?;
    let before = open.ring.clone();
    share_all(storage, &old, &mut open).await?;
    let as_member = OpenRing::open(&only(&resolved, keys), std::slice::from_ref(&before)).await;
    if unless_other_key(as_member)?.is_some() {
        let used = unshared_keys(storage, &only(new, keys), &open, None).await?;
        open.share(&used)?;
    } else {
        open.ring
            .wrapped
            .push(rings::wrap_for(new, &wrapping_key, &open.data_key)?);
    }
    replace(storage, &before, open.ring).await
}

/// Takes `old` out of the key ring, after making sure that `keys` open everything that it opened. Returns the key ring.
pub async fn remove(
    storage: &SharedStorage,
    keys: &Keys,
    old: &MasterKey,
) -> Result<KeyRing, KeyError> {
    old.check_file()?;
    let mut open = open_newest(storage, keys).await?;
    let (before, old_keys) = (open.ring.clone(), only(old, keys));
    let mut remaining = Vec::new();
    for wrapped in &before.wrapped {
        if open_entry(&old_keys, &before, wrapped).await?.is_none() {
            remaining.push(wrapped.clone());
        }
    }
    // An interrupted removal has left older generations that the key still opens.
    let rings = key_rings(storage.as_ref(), &SystemClock::new()).await?;
    OpenRing::open(&old_keys, &rings).await?;
    share_all(storage, &old_keys, &mut open).await?;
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
    // Each key that remains has to open what TiKV has written with these.
    if rings::has_several_keys(&open.ring) {
        let used = unshared_keys(storage, keys, &open, None).await?;
        open.share(&used)?;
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

/// Opens a ring by one of its entries; `None` if that is for another key.
async fn open_entry(
    keys: &Keys,
    ring: &KeyRing,
    entry: &WrappedKey,
) -> Result<Option<OpenRing>, KeyError> {
    let alone = KeyRing {
        wrapped: vec![entry.clone()],
        ..ring.clone()
    };
    let open = unless_other_key(OpenRing::open(keys, &[alone]).await)?;
    Ok(open.map(|open| OpenRing {
        ring: ring.clone(),
        ..open
    }))
}

/// A change must build on the newest generation, which a removed key does not open.
pub(crate) async fn open_newest(
    storage: &SharedStorage,
    keys: &Keys,
) -> Result<OpenRing, KeyError> {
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

pub(crate) async fn replace(
    storage: &SharedStorage,
    before: &KeyRing,
    ring: KeyRing,
) -> Result<KeyRing, KeyError> {
    if ring == *before {
        return Ok(ring);
    }
    let ring = rings::next_generation(before, ring);
    if rings::store(storage, &ring).await? {
        return Ok(ring);
    }
    Err(KeyError::Wrong(format!(
        "another process has changed `{KEYS_DIR}` meanwhile, or `{}` is damaged; run the command again",
        ring.path()
    )))
}

/// Shares every wrapping key of these master keys that the archive or a running writer uses. With a KMS, this reads all metas.
async fn share_all(
    storage: &SharedStorage,
    keys: &Keys,
    open: &mut OpenRing,
) -> Result<(), KeyError> {
    open.share(&file_keys(keys).await)?;
    let ring = open.ring.clone();
    for entry in &ring.wrapped {
        if let Some(opened) = open_entry(keys, &ring, entry).await? {
            open.share(opened.wrapping_key.as_slice())?;
        }
    }
    let used = unshared_keys(storage, keys, open, None).await?;
    open.share(&used)
}

/// How the newest slice of the log is encrypted, if it is.
async fn newest_encryption(
    storage: &SharedStorage,
) -> Result<Option<FileEncryptionInfo>, KeyError> {
    let paths = match meta_paths(storage).await {
        Err(error) if error.is_not_found() => Vec::new(),
        listed => listed?,
    };
    let has_slices =
        |path: &String| !MetaName::parse(path).is_ok_and(|name| name.is_marked_empty());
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
