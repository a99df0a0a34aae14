//! Reads whole objects as they are stored, in pieces, and compares them with their digests. No key is needed.

use std::collections::BTreeMap;

use bytes::Bytes;
use futures::StreamExt;
use pitr_env::Env;
use pitr_format::object_name::snapshot_file;
use pitr_format::stored_check::{Extent, StoredCheck};
use pitr_proto::backup::File;
use pitr_storage::Storage;

use crate::damage::Damage;
use crate::fetch::{ATTEMPTS, FetchError, fetch};
use crate::slices::{Read, Slice};

/// Bytes of one request.
pub const PIECE: u64 = 4 << 20;
/// Requests for one object that are in flight while a piece is checked.
const READ_AHEAD: usize = 2;

/// An object, and what its metadata says about it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct StoredObject {
    /// Its name.
    pub path: String,
    /// Its size; at least that for a log file, and zero if that is not known.
    pub size: u64,
    /// The parts that have digests.
    pub extents: Vec<Extent>,
}

/// Receives the pieces of an object. The last one may turn out to be damaged afterwards.
pub trait PieceSink: Send {
    /// Why a piece was not taken.
    type Error: From<FetchError> + Send;

    /// Takes the next piece.
    fn take(&mut self, piece: Bytes) -> impl Future<Output = Result<(), Self::Error>> + Send;
}

/// Discards the pieces.
pub struct Discard;

impl PieceSink for Discard {
    type Error = FetchError;

    async fn take(&mut self, _: Bytes) -> Result<(), FetchError> {
        Ok(())
    }
}

impl StoredObject {
    /// A file of the snapshot in `folder`.
    pub fn of_snapshot_file(folder: &str, file: &File) -> Self {
        StoredObject {
            path: snapshot_file(folder, &file.name),
            size: file.size,
            extents: vec![Extent::of_object(file.sha256.clone())],
        }
    }

    /// The log files that have these slices.
    pub fn of_slices<'a>(slices: impl IntoIterator<Item = &'a Slice>) -> Vec<Self> {
        let mut objects = BTreeMap::new();
        for Slice { object, info, .. } in slices {
            let stored = objects.entry(object).or_insert_with(|| StoredObject {
                path: object.clone(),
                size: 0,
                extents: Vec::new(),
            });
            stored.size = stored
                .size
                .max(info.range_offset.saturating_add(info.range_length));
            stored.extents.extend(Extent::of_slice(info));
        }
        objects.into_values().collect()
    }

    /// Bytes that [`StoredObject::read`] holds at most.
    pub fn memory(&self) -> u64 {
        let most = PIECE * (READ_AHEAD as u64 + 1);
        if self.size == 0 {
            most
        } else {
            self.size.min(most)
        }
    }

    /// Reads the object into `sink`. Fails with [`Damage`] if it is missing or differs from its metadata.
    pub async fn read<S: PieceSink>(
        &self,
        storage: &dyn Storage,
        env: &Env,
        sink: &mut S,
    ) -> Result<(), S::Error> {
        let damaged =
            |what: &dyn std::fmt::Display| FetchError::from(Damage::new(&self.path, what));
        let size = self.size_if_large(storage).await?;
        let starts = (0..size.unwrap_or(1)).step_by(PIECE as usize);
        let mut pieces = futures::stream::iter(starts)
            .map(|start| async move {
                let range = size.map(|size| start..size.min(start + PIECE));
                let read = Read {
                    object: self.path.clone(),
                    range,
                    slices: Vec::new(),
                };
                fetch(storage, env.clock.as_ref(), &read, ATTEMPTS).await
            })
            .buffered(READ_AHEAD);
        let (mut check, mut length) = (StoredCheck::new(self.extents.clone()), 0);
        while let Some(piece) = pieces.next().await {
            let piece = piece?;
            length += piece.len() as u64;
            let checked = piece.clone();
            let checking = env.unblock(move || check.update(&checked).map(|()| check));
            let lost = |error: std::io::Error| worker_lost(storage, &self.path, &error);
            let (checked, taken) = tokio::join!(checking, sink.take(piece));
            check = checked.map_err(lost)?.map_err(|error| damaged(&error))?;
            taken?;
        }
        if length < self.size {
            return Err(damaged(&format!("it has {length} bytes instead of {}", self.size)).into());
        }
        Ok(check.finish().map_err(|error| damaged(&error))?)
    }

    /// The size in the storage, unless one request can read the object.
    async fn size_if_large(&self, storage: &dyn Storage) -> Result<Option<u64>, FetchError> {
        if (1..=PIECE).contains(&self.size) {
            return Ok(None);
        }
        let found = storage.head(&self.path).await?;
        Ok(Some(
            found
                .ok_or_else(|| Damage::new(&self.path, "the object is missing"))?
                .size,
        ))
    }
}

fn worker_lost(storage: &dyn Storage, path: &str, error: &std::io::Error) -> FetchError {
    FetchError::Storage(pitr_storage::StorageError {
        kind: pitr_storage::StorageErrorKind::Transient,
        cause: pitr_storage::Cause::Other,
        action: "check",
        path: path.to_owned(),
        uri: storage.uri(),
        detail: error.to_string(),
    })
}
