//! `snapshot create --from-archive`: a new snapshot of an archive, without its cluster.

use std::sync::Arc;

use pitr_buckets::StorageUrl;
use pitr_catalog::When;
use pitr_daemon::storage;
use pitr_failure::Exit;
use pitr_reader::LogSource;
use pitr_restore_worker::Progress;
use pitr_snapshots::derived_snapshot::{self, MadeSnapshot};

use super::args::{OutputArgs, point_at};
use super::verify_restore::RoomArgs;
use super::{Outcome, output, progress};

/// Creates a snapshot from an archive, and prints the result.
pub(super) async fn make(
    archive: &StorageUrl,
    at: Option<&str>,
    room: &RoomArgs,
    format: OutputArgs,
) -> Outcome {
    let point = point_at(archive, at).await?;
    let temp_dir = room.temp_dir();
    let timeline = storage::timeline(archive, room.env(), temp_dir.clone()).await?;
    let source = LogSource::at(timeline, When::given(point));
    let shown = Arc::new(Progress::default());
    let making = derived_snapshot::make(source, temp_dir, shown.clone());
    let made = progress::restoring(making, &shown).await?;
    output::warn_of(&made.warnings);
    format.show(&made, || text(&made))?;
    Ok(Exit::Ok)
}

fn text(made: &MadeSnapshot) -> String {
    if made.existed {
        return format!(
            "snapshot: {} in {}\nof:       {}; it was there already, and nothing was written\nkeys:     {}",
            made.folder, made.archive, made.at, made.keys
        );
    }
    let began_with = match &made.began_with {
        Some(snapshot) => format!("the snapshot of {}", snapshot.local),
        None => "the start of the log".to_owned(),
    };
    let referenced = match made.referenced_files {
        0 => String::new(),
        files => format!(
            "; {} in {files} files of older snapshots have not changed, and are used again",
            output::bytes(made.referenced_bytes)
        ),
    };
    format!(
        "snapshot: {} in {}\nof:       {}, made of {began_with} and the changes since then\nkeys:     {}\nstored:   {} in {} files{referenced}\ntime:     {:.1} s",
        made.folder,
        made.archive,
        made.at,
        made.keys,
        output::bytes(made.stored_bytes),
        made.files - made.referenced_files,
        made.seconds
    )
}
