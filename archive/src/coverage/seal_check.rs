//! Compares the metas that a reader got with those that were [sealed](pitr_format::seal).

use std::collections::{HashMap, HashSet};

use pitr_format::object_name::META_DIR;
use pitr_format::seal::{Loss, SealedMeta, UPLOAD_MS, find_run};
use pitr_format::{EncodedRange, Ts};
use pitr_storage::StorageError;

use super::map::Stretch;
use super::name_map::NameMap;
use super::outline::Outline;
use crate::compacted::CompactedLog;
use crate::damage::Damage;
use crate::open::Archive;
use crate::seals::parts::{self, name_hash};

/// Takes the metas in the order of their flushes.
pub(super) struct SealCheck {
    archive: Archive,
    /// Size and checksum of each meta that could be read.
    seen: NameMap<(u64, u64)>,
    /// The metas that are reported as damaged already.
    damaged: HashSet<u64>,
    /// Metas of the time of a loss, which may be those that were missing.
    near_losses: Vec<NearLoss>,
}

struct NearLoss {
    name: u64,
    store: u64,
    flush_ts: Ts,
    sizes: Vec<u64>,
    /// When a seal has listed it.
    listed: Ts,
}

/// What the comparison found.
#[derive(Default)]
pub(super) struct SealFindings {
    /// Metas that are missing or changed, and what they held.
    pub lost: Vec<(Damage, Stretch)>,
    /// Sealed times that cannot be checked.
    pub unchecked: Vec<(Ts, Ts)>,
    /// The newest record of the metas that are gone, and had none after the start of the log.
    pub removed_until: Ts,
}

impl SealCheck {
    /// `None` if nothing of the archive is sealed.
    pub fn new(archive: &Archive) -> Option<Self> {
        (!archive.catalog().seals.is_empty()).then(|| SealCheck {
            archive: archive.clone(),
            seen: NameMap::default(),
            damaged: HashSet::new(),
            near_losses: Vec::new(),
        })
    }

    /// Takes a meta that could be read.
    pub fn add(&mut self, outline: &Outline) {
        let name = name_hash(outline.path());
        self.seen.insert(name, outline.fingerprint());
        let losses = &self.archive.catalog().seals.losses;
        if losses.is_empty() {
            return;
        }
        let flush_ts = outline.date();
        let (store, sizes) = outline.files();
        if losses.iter().any(|loss| is_near(loss, store, flush_ts)) {
            self.near_losses.push(NearLoss {
                name,
                store,
                flush_ts,
                sizes,
                listed: Ts::MAX,
            });
        }
    }

    /// Takes the size and checksum of a meta. That is enough for [`SealCheck::proves`], which accepts no losses.
    pub fn add_fingerprint(&mut self, path: &str, fingerprint: (u64, u64)) {
        self.seen.insert(name_hash(path), fingerprint);
    }

    /// Takes a meta that the caller reports as damaged.
    pub fn add_damaged(&mut self, path: &str) {
        self.damaged.insert(name_hash(path));
    }

    /// Whether the metas that were added have every change after `after` and up to `until`.
    pub async fn proves(self, after: Ts, until: Ts) -> Result<bool, StorageError> {
        if !self.archive.catalog().seals.proves(after, until) {
            return Ok(false);
        }
        let found = self
            .finish((after, until), after, &CompactedLog::default())
            .await?;
        Ok(found.lost.is_empty() && found.unchecked.is_empty())
    }

    /// Checks the sealed metas with records after `after` and up to `until`. Those without one after `start` may be gone.
    pub async fn finish(
        mut self,
        (after, until): (Ts, Ts),
        start: Ts,
        compacted: &CompactedLog,
    ) -> Result<SealFindings, StorageError> {
        let archive = self.archive.clone();
        let (seals, clock) = (&archive.catalog().seals, archive.env().clock.as_ref());
        let is_needed = |min_ts: Ts, max_ts: Ts| after < max_ts && min_ts <= until;
        let is_open = |loss: &&Loss| after < loss.to && loss.from < until;
        let losses: Vec<_> = seals.losses.iter().filter(is_open).collect();
        // Undated metas may have been added before older ones.
        self.near_losses.sort_by_key(|meta| meta.flush_ts);
        let near_losses = self.near_losses.iter().enumerate();
        let near_losses: HashMap<_, _> = near_losses.map(|(at, meta)| (meta.name, at)).collect();
        let mut findings = SealFindings::default();
        let mut check = |metas: &[SealedMeta], findings: &mut SealFindings| {
            for meta in metas {
                let name = name_hash(&meta.name);
                if let Some(at) = near_losses.get(&name) {
                    self.near_losses[*at].listed = meta.listed;
                }
                let seen = self.seen.get(name);
                let is_reported = seen.is_none() && self.damaged.contains(&name);
                if is_needed(meta.min_ts, meta.max_ts) && !is_reported {
                    findings.compare(meta, seen, (&archive, start, compacted));
                }
            }
        };
        for part in &seals.parts {
            let is_near = |loss: &&Loss| loss.from.earlier(UPLOAD_MS) <= part.listed;
            if is_needed(part.min_ts, part.max_ts) || losses.iter().any(is_near) {
                match parts::read(archive.storage(), clock, part).await? {
                    Some(metas) => check(&metas, &mut findings),
                    None => findings.unchecked.push((part.min_ts.prev(), part.max_ts)),
                }
            }
        }
        check(&seals.recent, &mut findings);
        findings.unchecked.sort();
        // Without a part, it is not known which metas were there all the time.
        let is_back = |loss: &Loss| findings.unchecked.is_empty() && self.is_back(loss);
        let open: Vec<_> = losses.into_iter().filter(|loss| !is_back(loss)).collect();
        for loss in open {
            if loss.to <= start {
                findings.removed_until = findings.removed_until.max(loss.to);
            } else {
                findings.lost.push(describe(loss));
            }
        }
        Ok(findings)
    }

    /// Whether metas with exactly the missing files have appeared since.
    fn is_back(&self, loss: &Loss) -> bool {
        let is_new =
            |meta: &&NearLoss| meta.listed > loss.to && is_near(loss, meta.store, meta.flush_ts);
        let new = self.near_losses.iter().filter(is_new);
        let sizes: Vec<_> = new.flat_map(|meta| meta.sizes.iter().copied()).collect();
        loss.files > 0 && find_run(&sizes, loss.files, loss.bytes).is_some()
    }
}

impl SealFindings {
    fn compare(
        &mut self,
        meta: &SealedMeta,
        seen: Option<(u64, u64)>,
        (archive, start, compacted): (&Archive, Ts, &CompactedLog),
    ) {
        let (from, to) = (meta.min_ts.prev(), meta.max_ts);
        let what = match seen {
            Some(found) if found == (meta.size, meta.checksum) => return,
            // `br log truncate` has taken log files out of it.
            Some((size, _)) if size < meta.size && from < archive.info.truncate_safepoint => {
                return;
            }
            _ if compacted.meets(from, to) => return self.unchecked.push((from, to)),
            _ if to <= start => return self.removed_until = self.removed_until.max(to),
            Some(_) => "it has changed since it was sealed",
            None => "the object is missing",
        };
        let range = EncodedRange::of_user_keys(std::slice::from_ref(&meta.keys)).pop();
        let stretch = Stretch {
            range: range.unwrap_or(EncodedRange::ALL),
            from,
            to,
        };
        self.lost.push((
            Damage::new(format!("{META_DIR}{}", meta.name), what),
            stretch,
        ));
    }
}

fn is_near(loss: &Loss, store: u64, flush_ts: Ts) -> bool {
    loss.store == store && (loss.from.earlier(UPLOAD_MS)..=loss.to).contains(&flush_ts)
}

fn describe(loss: &Loss) -> (Damage, Stretch) {
    let &Loss {
        store,
        files,
        bytes,
        from,
        to,
    } = loss;
    let what = match files {
        0 => "is missing: the store has reported changes that its metas do not have".to_owned(),
        1 => format!(
            "is missing: the store has uploaded a log file of {bytes} bytes that no meta names"
        ),
        _ => format!(
            "is missing: the store has uploaded {files} log files of {bytes} bytes that no meta names"
        ),
    };
    let what = format!("a meta that store {store} flushed between the TSOs {from} and {to} {what}");
    let range = EncodedRange::ALL;
    (Damage::new(META_DIR, what), Stretch { range, from, to })
}
