//! Reads the archive in each way, and compares the answer with the model.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use async_trait::async_trait;
use parking_lot::Mutex;
use pitr_format::digest::ScanDigest;
use pitr_format::key::{decode_prefix, split_versioned};
use pitr_format::write_cf::{WriteType, WriteView};
use pitr_format::{Cf, EncodedKey, EncodedRange, Ts};
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::past::{self, PastData};
use pitr_operations::timeline::recovery_window::ArchiveFacts;
use pitr_operations::timeline::{Begin, KeySelection, LogSource, When, Writing, assessment};
use pitr_operations::{ranges, verification};
use pitr_restore_worker::RestoreOptions;
use pitr_restore_worker::restore::Versions;
use pitr_restore_worker::sst::{SstBuilder, SstError, SstFactory, SstFile};
use pitr_restore_worker::target::{Target, TargetError, TargetRegion};
use pitr_storage::SharedStorage;

use crate::model::State;
use crate::steps::{Reader, Time};
use crate::{Bug, Invariant, Violation, World};

/// What a restore of some keys only reads: none of those that bypass the log.
const PART: (&[u8], &[u8]) = (b"a", b"q");

/// The time that was read, and what was found; `None` if a warning says that a range delete may be missing.
type Answer = (Ts, Option<String>);

impl World {
    /// Restores a time from a copy of the archive. The inner error is a refusal.
    pub(crate) async fn probe(
        &self,
        at: Ts,
        begin: Begin,
    ) -> Result<Result<(), Failure>, Violation> {
        let restored = self
            .restore(
                self.storage.fork(),
                When::at(at),
                KeySelection::Logged,
                begin,
            )
            .await;
        self.judge(Some(at), restored, text_of)
    }

    pub(crate) async fn check_reader(
        &mut self,
        reader: Reader,
        time: Time,
    ) -> Result<(), Violation> {
        let asked = Some(self.resolve(time)).filter(|_| time != Time::End);
        let when = asked.map_or(When::default(), When::at);
        let judged = match reader {
            Reader::Restore => {
                let restored = self
                    .restore(self.shared(), when, KeySelection::Logged, Begin::Newest)
                    .await;
                self.judge(asked, restored, text_of)
            }
            Reader::RestorePart => {
                let restored = self.restore(self.shared(), when, part_selection(), Begin::Newest);
                self.judge(asked, restored.await, |state| text_of(part_of(state)))
            }
            Reader::Verify => self.judge(asked, self.verify(when).await, |state| digest_of(&state)),
            Reader::Scan => self.judge(asked, self.scan(when).await, text_of),
        };
        judged.map(drop)
    }

    pub(crate) async fn check_reader_with_lag(&mut self, time: Time) -> Result<(), Violation> {
        self.begin_lag().await;
        let checked = self.check_reader(Reader::Restore, time).await;
        self.end_lag();
        checked
    }

    /// Restores the first and the last time of each stretch that `gaps` names, and `status` after it.
    pub(crate) async fn check_gaps(&mut self) -> Result<(), Violation> {
        let seen = if self.bug == Some(Bug::GapsOverlookLosses) {
            let repaired = self.storage.fork();
            repaired.contents().repair();
            repaired
        } else {
            self.storage.clone()
        };
        let asking = async {
            let timeline = self.timeline(seen).await?;
            let mut stretches = assessment::find_gaps(&timeline, &When::default())
                .await?
                .restorable
                .unwrap_or_default();
            stretches.extend(ArchiveFacts::read(&timeline).await?.window().restorable());
            Ok(stretches)
        };
        let stretches = match asking.await {
            Ok(stretches) => stretches,
            Err(failure) => return require_cause(&failure),
        };
        let mut edges: Vec<_> = stretches
            .iter()
            .flat_map(|stretch| [stretch.from.tso, stretch.to.tso])
            .collect();
        edges.sort_unstable();
        edges.dedup();
        for at in edges.into_iter().map(Ts::new) {
            if let Err(failure) = self.probe(at, Begin::Newest).await?
                && !self.has_silent_damage
            {
                return Invariant::RestorableIsRestored
                    .violated(format!("{at} is called restorable: {failure}"));
            }
        }
        Ok(())
    }

    /// Compares an answer, which states its time, with what `shown` makes of the model's state.
    fn judge(
        &self,
        asked: Option<Ts>,
        answer: Result<Answer, Failure>,
        shown: impl Fn(State) -> String,
    ) -> Result<Result<(), Failure>, Violation> {
        let (at, answer) = match answer {
            Ok(answer) => answer,
            Err(failure) => return require_cause(&failure).map(|()| Err(failure)),
        };
        let expected = shown(self.model.at(asked.unwrap_or(at)));
        let answer = answer.unwrap_or_else(|| expected.clone());
        if answer != expected || asked.is_some_and(|asked| asked != at) {
            return Invariant::RightOrRefused.violated(format!(
                "asked for {asked:?}, got {at} with {answer} instead of {expected}"
            ));
        }
        Ok(Ok(()))
    }

    async fn restore(
        &self,
        storage: SharedStorage,
        when: When,
        keys: KeySelection,
        begin: Begin,
    ) -> Result<Answer, Failure> {
        let mut source = LogSource::at(self.timeline(storage).await?, when);
        (source.keys, source.policy.begin) = (keys, begin);
        let mut state = source.open().await?;
        loop {
            let target = MapTarget::default();
            let options = RestoreOptions::new(
                self.temp_dir(),
                Arc::new(target.clone()),
                self.process.env(),
            );
            match state
                .write_to(&target, Writing::default(), options, Arc::default())
                .await
            {
                Ok(_) => {
                    let found = text_of(visible(&target.families.lock()));
                    return Ok((state.restored, unless_warned(state.warnings(), found)));
                }
                Err(failure) => state = source.reopen(state, failure).await?,
            }
        }
    }

    async fn verify(&self, when: When) -> Result<Answer, Failure> {
        let source = LogSource::at(self.timeline(self.shared()).await?, when);
        let verified = verification::run(source, self.temp_dir(), None, Arc::default()).await?;
        Ok((
            Ts::new(verified.moment.tso),
            unless_warned(&verified.warnings, verified.scan_digest),
        ))
    }

    async fn scan(&self, when: When) -> Result<Answer, Failure> {
        let options = past::Options {
            temp_dir: self.temp_dir(),
            cache_bytes: 1 << 30,
            index_dir: Some(self.folder("cache").join("indexes")),
        };
        let source = LogSource::at(self.timeline(self.shared()).await?, when);
        let data = PastData::open(source, Versions::Newest, options).await?;
        let (at, mut state) = (data.plan().restored, State::new());
        let reading = async {
            let mut scan = data.scan(&[ranges::everything()], at);
            while let Some(entries) = scan.next().await? {
                let pairs = entries
                    .into_iter()
                    .filter_map(|entry| Some((entry.key, entry.found[0].clone()?.value?)));
                state.extend(pairs);
            }
            Ok::<_, Failure>(())
        };
        data.while_read(reading).await?;
        Ok((at, unless_warned(data.plan().warnings(), text_of(state))))
    }
}

/// What a reader has found, unless it warns of a range delete.
pub(crate) fn unless_warned<T>(warnings: &[impl ToString], found: T) -> Option<T> {
    let is_of_delete =
        |warning: &_| ToString::to_string(warning).contains("a range of keys was deleted");
    (!warnings.iter().any(is_of_delete)).then_some(found)
}

/// Selects [`PART`].
pub(crate) fn part_selection() -> KeySelection {
    KeySelection::of(vec![(PART.0.into(), PART.1.into())])
}

pub(crate) fn part_of(mut state: State) -> State {
    state.retain(|key, _| key[..] < *PART.1);
    state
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

type Pairs = BTreeMap<Vec<u8>, Vec<u8>>;

/// A target whose files and column families are maps.
#[derive(Clone, Default)]
struct MapTarget {
    files: Arc<Mutex<BTreeMap<PathBuf, Pairs>>>,
    /// By versioned key: `default`, and `write`.
    families: Arc<Mutex<[Pairs; 2]>>,
}

/// The newest version of each key in the column families `default` and `write`.
pub(crate) fn visible([values, writes]: &[Pairs; 2]) -> State {
    let mut newest = BTreeMap::new();
    for (versioned, record) in writes {
        let (key, _) = decode_prefix(split_versioned(versioned).unwrap().0).unwrap();
        let write = WriteView::parse(record).unwrap();
        let long = || values[&EncodedKey::encode(&key).at(write.start_ts).into_bytes()[..]].clone();
        let value = (write.kind == WriteType::Put)
            .then(|| write.short_value.map_or_else(long, <[u8]>::to_vec));
        newest.entry(key).or_insert(value);
    }
    newest
        .into_iter()
        .filter_map(|(key, value)| Some((key, value?)))
        .collect()
}

struct MapFile<'a> {
    target: &'a MapTarget,
    path: PathBuf,
    pairs: Pairs,
}

impl SstFactory for MapTarget {
    fn create<'a>(&'a self, path: &Path) -> Result<Box<dyn SstBuilder + 'a>, SstError> {
        Ok(Box::new(MapFile {
            target: self,
            path: path.to_owned(),
            pairs: Pairs::new(),
        }))
    }
}

impl SstBuilder for MapFile<'_> {
    fn put(&mut self, data_key: &[u8], value: &[u8]) -> Result<(), SstError> {
        self.pairs.insert(data_key[1..].to_vec(), value.to_vec());
        Ok(())
    }

    fn finish(self: Box<Self>) -> Result<u64, SstError> {
        let size = self.pairs.len() as u64;
        self.target.files.lock().insert(self.path, self.pairs);
        Ok(size)
    }
}

#[async_trait]
impl Target for MapTarget {
    async fn regions(&self, _: &EncodedRange) -> Result<Vec<TargetRegion>, TargetError> {
        Ok(vec![TargetRegion {
            range: EncodedRange::ALL,
            handle: Arc::new(()),
        }])
    }

    async fn ingest(&self, _: &TargetRegion, ssts: &[SstFile]) -> Result<(), TargetError> {
        for sst in ssts {
            let pairs = self.files.lock().remove(&sst.path).unwrap();
            self.families.lock()[usize::from(sst.cf == Cf::Write)].extend(pairs);
        }
        Ok(())
    }
}
