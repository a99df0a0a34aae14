//! Gives every key of the standby its expected value.

use std::time::Duration;

use bytes::Bytes;
use pitr_failure::{Code, Failure};
use pitr_format::key_version::KeyVersion;
use pitr_queries::key_join::{KeyJoin, Pages};
use tokio::time::Instant;

use super::writer::{Chunks, Writer, start_before};
use crate::compare;
use crate::state::{Cursor, StepKind};

/// How often a pass over all keys stores its cursor.
pub(crate) const CURSOR_INTERVAL: Duration = Duration::from_secs(10);

/// Continues at the cursor, where `expected` has to begin too.
pub(super) async fn run(
    writer: &Writer<'_>,
    expected: Pages<'_, Bytes>,
    cursor: &mut Cursor,
) -> Result<(), Failure> {
    let (seat, commit_ts) = (writer.seat, writer.step.to.read_at);
    let actual = compare::of_cluster(seat.cluster, &cursor.next_key, commit_ts);
    let mut join = KeyJoin::new(expected, actual);
    let mut stored = Instant::now();
    loop {
        let began = Instant::now();
        let page = compare::next_page(&mut join).await?;
        cursor.keys += page.keys;
        cursor.differences += page.differences.len() as u64;
        let mut chunks = Chunks::default();
        for (key, value) in page.differences {
            if let Some(full) = chunks.push(KeyVersion {
                key,
                value,
                start_ts: start_before(commit_ts),
                commit_ts,
            }) {
                correct(writer, &full).await?;
            }
        }
        correct(writer, &chunks.take()).await?;
        if matches!(writer.step.kind, StepKind::Reload { .. }) {
            seat.update(|state| {
                for (path, id) in page.volumes {
                    let known = state.volumes.entry(path).or_default();
                    *known = id.or(known.take());
                }
            })
            .await?;
        }
        cursor.busy_ms += began.elapsed().as_millis() as u64;
        let Some(next_key) = page.next_key else {
            // This has completed what an interrupted load or ingest had begun.
            return writer.lease.end_restore().await;
        };
        cursor.next_key = next_key.into();
        if stored.elapsed() >= CURSOR_INTERVAL {
            let mut step = writer.step.clone();
            if let StepKind::Reload { cursor: old, .. } | StepKind::Undo(old) = &mut step.kind {
                old.clone_from(cursor);
            }
            writer.begin().await?;
            seat.update(|state| state.data.begin(step)).await?;
            stored = Instant::now();
        }
    }
}

async fn correct(writer: &Writer<'_>, versions: &[KeyVersion]) -> Result<(), Failure> {
    writer.write(versions).await?;
    match writer.read_back(versions).await? {
        Some(difference) => Err(Failure::new(Code::StandbyDiffers, difference)),
        None => Ok(()),
    }
}
