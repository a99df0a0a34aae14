//! The JuiceFS volumes of a cluster or of an archive, and what is worth knowing of each before it is backed up or restored.

pub mod logged;
pub mod metadata_only;

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_catalog::volumes_read::VolumesRead;
use pitr_cluster::tasks::Task;
use pitr_failure::{Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time;
use pitr_reader::{CheckedState, Writing};
use pitr_restore_worker::Progress;
use pitr_restore_worker::reader::PartitionReader;
use pitr_restore_worker::restore::Versions;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs::kept::{KeptContents, Reach};
use pitr_tikv::juicefs::{self, Setting};
use schemars::JsonSchema;
use serde::Serialize;

pub(crate) use self::logged::contents_in;
pub use self::logged::{LoggedVolume, Role};
use crate::log::job_reports::JobRecord;

/// A volume.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, JsonSchema)]
pub struct Volume {
    /// Its path in the metadata URL: what `--volume` takes.
    pub path: String,
    /// The name that it was formatted with; null if its settings cannot be read.
    pub name: Option<String>,
    /// Another one under the same path means that it was destroyed and formatted anew.
    pub uuid: Option<String>,
    /// Days for which contents stay that were deleted or overwritten.
    pub trash_days: Option<u64>,
    /// Who is responsible for its contents; null for an archive, or if its settings cannot be read.
    pub role: Option<Role>,
    /// For how long deleted contents can come back; null if its settings cannot be read.
    pub contents: Option<KeptContents>,
    /// Keys of its metadata; null unless they were counted.
    pub keys: Option<u64>,
    /// Bytes of these keys and their values; of an archive, those that a restore writes, with older versions.
    pub bytes: Option<u64>,
    /// What should be seen to.
    pub warnings: Vec<String>,
}

/// Finds the volumes; `count` reads all of their metadata. `on_keys` hears how many keys were read.
pub async fn list(
    cluster: &Cluster,
    count: bool,
    clouds: &CloudAccess,
    on_keys: impl Fn(u64),
) -> Result<Vec<Volume>, Failure> {
    let now = cluster.now().await?;
    let (tasks, _) = cluster.tasks.list().await?;
    let logs = logs(cluster, &tasks, now).await?;
    let mut volumes = Vec::new();
    for path in juicefs::all_volumes(cluster, now).await? {
        let size = match count {
            true => Some(measure(cluster, &path, now, &on_keys).await?),
            false => None,
        };
        let window = reach_of(&path, &logs);
        let setting = juicefs::setting(cluster, &path, now).await;
        let contents = KeptContents::of_volume(cluster, &path, now, clouds).await;
        let role = match &setting {
            Some(setting) => Some(Role::of(cluster, &path, setting, now).await?),
            None => None,
        };
        let window_or_none = window.unwrap_or(Reach::Age(Duration::ZERO));
        let mut volume = Volume::new(path, setting, role, contents, window_or_none, size);
        if window.is_none() {
            let path = &volume.path;
            let warning = advice![
                "no log covers it, so it cannot be restored: ",
                command![
                    "log start",
                    Cluster,
                    "--task-name NAME",
                    Archive,
                    "--volume {path}"
                ]
            ];
            volume.warnings.insert(0, warning.into());
        }
        volumes.push(volume);
    }
    Ok(volumes)
}

/// The keys of a log, and how far back it restores them.
pub(crate) type LogReach = (Vec<RawRange>, Reach);

/// Reads the retention periods that `serve` has recorded in PD.
pub(crate) async fn logs(
    cluster: &Cluster,
    tasks: &[Task],
    now: Ts,
) -> Result<Vec<LogReach>, Failure> {
    let mut logs = Vec::new();
    for task in tasks {
        let record = JobRecord::read(cluster, task, None).await?;
        let reach = match record.and_then(|record| record.settings.retention_seconds) {
            Some(seconds) => Reach::Retention(Duration::from_secs(seconds)),
            None => Reach::Age(time::lag(now, Ts::new(task.info.start_ts))),
        };
        logs.push((task.ranges.clone(), reach));
    }
    Ok(logs)
}

/// How far back a volume can be restored at most; `None` if no log has it.
fn reach_of(path: &str, logs: &[LogReach]) -> Option<Reach> {
    let keys = juicefs::range_of(path);
    logs.iter()
        .filter_map(|(logged, reach)| ranges::overlap(logged, &keys).then_some(*reach))
        .max_by_key(|reach| reach.days())
}

/// Returns the volumes whose metadata is in no log, as when each log has one volume and another volume was created since.
pub async fn without_log(
    cluster: &Cluster,
    tasks: &[Task],
    now: Ts,
) -> Result<Vec<String>, Failure> {
    let logged: Vec<_> = tasks.iter().flat_map(|task| &task.ranges).collect();
    if logged.is_empty() || logged.iter().any(|range| ranges::is_everything(range)) {
        return Ok(Vec::new());
    }
    let mut volumes = juicefs::volumes(cluster, &[RawRange::default()], now).await?;
    volumes.retain(|volume| {
        let keys = juicefs::range_of(volume);
        !tasks
            .iter()
            .any(|task| ranges::overlap(&task.ranges, &keys))
    });
    Ok(volumes.into_iter().collect())
}

impl Volume {
    /// `window`: how far back it can be restored.
    fn new(
        path: String,
        setting: Option<Setting>,
        role: Option<Role>,
        contents: Option<KeptContents>,
        window: Reach,
        size: Option<(u64, u64)>,
    ) -> Self {
        let mut warnings = Vec::new();
        if setting.as_ref().is_some_and(Setting::holds_a_secret) {
            warnings.push(
                "its settings contain the secret key of the bucket in plain text, and so does every backup of them: \
                 protect the backups like the key"
                    .to_owned(),
            );
        }
        if role.is_none_or(|role| role == Role::Owner) {
            warnings.extend(contents.as_ref().and_then(|kept| kept.warning(window)));
        }
        Volume {
            path,
            name: setting.as_ref().map(|setting| setting.name.clone()),
            uuid: setting.as_ref().map(|setting| setting.uuid.clone()),
            trash_days: setting.as_ref().map(|setting| setting.trash_days),
            role,
            contents,
            keys: size.map(|(keys, _)| keys),
            bytes: size.map(|(_, bytes)| bytes),
            warnings,
        }
    }
}

/// Finds the volumes of an archive as they were in a state. Reads all of it, as a restore does, and writes nowhere.
/// `log_min`: since when the archive can be restored; `progress` is that of a restore.
pub async fn of_archive(
    state: &CheckedState,
    log_min: Ts,
    temp_dir: PathBuf,
    progress: Arc<Progress>,
) -> Result<Vec<Volume>, Failure> {
    let sizes = Arc::new(Mutex::new(Sizes::new()));
    let add_partition = {
        let volumes = state.volumes().clone();
        let sizes = sizes.clone();
        move |reader: &mut PartitionReader<'_>| {
            add_sizes(reader, &volumes, &sizes);
            Ok(())
        }
    };
    let writing = Writing {
        versions: Versions::All,
        needs_scan_digest: false,
        ..Writing::default()
    };
    let options = state.worker_options(temp_dir);
    state
        .read(add_partition, writing, options, progress)
        .await?;
    let window = Reach::Age(time::lag(state.restored, log_min));
    let sizes = sizes.lock();
    let volume = |(path, setting): (String, Setting)| {
        let size = sizes.get(&path).copied().unwrap_or_default();
        // An archive is read without asking anybody else.
        let contents = KeptContents {
            trash_days: setting.trash_days,
            keeps_deleted: None,
            kept_days: None,
            problem: Some(format!("{} checks it", command!["volumes", Cluster])),
        };
        let (setting, contents) = (Some(setting), Some(contents));
        // A volume that was destroyed by transactions has no key left.
        (size.0 > 0).then(|| Volume::new(path, setting, None, contents, window, Some(size)))
    };
    Ok(state
        .volumes()
        .settings()
        .into_iter()
        .filter_map(volume)
        .collect())
}

/// The number of keys of each volume, and the bytes of all their versions, by the path of the volume.
type Sizes = BTreeMap<String, (u64, u64)>;

/// The settings of a volume sort behind its other keys, and later partitions are read first. So `volumes` has all that matter here.
fn add_sizes(reader: &mut PartitionReader<'_>, volumes: &VolumesRead, sizes: &Mutex<Sizes>) {
    let paths = volumes.settings().into_keys();
    let mut ranges: Vec<_> = paths.map(|path| (juicefs::range_of(&path), path)).collect();
    ranges.sort();

    let mut next = reader.next_version();
    for ((start, end), path) in ranges {
        let mut keys = 0;
        let mut bytes = 0;
        while let Some(version) = next.filter(|version| *version.key < *end) {
            if *version.key >= *start {
                keys += u64::from(version.value.is_some());
                bytes += version.record_bytes;
            }
            next = reader.next_version();
        }
        let mut sizes = sizes.lock();
        let size = sizes.entry(path).or_default();
        *size = (size.0 + keys, size.1 + bytes);
    }
}

/// Keys of a volume, and their bytes.
async fn measure(
    cluster: &Cluster,
    path: &str,
    now: Ts,
    on_keys: &impl Fn(u64),
) -> Result<(u64, u64), Failure> {
    let (start, end) = juicefs::range_of(path);
    let mut scan = cluster.kv().scan(start, end, now);
    let (mut keys, mut bytes) = (0, 0);
    while let Some(page) = scan.next_page().await? {
        keys += page.len() as u64;
        bytes += page
            .iter()
            .map(|(key, value)| (key.len() + value.len()) as u64)
            .sum::<u64>();
        on_keys(page.len() as u64);
    }
    Ok((keys, bytes))
}
