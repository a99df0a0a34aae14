//! What a standby contains, and how steps and findings change that.

use pitr_archive::lineage::History;
use pitr_format::Ts;
use serde::{Deserialize, Serialize};

use super::tso;

/// See the module.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Data {
    /// The position and the open step.
    pub content: Content,
    /// Why the position may be wrong; at most one for each cause.
    pub doubts: Vec<Doubt>,
    /// No known version is newer, including those of abandoned steps and of discarded clients.
    #[serde(with = "tso")]
    pub written_until: Ts,
    /// Every newer version was written by a client.
    #[serde(with = "tso")]
    pub checked_until: Ts,
}

/// How far the writes have come.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// Nothing was written.
    #[default]
    Empty,
    /// The first step is open.
    Loading(Step),
    /// Clients would read this position.
    At(Position),
    /// They would also see a part of the step.
    Moving(Position, Step),
}

/// A state of the source that can be read in the standby.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Position {
    /// The time of the source.
    #[serde(with = "tso")]
    pub at: Ts,
    /// The timestamp at which the standby shows it. It is later than `at` if newer versions had to be hidden.
    #[serde(with = "tso")]
    pub read_at: Ts,
    /// The snapshot with which the data begins; zero for the log alone. It contains every earlier change that bypassed the log,
    /// unless it is derived.
    #[serde(with = "tso")]
    pub since: Ts,
    /// If that snapshot is derived, the time of the cluster's snapshot behind it. The data lacks what the log has missed since then.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub based_on: Option<u64>,
    /// Version `f2dccb1b` did not store it.
    pub history: Option<Box<History>>,
    /// See [`pitr_archive::lineage::take_overs`].
    pub take_overs: u64,
    /// The log that was applied without a proof of completeness.
    pub unproven: Option<Unproven>,
    /// All keys were found to equal a state that is proven up to this time, so earlier doubts about the log no longer count.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub proven_until: Option<u64>,
}

/// See [`Position::unproven`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unproven {
    /// The start of the first such interval.
    #[serde(with = "tso")]
    pub after: Ts,
    /// The end of the last one.
    #[serde(with = "tso")]
    pub until: Ts,
    /// Why that has no proof.
    pub reason: String,
}

/// A step that may be partly written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Step {
    /// What it does.
    pub kind: StepKind,
    /// Its result.
    pub to: Position,
}

/// See [`Step`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepKind {
    /// The first restore.
    Load,
    /// The changes after the position.
    Changes,
    /// Corrects every key that differs from the archive. A rewind is a reload to an earlier time.
    Reload {
        /// Why it is needed.
        reason: String,
        /// How far it has come.
        cursor: Cursor,
    },
    /// Corrects every key that differs from the position. It needs no archive.
    Undo(Cursor),
    /// It cannot be completed, so a reload or an undo has to hide it.
    Abandoned,
}

/// The progress of a pass over all keys.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cursor {
    /// The first key that is left.
    pub next_key: Vec<u8>,
    /// The keys that were compared.
    pub keys: u64,
    /// Those that differed.
    pub differences: u64,
    /// The time that this took, without pauses.
    pub busy_ms: u64,
    /// The first position that was read.
    pub began_at: u64,
    /// Everything that was read is proven up to this time.
    pub since: Option<u64>,
}

/// A reason why the standby may not equal the source at its position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Doubt {
    /// It decides what removes the doubt.
    pub cause: Cause,
    /// For people.
    pub reason: String,
    /// A follower reloads only to a later time than this.
    #[serde(with = "tso")]
    pub after: Ts,
}

/// See [`Doubt`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Cause {
    /// A client has written. Nothing more is written until the user discards that.
    Client,
    /// A key differs from the archive. Either may be wrong, so the follower continues until the user decides.
    Difference,
    /// The user has asked for a reload, or has discarded the writes of a client.
    Requested,
    /// A change has bypassed the log.
    Bypass,
    /// The archive has another history than the position.
    History,
    /// The first restore has failed.
    IncompleteLoad,
}

impl Data {
    /// Returns `None` until the first load is complete.
    pub fn position(&self) -> Option<&Position> {
        match &self.content {
            Content::At(position) | Content::Moving(position, _) => Some(position),
            Content::Empty | Content::Loading(_) => None,
        }
    }

    /// Returns the open step.
    pub fn step(&self) -> Option<&Step> {
        match &self.content {
            Content::Loading(step) | Content::Moving(_, step) => Some(step),
            Content::Empty | Content::At(_) => None,
        }
    }

    /// Returns the position, unless it is in doubt.
    pub fn sound_position(&self) -> Option<&Position> {
        self.position().filter(|_| self.doubts.is_empty())
    }

    /// Returns the position if only single keys of it are in doubt, so that the log can still be applied to it.
    pub(crate) fn tainted_position(&self) -> Option<&Position> {
        let is_local = |doubt: &Doubt| {
            matches!(
                doubt.cause,
                Cause::Client | Cause::Difference | Cause::Requested
            )
        };
        self.position()
            .filter(|_| !self.doubts.is_empty() && self.doubts.iter().all(is_local))
    }

    /// Returns the reason of the doubt with a cause.
    pub fn doubt(&self, cause: Cause) -> Option<&str> {
        Some(
            &self
                .doubts
                .iter()
                .find(|doubt| doubt.cause == cause)?
                .reason,
        )
    }

    /// Returns the doubt with the latest time among those that make a follower reload.
    pub(crate) fn stale(&self) -> Option<&Doubt> {
        self.doubts
            .iter()
            .filter(|doubt| !matches!(doubt.cause, Cause::Client | Cause::Difference))
            .max_by_key(|doubt| doubt.after)
    }

    pub(crate) fn add_doubt(&mut self, cause: Cause, reason: String, after: Ts) {
        match self
            .doubts
            .binary_search_by_key(&cause, |doubt| doubt.cause)
        {
            Ok(index) => self.doubts[index].after = self.doubts[index].after.max(after),
            Err(index) => self.doubts.insert(
                index,
                Doubt {
                    cause,
                    reason,
                    after,
                },
            ),
        }
    }

    /// Makes the next reload hide everything that clients have written up to `now`.
    pub(crate) fn discard_client(&mut self, now: Ts) {
        if let Some(reason) = self.doubt(Cause::Client).map(str::to_owned) {
            self.doubts.retain(|doubt| doubt.cause != Cause::Client);
            self.written_until = self.written_until.max(now);
            self.checked_until = self.checked_until.max(now);
            self.request_reload(reason);
        }
    }

    pub(crate) fn request_reload(&mut self, reason: String) {
        self.add_doubt(Cause::Requested, reason, Ts::ZERO);
        self.abandon_step();
    }

    pub(crate) fn abandon_step(&mut self) {
        if let Content::Loading(step) | Content::Moving(_, step) = &mut self.content {
            step.kind = StepKind::Abandoned;
        }
    }

    pub(crate) fn begin(&mut self, step: Step) {
        self.written_until = self.written_until.max(step.to.read_at);
        self.content = match self.position() {
            Some(position) => Content::Moving(position.clone(), step),
            None => Content::Loading(step),
        };
    }

    pub(crate) fn finish(&mut self, step: Step) {
        if matches!(step.kind, StepKind::Load | StepKind::Reload { .. }) {
            self.doubts.retain(|doubt| doubt.cause == Cause::Client);
        }
        self.written_until = self.written_until.max(step.to.read_at);
        self.content = Content::At(step.to);
    }

    /// Records that log which was already applied has no proof.
    pub(crate) fn add_unproven(&mut self, unproven: Unproven) {
        if let Content::At(position) | Content::Moving(position, _) = &mut self.content {
            position.unproven.get_or_insert(unproven);
        }
    }

    /// Records that all keys equal a state that is proven up to `time`.
    pub(crate) fn prove_until(&mut self, time: Ts) {
        if let Content::At(position) | Content::Moving(position, _) = &mut self.content {
            position.proven_until = position.proven_until.max(Some(time.get()));
            position.unproven.take_if(|unproven| unproven.until <= time);
            if let Some(unproven) = &mut position.unproven {
                unproven.after = unproven.after.max(time);
            }
        }
    }
}
