//! `serve`: runs the daemon until a signal. The first one makes a last flush, the second ends the
//! process at once.

use std::path::PathBuf;

use pitr_daemon::config::{self, Config, EncryptionConfig, Overrides};
use pitr_daemon::serve;
use pitr_failure::{Code, Exit, Failure};
use tokio::sync::watch;

use super::Outcome;
use super::interrupt::Interrupt;
use super::keep_args::KeepArgs;
use super::key_args::{KeyArgs, or_environment};
use super::variables::Variables;

const EXAMPLES: &str = "\
Examples:
  tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --retention 7d
  tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --retention 7d --keep-monthly 12 --keep-yearly 7
  tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --store-address STORE:20160
  tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --master-key local:///etc/pitr.key --copy-to s3://OTHER/prod
  tikv-pitr serve --restore-addr 127.0.0.1:20170 --restore-to rocksdb:DIR --restore-from s3://BUCKET/prod
  tikv-pitr serve --config /etc/tikv-pitr/tikv-pitr.toml

Keep it running. With `-s` it starts or continues the log, takes snapshots, and tests a restore every day. Nothing is deleted without
`--retention`.";

/// Arguments of `serve`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES, after_long_help = format!("{EXAMPLES}\n\n{}", config::help()))]
pub struct Args {
    /// Client URLs of PD, separated by commas. The default port is 2379.
    #[arg(
        short = 'u',
        long,
        value_name = "URL",
        value_delimiter = ',',
        required_unless_present_any = ["config", "restore_addr", "restore_to"]
    )]
    pd: Vec<String>,
    /// The archive, for example `s3://BUCKET/prod`. Without it, only tasks of `log start` are served.
    #[arg(short = 's', long, value_name = "URL")]
    storage: Option<String>,
    /// How far back the archive must be restorable, for example `7d`. Older data is deleted.
    #[arg(long, value_name = "DURATION")]
    retention: Option<String>,
    #[command(flatten)]
    keep: KeepArgs,
    /// For TiDB: retain the log that the full backups of BR below this location need; `none` if you do not restore with BR.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    br_backups: Option<String>,
    /// Maintain a second copy of the archive in this storage.
    #[arg(long, value_name = "URL")]
    copy_to: Option<String>,
    /// How far back the second copy must be restorable. Default: nothing is deleted from it.
    #[arg(long, value_name = "DURATION", hide_short_help = true)]
    copy_retention: Option<String>,
    #[command(flatten)]
    keys: KeyArgs,
    /// Give the TiKVs the storage credentials of this process, as BR does. They are stored in PD.
    #[arg(long)]
    send_credentials_to_tikv: bool,
    /// Run as the sidecar of this store and write its log. Default: TiKV writes the log.
    #[arg(long, value_name = "HOST:PORT")]
    store_address: Option<String>,
    /// Listen address of the status page and the metrics. Default: 127.0.0.1:20190.
    #[arg(long, value_name = "IP:PORT")]
    status_addr: Option<String>,
    /// Serve restores (TiKV's ImportSST) on this address, for the store or for `--restore-to`.
    #[arg(long, value_name = "IP:PORT")]
    restore_addr: Option<String>,
    /// Serve restores into this RocksDB, without a cluster.
    #[arg(long, value_name = "rocksdb:DIR", hide_short_help = true)]
    restore_to: Option<String>,
    /// A directory or bucket prefix that restores may read with this process's permissions. May be repeated.
    #[arg(long, value_name = "URL", hide_short_help = true)]
    restore_from: Vec<String>,
    /// Serve restores beyond loopback without TLS. Anyone who can connect can overwrite data.
    #[arg(long, hide_short_help = true)]
    restore_allow_insecure: bool,
    /// A configuration file (TOML). Flags take precedence.
    #[arg(long, value_name = "FILE")]
    config: Option<PathBuf>,
    /// Any setting of the configuration file. May be repeated.
    #[arg(long, value_name = "KEY=VALUE", value_parser = parse_setting)]
    set: Vec<(String, String)>,
    /// Name of a new task. Default: `pitr`.
    #[arg(long, value_name = "NAME", hide_short_help = true)]
    task_name: Option<String>,
    /// Who writes the log. Default: `cdc` with a store address, otherwise `builtin`.
    #[arg(long, value_name = "SOURCE", value_parser = ["builtin", "cdc", "embedded"], hide_short_help = true)]
    source: Option<String>,
    /// Start a task, or serve restores, although that is unsafe on this TiKV version (`PITR1107`).
    #[arg(long, hide_short_help = true)]
    allow_unsafe_version: bool,
    /// Directory for temporary files, used by this process only.
    #[arg(long, value_name = "DIR", hide_short_help = true)]
    temp_dir: Option<String>,
    /// CA certificate of a cluster with TLS (PEM).
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    ca: Option<String>,
    /// Certificate of this process (PEM).
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    cert: Option<String>,
    /// Private key of the certificate (PEM, not encrypted).
    #[arg(long, value_name = "FILE", hide_short_help = true)]
    key: Option<String>,
    /// The name in the certificates of PD and the stores, if it differs from their host names.
    #[arg(long, value_name = "NAME", hide_short_help = true)]
    tls_domain_name: Option<String>,
    /// Write the log of the process as JSON, one object per line.
    #[arg(long)]
    pub(super) json: bool,
}

fn parse_setting(text: &str) -> Result<(String, String), &'static str> {
    let (key, value) = text
        .split_once('=')
        .ok_or("write KEY=VALUE, for example `snapshot-interval=12h`")?;
    Ok((key.trim().to_owned(), value.trim().to_owned()))
}

impl Args {
    fn into_config(self) -> Result<Config, Failure> {
        let mut flags = Overrides::default();
        for (key, value) in &self.set {
            flags.set_text(key, value);
        }
        flags.set("pd-endpoints", Some(self.pd).filter(|pd| !pd.is_empty()));
        flags.set(
            "storage.send-credentials-to-tikv",
            self.send_credentials_to_tikv.then_some(true),
        );
        flags.set(
            "allow-unsafe-version",
            self.allow_unsafe_version.then_some(true),
        );
        flags.set(
            "restore.storages",
            Some(self.restore_from).filter(|urls| !urls.is_empty()),
        );
        flags.set(
            "restore.allow-insecure",
            self.restore_allow_insecure.then_some(true),
        );
        flags.set("keep-weekly", self.keep.keep_weekly);
        flags.set("keep-monthly", self.keep.keep_monthly);
        flags.set("keep-yearly", self.keep.keep_yearly);
        for (key, value) in [
            ("restore.addr", self.restore_addr),
            ("restore.to", self.restore_to),
            ("storage.url", self.storage),
            ("retention", self.retention),
            ("keep-timezone", self.keep.keep_timezone),
            ("br-backups", self.br_backups),
            ("copy.url", self.copy_to),
            ("copy.retention", self.copy_retention),
            ("task-name", self.task_name),
            ("source", self.source),
            ("store-address", self.store_address),
            ("status-addr", self.status_addr),
            ("temp-path", self.temp_dir),
            ("security.ca-path", self.ca),
            ("security.cert-path", self.cert),
            ("security.key-path", self.key),
            ("security.domain-name", self.tls_domain_name),
        ] {
            flags.set(key, value);
        }
        let Some(file) = &self.config else {
            return Config::parse_with("", &flags).map_err(|error| {
                Failure::from_error(Code::BadConfig, &error)
                    .at("the command line")
                    .action("correct the flag; `tikv-pitr serve --help` lists all settings")
            });
        };
        config::read(file)
            .and_then(|text| Config::parse_with(&text, &flags))
            .map_err(|error| super::config::bad(file, &error))
    }
}

/// Runs the command.
pub async fn run(args: Args) -> Outcome {
    let keys = args.keys.clone().into_config();
    let file = args.config.clone();
    let mut config = args.into_config()?;
    for warning in Variables::of_process().config_warnings(&config, file.as_deref()) {
        tracing::warn!("{warning}");
    }
    // The keys of the flags replace those of the file as a whole: a master key and a data key exclude each other.
    let method = keys.method.clone().or(config.encryption.method.clone());
    let keys = if keys.has_keys() {
        keys
    } else {
        config.encryption
    };
    config.encryption = EncryptionConfig { method, ..keys };
    // Otherwise the tasks name their keys.
    if config.storage.url.is_some() || !config.restore.storages.is_empty() {
        config.encryption = or_environment(config.encryption);
    }
    let (stop, stopped) = watch::channel(false);
    let mut interrupt = Interrupt::listen()?;
    let serving = serve::serve(config, stopped);
    tokio::pin!(serving);
    let mut signals = 0;
    loop {
        tokio::select! {
            ended = &mut serving => return ended.map(|()| Exit::Ok),
            () = interrupt.received() => {}
        }
        signals += 1;
        if signals > 1 {
            return Err(Failure::new(Code::Interrupted, "ended by a second signal")
                .effect("what was not flushed is read again at the next start"));
        }
        tracing::info!("stopping after a last flush; a second signal stops immediately");
        // The sidecar may have ended by itself at the same moment.
        let _ = stop.send(true);
    }
}
