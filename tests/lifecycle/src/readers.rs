//! Reads the archive in each way, and compares the answer with the model.

use std::error::Error;
use std::sync::Arc;

use futures::TryStreamExt;
use futures::future::LocalBoxFuture;
use pitr_archive::Archive;
use pitr_archive::verdict::Grade;
use pitr_catalog::When;
use pitr_failure::{Code, Failure};
use pitr_format::{EncodedRange, Ts};
use pitr_notation::ranges;
use pitr_queries::key_reader::KeyReader;
use pitr_queries::{Access, PastData};
use pitr_reader::{Begin, CheckedState, KeySelection, LogSource, Purpose, Writing};
use pitr_recovery_window::{ArchiveFacts, assessment};
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::{RestoreOptions, restore};

use crate::answers::{
    Answer, Data, Judged, Question, UNLOGGED_WARNING, UNPROVEN_WARNING, reports_loss,
};
use crate::copy::LogState;
use crate::map_target::{MapTarget, assert_expected};
use crate::model::State;
use crate::oracle::{Quality, Selection};
use crate::steps::{Reader, Time};
use crate::storage::ModelStorage;
use crate::{Bug, Invariant, Violation, World};

/// What a restore of some keys only reads: none of those that bypass the log.
pub(crate) const PART: (&[u8], &[u8]) = (b"a", b"q");

impl World {
    /// Restores a time without leaving a trace in the archive.
    pub(crate) async fn probe(&self, at: Ts) -> Judged {
        let question = self.question(&self.storage, Some(at), Selection::All);
        self.judge(
            &question,
            self.restore(self.storage.fork(), &question, Begin::Newest)
                .await,
        )
    }

    pub(crate) fn check_reader(
        &mut self,
        reader: Reader,
        time: Time,
    ) -> LocalBoxFuture<'_, Result<(), Violation>> {
        Box::pin(async move {
            let at = self.resolve(time);
            let keys = if matches!(reader, Reader::RestorePart | Reader::ScanPart) {
                Selection::Part
            } else {
                Selection::All
            };
            let question = self.question(&self.storage, (time != Time::End).then_some(at), keys);
            let when = question.time.map_or(When::default(), When::at);
            let answer = match reader {
                Reader::Restore | Reader::RestorePart => {
                    self.restore(self.storage.clone(), &question, Begin::Newest)
                        .await
                }
                Reader::Verify => self.verify(when).await,
                Reader::Library => return self.check_library(question).await,
                Reader::Scan | Reader::ScanPart => self.scan_as_advised(when, keys).await,
            };
            self.judge(&question, answer).map(drop)
        })
    }

    pub(crate) async fn check_reader_with_lag(&mut self, time: Time) -> Result<(), Violation> {
        self.begin_lag().await;
        let checked = self.check_reader(Reader::Restore, time).await;
        self.end_lag();
        checked
    }

    /// Restores the first and the last time of each stretch that `gaps` names, and `status` after it.
    pub(crate) fn check_gaps(&mut self) -> LocalBoxFuture<'_, Result<(), Violation>> {
        Box::pin(async move {
            let seen = if self.bug == Some(Bug::GapsOverlookLosses) {
                let repaired = self.storage.fork();
                repaired.contents().repair();
                repaired
            } else {
                self.storage.clone()
            };
            let asking = async {
                let timeline = self.timeline(seen).await?;
                let of_gaps = assessment::find_gaps(&timeline, &When::default())
                    .await?
                    .archive
                    .window()
                    .restorable();
                let timeline = timeline.reopen().await?;
                Ok([
                    of_gaps,
                    ArchiveFacts::read(&timeline).await?.window().restorable(),
                ])
            };
            let faults = self.faults(&self.storage);
            let reports = match asking.await {
                Ok(reports) => reports,
                Err(failure) => return self.check_failure(&failure),
            };
            for (command, stretches) in ["gaps", "status"].iter().zip(&reports) {
                let is_hidden = |at: &&Ts| {
                    **at <= self.checkpoint
                        && self.model.oracle.worst(Selection::All, **at, &faults) < Quality::Inexact
                        && !stretches
                            .iter()
                            .any(|stretch| (stretch.from.ts()..=stretch.to.ts()).contains(at))
                };
                // Recorded damage stays until the next `verify data`.
                if !self.was_harmed
                    && let Some(at) = self.times.iter().find(is_hidden)
                {
                    return Invariant::NoFalseAlarm
                        .violated(format!("`{command}` does not offer {at}: {stretches:?}"));
                }
            }
            let stretches = reports.concat();
            let mut edges: Vec<_> = stretches
                .iter()
                .flat_map(|stretch| [stretch.from.tso, stretch.to.tso])
                .collect();
            edges.sort_unstable();
            edges.dedup();
            for at in edges.into_iter().map(Ts::new) {
                if let Err(failure) = self.probe(at).await?
                    && !self.has_silent_damage
                {
                    return Invariant::RestorableIsRestored
                        .violated(format!("{at} is called restorable: {failure}"));
                }
            }
            Ok(())
        })
    }

    /// Restores into a map.
    pub(crate) fn restore<'a>(
        &'a self,
        storage: Arc<ModelStorage>,
        question: &'a Question,
        begin: Begin,
    ) -> LocalBoxFuture<'a, Result<Answer, Failure>> {
        Box::pin(async move {
            let when = question.time.map_or(When::default(), When::at);
            let keys = match question.keys {
                Selection::All => KeySelection::Logged,
                Selection::Part => part_selection(),
            };
            let mut source = LogSource::at(self.timeline(storage).await?, when);
            (source.keys, source.policy.begin) = (keys, begin);
            let mut state = source.open().await?;
            loop {
                let summary = state.summary().await;
                // It fetches files as stores do, but only where that makes a difference.
                let target = MapTarget::new((!summary.is_empty()).then(|| self.temp_dir()));
                let options = RestoreOptions::new(
                    self.temp_dir(),
                    Arc::new(target.clone()),
                    self.process.env(),
                );
                let writing = Writing {
                    known_files: Some(&summary),
                    ..Writing::default()
                };
                match state
                    .write_to(&target, writing, options, Arc::default())
                    .await
                {
                    Ok(outcome) => {
                        let found = target.visible();
                        assert_expected(&found, &outcome.report.expected_scan);
                        return Ok(answer_of(&state, found));
                    }
                    Err(failure) => state = source.reopen(state, failure).await?,
                }
            }
        })
    }

    /// Compares the verdict with the oracle at every retained time. A record of damage outlasts the damage, so only restores are judged then.
    pub(crate) async fn check_verdicts(&self) -> Result<(), Violation> {
        if self.was_harmed || self.log_state != LogState::Running {
            return Ok(());
        }
        let loading = async { self.timeline(self.shared()).await?.inventory(None).await };
        let facts = match loading.await {
            Ok(inventory) => inventory.facts,
            Err(failure) => return self.check_failure(&failure),
        };
        let of_part = facts.clone().for_keys(EncodedRange::of_user_keys(&[(
            PART.0.into(),
            PART.1.into(),
        )]));
        let oracle = &self.model.oracle;
        for (keys, facts) in [(Selection::All, facts), (Selection::Part, of_part)] {
            for &at in self.times.iter().filter(|at| **at >= oracle.retained_from) {
                let (verdict, expected) =
                    (facts.judge(at), oracle.worst(keys, at, &Default::default()));
                let quality = match verdict.grade {
                    Grade::Exact => Quality::Exact,
                    Grade::Unproven => Quality::Unproven,
                    Grade::Inexact => Quality::Inexact,
                    Grade::Refused => Quality::Refused,
                };
                let what = || format!("{keys:?} at {at} should be {expected:?}: {verdict:?}");
                if quality > expected {
                    return Invariant::NoFalseAlarm.violated(what());
                }
                // The product may have a proof where the model does not require one.
                let is_certain = expected > Quality::Unproven || oracle.needs_blind_log(at);
                if quality < expected && is_certain {
                    return Invariant::RestorableIsRestored.violated(what());
                }
            }
        }
        Ok(())
    }

    /// The library refuses what is inexact, and does not try another snapshot after a damaged file.
    async fn check_library(&self, mut question: Question) -> Result<(), Violation> {
        let restoring = async {
            let (env, target) = (self.process.env(), MapTarget::default());
            let archive = Archive::open(self.shared(), env.clone()).await?;
            let point = pitr_restore_worker::State::with_tables(
                &archive,
                question.time,
                self.tables.clone(),
                self.temp_dir(),
            )
            .await?;
            let options = RestoreOptions::new(self.temp_dir(), Arc::new(target.clone()), env);
            restore(&point, self.shared(), &target, options, Arc::default()).await?;
            let warnings = point.verdict().gaps().map(|gap| {
                gap.cause
                    .change()
                    .map_or(UNPROVEN_WARNING, |_| UNLOGGED_WARNING)
                    .to_owned()
            });
            let data = Data::Pairs(target.visible());
            Ok::<_, Box<dyn Error>>(Answer {
                at: point.time(),
                data,
                warnings: warnings.collect(),
                is_inexact: false,
                is_success: point.verdict().grade == Grade::Exact,
            })
        };
        let answer = restoring
            .await
            .map_err(|error| Failure::new(Code::RestoredAroundGaps, error.to_string()));
        if let Err(failure) = &answer
            && self
                .storage
                .contents()
                .harmed
                .keys()
                .any(|path| path.ends_with(".sst") && failure.what.contains(path))
        {
            question = question.unpromised();
        }
        self.judge(&question, answer).map(drop)
    }

    async fn verify(&self, when: When) -> Result<Answer, Failure> {
        let source = LogSource::at(self.timeline(self.shared()).await?, when);
        let verified = pitr_checks::run(source, self.temp_dir(), None, Arc::default()).await?;
        Ok(Answer {
            at: verified.moment.ts(),
            is_success: verified.doubt.is_none(),
            data: Data::Digest(verified.scan_digest),
            warnings: verified.warnings.into_iter().map(String::from).collect(),
            is_inexact: false,
        })
    }

    /// A scan may have printed keys before it finds a damaged snapshot, so only the next one uses another.
    async fn scan_as_advised(&self, when: When, keys: Selection) -> Result<Answer, Failure> {
        for _ in &self.model.oracle.bases {
            match Box::pin(self.scan(when.clone(), keys)).await {
                Err(failure)
                    if failure
                        .action
                        .contains("the damaged snapshot is skipped from now on") => {}
                answer => return answer,
            }
        }
        Box::pin(self.scan(when, keys)).await
    }

    async fn scan(&self, when: When, keys: Selection) -> Result<Answer, Failure> {
        let options = pitr_queries::Options {
            temp_dir: self.temp_dir(),
            cache_bytes: 1 << 30,
            access: Access::Scan,
            index_dir: Some(self.folder("cache").join("indexes")),
        };
        let mut source = LogSource::at(self.timeline(self.shared()).await?, when);
        if keys == Selection::Part {
            source.keys = part_selection();
        }
        let mut state = State::new();
        if keys == Selection::Part {
            // This reader has the cache that views and the commands for JuiceFS use.
            let data = PastData::open(source, Versions::Newest, options).await?;
            let reading = async {
                let mut scan = data.scan(&[ranges::everything()], data.plan().restored);
                while let Some(entries) = scan.next().await? {
                    let pairs = entries
                        .into_iter()
                        .filter_map(|entry| Some((entry.key, entry.found[0].clone()?.value?)));
                    state.extend(pairs);
                }
                Ok::<_, Failure>(())
            };
            data.while_read(reading).await?;
            return Ok(answer_of(data.plan(), state));
        }
        let data = KeyReader::open(source, options).await?;
        let mut pages = data.pages(&[ranges::everything()]);
        while let Some(page) = pages.try_next().await? {
            let pairs = page.into_iter();
            state.extend(pairs.filter_map(|(key, found)| Some((key.into(), found.value?))));
        }
        Ok(answer_of(data.plan(), state))
    }
}

fn answer_of(state: &CheckedState, found: State) -> Answer {
    let problem = state.trust(Purpose::Keys).require().err();
    Answer {
        at: state.restored,
        data: Data::Pairs(found),
        warnings: state.warnings().iter().map(ToString::to_string).collect(),
        is_inexact: reports_loss(problem.as_ref()),
        is_success: problem.is_none(),
    }
}

/// Selects [`PART`].
pub(crate) fn part_selection() -> KeySelection {
    KeySelection::of(vec![(PART.0.into(), PART.1.into())])
}

pub(crate) fn part_of(mut state: State) -> State {
    state.retain(|key, _| key[..] < *PART.1);
    state
}
