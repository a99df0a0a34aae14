//! The members of a catalog of format 1 that [`Evidence`] has replaced.

use std::collections::BTreeMap;

use serde::Deserialize;
use serde_json::Value;

use super::Catalog;
use super::evidence::{KeyChecks, Reading};
use crate::Ts;
#[cfg(doc)]
use crate::catalog::evidence::Evidence;

#[derive(Default, Deserialize)]
#[serde(default)]
struct Members {
    audit: Audit,
    upkeep: Progress,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Audit {
    examined: u64,
    confirmed: u64,
    differed: Option<u64>,
    differed_again: Option<u64>,
}

#[derive(Default, Deserialize)]
#[serde(default)]
struct Progress {
    snapshots: BTreeMap<String, Reading>,
    log_read_until: u64,
    log_read_at: u64,
    keys: KeyChecks,
}

/// Older programs keep writing these members until the migration, so each read adds what is newer in them.
pub(super) fn adopt(catalog: &mut Catalog, document: &Value) -> serde_json::Result<()> {
    let Members { audit, upkeep } = Members::deserialize(document)?;
    let raise = |time: &mut Ts, stored: u64| *time = Ts::new(stored).max(*time);

    let evidence = &mut catalog.evidence;
    raise(&mut evidence.examined, audit.examined);
    raise(&mut evidence.differed, audit.differed.unwrap_or_default());
    raise(
        &mut evidence.differed_again,
        audit.differed_again.unwrap_or_default(),
    );
    raise(&mut evidence.log_read_until, upkeep.log_read_until);
    raise(&mut evidence.log_read_at, upkeep.log_read_at);

    for (start, end, stored) in upkeep.keys.pieces("", "") {
        evidence.keys.update(start, end, |check| {
            if check.restored < stored.restored {
                check.restored = stored.restored;
                check.snapshot = stored.snapshot;
            }
        });
    }
    evidence.confirm(Ts::new(audit.confirmed));

    for entry in &catalog.snapshots {
        if let Some(stored) = upkeep.snapshots.get(&entry.folder) {
            let known = evidence.snapshots.entry(entry.folder.clone()).or_default();
            if known.began < stored.began {
                *known = *stored;
            }
        }
    }

    let retention = catalog.upkeep.cadence.and_then(|it| it.retention_seconds);
    catalog.promises.retention_seconds = catalog.promises.retention_seconds.or(retention);
    Ok(())
}
