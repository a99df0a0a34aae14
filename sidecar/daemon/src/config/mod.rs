//! The configuration of `tikv-pitr serve`: one struct, defaults in one place, each key documented
//! in [`KEYS`]. Read once at start by `cli::serve`; nothing else reads files or the environment.
//!
//! Users read the doc comment of each key: in `serve --help`, in the schema and in `docs/configuration.md`.

mod copy;
pub mod effective;
mod encryption;
pub mod findings;
mod keys;
mod overrides;
mod restore;
mod schema;
mod security;
mod spelling;
mod syntax;
mod units;

use std::fmt::Display;
use std::net::SocketAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use axum::http::uri::Authority;
use pitr_catalog::states::PolicyChange;
use pitr_catalog::states::policy::{MAX_COUNT, parse_zone};
use pitr_cluster::net::pd_address;
use pitr_cluster::tasks::Task;
use pitr_jobs::Routine;
use pitr_notation::time::Schedule;
use pitr_retention::period::MIN_PERIOD;
use pitr_storage::Location;
use pitr_tasks::log::flush_pace::DEFAULT_FLUSH_SECONDS;
use pitr_tasks::preflight::Exception;
use pitr_tikv::Source;
use pitr_tikv::juicefs::MetadataUrls;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

pub use copy::CopyConfig;
pub use encryption::EncryptionConfig;
pub use keys::{KEYS, KeyDoc, help};
pub use overrides::Overrides;
pub use pitr_buckets::StorageUrl;
pub use restore::RestoreConfig;
pub use schema::schema;
pub use security::SecurityConfig;
pub use units::{ByteSize, Interval, Percent, Span};

/// Unless `snapshot-interval` is set, a protected archive gets at most this many snapshots in a retention period.
const SNAPSHOTS_PER_RETENTION: u64 = 7;
const DAY_SECS: u64 = 24 * 3600;
/// The longest `snapshot-interval` that a protected archive gets by default.
const MAX_DEFAULT_SNAPSHOT_INTERVAL_SECS: u64 = 7 * DAY_SECS;

/// What a retention period must be.
pub const RETENTION_RULE: &str =
    "at least 1h (`m` is minutes, and `M` is months; a week is `7d`). Omit it to delete nothing";

/// What `serve` needs to know. Keys, units and defaults: [`KEYS`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
#[schemars(extend("anyOf" = [{"required": ["pd-endpoints"]}, {"required": ["restore"], "properties": {"restore": {"required": ["to"]}}}]))]
pub struct Config {
    /// Client URLs of PD (`-u`): `host:port`, with or without a scheme. The default port is 2379, and `[security]` decides whether TLS is
    /// used. One member is enough, but with more `serve` can start while one is down. Members are discovered afterwards, and may all be
    /// replaced.
    pub pd_endpoints: Vec<String>,
    /// Who writes the log. `builtin`: TiKV's own log backup (`log-backup.enable = true` in TiKV), coordinated by one `serve` per cluster.
    /// `cdc`: one `serve` next to each store. `embedded`: a fork of TiKV with `pitr-capture`, coordinated like `builtin`. Default: `cdc` if
    /// `store-id` or `store-address` is set, otherwise `builtin`.
    pub source: Source,
    /// Name of a new task in `storage.url`. Default: `pitr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub task_name: Option<String>,
    /// How far back the archive in `storage.url` must be restorable, for example `7d`; at least 1h. Older snapshots and log files are
    /// deleted once a newer snapshot can replace them. Times protected by `keep` remain. Without it, nothing is deleted. Use the same value
    /// on every sidecar. The archive stores it, and only `log truncate --shorten-policy` lowers it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub retention: Option<Span>,
    /// How many weeks before `retention` have a long-term state: a snapshot of their last second, without the log. At most 9999; requires
    /// `retention`. The archive stores the number, so omitting or lowering it has no effect; only `log truncate --shorten-policy` lowers it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_weekly: Option<u32>,
    /// Like `keep-weekly`, for calendar months.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_monthly: Option<u32>,
    /// Like `keep-weekly`, for calendar years.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_yearly: Option<u32>,
    /// The time zone in which these weeks, months and years end, for example `Europe/Berlin`. Default: the zone that the archive has stored,
    /// initially UTC.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub keep_timezone: Option<String>,
    /// For TiDB: the location below which `br backup full` writes its folders (`--br-backups`). The log that `br restore point` needs for a
    /// retained time is never deleted, and `status` shows what BR can restore. `none` lets `retention` delete from a log that BR began
    /// without regard to its backups.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub br_backups: Option<StorageUrl>,
    /// Start the task in `storage.url`, or one that another tool registered, although it can crash this TiKV version, or TiKV ignores its
    /// key (`--allow-unsafe-version`, `PITR1107`). A running task continues in any case, with a warning.
    pub allow_unsafe_version: bool,
    /// The store whose changes this sidecar logs, by ID. Set this or `store-address`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_id: Option<u64>,
    /// The store whose changes this sidecar logs, by the address that PD has for it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_address: Option<String>,
    /// Listen address of the admin pages: /, /status.json, /metrics, /healthz, /readyz, /config, /loglevel.
    #[schemars(with = "String")]
    pub status_addr: SocketAddr,
    /// Address of the admin pages that is published in PD. Default: `status-addr`, with the host of the store if it listens on all
    /// addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise_status_addr: Option<String>,
    /// Listen address of a reverse proxy for the status address of the store. It forwards to `store-status-addr`, reports
    /// `log-backup.enable = true` in /config, and adds the log backup metrics of this process to /metrics. Stock `br log start` and
    /// `br log status` need it if TiKV's own log backup is off. Use it as the `advertise-status-addr` of the store.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub front_status_addr: Option<SocketAddr>,
    /// The status address of the store itself. Required with `front-status-addr`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub store_status_addr: Option<String>,
    /// Listen address of the log backup service (gRPC), which reports flushes to the coordinator, TiDB or `br log advancer`. Default: a
    /// free port on the address of `status-addr`, or on that of the store if `status-addr` is a loopback address.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub log_backup_addr: Option<SocketAddr>,
    /// Address of the log backup service that is published in PD. Default: its listen address, with the host of the store if it listens on
    /// all addresses.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub advertise_log_backup_addr: Option<String>,
    /// Forward all other gRPC calls on `log-backup-addr` to the store, with the certificate of this process. Without it, they are forwarded only
    /// if the store's `peer_address` names that port.
    pub relay: bool,
    /// Take part in the election of the coordinator, which advances checkpoints and runs the background jobs. TiDB and `br log advancer`
    /// are candidates too.
    pub coordinator: bool,
    /// Lag at which the coordinator pauses a task, so that GC is not blocked forever; at least 1m. It warns at a quarter of this lag, and
    /// asks all stores to flush at half of it. A task that is resumed with a larger lag has a quarter of the limit to catch up.
    pub pause_lag_limit: Span,
    /// If TiKV writes the log: how long a checkpoint may stall before the coordinator resolves the locks of dead transactions. Unless
    /// it is set, it is at most four intervals of requested flushes.
    pub lock_standstill: Span,
    /// How often the coordinator reads the metrics of the stores to detect range deletes and ingested files, which no log contains. It then
    /// records the time and takes a snapshot; 0s: never. That also ends the search for commits that sidecars do not receive.
    pub unlogged_check_interval: Span,
    /// How often the coordinator renews its claim on each archive, which keeps a copy of the cluster from writing there. A renewal permits
    /// writes for twice this time. If all processes fail at once, their successor waits four times this time.
    pub claim_renewal: Span,
    /// Maximum age of the newest snapshot of each task; the coordinator then takes a new one. 0s: only to replace a snapshot that can no
    /// longer be used. `auto`: when the log has reached a fifth of the data, but at most seven times in `retention`, and at least once in
    /// `retention` or in 7 days. For the task in `storage.url`, the default without `snapshot-schedule` is `auto`.
    pub snapshot_interval: Interval,
    /// Bytes a second that each store may write for a snapshot that `serve` takes, for example `64MiB`. Default: no limit. `check` warns
    /// if a snapshot would outlast the GC history.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_rate_limit: Option<ByteSize>,
    /// CPU time that this process offers to the summaries, audits and checks of all tasks, wherever their jobs run: `400%` is four
    /// processors, and each beyond the first needs 128MiB of `memory-budget`. Default: `25%` for a sidecar, otherwise `100%`. The process
    /// that runs a job always uses one. With this setting and `coordinator = false`, a process without a store does nothing else.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub job_cpu_limit: Option<Percent>,
    /// When the coordinator takes a snapshot of each task: a cron expression and an optional time zone (default UTC), for example
    /// `0 3 * * * Europe/Berlin`. Missed times result in one snapshot. If `snapshot-interval` is set too, whichever is due first applies.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_schedule: Option<Schedule>,
    /// Create a snapshot from the archive of each task, like `snapshot create --from-archive`, once the log since the newest snapshot
    /// reaches this share of its size, for example `50%`. The cluster is not read. It uses one processor, and space in `temp-path`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub snapshot_from_archive_after: Option<Percent>,
    /// How often the coordinator test-restores a random point in time of each task, like `verify restore`; 0s turns all periodic checks
    /// off. The default is 1 day. Each archive is also checked for gaps twice a day, and read back within a week. It uses one
    /// processor, and the space of a few regions in `temp-path`. If snapshots are `auto`, the default is a sixth of the keys each day instead.
    pub verify_restore_interval: Span,
    /// The alert `TikvPitrNeedsAttention` fires if a restore to the present would take longer; 0s: never. The estimate uses the speed of the
    /// last `verify restore`, so it needs `verify-restore-interval` or runs of that command.
    pub restore_time_limit: Span,
    /// Lag above which /healthz fails.
    pub lag_limit: Span,
    /// Memory for changes on their way to the archive and for background jobs; at least 32MiB. The process needs up to 64MiB more. Jobs
    /// that read data run one at a time, with 64MiB or half of the budget, whichever is less. Changes that do not fit go to temporary
    /// files; if those are full, they are read from the store again later.
    pub memory_budget: ByteSize,
    /// Directory for temporary files (`--temp-dir`), used by this process only. A sidecar removes leftovers at its start. Default: the
    /// temporary directory of the system, for a sidecar `tikv-pitr-store-ID.N` in it. Do not use a file system in memory.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub temp_path: Option<PathBuf>,
    /// Disk space in which a sidecar buffers changes while the storage is slow or unavailable.
    pub temp_file_quota: ByteSize,
    /// How the log is written.
    pub log_backup: LogBackupConfig,
    /// Whether and how fast older parts of the log are sorted.
    pub log_sorting: LogSortingConfig,
    /// Whether and how the coordinator moves GC.
    pub gc_driver: GcDriverConfig,
    /// Certificates of a cluster with TLS.
    pub security: SecurityConfig,
    /// How storages of tasks are reached.
    pub storage: StorageConfig,
    /// What encrypts the archive in `storage.url`.
    pub encryption: EncryptionConfig,
    /// The second copy of that archive.
    pub copy: CopyConfig,
    /// The restore worker.
    pub restore: RestoreConfig,
    #[serde(skip)]
    pub(crate) derived: DerivedIntervals,
    /// `log-backup.max-flush-interval`, if it was set.
    #[serde(skip)]
    pub(crate) given_flush_interval: Option<Interval>,
    /// Whether `lock-standstill` was set.
    #[serde(skip)]
    pub(crate) is_standstill_given: bool,
    /// Whether `log-sorting.enable` was set.
    #[serde(skip)]
    pub(crate) is_sorting_given: bool,
    /// Collected while parsing, because they depend on how a duration was written.
    #[serde(skip)]
    pub(crate) duration_warnings: Vec<String>,
}

impl Default for Config {
    fn default() -> Self {
        Config {
            pd_endpoints: Vec::new(),
            source: Source::default(),
            task_name: None,
            retention: None,
            keep_weekly: None,
            keep_monthly: None,
            keep_yearly: None,
            keep_timezone: None,
            br_backups: None,
            allow_unsafe_version: false,
            store_id: None,
            store_address: None,
            status_addr: SocketAddr::from(([127, 0, 0, 1], 20190)),
            advertise_status_addr: None,
            front_status_addr: None,
            store_status_addr: None,
            log_backup_addr: None,
            advertise_log_backup_addr: None,
            relay: false,
            coordinator: true,
            pause_lag_limit: Span::from_secs(48 * 3600),
            lock_standstill: Span::from_secs(180),
            unlogged_check_interval: Span::from_secs(15),
            claim_renewal: Span::from_secs(30),
            snapshot_interval: Interval::Fixed(Span::from_secs(0)),
            snapshot_rate_limit: None,
            job_cpu_limit: None,
            snapshot_schedule: None,
            snapshot_from_archive_after: None,
            verify_restore_interval: Span::from_secs(DAY_SECS),
            restore_time_limit: Span::from_secs(0),
            lag_limit: Span::from_secs(600),
            memory_budget: ByteSize::mib(512),
            temp_path: None,
            temp_file_quota: ByteSize::mib(8 << 10),
            log_backup: LogBackupConfig::default(),
            log_sorting: LogSortingConfig::default(),
            gc_driver: GcDriverConfig::default(),
            security: SecurityConfig::default(),
            storage: StorageConfig::default(),
            encryption: EncryptionConfig::default(),
            copy: CopyConfig::default(),
            restore: RestoreConfig::default(),
            derived: DerivedIntervals::default(),
            given_flush_interval: None,
            is_standstill_given: false,
            is_sorting_given: false,
            duration_warnings: Vec::new(),
        }
    }
}

/// Which intervals follow from `storage.url`. They apply only to its task: no retention cleans up after them elsewhere.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct DerivedIntervals {
    snapshots: bool,
    verifications: bool,
}

/// `[storage]`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct StorageConfig {
    /// The archive (`-s`). At its start, `serve` starts or continues a log of all keys there, or adopts the task that already writes there.
    /// It then takes snapshots and verifies them. Without it, `serve` only serves the tasks of `log start`.
    #[serde(skip_serializing_if = "Option::is_none")]
    #[schemars(with = "Option<String>")]
    pub url: Option<StorageUrl>,
    /// Give the TiKVs the credentials that this process has for `storage.url`, as BR does. They are stored in PD. Without it, the TiKVs use
    /// their own credentials or those in the URL, which are stored in PD only if TiKV writes the log.
    pub send_credentials_to_tikv: bool,
    /// Additional certificate authorities (PEM) for object storages. A changed file is used without a restart.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub ca_path: Option<PathBuf>,
}

/// `[log-backup]`, with TiKV's item names.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct LogBackupConfig {
    /// Maximum time between two flushes; at least 1s. A shorter interval loses less data with the cluster, and writes more objects. `auto`:
    /// between 5s and 3m, by the number of stores and `retention`. If this is set neither here nor in TiKV, `auto` applies.
    /// `check` warns if TiKV's own log does not follow it.
    pub max_flush_interval: Interval,
    /// Amount of buffered changes that starts an early flush, and the maximum size of a log file before compression; at least 64KiB. Memory
    /// use grows with it.
    pub file_size_limit: ByteSize,
    /// Threads that sort changes for log files; 1 to 64.
    pub num_threads: usize,
}

impl LogBackupConfig {
    /// The interval at which a store flushes without a request.
    pub fn flush_interval(&self) -> Duration {
        match self.max_flush_interval {
            Interval::Auto => Duration::from_secs(DEFAULT_FLUSH_SECONDS),
            Interval::Fixed(interval) => interval.get(),
        }
    }
}

impl Default for LogBackupConfig {
    fn default() -> Self {
        LogBackupConfig {
            max_flush_interval: Interval::Fixed(Span::from_secs(DEFAULT_FLUSH_SECONDS)),
            file_size_limit: ByteSize::mib(256),
            num_threads: 2,
        }
    }
}

/// `[log-sorting]`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct LogSortingConfig {
    /// Sort the log in the background once it is an hour old, like `log compact`. Restores and `view` read a long sorted log faster, and it
    /// takes up to twice the space. Each sidecar sorts the log of its store; if TiKV writes the log, the coordinator sorts all of it. It
    /// uses up to 1GiB in `temp-path`. By default, the coordinator sorts the log in `storage.url` while it requests its flushes. An explicit
    /// `false` turns that off, and also `log-sorting.volumes` unless you set that.
    pub enable: bool,
    /// Sort the log in `storage.url` even without `log-sorting.enable`, if most of its changes belong to JuiceFS volumes. Otherwise
    /// `volumes ls` and `volumes history` read all changes to a volume.
    pub volumes: bool,
    /// Share of one processor for sorting; at most 100%.
    pub cpu_limit: Percent,
    /// Average bytes per second that sorting reads and writes; 0: no limit.
    pub rate_limit: ByteSize,
    /// Requests per second that sorting sends to the storage; 0: no limit.
    pub max_requests: u32,
}

impl Default for LogSortingConfig {
    fn default() -> Self {
        LogSortingConfig {
            enable: false,
            volumes: true,
            cpu_limit: Percent::new(25),
            rate_limit: ByteSize::mib(32),
            max_requests: 20,
        }
    }
}

/// `[gc-driver]`, with the words of TiDB's variables.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "kebab-case", default)]
pub struct GcDriverConfig {
    /// Let the coordinator advance GC. Only for clusters in which nothing else does: no TiDB (refused while one is registered), and every
    /// JuiceFS mount with `gc-interval=0`. GC never passes a checkpoint, a service safepoint or a barrier. Locks older than
    /// `gc-driver.life-time` are rolled back, even those of running transactions. Use the same value on every sidecar.
    pub enable: bool,
    /// Versions that were replaced longer ago may be removed; at least 10m, and four times `log-backup.max-flush-interval`. A sidecar that
    /// is down for longer causes a gap, unless its safepoint is still valid.
    pub life_time: Span,
    /// Time between two runs of GC; at least 1s.
    pub run_interval: Span,
}

impl Default for GcDriverConfig {
    fn default() -> Self {
        GcDriverConfig {
            enable: false,
            life_time: Span::from_secs(24 * 3600),
            run_interval: Span::from_secs(600),
        }
    }
}

impl GcDriverConfig {
    fn check(&self, log: &LogBackupConfig, coordinator: bool) -> Result<(), ConfigError> {
        at_least("gc-driver.life-time", self.life_time, Span::from_secs(600))?;
        at_least(
            "gc-driver.run-interval",
            self.run_interval,
            Span::from_secs(1),
        )?;

        if self.enable && !coordinator {
            let rule = "needs `coordinator = true`: the elected coordinator moves GC";
            return refuse("gc-driver.enable", "true", rule);
        }
        // What is flushed too late is collected before it is in the archive.
        if self.enable && log.flush_interval() > self.life_time.get() / 4 {
            let value = String::from(log.max_flush_interval);
            let rule = "at most a quarter of `gc-driver.life-time`";
            return refuse("log-backup.max-flush-interval", value, rule);
        }
        Ok(())
    }
}

/// Why a configuration was refused.
#[derive(Debug, thiserror::Error)]
pub enum ConfigError {
    /// The file cannot be read.
    #[error("cannot read the configuration {path}: {message}")]
    Unreadable {
        /// The file.
        path: String,
        /// The system's words.
        message: String,
    },
    /// A key that does not exist.
    #[error("unknown key `{key}`{}", .nearest.as_ref().map(|n| format!(", did you mean `{n}`?")).unwrap_or_default())]
    UnknownKey {
        /// As written, with its table.
        key: String,
        /// The most similar key that exists.
        nearest: Option<String>,
    },
    /// A key that exists only in other tables.
    #[error("unknown key `{key}`: it is in the wrong table; move it {place}")]
    MisplacedKey {
        /// As written, with its table.
        key: String,
        /// Where it belongs.
        place: String,
    },
    /// Not TOML, a wrong type, or a key that is needed is missing.
    #[error("{0}")]
    Syntax(String),
    /// The value of a key is not a storage. The text has no credentials.
    #[error("`{0}`: {1}")]
    Storage(&'static str, String),
    /// A value outside of what the key allows.
    #[error("`{key}` = {value}: {rule}")]
    Value {
        /// The key.
        key: &'static str,
        /// The value found.
        value: String,
        /// What is allowed.
        rule: String,
    },
}

/// Refuses the value of a key. `rule` says what is allowed.
fn refuse(key: &'static str, value: impl Display, rule: &str) -> Result<(), ConfigError> {
    Err(ConfigError::Value {
        key,
        value: value.to_string(),
        rule: rule.to_owned(),
    })
}

fn at_least<T: Ord + Display>(key: &'static str, value: T, min: T) -> Result<(), ConfigError> {
    if value < min {
        return refuse(key, value, &format!("at least {min}"));
    }
    Ok(())
}

fn check_host_and_port(key: &'static str, address: Option<&str>) -> Result<(), ConfigError> {
    let has_port = |authority: Authority| authority.port().is_some();
    match address {
        Some(address) if !address.parse().is_ok_and(has_port) => refuse(key, address, "host:port"),
        _ => Ok(()),
    }
}

/// The text of a configuration file.
pub fn read(path: &Path) -> Result<String, ConfigError> {
    let text = pitr_env::secret_file::read(path).and_then(pitr_format::text::decode);
    text.map_err(|error| ConfigError::Unreadable {
        path: path.display().to_string(),
        message: error.to_string(),
    })
}

impl Config {
    /// How the clients of JuiceFS reach the cluster.
    pub(crate) fn metadata_urls(&self) -> MetadataUrls {
        let security = &self.security;
        let certificates = [&security.ca_path, &security.cert_path, &security.key_path];
        let parameters = ["ca", "cert", "key"]
            .into_iter()
            .zip(certificates)
            .filter_map(|(name, file)| Some((name, file.as_ref()?.display().to_string())));
        MetadataUrls::new(&self.pd_endpoints, parameters.collect())
    }

    /// The requirements of a log that this configuration accepts as not met.
    pub fn exceptions(&self) -> Vec<Exception> {
        let unsafe_version = self
            .allow_unsafe_version
            .then_some(Exception::UnsafeVersion);
        unsafe_version.into_iter().collect()
    }

    /// Whether a task writes to `storage.url`.
    pub fn protects(&self, task: &Task) -> bool {
        self.storage
            .url
            .as_ref()
            .is_some_and(|url| url.is_storage_of(task))
    }

    /// The settings for long-term states. They never shorten the stored policy.
    pub fn keep_policy(&self) -> PolicyChange {
        let counts = [self.keep_weekly, self.keep_monthly, self.keep_yearly];
        PolicyChange::raising(counts, self.keep_timezone.as_deref())
    }

    /// Whether any of them is set.
    pub fn has_keep_policy(&self) -> bool {
        self.keep_policy() != PolicyChange::default()
    }

    /// `snapshot-interval` for a task, or its minimum if snapshots follow the need.
    pub fn snapshot_interval_of(&self, task: &Task) -> Duration {
        match self.snapshot_interval {
            Interval::Fixed(interval) => self.interval_of(task, interval, self.derived.snapshots),
            Interval::Auto if self.protects(task) => self.default_snapshot_interval().get(),
            Interval::Auto => Duration::from_secs(DAY_SECS),
        }
    }

    /// `snapshot-interval`, if it was set to something that takes snapshots.
    pub fn given_snapshot_interval(&self) -> Option<Interval> {
        let is_off = self.snapshot_interval == Interval::Fixed(Span::from_secs(0));
        (!self.derived.snapshots && !is_off).then_some(self.snapshot_interval)
    }

    /// Returns this configuration with the `snapshot-interval` of another process.
    #[must_use]
    pub fn with_snapshot_interval(&self, interval: Option<Interval>) -> Self {
        let mut config = self.clone();
        if let Some(interval) = interval {
            config.snapshot_interval = interval;
            config.derived.snapshots = false;
        }
        config
    }

    fn default_snapshot_interval(&self) -> Span {
        let period = self
            .retention
            .map_or(u64::MAX, |period| period.get().as_secs());
        Span::from_secs((period / SNAPSHOTS_PER_RETENTION).min(MAX_DEFAULT_SNAPSHOT_INTERVAL_SECS))
    }

    /// The settings that concern several jobs of a task. `retention` is the period that applies to it.
    pub fn routine_of(&self, task: &Task, retention: Option<Duration>) -> Routine {
        let is_default = self.derived.snapshots && self.protects(task);
        let by_need = is_default || matches!(self.snapshot_interval, Interval::Auto);
        Routine {
            by_need,
            snapshot_interval: self.snapshot_interval_of(task),
            retention,
            verify_interval: self.verify_restore_interval.get(),
            is_verify_default: self.derived.verifications,
            // A zero `verify-restore-interval` turns off all checks of the archive in `storage.url`.
            audits: !self.protects(task) || !self.verify_restore_interval.get().is_zero(),
        }
    }

    /// `snapshot-rate-limit`; zero is no limit.
    pub fn snapshot_rate(&self) -> Option<u64> {
        self.snapshot_rate_limit
            .map(ByteSize::get)
            .filter(|rate| *rate > 0)
    }

    /// `job-cpu-limit`, in percent of a processor.
    pub fn job_cpu_percent(&self) -> u32 {
        let has_store = self.store_id.is_some() || self.store_address.is_some();
        self.job_cpu_limit
            .map_or(if has_store { 25 } else { 100 }, Percent::get)
    }

    /// Whether the process only works for the jobs of others.
    pub fn only_helps(&self) -> bool {
        !self.coordinator
            && self.job_cpu_limit.is_some()
            && self.store_id.is_none()
            && self.store_address.is_none()
    }

    /// The `verify-restore-interval` that the settings ask for. Without any for this task it is zero, although the default applies.
    pub fn verify_restore_interval_of(&self, task: &Task) -> Duration {
        self.interval_of(
            task,
            self.verify_restore_interval,
            self.derived.verifications && self.snapshot_interval != Interval::Auto,
        )
    }

    fn interval_of(&self, task: &Task, interval: Span, is_derived: bool) -> Duration {
        if is_derived && !self.protects(task) {
            Duration::ZERO
        } else {
            interval.get()
        }
    }

    /// Reads and checks a file.
    pub fn load(path: &Path) -> Result<Self, ConfigError> {
        Config::parse(&read(path)?)
    }

    /// Reads and checks the text of a file.
    pub fn parse(text: &str) -> Result<Self, ConfigError> {
        Config::parse_with(text, &Overrides::default())
    }

    /// The same with settings of the command line, which take precedence.
    pub fn parse_with(text: &str, overrides: &Overrides) -> Result<Self, ConfigError> {
        let invalid = |error| syntax::error(text, &error);
        let written: toml::Table = text.parse().map_err(invalid)?;
        let mut given = written.clone();
        overrides.apply_to(&mut given);
        keys::check(&given)?;
        spelling::normalize(&mut given)?;
        let mut config: Config = if given == written {
            // Errors then name the line.
            toml::from_str(text).map_err(invalid)?
        } else {
            given.clone().try_into().map_err(invalid)?
        };
        config.derive_defaults(&given);
        config.duration_warnings = findings::duration_warnings(&given);
        config.check()?;
        for endpoint in &mut config.pd_endpoints {
            *endpoint = pd_address(endpoint);
        }
        Ok(config)
    }

    /// Sets the defaults that depend on other settings.
    fn derive_defaults(&mut self, given: &toml::Table) {
        let is_given = |key| given.contains_key(key);
        if !is_given("source") && self.store_id.is_none() && self.store_address.is_none() {
            self.source = Source::Builtin;
        }
        let flush_interval = given
            .get("log-backup")
            .and_then(|log| log.get("max-flush-interval"));
        self.given_flush_interval = flush_interval.map(|_| self.log_backup.max_flush_interval);
        self.is_standstill_given = is_given("lock-standstill");
        let sorting = |key| {
            given
                .get("log-sorting")
                .and_then(|sorting| sorting.get(key))
        };
        self.is_sorting_given = sorting("enable").is_some();
        if self.is_sorting_given && sorting("volumes").is_none() {
            self.log_sorting.volumes = self.log_sorting.enable;
        }
        self.derived.verifications = !is_given("verify-restore-interval");
        let Some(url) = &self.storage.url else {
            return;
        };
        if self.storage.ca_path.is_none() {
            self.storage.ca_path = url.ca_path().map(Path::to_owned);
        }
        if !self.coordinator {
            return;
        }
        self.derived.snapshots = !is_given("snapshot-interval") && !is_given("snapshot-schedule");
        if self.derived.snapshots {
            self.snapshot_interval = Interval::Fixed(self.default_snapshot_interval());
        }
    }

    fn check_protection(&self) -> Result<(), ConfigError> {
        if let Some(url) = &self.storage.url {
            check_url(url, "storage.url")?;
        }
        self.copy.check(self.storage.url.as_ref())?;
        let is_url = |url: &&StorageUrl| String::from((*url).clone()) != "none";
        if let Some(url) = self.br_backups.as_ref().filter(is_url) {
            check_url(url, "br-backups")?;
            let uri = |url: &StorageUrl| url.location().map(Location::uri).ok();
            if self.storage.url.as_ref().and_then(uri) == uri(url) {
                let rule = "the location of the full backups, which is not that of the log";
                return refuse("br-backups", String::from(url.clone()), rule);
            }
        }
        let Some(period) = self.retention else {
            return Ok(());
        };
        let rule = if self.storage.url.is_none() {
            "needs `storage.url` (`-s`), which names the archive to delete from"
        } else if period.get() < MIN_PERIOD {
            RETENTION_RULE
        } else {
            return Ok(());
        };
        refuse("retention", period, rule)
    }

    fn check_keep_policy(&self) -> Result<(), ConfigError> {
        const NEEDS_RETENTION: &str =
            "needs `retention`: a long-term state is created when its log is deleted";

        for (key, count) in [
            ("keep-weekly", self.keep_weekly),
            ("keep-monthly", self.keep_monthly),
            ("keep-yearly", self.keep_yearly),
        ] {
            let Some(count) = count else { continue };
            if count > MAX_COUNT {
                return refuse(key, count, &format!("at most {MAX_COUNT}"));
            }
            if self.retention.is_none() {
                return refuse(key, count, NEEDS_RETENTION);
            }
        }

        match &self.keep_timezone {
            Some(zone) if parse_zone(zone).is_err() => {
                let rule = "an IANA name such as `UTC` or `Europe/Berlin`";
                refuse("keep-timezone", zone, rule)
            }
            Some(zone) if self.retention.is_none() => {
                refuse("keep-timezone", zone, NEEDS_RETENTION)
            }
            _ => Ok(()),
        }
    }

    fn check(&self) -> Result<(), ConfigError> {
        self.restore.check(self)?;
        let lacks_pd = self.pd_endpoints.is_empty() && self.restore.to.is_none();
        if lacks_pd {
            let value = format!("{:?}", self.pd_endpoints);
            return refuse(
                "pd-endpoints",
                value,
                "at least one client URL of PD is needed",
            );
        }
        match (self.source, self.store_id, &self.store_address) {
            (_, Some(0), _) => {
                return refuse("store-id", "0", "store ids begin with 1");
            }
            (Source::Cdc, Some(_), None) | (Source::Cdc, None, Some(_)) => {}
            (Source::Builtin | Source::Embedded, None, None)
                if self.coordinator || self.only_helps() => {}
            // The store is that of the restore worker.
            (Source::Builtin | Source::Embedded, Some(_), None)
            | (Source::Builtin | Source::Embedded, None, Some(_))
                if self.restore.addr.is_some() => {}
            (Source::Builtin | Source::Embedded, None, None) => {
                let rule = "without a store to tail there is nothing else to do; to work for the jobs of other processes, set `job-cpu-limit`";
                return refuse("coordinator", "false", rule);
            }
            (Source::Builtin, ..) => {
                let rule = "with `source = \"builtin\"` no store is tailed: leave out `store-id` and `store-address`";
                return refuse("source", "\"builtin\"", rule);
            }
            (Source::Embedded, ..) => {
                let rule = "no store is tailed: leave out `store-id` and `store-address`";
                return refuse("source", "\"embedded\"", rule);
            }
            (Source::Cdc, ..) => {
                return refuse(
                    "store-id",
                    format!(
                        "{:?}, store-address = {:?}",
                        self.store_id, self.store_address
                    ),
                    "exactly one of `store-id` and `store-address` must be given",
                );
            }
        }
        check_host_and_port("store-status-addr", self.store_status_addr.as_deref())?;
        if self.front_status_addr.is_some() && self.store_status_addr.is_none() {
            let rule = "`front-status-addr` needs it: PD knows the front's address only";
            return refuse("store-status-addr", "none", rule);
        }
        at_least("pause-lag-limit", self.pause_lag_limit, Span::from_secs(60))?;
        if self.claim_renewal < Span::from_secs(1) || self.claim_renewal > Span::from_secs(600) {
            return refuse("claim-renewal", self.claim_renewal, "1s to 10m");
        }
        self.check_protection()?;
        self.check_keep_policy()?;
        let cpu_limit = self.log_sorting.cpu_limit;
        if cpu_limit > Percent::new(100) {
            return refuse("log-sorting.cpu-limit", cpu_limit, "at most 100%");
        }
        self.gc_driver.check(&self.log_backup, self.coordinator)?;
        self.security.check()?;
        at_least("memory-budget", self.memory_budget, ByteSize::mib(32))?;

        let for_jobs = ByteSize::mib(128 * u64::from(self.job_cpu_percent().div_ceil(100) - 1));
        if self.memory_budget < for_jobs {
            return refuse(
                "memory-budget",
                self.memory_budget,
                &format!("at least {for_jobs} for this `job-cpu-limit`"),
            );
        }
        let log = &self.log_backup;
        let size = log.file_size_limit;
        if let Interval::Fixed(interval) = log.max_flush_interval {
            at_least(
                "log-backup.max-flush-interval",
                interval,
                Span::from_secs(1),
            )?;
        }
        at_least("log-backup.file-size-limit", size, ByteSize::kib(64))?;
        if !(1..=64).contains(&log.num_threads) {
            return refuse("log-backup.num-threads", log.num_threads, "1 to 64");
        }
        Ok(())
    }
}

fn check_url(url: &StorageUrl, key: &'static str) -> Result<(), ConfigError> {
    match url.location().and_then(Location::to_backend) {
        Ok(_) => Ok(()),
        Err(error) => Err(ConfigError::Storage(key, error.to_string())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SMALLEST: &str =
        "pd-endpoints = [\"127.0.0.1:2379\"]\nstore-address = \"127.0.0.1:20160\"\n";

    fn error(text: &str) -> String {
        Config::parse(text).unwrap_err().to_string()
    }

    #[test]
    fn two_keys_are_enough_and_the_rest_has_defaults() {
        let config = Config::parse(SMALLEST).unwrap();
        assert_eq!(config.log_backup, LogBackupConfig::default());
        assert_eq!(config.status_addr.port(), 20190);
        assert_eq!(config.store_id, None);
        assert_eq!(config.memory_budget, ByteSize::mib(512));
        assert_eq!(config.temp_path, None);
    }

    #[test]
    fn a_pd_without_a_port_is_at_the_usual_one() {
        let text = "pd-endpoints = [\"pd-0.pd\", \"http://[::1]/\", \"pd:1\"]\nstore-id = 1\n";
        let config = Config::parse(text).unwrap();
        assert_eq!(
            config.pd_endpoints,
            ["pd-0.pd:2379", "http://[::1]:2379", "pd:1"]
        );
    }

    fn protecting(lines: &str) -> Result<Config, ConfigError> {
        Config::parse(&format!(
            "pd-endpoints = [\"pd\"]\nstorage.url = \"s3://bucket/prod\"\n{lines}"
        ))
    }

    #[test]
    fn a_storage_turns_on_snapshots_and_verification_but_no_deletion() {
        let days = |count| Span::from_secs(count * DAY_SECS);
        let config = protecting("").unwrap();
        assert_eq!((config.source, config.retention), (Source::Builtin, None));
        assert_eq!(
            (config.snapshot_interval, config.verify_restore_interval),
            (Interval::Fixed(days(7)), days(1))
        );
        for (lines, interval) in [
            ("retention = \"7d\"", 1),
            ("retention = \"1y\"", 7),
            ("retention = \"7d\"\nsnapshot-interval = \"2d\"", 2),
            ("snapshot-schedule = \"0 3 * * *\"", 0),
        ] {
            assert_eq!(
                protecting(lines).unwrap().snapshot_interval,
                Interval::Fixed(days(interval)),
                "{lines}"
            );
        }
        let released = Config::parse(SMALLEST).unwrap();
        assert_eq!(
            (released.snapshot_interval, released.verify_restore_interval),
            (Interval::Fixed(days(0)), days(1))
        );
    }

    #[test]
    fn long_term_states_need_retention_and_valid_values() {
        let lines = "retention = \"7d\"\nkeep-monthly = 12\nkeep-timezone = \"Europe/Berlin\"";
        let expected = PolicyChange {
            monthly: Some(12),
            timezone: Some("Europe/Berlin".to_owned()),
            ..PolicyChange::default()
        };
        assert_eq!(protecting(lines).unwrap().keep_policy(), expected);
        assert!(!protecting("retention = \"7d\"").unwrap().has_keep_policy());

        for (lines, rule) in [
            ("keep-yearly = 7", "needs `retention`"),
            ("keep-timezone = \"UTC\"", "needs `retention`"),
            ("retention = \"7d\"\nkeep-weekly = 10000", "at most 9999"),
            ("retention = \"7d\"\nkeep-timezone = \"Mars\"", "IANA"),
        ] {
            let refused = protecting(lines).unwrap_err().to_string();
            assert!(refused.contains(rule), "{refused}");
        }
    }

    #[test]
    fn turning_sorting_off_includes_volumes() {
        for (lines, sorts_volumes) in [
            ("", true),
            ("log-sorting.volumes = false", false),
            ("log-sorting.enable = false", false),
            ("[log-sorting]\nenable = false\nvolumes = true", true),
        ] {
            assert_eq!(
                protecting(lines).unwrap().log_sorting.volumes,
                sorts_volumes,
                "{lines}"
            );
        }
    }

    fn task_at(url: &str) -> Task {
        Task {
            name: "t".to_owned(),
            info: pitr_proto::backup::StreamBackupTaskInfo {
                storage: pitr_storage::backend_of_url(url).ok(),
                ..Default::default()
            },
            ranges: Vec::new(),
            paused: false,
        }
    }

    #[test]
    fn only_the_default_and_auto_let_snapshots_follow_the_need() {
        let (own, other) = (task_at("s3://bucket/prod"), task_at("s3://bucket/prod2"));
        for (lines, of_own, of_other) in [
            ("", true, false),
            ("snapshot-interval = \"auto\"", true, true),
            ("snapshot-interval = \"1d\"", false, false),
            ("snapshot-interval = \"0s\"", false, false),
            ("snapshot-schedule = \"0 3 * * *\"", false, false),
        ] {
            let config = protecting(lines).unwrap();
            let found = [&own, &other].map(|task| config.routine_of(task, None).by_need);
            assert_eq!(found, [of_own, of_other], "{lines}");
        }
    }

    #[test]
    fn a_process_offers_only_the_processors_that_its_memory_allows() {
        assert_eq!(Config::parse(SMALLEST).unwrap().job_cpu_percent(), 25);
        let helper = |lines| {
            Config::parse(&format!(
                "pd-endpoints = [\"pd\"]\ncoordinator = false\n{lines}"
            ))
        };
        assert!(helper("job-cpu-limit = \"500%\"").unwrap().only_helps());
        for (lines, rule) in [
            ("", "set `job-cpu-limit`"),
            ("job-cpu-limit = \"0%\"", "job-cpu-limit"),
            ("job-cpu-limit = \"600%\"", "at least 640MiB"),
        ] {
            let error = helper(lines).unwrap_err().to_string();
            assert!(error.contains(rule), "{error}");
        }
    }

    #[test]
    fn derived_intervals_do_not_apply_to_other_tasks() {
        let intervals = |lines: &str, url: &str| {
            let task = task_at(url);
            let config = protecting(lines).unwrap();
            [
                config.snapshot_interval_of(&task),
                config.verify_restore_interval_of(&task),
            ]
            .map(|interval| interval.as_secs() / DAY_SECS)
        };
        assert_eq!(intervals("", "s3://bucket/prod"), [7, 1]);
        assert_eq!(intervals("", "s3://bucket/prod2"), [0, 0]);
        assert_eq!(
            intervals("snapshot-interval = \"2d\"", "s3://bucket/prod2"),
            [2, 0]
        );
    }

    #[test]
    fn a_retention_that_is_probably_a_mistake_is_refused() {
        for period in ["0s", "6m"] {
            let refused = protecting(&format!("retention = \"{period}\"")).unwrap_err();
            assert!(refused.to_string().contains("at least 1h"), "{refused}");
        }
        assert!(error(&format!("retention = \"7d\"\n{SMALLEST}")).contains("needs `storage.url`"));
    }

    #[test]
    fn human_units_are_read() {
        let text = format!(
            "{SMALLEST}[log-backup]\nmax-flush-interval = \"1m 30s\"\nfile-size-limit = \"8MiB\"\n"
        );
        let log = Config::parse(&text).unwrap().log_backup;
        assert_eq!(log.flush_interval().as_secs(), 90);
        assert_eq!(log.file_size_limit, ByteSize::mib(8));
    }

    #[test]
    fn an_unknown_key_names_the_nearest() {
        assert_eq!(
            error(&format!(
                "{SMALLEST}[log-backup]\nmax-flush-intervall = \"3m\"\n"
            )),
            "unknown key `log-backup.max-flush-intervall`, did you mean `log-backup.max-flush-interval`?"
        );
        assert_eq!(
            error(&format!("{SMALLEST}status-adr = \"x\"\n")),
            "unknown key `status-adr`, did you mean `status-addr`?"
        );
        assert_eq!(
            error(&format!("{SMALLEST}[logbackup]\nnum-threads = 1\n")),
            "unknown key `logbackup`, did you mean `log-backup`?"
        );
        assert_eq!(
            error(&format!("{SMALLEST}xyzzy = 1\n")),
            "unknown key `xyzzy`"
        );
    }

    #[test]
    fn values_outside_of_their_limits_are_refused_with_the_rule() {
        let with = |line: &str| format!("{SMALLEST}[log-backup]\n{line}\n");
        assert!(error(&with("max-flush-interval = \"500ms\"")).contains("at least 1s"));
        assert!(error(&with("file-size-limit = \"1KiB\"")).contains("at least 64KiB"));
        assert!(error(&with("num-threads = 0")).contains("1 to 64"));
        assert!(error(&with("max-flush-interval = \"soon\"")).contains("soon"));
        assert!(error("pd-endpoints = []\nstore-id = 1\n").contains("client URL of PD"));
        assert!(error("pd-endpoints = [\"a\"]\nsource = \"cdc\"\n").contains("exactly one of"));
        assert!(
            error("pd-endpoints = [\"a\"]\nstore-id = 1\nstore-address = \"b\"\n")
                .contains("exactly one")
        );
        assert!(error("store-id = 1\n").contains("pd"));
        let front = |lines: &str| error(&format!("{SMALLEST}{lines}"));
        assert!(front("front-status-addr = \"127.0.0.1:1\"").contains("needs it"));
        assert!(front("store-status-addr = \"tikv\"").contains("host:port"));
        let small = error(&format!("memory-budget = \"31MiB\"\n{SMALLEST}"));
        assert!(small.contains("at least 32MiB"), "{small}");
        let builtin = "pd-endpoints = [\"a\"]\nsource = \"builtin\"\n";
        assert!(Config::parse(builtin).is_ok());
        assert!(error(&format!("{builtin}store-id = 1\n")).contains("leave out"));
        assert!(error(&format!("{builtin}coordinator = false\n")).contains("nothing else"));
        let small = error(&format!("pause-lag-limit = \"59s\"\n{SMALLEST}"));
        assert!(small.contains("at least 1m"), "{small}");
    }

    #[test]
    fn gc_is_driven_by_a_coordinator_only_and_leaves_time_for_flushes() {
        let with = |lines: &str| format!("{SMALLEST}{lines}");
        assert!(!Config::parse(SMALLEST).unwrap().gc_driver.enable);
        let enabled = "[gc-driver]\nenable = true\nlife-time = \"1h\"\n";
        assert!(Config::parse(&with(enabled)).is_ok());
        assert!(error(&with("[gc-driver]\nlife-time = \"9m\"\n")).contains("at least 10m"));
        assert!(error(&with("[gc-driver]\nrun-interval = \"0s\"\n")).contains("at least 1s"));
        let alone = with(&format!("coordinator = false\n{enabled}"));
        assert!(error(&alone).contains("elected coordinator"));
        let flush = |interval: &str| {
            let log = format!("[log-backup]\nmax-flush-interval = \"{interval}\"\n");
            with(&format!("{enabled}{log}"))
        };
        assert!(Config::parse(&flush("15m")).is_ok());
        assert!(error(&flush("16m")).contains("a quarter"));
    }

    #[test]
    fn the_table_of_keys_and_the_struct_agree() {
        let mut config = Config::parse(SMALLEST).unwrap();
        config.store_id = Some(1);
        config.temp_path = Some("/tmp/x".into());
        config.advertise_status_addr = Some("a:1".to_owned());
        config.front_status_addr = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        config.store_status_addr = Some("a:1".to_owned());
        config.log_backup_addr = Some(SocketAddr::from(([127, 0, 0, 1], 1)));
        config.snapshot_schedule = Some("0 3 * * *".parse().unwrap());
        config.br_backups = Some("local:///full".to_owned().into());
        config.snapshot_from_archive_after = Some("50%".parse().unwrap());
        config.advertise_log_backup_addr = Some("a:2".to_owned());
        config.security = SecurityConfig {
            ca_path: Some("/ca".into()),
            cert_path: Some("/cert".into()),
            key_path: Some("/key".into()),
            domain_name: Some("tikv".to_owned()),
            ..SecurityConfig::default()
        };
        config.storage.ca_path = Some("/ca".into());
        config.storage.url = Some("local:///backup".to_owned().into());
        config.task_name = Some("daily".to_owned());
        config.retention = Some(Span::from_secs(DAY_SECS));
        (config.keep_weekly, config.keep_monthly, config.keep_yearly) =
            (Some(4), Some(12), Some(7));
        config.keep_timezone = Some("UTC".to_owned());
        config.copy.url = Some("local:///copy".to_owned().into());
        config.copy.retention = config.retention;
        config.snapshot_rate_limit = Some(ByteSize::mib(1));
        config.job_cpu_limit = Some(Percent::new(100));
        config.copy.rate_limit = Some("1MiB".parse().unwrap());
        config.encryption = EncryptionConfig {
            master_keys: vec!["local:///key".to_owned().into()],
            data_key_file: Some("/key".into()),
            method: Some("aes256-ctr".to_owned()),
        };
        config.restore.addr = Some(config.status_addr);
        config.restore.advertise_addr = Some("worker:1".to_owned());
        config.restore.to = Some("rocksdb:db".to_owned());
        let written = toml::Table::try_from(&config).unwrap();
        let mut found = Vec::new();
        keys::walk(&written, "", &mut |key, _| found.push(key.to_owned()));
        let mut documented: Vec<String> = KEYS.iter().map(|k| k.key.to_owned()).collect();
        found.sort();
        documented.sort();
        assert_eq!(found, documented);
        for doc in KEYS.iter() {
            if let Some(default) = doc.default.as_deref() {
                let value = lookup(&written, doc.key);
                assert_eq!(value, default, "default of {}", doc.key);
            }
        }
    }

    fn lookup(table: &toml::Table, key: &str) -> String {
        let mut found = String::new();
        keys::walk(table, "", &mut |k, value| {
            if k == key {
                found = match value {
                    toml::Value::String(text) => text.clone(),
                    other => other.to_string(),
                };
            }
        });
        found
    }

    #[test]
    fn credentials_in_the_url_are_never_shown() {
        let file = |scheme: &str| {
            format!(
                "pd-endpoints = [\"pd\"]\nstorage.url = \"{scheme}://bucket/prod?access-key=a&secret-access-key=hunter2\"\n"
            )
        };
        let shown = format!(
            "{:?} {:?}",
            effective::of_file(&file("s3")),
            Config::parse(&file("s3"))
        );
        assert!(
            shown.contains("s3://bucket/prod") && !shown.contains("hunter2"),
            "{shown}"
        );
        let refused = Config::parse(&file("s4")).unwrap_err().to_string();
        assert!(
            refused.contains("storage.url") && !refused.contains("hunter2"),
            "{refused}"
        );
    }
}
