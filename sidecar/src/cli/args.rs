//! Flags that several verbs share, in BR's words.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use pitr_buckets::StorageUrl;
use pitr_buckets::storage::open_archive_of;
use pitr_buckets::storage_url::environment;
use pitr_catalog::catalog;
use pitr_catalog::states::names;
use pitr_cluster::net::pd_address;
use pitr_cluster::tasks::Task;
use pitr_cluster::tls::Security;
use pitr_daemon::config::{ByteSize, SecurityConfig};
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_notation::ranges::{self, RawRange};
use pitr_notation::time::{self, Point, TimeError};
use pitr_storage::SharedStorage;
use pitr_tasks::log::find_task;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs::{self, MetadataUrls};
use serde::Serialize;

use super::archive::key;
use super::output;

/// How to reach the cluster.
#[derive(Clone, Debug, Args)]
pub struct PdArgs {
    /// PD addresses, separated by commas. The default port is 2379. Default: 127.0.0.1.
    #[arg(short = 'u', long = "pd", value_name = "URL", value_delimiter = ',')]
    pd: Vec<String>,
    /// CA certificate for verifying the servers of a TLS cluster (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["cert", "key"], hide_short_help = true)]
    ca: Option<PathBuf>,
    /// Client certificate for a TLS cluster (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["ca", "key"], hide_short_help = true)]
    cert: Option<PathBuf>,
    /// Private key of the client certificate (PEM, unencrypted).
    #[arg(long, value_name = "FILE", requires_all = ["ca", "cert"], hide_short_help = true)]
    key: Option<PathBuf>,
    /// Name to expect in server certificates, if it differs from the host name.
    #[arg(long, value_name = "NAME", requires_all = ["ca", "cert", "key"], hide_short_help = true)]
    tls_domain_name: Option<String>,
}

/// Where PD is unless told otherwise.
const DEFAULT_PD: &str = "127.0.0.1:2379";

impl PdArgs {
    /// Whether somebody said where PD is.
    pub fn is_given(&self) -> bool {
        !self.pd.is_empty()
    }

    /// The end points of PD.
    pub fn endpoints(&self) -> Vec<String> {
        match &self.pd[..] {
            [] => vec![DEFAULT_PD.to_owned()],
            given => given.iter().map(|address| pd_address(address)).collect(),
        }
    }

    /// How clients of JuiceFS reach the same cluster.
    pub fn metadata_urls(&self) -> MetadataUrls {
        let files = [("ca", &self.ca), ("cert", &self.cert), ("key", &self.key)];
        let given = files
            .into_iter()
            .filter_map(|(name, file)| Some((name, file.as_ref()?.display().to_string())));
        MetadataUrls::new(&self.endpoints(), given.collect())
    }

    /// How connections are made.
    pub fn security(&self) -> Result<Security, Failure> {
        let files = SecurityConfig {
            ca_path: self.ca.clone(),
            cert_path: self.cert.clone(),
            key_path: self.key.clone(),
            domain_name: self.tls_domain_name.clone(),
            ..SecurityConfig::default()
        };
        files.load()
    }

    /// Connects to the cluster.
    pub async fn connect(&self) -> Result<Cluster, Failure> {
        let cluster = Cluster::connect(&self.endpoints(), &self.security()?).await?;
        // They only complete advice, and the command reports a failure of PD itself.
        if let Ok((tasks, _)) = cluster.tasks.list().await {
            output::set_tasks(&tasks);
        }
        Ok(cluster)
    }
}

/// A task of the cluster.
#[derive(Clone, Debug, Args)]
pub struct TaskArgs {
    /// The cluster.
    #[command(flatten)]
    pub pd: PdArgs,
    /// Name of the log backup task. Default: the only one.
    #[arg(long, value_name = "NAME")]
    task_name: Option<String>,
}

impl TaskArgs {
    /// The task that is named, or else the only one.
    pub async fn find(&self, cluster: &Cluster) -> Result<Task, Failure> {
        if let Some(name) = &self.task_name {
            pitr_cluster::tasks::keys::check_name(name)?;
            return find_task(cluster, name).await;
        }
        let (mut tasks, _) = cluster.tasks.list().await?;
        if tasks.len() > 1 {
            let names = Vec::from_iter(tasks.iter().map(|task| task.name.as_str()));
            let what = format!("the cluster has several log tasks: {}", names.join(", "));
            return Err(
                Failure::new(Code::BadArguments, what).action("choose one with `--task-name`")
            );
        }
        let none = || Failure::new(Code::TaskNotFound, "the cluster has no log task");
        tasks.pop().ok_or_else(none)
    }
}

/// Where the archive is.
#[derive(Clone, Debug, Args)]
pub struct StorageArgs {
    /// Storage URL, for example `s3://BUCKET/prod` or `local:///backup/log`.
    #[arg(short = 's', long = "storage", value_name = "URL")]
    pub storage: StorageUrl,
}

/// Which keys are meant.
#[derive(Clone, Debug, Args)]
pub struct RangeArgs {
    /// Select a key range, in hex. Either bound may be empty. Can be repeated. Default: all keys.
    #[arg(long = "range", value_name = "START_HEX:END_HEX", value_parser = ranges::parse_range, hide_short_help = true)]
    pub ranges: Vec<RawRange>,
    /// Select all keys with this prefix; `vol` also matches `vol2`. Can be repeated. `scan`, `diff` and `restore point` also accept `\xFD`
    /// escapes, `hex:` and `encoded:`.
    #[arg(long = "prefix", value_name = "TEXT")]
    pub prefixes: Vec<String>,
    /// Select a JuiceFS volume, named by the path in its metadata URL. Can be repeated.
    #[arg(long = "volume", value_name = "NAME")]
    pub volumes: Vec<String>,
}

impl RangeArgs {
    /// The ranges, sorted; none if none were given.
    pub fn sorted(&self) -> Result<Vec<RawRange>, Failure> {
        self.sorted_with(|prefix| prefix.as_bytes().to_vec())
    }

    /// Like [`RangeArgs::sorted`], but a prefix may be written as keys are printed. Commands that decide which keys are backed up take
    /// prefixes literally, so that an existing command line never protects different keys.
    pub fn sorted_with_escapes(&self) -> Result<Vec<RawRange>, Failure> {
        self.sorted_with(key::parse_prefix)
    }

    fn sorted_with(&self, parse: fn(&str) -> Vec<u8>) -> Result<Vec<RawRange>, Failure> {
        let prefixes = self.prefixes.iter();
        let prefixes = prefixes.map(|prefix| ranges::prefix_range(&parse(prefix)));
        let volumes = self.volumes.iter().map(|volume| juicefs::range_of(volume));
        let given = self.ranges.iter().cloned().chain(prefixes).chain(volumes);
        match given.collect::<Vec<_>>() {
            none if none.is_empty() => Ok(none),
            given => ranges::task_ranges(given)
                .map_err(|error| Failure::from_error(Code::BadRange, &error)),
        }
    }

    /// Like [`RangeArgs::sorted`]; everything if none were given.
    pub fn sorted_or_everything(&self) -> Result<Vec<RawRange>, Failure> {
        Ok(match self.sorted()? {
            none if none.is_empty() => vec![ranges::everything()],
            given => given,
        })
    }
}

/// How results are printed.
#[derive(Clone, Copy, Debug, Args)]
pub struct OutputArgs {
    /// Print JSON instead of text.
    #[arg(long)]
    pub json: bool,
    /// Add details and internal counters to the text output, if the command has any.
    #[arg(long, hide_short_help = true)]
    pub verbose: bool,
}

impl OutputArgs {
    /// Prints a result to stdout: as one JSON document, or as the text that `text` makes of it.
    pub fn show(
        self,
        document: &impl Serialize,
        text: impl FnOnce() -> String,
    ) -> Result<(), Failure> {
        match self.json {
            true => output::json(document)?,
            false => output::data(&text()),
        }
        Ok(())
    }

    /// Prints warnings to stderr, unless the result is a JSON document.
    pub fn warn(self, warnings: &[String]) {
        if !self.json {
            for warning in warnings {
                output::say(&format!("warning: {warning}"));
            }
        }
    }
}

/// Reads `--ratelimit` as bytes per second. As in BR, a number without a unit means MiB.
pub fn rate(text: &str) -> Result<u64, String> {
    match text.parse::<u64>() {
        Ok(mebibytes) => Ok(mebibytes.saturating_mul(1 << 20)),
        Err(_) => text
            .parse()
            .map(ByteSize::get)
            .map_err(|error| error.to_string()),
    }
}

/// Reads an interval, a limit or a timeout.
pub fn duration(text: &str) -> Result<Duration, String> {
    read_duration(text, time::DurationScale::Short)
}

/// Reads a duration, and warns if its unit is unlikely for this scale.
pub fn read_duration(text: &str, scale: time::DurationScale) -> Result<Duration, String> {
    warn(time::duration_warning(text, scale));
    time::parse_duration(text).map_err(|error| error.to_string())
}

fn warn(warning: Option<String>) {
    if let Some(warning) = warning {
        output::say(&format!("warning: {warning}"));
    }
}

/// Reads a duration of at least `min`. The error is `rule` for a shorter one.
pub fn duration_from(
    text: &str,
    scale: time::DurationScale,
    min: Duration,
    rule: &str,
) -> Result<Duration, String> {
    Some(read_duration(text, scale)?)
        .filter(|duration| *duration >= min)
        .ok_or_else(|| rule.to_owned())
}

/// Reads the pause of a command that runs until it is interrupted.
pub fn interval(text: &str) -> Result<Duration, String> {
    duration_from(
        text,
        time::DurationScale::Short,
        Duration::from_secs(1),
        "at least 1s",
    )
}

/// Reads a point in time. How one was understood that leaves something open is said on stderr, so that an hour too much is
/// seen before anything is restored.
pub fn point(text: &str) -> Result<Point, Failure> {
    read_point(text, time::DurationScale::Any)
}

/// Reads the [`point`] at which an interval starts. `today` and `yesterday` mean the start of that day.
pub fn start_point(text: &str) -> Result<Point, Failure> {
    let today = jiff::Timestamp::now().to_zoned_datetime(time::shown_zone());
    let day = match text.trim().to_lowercase().as_str() {
        "today" => Ok(today),
        "yesterday" => today.yesterday(),
        _ => return point(text),
    };
    let start = day
        .and_then(|day| day.start_of_day())
        .map_err(Failure::internal)?;
    super::output::say(&format!(
        "note: `{text}` means {}",
        start.strftime("%F %T%:z")
    ));
    Ok(Point::Instant(
        start.timestamp().as_millisecond().unsigned_abs(),
    ))
}

/// Reads the [`point`] before which data is deleted.
pub fn retention_point(text: &str) -> Result<Point, Failure> {
    read_point(text, time::DurationScale::Long)
}

fn read_point(text: &str, scale: time::DurationScale) -> Result<Point, Failure> {
    warn(Point::warning(text, scale));
    understood(text, Point::read(text))
}

/// [`point`] of a flag that may be absent.
pub fn optional_point(text: Option<&str>) -> Result<Option<Point>, Failure> {
    text.map(point).transpose()
}

/// [`optional_point`], or the time of a pin or a long-term state of this name.
pub async fn point_in(
    storage: &SharedStorage,
    text: Option<&str>,
) -> Result<Option<Point>, Failure> {
    let Some(text) = text else {
        return Ok(None);
    };
    let open = || Ok(storage.clone());
    or_name(point(text), text, open).await.map(Some)
}

/// [`point_in`] for an archive that is opened only if the text may be a name.
pub async fn point_at(url: &StorageUrl, text: Option<&str>) -> Result<Option<Point>, Failure> {
    let Some(text) = text else {
        return Ok(None);
    };
    or_name_at(point(text), text, url).await.map(Some)
}

/// [`point_in`] for a command without an archive: a name is looked up in the archives of the log tasks of the cluster.
pub async fn point_in_cluster(pd: &PdArgs, text: Option<&str>) -> Result<Option<Point>, Failure> {
    let Some(text) = text else {
        return Ok(None);
    };
    let no_time = match point(text) {
        Err(failure) if names::is_name(text) => failure,
        parsed => return parsed.map(Some),
    };

    let cluster = pd.connect().await?;
    let (tasks, _) = cluster.tasks.list().await?;
    let why = "it could not be looked up as a name: the cluster has no log task";
    let mut found: Result<Point, Failure> = Err(no_time.clone().effect(why));
    for task in &tasks {
        let open = || Ok(open_archive_of(&task.info, &environment())?);
        found = match (found, or_name(Err(no_time.clone()), text, open).await) {
            (Ok(first), Ok(other)) if first != other => {
                let what =
                    format!("`{text}` means different times in the archives of several tasks");
                return Err(Failure::new(Code::BadTime, what).action("specify one of their TSOs"));
            }
            (Ok(first), _) => Ok(first),
            (Err(_), other) => other,
        };
    }
    found.map(Some)
}

/// Returns what `text` was `parsed` to. If it is no time, it is looked up as a name in the archive.
pub async fn or_name_at(
    parsed: Result<Point, Failure>,
    text: &str,
    url: &StorageUrl,
) -> Result<Point, Failure> {
    or_name(parsed, text, || Ok(url.open_existing()?)).await
}

async fn or_name(
    parsed: Result<Point, Failure>,
    text: &str,
    open: impl FnOnce() -> Result<SharedStorage, Failure>,
) -> Result<Point, Failure> {
    /// An archive can have thousands.
    const MAX_SHOWN: usize = 20;

    let mut no_time = match parsed {
        Err(failure) if names::is_name(text) => failure,
        parsed => return parsed,
    };
    let opened = match open() {
        Ok(storage) => Box::pin(catalog::open(&storage)).await,
        Err(failure) => Err(failure),
    };
    let archive = match opened {
        Ok(archive) => archive,
        Err(failure) if failure.exit() == Exit::TryAgain => return Err(failure),
        Err(failure) => {
            let why = failure.what;
            return Err(no_time.effect(format!("it could not be looked up as a name: {why}")));
        }
    };

    if let Some(at) = Box::pin(names::resolve(&archive, text)).await? {
        output::say(&format!("note: `{text}` means {}", time::line(at)));
        // A pin stays usable while the index of the states cannot be read.
        if let Ok(Some(state)) = Box::pin(names::resolve_state(&archive, text)).await
            && state != at
        {
            warn(Some(format!(
                "`{text}` is the name of a pin, which is used, and also of the long-term state of {}. To select the state, specify its TSO",
                time::line(state)
            )));
        }
        return Ok(Point::Tso(at));
    }
    let mut known = Box::pin(names::all(&archive)).await?;
    if known.len() > MAX_SHOWN {
        let more = known.split_off(MAX_SHOWN).len();
        known.push(format!("and {more} more"));
    }
    if !known.is_empty() {
        let known = known.join(", ");
        no_time.what = format!("{}. The names in the archive are: {known}", no_time.what);
    }
    Err(no_time)
}

/// [`optional_point`] of a point that lies ahead.
pub fn optional_end(text: Option<&str>) -> Result<Option<Point>, Failure> {
    warn(text.and_then(|text| Point::warning(text, time::DurationScale::Any)));
    text.map(|text| understood(text, Point::read_ahead(text)))
        .transpose()
}

fn understood(text: &str, read: Result<(Point, bool), TimeError>) -> Result<Point, Failure> {
    let (point, is_open) = read.map_err(|error| Failure::from_error(Code::BadTime, &error))?;
    let meaning = match point {
        Point::Instant(ms) => time::line(Ts::compose(ms, 0)),
        Point::Ago(span) => format!("{} before now", humantime::format_duration(span)),
        Point::Tso(_) | Point::Latest => return Ok(point),
    };
    if is_open {
        output::say(&format!("note: `{text}` is interpreted as {meaning}"));
    }
    Ok(point)
}

#[cfg(test)]
mod tests {
    use super::*;

    const TS: Ts = Ts::new(470_630_700_887_572_485);

    #[test]
    fn a_time_is_accepted_as_it_is_printed() {
        let shown = time::show(TS);
        let time::Shown { tso, local, utc } = &shown;
        for text in [
            shown.to_string(),
            format!("{tso} ({local}; {utc})"),
            format!("{tso} {local}"),
        ] {
            assert_eq!(point(&text), Ok(Point::Tso(TS)), "{text}");
        }
        for text in [local, utc] {
            assert_eq!(point(text), Ok(Point::Instant(TS.physical_ms())), "{text}");
        }
        assert!(point(&shown.to_second()).is_ok());
    }

    #[test]
    fn a_tso_is_not_used_if_the_time_next_to_it_was_edited() {
        assert!(point(&format!("{TS} (2020-01-01T00:00:00Z)")).is_err());
    }
}
