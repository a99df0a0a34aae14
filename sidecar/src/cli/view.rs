//! `view`: serves an archive as a read-only cluster of a moment.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use pitr_catalog::When;
use pitr_cluster::tls::{Security, TlsConfig};
use pitr_daemon::config::Config;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::Ts;
use pitr_juicefs::diff::Differences;
use pitr_juicefs::model::tree::Tree;
use pitr_notation::time::{self, Point, Shown};
use pitr_queries::PastData;
use pitr_queries::view::{View, owner_only};
use pitr_reader::{KeySelection, LogSource, Purpose};
use pitr_restore_worker::restore::Versions;
use pitr_volume::ranges::setting_key;
use pitr_volume::setting::Setting;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::config::bad;
use super::interrupt::Interrupt;
use super::past_args::PastArgs;
use super::{Outcome, output};

const EXAMPLES: &str = "\
Examples:
  tikv-pitr view --at -1h -s s3://BUCKET/prod
  tikv-pitr view --at 20:48 --listen 127.0.0.1:12379 -s s3://BUCKET/prod

The view runs until it is interrupted.";

/// Arguments of `view`.
#[derive(Debug, clap::Args)]
#[command(after_help = EXAMPLES)]
pub struct Args {
    #[command(flatten)]
    past: PastArgs,
    /// Point in time: a date and time (`2026-11-22 09:10:28`, local unless it has an offset), `20:48`, `-10m`, Unix time, a TSO,
    /// `latest`, or the name of a pin or a long-term state. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Serve this JuiceFS volume with its newest settings. Use this if its bucket or credentials have changed since the point in time. Can
    /// be repeated.
    #[arg(long, value_name = "VOLUME", hide_short_help = true)]
    latest_settings: Vec<String>,
    /// Address on which clients connect, as they would to PD. A non-loopback address requires TLS or `--insecure`.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:2379")]
    listen: SocketAddr,
    /// Address advertised to clients, as `HOST:PORT`. Default: the address of `--listen`.
    #[arg(long, value_name = "ADDR", hide_short_help = true)]
    advertise_addr: Option<String>,
    /// Serve other users and other machines without TLS. Any client can then read all data, including the bucket credentials of JuiceFS volumes.
    #[arg(long, hide_short_help = true)]
    insecure: bool,
    /// CA certificate for verifying clients (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["cert", "key"], hide_short_help = true)]
    ca: Option<PathBuf>,
    /// Server certificate (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["ca", "key"], hide_short_help = true)]
    cert: Option<PathBuf>,
    /// Private key of the server certificate (PEM, unencrypted).
    #[arg(long, value_name = "FILE", requires_all = ["ca", "cert"], hide_short_help = true)]
    key: Option<PathBuf>,
    #[arg(from_global)]
    config: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// The view, printed when it accepts connections.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The archive, without credentials.
    archive: String,
    /// The point in time that clients see.
    at: Shown,
    /// The address that clients use as their PD address.
    address: String,
    /// Whether the data is proven to be exact.
    verified: bool,
}

impl Report {
    fn text(&self) -> String {
        let Report {
            archive,
            at,
            address,
            ..
        } = self;
        format!(
            "{archive} as of {}, read-only, at {address}\n\n\
             with JuiceFS: juicefs mount --read-only --no-bgjob tikv://{address}/NAME /mnt/NAME\n\
             if the bucket or its credentials have changed since then, restart the view with `--latest-settings NAME`",
            at.local
        )
    }
}

/// Runs the verb until a signal ends it.
pub async fn run(args: Args) -> Outcome {
    let stop = Interrupt::listen()?.into_signal();
    tokio::select! {
        served = serve(&args) => served,
        () = stop => Ok(Exit::Ok),
    }
}

async fn serve(args: &Args) -> Outcome {
    let security = args.security()?;
    // Before the archive is read, so that a wrong address is known at once.
    let listener = args.bind()?;
    let at = args.past.point(args.at.as_deref()).await?;
    let address = listener.local_addr().unwrap_or(args.listen);
    let mut view = View::open(args.past.source(at).await?, args.past.options()).await?;
    view.plan().trust(Purpose::Keys).require_before_use()?;
    for volume in &args.latest_settings {
        let setting = args.latest_setting(volume, view.plan().restored).await?;
        view.replace(&setting_key(volume), setting);
    }
    let plan = view.plan();
    output::warn_of(&plan.warnings());
    let advertised = args.advertise_addr.clone();
    let report = Report {
        archive: plan.slices.uri.clone(),
        at: time::show(plan.restored),
        address: advertised.unwrap_or_else(|| address.to_string()),
        verified: plan.trust(Purpose::Keys).is_exact(),
    };
    args.output.show(&report, || report.text())?;
    let advertised = args.advertise_addr.as_deref();
    view.serve(listener, advertised, &security).await?;
    Ok(Exit::Ok)
}

impl Args {
    async fn latest_setting(&self, volume: &str, at: Ts) -> Result<Vec<u8>, Failure> {
        let mut source = self.past.source(None).await?;
        source.keys = KeySelection::key(&setting_key(volume));
        let then = LogSource {
            when: When::at(at),
            ..source.clone()
        };
        if then.is_before_log().await? {
            // No log leads from a long-term state to the present.
            let own = self.setting_in(then, volume).await?;
            let latest = match self.setting_in(source, volume).await {
                Err(failure) if failure.code == Code::VolumeNotInArchive => return Ok(own),
                latest => latest?,
            };
            let uuid = |value: &[u8]| Setting::parse(value).ok().map(|setting| setting.uuid);
            let is_same_volume = uuid(&latest) == uuid(&own);
            return Ok(if is_same_volume { latest } else { own });
        }

        let log = Differences::open(source, &Point::Tso(at), self.past.options()).await?;
        let tree = Tree::new(log.data(), volume, at);
        log.data()
            .while_read(tree.setting_for(log.moments()[1]))
            .await
    }

    async fn setting_in(&self, source: LogSource, volume: &str) -> Result<Vec<u8>, Failure> {
        let opening = PastData::open(source, Versions::Newest, self.past.options());
        let data = Box::pin(opening).await?;
        let at = data.plan().restored;
        let tree = Tree::new(&data, volume, at);
        data.while_read(tree.setting_for(at)).await
    }

    fn security(&self) -> Result<Security, Failure> {
        let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) else {
            if self.insecure {
                return Ok(Security::default());
            }
            if self.listen.ip().is_loopback() {
                return Ok(owner_only());
            }
            let what = "without TLS, other machines could read all data, including JuiceFS bucket credentials";
            return Err(Failure::new(Code::BadArguments, what)
                .at(self.listen.to_string())
                .action("specify `--ca`, `--cert` and `--key`, or `--insecure`"));
        };
        let cert_allowed_cn = match &self.config {
            Some(file) => {
                let config = Config::load(file).map_err(|error| bad(file, &error))?;
                config.security.cert_allowed_cn
            }
            None => Vec::new(),
        };
        Ok(Security::load(TlsConfig {
            cert_allowed_cn,
            ca_path: ca.clone(),
            cert_path: cert.clone(),
            key_path: key.clone(),
            ..TlsConfig::default()
        })?)
    }

    fn bind(&self) -> Result<TcpListener, Failure> {
        let bound = TcpListener::bind(self.listen).and_then(|listener| {
            listener.set_nonblocking(true)?;
            Ok(listener)
        });
        bound.map_err(|error| {
            Failure::new(
                Code::CannotListen,
                format!("cannot listen for clients: {error}"),
            )
            .at(self.listen.to_string())
        })
    }
}
