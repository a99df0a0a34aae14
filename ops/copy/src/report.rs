//! What a copy has reached.

use pitr_archive::Damage;
use pitr_failure::{Code, Failure, NextCommand, advice};
use pitr_format::Ts;
use pitr_notation::time::Shown;
use pitr_recovery_window::Stretch;
use schemars::JsonSchema;
use serde::Serialize;

/// Damaged objects that a report names at most.
pub(crate) const MAX_NAMED: usize = 1_000;

/// An object that is missing or damaged.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct DamageReport {
    /// Its path.
    pub object: String,
    /// What is wrong with it.
    pub what: String,
}

impl From<Damage> for DamageReport {
    fn from(Damage { object, what, .. }: Damage) -> Self {
        DamageReport { object, what }
    }
}

/// The state of a copy after one pass.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct CopyReport {
    /// The source, without credentials.
    pub archive: String,
    /// The copy, without credentials.
    pub copy: String,
    /// Objects that this pass has written.
    pub objects: u64,
    /// Their size.
    pub bytes: u64,
    /// The end of the log in the source when the pass began; null if it has no checkpoint.
    pub source_checkpoint: Option<Shown>,
    /// The end of the log in the copy; null if it has no checkpoint.
    pub checkpoint: Option<Shown>,
    /// The points in time that the copy alone can restore.
    pub restorable: Vec<Stretch>,
    /// Seconds since the newest of them; null if there is none.
    pub lag_seconds: Option<f64>,
    /// Times of the log that this pass could not copy.
    pub missed: Vec<Stretch>,
    /// Objects of the source that were not copied, at most 1,000.
    pub damaged: Vec<DamageReport>,
    /// Objects that are missing or damaged in the copy and could not be copied again, at most 1,000.
    pub lost: Vec<DamageReport>,
    /// How long the pass took.
    pub seconds: f64,
}

impl CopyReport {
    /// The newest point in time that the copy can restore.
    pub fn latest(&self) -> Option<Ts> {
        self.restorable.last().map(|stretch| stretch.to.ts())
    }

    /// Fails if the copy lacks something that the source should have.
    pub fn judge(&self) -> Result<(), Failure> {
        if let Some(first) = self.lost.first() {
            return Err(Failure::new(Code::CopyIncomplete, format!("an object of the copy is damaged, and could not be copied again: {}", first.what))
                .at(format!("{} in {}", first.object, self.copy)).of_object(&first.object)
                .action(
                    advice!["recover it with `tikv-pitr archive repair -s COPY --from URL` from any archive that has it, and copy again. \
                 Otherwise run ", NextCommand::snapshot_create(), ", copy again, and truncate the copy up to that snapshot"],
                ));
        }
        let (what, place) = match (self.damaged.first(), self.missed.first()) {
            (Some(first), _) => (
                format!("an object of the source was not copied: {}", first.what),
                format!("{} in {}", first.object, self.archive),
            ),
            (None, Some(Stretch { from, to })) => (
                format!(
                    "the source no longer has the whole log from {} to {}",
                    from.local, to.local
                ),
                self.archive.clone(),
            ),
            (None, None) => return Ok(()),
        };
        Err(Failure::new(Code::CopyIncomplete, what).at(place))
    }
}
