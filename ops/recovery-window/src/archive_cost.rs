//! What an archive costs in a month, in bytes and requests, by what its log wrote on its last day; and about how long a restore takes.
//!
//! This lists all objects, so the coordinator does it once a day and leaves the result for others in `tikv-pitr/cost.json`:
//!
//! ```json
//! {"at":470630700887572481,"stored_bytes":{"log":7,"snapshots":5,"indexes":1},"monthly":{"log_bytes":9,"write_requests":3},"measured_seconds":86400}
//! ```

use std::collections::BTreeSet;
use std::time::Duration;

use pitr_archive::Archive;
use pitr_archive::open::ArchiveInfo;
use pitr_archive::states::STATES_DIR;
use pitr_buckets::json;
use pitr_buckets::listing::Listing;
use pitr_catalog::states::policy::{KeepPolicy, PolicyChange};
use pitr_catalog::states::store;
use pitr_catalog::{Timeline, base, catalog};
use pitr_failure::Failure;
use pitr_format::Ts;
use pitr_format::object_name::{
    CHECKPOINT_DIR, META_SUFFIX, MetaName, ROOT_DIR, SNAPSHOTS_DIR, oldest_change,
};
use pitr_notation::time;
use pitr_storage::{ObjectInfo, SharedStorage, StorageError};
use schemars::JsonSchema;
use serde::Serialize;

use crate::daily_work::{Amounts, DEFAULT_CADENCE, DailyWork};
use crate::facts::ArchiveFacts;
use crate::last_cost::{KEPT, Measured, Monthly, StoredBytes};
use crate::request_rate::{Activity, Writers};

/// How much of the log is measured.
const MEASURED: Duration = Duration::from_secs(24 * 3600);
const MONTH: Duration = Duration::from_secs(30 * 24 * 3600);
/// Folder of what only this program writes.
const OWN_DIR: &str = "tikv-pitr/";
/// A shorter log says little of a month.
const SHORTEST: Duration = Duration::from_secs(3600);
/// In it, snapshots that share files with others.
const SHARED_SNAPSHOTS_DIR: &str = "tikv-pitr/bases/";

/// How well the measured part of the log represents a month.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, JsonSchema)]
#[serde(rename_all = "lowercase")]
pub enum Confidence {
    /// Less than an hour was measured.
    Low,
    /// Less than a day was measured.
    Medium,
    /// A full day was measured.
    High,
}

impl Confidence {
    fn of(measured: Duration) -> Self {
        if measured < SHORTEST {
            Confidence::Low
        } else if measured < MEASURED {
            Confidence::Medium
        } else {
            Confidence::High
        }
    }
}

/// The rates of a storage provider, in any one currency.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Rates {
    /// Price of storing one GiB for a month.
    pub gib_month: f64,
    /// Price of 1000 write requests.
    pub thousand_writes: f64,
}

/// The monthly price of an archive, excluding reads, data transfer and future snapshots.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, JsonSchema)]
pub struct Price {
    /// The rates that were applied.
    pub rates: Rates,
    /// Price of storing the current size for a month.
    pub storage: f64,
    /// Price of a month of write requests; null if the log is too short to measure.
    pub requests: Option<f64>,
    /// Amount by which each month of retained log raises `storage`; null if the log is too short to measure.
    pub growth: Option<f64>,
}

impl Rates {
    /// Returns the price of storing so many bytes for a month.
    pub fn storing(self, bytes: u64) -> f64 {
        bytes as f64 / f64::from(1_u32 << 30) * self.gib_month
    }
}

impl Price {
    /// Applies rates to the size and growth of an archive.
    pub fn new(rates: Rates, stored: StoredBytes, monthly: Option<Monthly>) -> Self {
        Price {
            rates,
            storage: rates.storing(stored.total()),
            requests: monthly
                .map(|monthly| monthly.write_requests as f64 / 1000.0 * rates.thousand_writes),
            growth: monthly.map(|monthly| rates.storing(monthly.log_bytes)),
        }
    }
}

/// The size and price of the long-term states once the policy has all of them, if the data keeps its size. Named states are not included.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct LongTermCost {
    /// The policy that was applied.
    pub policy: KeepPolicy,
    /// The number of its states. One that ends both a month and a year counts once.
    pub states: usize,
    /// The size of one state: that of the newest snapshot; 0 if there is none.
    pub state_bytes: u64,
    /// The assumed percentage of the key ranges that change in a month.
    pub monthly_change_percent: f64,
    /// Their size if they share the files of unchanged ranges.
    pub shared_bytes: u64,
    /// The monthly price of `shared_bytes`.
    pub shared_price: f64,
    /// Their size if they share nothing.
    pub max_bytes: u64,
    /// The monthly price of `max_bytes`.
    pub max_price: f64,
}

impl LongTermCost {
    /// Assumes that different ranges change in each month, so that the changes between two states add up.
    pub fn new(
        policy: KeepPolicy,
        state_bytes: u64,
        monthly_change_percent: f64,
        rates: Rates,
    ) -> Self {
        const WEEK_HOURS: u64 = 7 * 24;
        const MONTH_HOURS: u64 = 365 * 24 / 12;

        let multiples = |count: u32, hours: u64| (0..u64::from(count)).map(move |n| n * hours);
        // A week rarely ends with a month; the extra hour keeps their states apart.
        let ages: BTreeSet<u64> = multiples(policy.weekly, WEEK_HOURS)
            .map(|age| age + 1)
            .chain(multiples(policy.monthly, MONTH_HOURS))
            .chain(multiples(policy.yearly, 12 * MONTH_HOURS))
            .collect();
        let changed = |(newer, older): (&u64, &u64)| {
            let months = (older - newer) as f64 / MONTH_HOURS as f64;
            (months * monthly_change_percent / 100.0).min(1.0)
        };
        let added: f64 = ages.iter().zip(ages.iter().skip(1)).map(changed).sum();

        let max_bytes = state_bytes.saturating_mul(ages.len() as u64);
        let shared_bytes = max_bytes.min((state_bytes as f64 * (1.0 + added)).round() as u64);
        LongTermCost {
            policy,
            states: ages.len(),
            state_bytes,
            monthly_change_percent,
            shared_bytes,
            shared_price: rates.storing(shared_bytes),
            max_bytes,
            max_price: rates.storing(max_bytes),
        }
    }
}

/// The size, growth and price of an archive.
#[derive(Clone, Debug, PartialEq, Serialize, JsonSchema)]
pub struct ArchiveCost {
    /// The archive, without credentials.
    pub archive: String,
    /// Its size now.
    pub stored_bytes: StoredBytes,
    /// Absent if the log is too short to say it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub monthly: Option<Monthly>,
    /// Seconds of the log by which that was measured: its last day.
    pub measured_seconds: u64,
    /// About how long a restore to the present takes, as fast as the last `verify restore` was; absent without one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore_seconds: Option<u64>,
    /// Reliability of `monthly` and of the prices derived from it.
    pub confidence: Confidence,
    /// The monthly price.
    pub price: Price,
    /// The projected cost of long-term states; absent without a policy.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub long_term: Option<LongTermCost>,
    /// An average day with the future snapshots and checks; absent without a snapshot.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub daily: Option<DailyWork>,
    /// Whether `daily` assumes the defaults of `serve --retention 7d`, because no `serve` has recorded its settings.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub assumes_defaults: bool,
}

impl ArchiveCost {
    /// Reads it from the names and sizes of all objects. `keep` replaces parts of the stored policy, for this estimate only.
    pub async fn read(
        storage: &SharedStorage,
        rates: Rates,
        keep: PolicyChange,
        monthly_change_percent: f64,
    ) -> Result<Self, Failure> {
        let timeline = Timeline::open(storage.clone(), Default::default()).await?;
        let facts = ArchiveFacts::read(&timeline).await?;
        let measured = Measured::now(timeline.archive()).await?;

        let index = store::read(storage).await?;
        let keep = PolicyChange {
            may_shorten: true,
            ..keep
        };
        let policy = keep.apply(&index.policy);
        let state_bytes = match facts.newest_snapshot_bytes {
            0 => index.states.last().map_or(0, |state| state.bytes),
            bytes => bytes,
        };
        let long_term = (!policy.is_empty())
            .then(|| LongTermCost::new(policy, state_bytes, monthly_change_percent, rates));

        let cadence = timeline.archive().catalog().upkeep.cadence;
        let mut daily = None;
        if let Some(snapshot) = facts.usable().next_back() {
            let files = base::read_list(storage, snapshot).await?.meta.files;
            let amounts = Amounts {
                data_bytes: files.iter().map(|file| file.total_bytes).sum(),
                snapshot_bytes: snapshot.bytes,
                snapshot_files: files.len() as u64,
                log_bytes: measured.monthly.map_or(0, |monthly| monthly.log_bytes / 30),
                log_objects: measured.log_objects * MEASURED.as_secs()
                    / measured.measured_seconds.max(1),
                stored_bytes: measured.stored_bytes.log + measured.stored_bytes.snapshots,
            };
            daily = Some(DailyWork::predict(
                &cadence.unwrap_or(DEFAULT_CADENCE),
                &amounts,
            ));
        }
        Ok(ArchiveCost {
            daily,
            assumes_defaults: daily.is_some() && cadence.is_none(),
            archive: storage.uri(),
            stored_bytes: measured.stored_bytes,
            monthly: measured.monthly,
            measured_seconds: measured.measured_seconds,
            restore_seconds: facts.restore_seconds,
            confidence: Confidence::of(Duration::from_secs(measured.measured_seconds)),
            price: Price::new(rates, measured.stored_bytes, measured.monthly),
            long_term,
        })
    }
}

impl Measured {
    async fn now(archive: &Archive) -> Result<Self, StorageError> {
        let (since, measured) = measured_time(&archive.info);
        let (mut stored_bytes, mut written) = (StoredBytes::default(), Written::default());
        let mut listing = Listing::new(archive.storage(), "");
        while let Some(object) = listing.next().await? {
            stored_bytes.add(&object);
            written.add(&object, since);
        }
        let activity = Activity {
            writers: match archive.claim() {
                None => Writers::WithoutServe,
                Some(claim) if claim.by_stores => Writers::Tikv,
                Some(_) => Writers::Sidecars,
            },
            stores: written.stores,
            flush_seconds: archive
                .catalog()
                .upkeep
                .cadence
                .map_or(0, |cadence| cadence.flush_seconds),
        };
        Ok(Measured {
            log_objects: written.files + written.metas,
            at: time::local_now().get(),
            stored_bytes,
            monthly: written.in_a_month(measured, activity),
            measured_seconds: measured.as_secs(),
        })
    }
}

/// Measures and keeps what an archive costs, if nobody has done so for a day and the log is long enough.
pub async fn measure_daily(storage: &SharedStorage) -> Result<(), Failure> {
    let is_new = |kept: Measured| time::lag(time::local_now(), Ts::new(kept.at)) < MEASURED;
    if json::read_result(storage, KEPT).await?.is_some_and(is_new) {
        return Ok(());
    }
    let archive = catalog::open(storage).await?;
    let (_, measured) = measured_time(&archive.info);
    if measured >= SHORTEST {
        let measured = Measured::now(&archive).await?;
        json::write_result(storage, KEPT, &measured).await;
    }
    Ok(())
}

/// The last day of a log, or all of it: when it begins, and how long it is.
fn measured_time(info: &ArchiveInfo) -> (Ts, Duration) {
    let (begin, end) = (info.log_min(), info.log_max.unwrap_or_default());
    let day = u64::try_from(MEASURED.as_millis()).unwrap_or(u64::MAX);
    let since = end.earlier(day).max(begin);
    (since, time::lag(end, since))
}

impl StoredBytes {
    /// The size of all parts.
    pub fn total(&self) -> u64 {
        self.log + self.snapshots + self.indexes + self.long_term
    }

    fn add(&mut self, ObjectInfo { path, size }: &ObjectInfo) {
        let is_snapshot = [SNAPSHOTS_DIR, SHARED_SNAPSHOTS_DIR]
            .iter()
            .any(|folder| path.starts_with(folder));
        let part = match path {
            _ if is_snapshot => &mut self.snapshots,
            path if path.starts_with(STATES_DIR) => &mut self.long_term,
            path if path.starts_with(OWN_DIR) => &mut self.indexes,
            _ => &mut self.log,
        };
        *part += size;
    }
}

/// What the log wrote in the time that is measured.
#[derive(Default)]
struct Written {
    bytes: u64,
    files: u64,
    metas: u64,
    stores: u64,
}

impl Written {
    fn add(&mut self, ObjectInfo { path, size }: &ObjectInfo, since: Ts) {
        if !path.starts_with(ROOT_DIR) {
            return;
        }
        if let Some(name) = path.strip_prefix(CHECKPOINT_DIR) {
            // That of the coordinator has the ID 0, and those of a copy have none.
            let id = name.strip_suffix(".ts").and_then(|id| id.parse().ok());
            self.stores += u64::from(id > Some(0_u64));
        } else if path.ends_with(META_SUFFIX) {
            let name = MetaName::parse(path);
            if name.is_ok_and(|name| name.date() > Some(since)) {
                self.bytes += size;
                self.metas += 1;
            }
        } else if oldest_change(path) > Some(since) {
            self.bytes += size;
            self.files += 1;
        }
    }

    fn in_a_month(&self, measured: Duration, activity: Activity) -> Option<Monthly> {
        if measured.is_zero() {
            return None;
        }
        let in_a_month = |amount: u64| {
            (amount as f64 * MONTH.as_secs_f64() / measured.as_secs_f64()).round() as u64
        };
        let overhead =
            activity.overhead(self.metas as f64 / measured.as_secs_f64()) * MONTH.as_secs_f64();
        Some(Monthly {
            log_bytes: in_a_month(self.bytes),
            write_requests: in_a_month(self.files + self.metas) + overhead.round() as u64,
        })
    }
}

#[cfg(test)]
mod tests {
    use pitr_format::object_name::log_path;
    use uuid::Uuid;

    use super::*;
    use crate::fixture;
    use crate::last_cost::last;

    fn at(hour: u64) -> Ts {
        Ts::compose(hour * 3_600_000, 0)
    }

    fn objects() -> Vec<ObjectInfo> {
        let log = |hour, size| ObjectInfo {
            path: log_path(1, at(hour), at(hour), Uuid::nil(), false),
            size,
        };
        let zeros = "0".repeat(16);
        let meta = |hour: u64| ObjectInfo {
            path: format!(
                "v1/backupmeta/{:016X}{:016X}-d{zeros}l{zeros}u{zeros}p{zeros}.meta",
                at(hour).get(),
                1
            ),
            size: 10,
        };
        let other = |path: &str, size| ObjectInfo {
            path: path.to_owned(),
            size,
        };
        vec![
            log(5, 1000),
            log(50, 100),
            meta(5),
            meta(50),
            other("bases/7/x.sst", 7),
            other("tikv-pitr/bases/9/y.sst", 2),
            other("tikv-pitr/sorted/1/z.log", 4),
            other("tikv-pitr/states/3-a/w.sst", 8),
        ]
    }

    #[test]
    fn a_month_is_as_expensive_as_thirty_times_the_day_that_was_measured() {
        let mut written = Written::default();
        for object in objects() {
            written.add(&object, at(30));
        }
        let activity = Activity {
            writers: Writers::WithoutServe,
            stores: 1,
            flush_seconds: 0,
        };
        let monthly = written.in_a_month(Duration::from_secs(24 * 3600), activity);
        let wanted = Monthly {
            log_bytes: 110 * 30,
            write_requests: 3 * 30,
        };
        assert_eq!(monthly, Some(wanted));
        assert_eq!(written.in_a_month(Duration::ZERO, activity), None);
    }

    #[tokio::test]
    async fn an_archive_is_measured_once_a_day_and_not_before_it_says_something() {
        let storage = fixture::log(at(10), true, ("a".into(), "c".into())).await;
        let reach = async |ts| fixture::set_checkpoint(&storage, ts).await;
        reach(Ts::compose(at(10).physical_ms() + 60_000, 0)).await;
        measure_daily(&storage).await.unwrap();
        assert_eq!(last(&storage).await.unwrap(), None);
        reach(at(20)).await;
        measure_daily(&storage).await.unwrap();
        let first = last(&storage).await.unwrap().unwrap();
        assert!(first.stored_bytes.log > 0, "{first:?}");
        storage
            .put("bases/7/x.sst", vec![0; 100].into())
            .await
            .unwrap();
        measure_daily(&storage).await.unwrap();
        assert_eq!(last(&storage).await.unwrap(), Some(first));
    }

    #[test]
    fn confidence_rises_after_an_hour_and_after_a_day() {
        let found = [3599, 3600, 86_399, 86_400]
            .map(|seconds| Confidence::of(Duration::from_secs(seconds)));
        assert_eq!(
            found,
            [
                Confidence::Low,
                Confidence::Medium,
                Confidence::Medium,
                Confidence::High
            ]
        );
    }

    #[test]
    fn long_term_states_cost_one_copy_and_their_changes() {
        let rates = Rates {
            gib_month: 1.0,
            thousand_writes: 0.0,
        };
        let cost = |weekly, monthly, yearly, percent| {
            let policy = KeepPolicy {
                weekly,
                monthly,
                yearly,
                ..KeepPolicy::default()
            };
            let cost = LongTermCost::new(policy, 1000, percent, rates);
            (cost.states, cost.shared_bytes, cost.max_bytes)
        };
        assert_eq!(cost(0, 12, 0, 10.0), (12, 2100, 12_000));
        // One year ends with one of the months, the next is a month older than the last, and the other five share nothing.
        assert_eq!(cost(0, 12, 7, 10.0), (18, 7200, 18_000));
        assert_eq!(cost(4, 12, 0, 0.0), (16, 1000, 16_000));
        assert_eq!(cost(0, 12, 0, 100.0), (12, 12_000, 12_000));
    }

    #[test]
    fn a_measurement_without_long_term_states_is_read() {
        let text = r#"{"log":7,"snapshots":5,"indexes":1}"#;
        let stored: StoredBytes = serde_json::from_str(text).unwrap();
        assert_eq!((stored.long_term, stored.total()), (0, 13));
    }

    #[test]
    fn every_object_is_counted_once() {
        let wanted = StoredBytes {
            log: 1120,
            snapshots: 9,
            indexes: 4,
            long_term: 8,
        };
        let mut stored = StoredBytes::default();
        for object in objects() {
            stored.add(&object);
        }
        assert_eq!(stored, wanted);
    }
}
