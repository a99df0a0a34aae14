//! `view`: serves an archive as a read-only cluster of a moment.

use std::net::{SocketAddr, TcpListener};
use std::path::PathBuf;

use pitr_cluster::tls::{Security, TlsConfig};
use pitr_format::Ts;
use pitr_juicefs::diff::Differences;
use pitr_juicefs::model::tree::Tree;
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operations::past::view::View;
use pitr_operations::time::{self, Point, Shown};
use pitr_operations::timeline::KeySelection;
use pitr_volume::ranges::setting_key;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::{OutputArgs, optional_point};
use super::interrupt::Interrupt;
use super::past_args::PastArgs;
use super::{Outcome, output};

/// Arguments of `view`.
#[derive(Debug, clap::Args)]
pub struct Args {
    #[command(flatten)]
    past: PastArgs,
    /// The moment: TSO, Unix time, `2026-11-22T09:10:28+08:00`, `-10m` or `latest`; `20:48` or `2026-11-22 20:48` are those of this
    /// machine's clock. Default: `latest`.
    #[arg(long, value_name = "TIME", allow_hyphen_values = true)]
    at: Option<String>,
    /// Show this JuiceFS volume with its newest settings, because its bucket or the keys to it have changed since. Can be repeated.
    #[arg(long, value_name = "VOLUME")]
    latest_settings: Vec<String>,
    /// Where clients connect, as they do to a PD. Others than this machine can only do so with certificates or with `--insecure`.
    #[arg(long, value_name = "ADDR", default_value = "127.0.0.1:2379")]
    listen: SocketAddr,
    /// The address that clients are given, `host:port`. Default: that of `--listen`.
    #[arg(long, value_name = "ADDR")]
    advertise_addr: Option<String>,
    /// Let other machines connect without certificates. Whoever can connect reads everything, with the keys of JuiceFS's buckets.
    #[arg(long)]
    insecure: bool,
    /// The CA of the certificates of clients (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["cert", "key"])]
    ca: Option<PathBuf>,
    /// Our certificate (PEM).
    #[arg(long, value_name = "FILE", requires_all = ["ca", "key"])]
    cert: Option<PathBuf>,
    /// The key of our certificate (PEM, not encrypted).
    #[arg(long, value_name = "FILE", requires_all = ["ca", "cert"])]
    key: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// What is served, printed when clients can connect.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Report {
    /// The archive, without credentials.
    archive: String,
    /// The moment that clients see.
    at: Shown,
    /// The address that clients are given, as that of a PD.
    address: String,
}

impl Report {
    fn text(&self) -> String {
        let Report {
            archive,
            at,
            address,
        } = self;
        format!(
            "{archive} as of {}, read-only, at {address}\n\n\
             with JuiceFS: juicefs mount --read-only --no-bgjob tikv://{address}/NAME /mnt/NAME\n\
             if the bucket or its keys have changed since, start the view with --latest-settings NAME",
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
    let at = optional_point(args.at.as_deref())?;
    let address = listener.local_addr().unwrap_or(args.listen);
    let mut view = View::open(args.past.source(at).await?, args.past.options()).await?;
    for volume in &args.latest_settings {
        let setting = args.latest_setting(volume, view.plan().restored).await?;
        view.replace(&setting_key(volume), setting);
    }
    let plan = view.plan();
    output::warn_of(plan.warnings());
    let advertised = args.advertise_addr.clone();
    let report = Report {
        archive: plan.slices.uri.clone(),
        at: time::show(plan.restored),
        address: advertised.unwrap_or_else(|| address.to_string()),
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
        let log = Differences::open(source, &Point::Tso(at), self.past.options()).await?;
        let tree = Tree::new(log.data(), volume, at);
        log.data()
            .while_read(tree.setting_for(log.moments()[1]))
            .await
    }

    fn security(&self) -> Result<Security, Failure> {
        let (Some(ca), Some(cert), Some(key)) = (&self.ca, &self.cert, &self.key) else {
            if self.insecure || self.listen.ip().is_loopback() {
                return Ok(Security::default());
            }
            let what = "other machines could read everything, with the keys of JuiceFS's buckets";
            return Err(Failure::new(Code::BadArguments, what)
                .at(self.listen.to_string())
                .action("give --ca, --cert and --key, or --insecure"));
        };
        Ok(Security::load(TlsConfig {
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
                format!("clients cannot connect: {error}"),
            )
            .at(self.listen.to_string())
        })
    }
}
