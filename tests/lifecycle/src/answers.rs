//! Judges the answer of a reader: its time, its data, and whether its warning or refusal has a cause.

use pitr_failure::{Code, Exit, Failure};
use pitr_format::digest::ScanDigest;
use pitr_format::object_name::{CHECKPOINT_DIR, MetaName};
use pitr_format::{Ts, checkpoint_ts};

use crate::copy::LogState;
use crate::damage_scope::Faults;
use crate::model::{Model, State};
use crate::oracle::{Bypass, Quality, Selection};
use crate::readers::part_of;
use crate::storage::ModelStorage;
use crate::{Invariant, Violation, World};

/// A part of every warning about a change that the log lacks.
pub(crate) const UNLOGGED_WARNING: &str = "up to the next snapshot of the cluster";
/// A part of every warning about a log without a proof.
pub(crate) const UNPROVEN_WARNING: &str = "completeness is unknown";

/// The result of a reader that has not refused.
#[derive(Clone)]
pub(crate) struct Answer {
    pub at: Ts,
    pub data: Data,
    pub warnings: Vec<String>,
    /// It reports that changes are missing.
    pub is_inexact: bool,
    /// The command would exit with 0.
    pub is_success: bool,
}

/// Whether the failure with which a reader ends, after it has delivered data, says that this data is wrong.
pub(crate) fn reports_loss(problem: Option<&Failure>) -> bool {
    problem.is_some_and(|problem| problem.code != Code::Unproven)
}

#[derive(Clone)]
pub(crate) enum Data {
    Pairs(State),
    Digest(String),
}

impl Data {
    fn equals(&self, truth: &State) -> bool {
        match self {
            Data::Pairs(found) => found == truth,
            Data::Digest(digest) => *digest == digest_of(truth),
        }
    }
}

/// The request of a reader, and the damage when it began.
pub(crate) struct Question {
    /// `None` for the latest time.
    pub time: Option<Ts>,
    pub keys: Selection,
    pub faults: Faults,
    /// The time in a checkpoint object that is damaged but readable.
    pub wrong_checkpoint: Option<Ts>,
    /// The newest record in any meta that a listing shows.
    newest_listed: Ts,
    /// Also includes repaired objects. A reader avoids them until `verify data` has cleared their record.
    past_faults: Faults,
}

/// The quality of an acceptable answer, or an acceptable refusal.
pub(crate) type Judged = Result<Result<Quality, Failure>, Violation>;

impl Question {
    /// Accepts a refusal, and any warning that has a cause. For storages and snapshots whose history the oracle does not follow.
    pub fn unpromised(mut self) -> Self {
        self.faults.affects_everything = true;
        self
    }
}

impl Answer {
    fn warns_of(&self, text: &str) -> bool {
        self.warnings.iter().any(|warning| warning.contains(text))
    }

    pub fn warns_of_unlogged_change(&self) -> bool {
        self.warns_of(UNLOGGED_WARNING)
    }

    pub fn quality(&self) -> Quality {
        if self.is_inexact {
            Quality::Inexact
        } else if !self.is_success
            || self.warns_of_unlogged_change()
            || self.warns_of(UNPROVEN_WARNING)
        {
            Quality::Unproven
        } else {
            Quality::Exact
        }
    }
}

impl World {
    pub(crate) fn question(
        &self,
        storage: &ModelStorage,
        time: Option<Ts>,
        keys: Selection,
    ) -> Question {
        let faults = self.faults(storage);
        let past_faults = self.past_faults(storage);
        let contents = storage.contents();
        let listed = contents
            .objects
            .keys()
            .filter(|path| faults.affects_checkpoint && !contents.unlisted.contains(*path));
        let newest_listed = listed
            .filter_map(|path| MetaName::parse(path).ok())
            .fold(Ts::ZERO, |newest, name| newest.max(name.max_ts));
        let harmed = contents
            .harmed
            .keys()
            .find(|path| path.starts_with(CHECKPOINT_DIR) && !contents.unlisted.contains(*path));
        let wrong_checkpoint =
            harmed.and_then(|path| checkpoint_ts::decode(&contents.objects.get(path)?.bytes).ok());
        Question {
            time,
            keys,
            faults,
            wrong_checkpoint,
            newest_listed,
            past_faults,
        }
    }

    /// Judges an answer by the current history, and counts it.
    pub(crate) fn judge(&self, question: &Question, answer: Result<Answer, Failure>) -> Judged {
        let judged = self.judge_by(&self.model, question, answer)?;
        self.counts.borrow_mut().add_answer(&judged);
        Ok(judged)
    }

    pub(crate) fn judge_by(
        &self,
        model: &Model,
        question: &Question,
        answer: Result<Answer, Failure>,
    ) -> Judged {
        let answer = match answer {
            Ok(answer) => answer,
            Err(failure) => {
                return self
                    .check_refusal(model, question, &failure)
                    .map(|()| Err(failure));
            }
        };
        let (at, quality) = (answer.at, answer.quality());
        if !question
            .time
            .map_or_else(|| self.is_latest(model, question, at), |asked| asked == at)
        {
            let latest = model.oracle.latest(question.keys, &question.faults);
            return Invariant::RightOrRefused.violated(format!(
                "asked for {:?}, and the latest time is {latest:?}, but got {at}",
                question.time
            ));
        }
        let truth = state_of(model, question.keys, at);
        if answer.is_success && (quality != Quality::Exact || !answer.data.equals(&truth)) {
            let found = match answer.data {
                Data::Pairs(found) => text_of(found),
                Data::Digest(digest) => digest,
            };
            return Invariant::SuccessIsExact.violated(format!(
                "{at} is a success with {found}, and the cluster had {}: {:?}",
                text_of(truth),
                answer.warnings
            ));
        }
        let mut expected = model.oracle.expect(question.keys, at, &question.faults);
        let avoiding = model
            .oracle
            .expect(question.keys, at, &question.past_faults);
        expected.worst_warning = expected.worst_warning.max(avoiding.worst_warning);
        expected.unlogged_keys.extend(avoiding.unlogged_keys);
        if quality > expected.worst_warning
            || answer.warns_of_unlogged_change() && expected.unlogged_keys.is_empty()
        {
            return Invariant::NoFalseAlarm.violated(format!(
                "{at} is {quality:?}, but should be {:?}: {:?}",
                expected.worst_warning, answer.warnings
            ));
        }
        // Damage may have cost the record, and the oracle does not know external snapshots.
        let is_followed = !self.was_harmed && !question.faults.affects_everything;
        if quality == Quality::Exact && is_followed && model.oracle.needs_blind_log(at) {
            return Invariant::LossesAreRecorded.violated(format!(
                "{at} has no warning, although a detector was blind"
            ));
        }
        // Only while the change may still lie ahead is a mere warning enough.
        let is_undecided = model.oracle.bypasses.iter().any(|(bypass, times)| {
            times.after < at
                && at
                    < match bypass {
                        Bypass::LostTransaction(compared) => *compared,
                        _ => times.up_to,
                    }
        });
        let may_differ = answer.warns_of_unlogged_change() && (answer.is_inexact || is_undecided);
        let found = match answer.data {
            Data::Pairs(found) => {
                let is_excused = |key: &[u8]| {
                    may_differ
                        && expected
                            .unlogged_keys
                            .iter()
                            .any(|unlogged| unlogged.as_bytes() == key)
                };
                if found
                    .keys()
                    .chain(truth.keys())
                    .all(|key| found.get(key) == truth.get(key) || is_excused(key))
                {
                    return Ok(Ok(quality));
                }
                text_of(found)
            }
            // A digest does not show which keys differ.
            Data::Digest(digest) if may_differ || digest == digest_of(&truth) => {
                return Ok(Ok(quality));
            }
            Data::Digest(digest) => digest,
        };
        Invariant::RightOrRefused.violated(format!(
            "{at} is {quality:?} with {found} instead of {}: {:?}",
            text_of(truth),
            answer.warnings
        ))
    }

    fn check_refusal(
        &self,
        model: &Model,
        question: &Question,
        failure: &Failure,
    ) -> Result<(), Violation> {
        require_cause(failure)?;
        let (oracle, keys) = (&model.oracle, question.keys);
        // A damaged snapshot after the checkpoint may have had the latest time.
        if question.time.is_none()
            && oracle
                .bases
                .iter()
                .any(|base| Some(base.at) > oracle.log_end && question.faults.affects(base))
        {
            return Ok(());
        }
        let Some(at) = question.time.or(oracle.latest(keys, &Faults::default())) else {
            return Ok(());
        };
        let mut expected = oracle.worst(keys, at, &question.faults);
        // A damaged record shows only when it is read, after the reader has chosen the snapshot with the better result.
        if failure.code == Code::ArchiveDamaged
            && expected > oracle.worst(keys, at, &Faults::default())
            && question.faults.has_changed_log
        {
            return Ok(());
        }
        let quality = if failure.code == Code::RestoredAroundGaps {
            expected = expected.max(oracle.expect(keys, at, &question.past_faults).worst_warning);
            Quality::Inexact
        } else {
            Quality::Refused
        };
        if quality <= expected || question.time.is_none() && self.log_state == LogState::Stopped {
            return Ok(());
        }
        Invariant::NoFalseAlarm.violated(format!("{at} should be {expected:?}: {failure}"))
    }

    pub(crate) fn is_latest(&self, model: &Model, question: &Question, at: Ts) -> bool {
        let (oracle, keys) = (&model.oracle, question.keys);
        let latest = oracle.latest(keys, &question.faults);
        let is_snapshot = oracle
            .bases
            .iter()
            .any(|base| base.folder.is_some() && base.at == at);
        // A damaged snapshot may still be readable, and an unfinished take-over may have left the later times of the clone.
        if Some(at) == latest
            || Some(at) > latest && (is_snapshot || self.log_state == LogState::Stopped)
        {
            return true;
        }
        // A short unproven tail is given up.
        let tail = oracle.blind.last().filter(|times| times.up_to == Ts::MAX);
        let is_last_proven = |after: Ts| at == after || (at > after && is_snapshot);
        if Some(at) < latest && tail.is_some_and(|times| is_last_proven(times.after)) {
            return true;
        }
        // An older checkpoint looks like a log whose other stores have not flushed yet.
        let is_believed = question
            .wrong_checkpoint
            .is_some_and(|wrong| at == wrong || at > wrong && is_snapshot);
        // An impossible one counts as missing.
        let is_missing = question
            .wrong_checkpoint
            .is_none_or(|wrong| Some(wrong) > latest);
        // Without a checkpoint, nothing shows an idle period, or flushes that are missing at the end.
        let is_plausible = latest.is_some_and(|latest| {
            at < latest && (at >= question.newest_listed || model.at(at) == model.at(latest))
        });
        is_believed || is_missing && question.faults.affects_checkpoint && is_plausible
    }
}

pub(crate) fn state_of(model: &Model, keys: Selection, at: Ts) -> State {
    match keys {
        Selection::All => model.at(at),
        Selection::Part => part_of(model.at(at)),
    }
}

/// The keys and the beginnings of their values for a report, and a digest of everything.
pub(crate) fn text_of(state: State) -> String {
    let pairs = state.iter().map(|(key, value)| {
        let beginning = &value[..value.len().min(20)];
        format!("{}={} ", key.escape_ascii(), beginning.escape_ascii())
    });
    pairs.chain([digest_of(&state)]).collect()
}

fn digest_of(state: &State) -> String {
    let mut digest = ScanDigest::default();
    state.iter().for_each(|(key, value)| digest.add(key, value));
    digest.to_string()
}

/// A failure must be about the archive or the request, and say what to do.
pub(crate) fn require_cause(failure: &Failure) -> Result<(), Violation> {
    if failure.exit() == Exit::Internal
        || failure.code == Code::BadTempDir
        || failure.action.is_empty()
    {
        return Invariant::RightOrRefused
            .violated(format!("a failure without its cause: {failure}"));
    }
    Ok(())
}
