//! `operator`: the Kubernetes operator, and what is applied to install it.

use std::fs::File;
use std::io::{self, IsTerminal, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pitr_env::secret_file;
use pitr_failure::{Code, Exit, Failure};
use pitr_format::text;
use pitr_operator::chart::ChartError;
use pitr_operator::import::ImportError;
use pitr_operator::run::Options;
use pitr_operator::{chart, import, install, run};

use super::args::OutputArgs;
use super::interrupt::Interrupt;
use super::{Outcome, output};

/// Admits tens of thousands of backup objects.
const MAX_INPUT_BYTES: u64 = 64 << 20;

/// Verbs of the operator.
#[derive(Debug, clap::Subcommand)]
pub enum Verb {
    /// Run the operator in the namespace of its pod.
    Run(RunArgs),
    /// Print the custom resource definitions as JSON for `kubectl apply -f -`.
    Crds(CrdsArgs),
    /// Print all installation manifests as JSON for `kubectl apply -f -`.
    Manifests(ManifestsArgs),
    /// Write the installation manifests to stdout as a Helm chart.
    Chart(ChartArgs),
    /// Convert TiDB Operator backup objects to objects of this operator, without applying them.
    Import(ImportArgs),
}

const RUN_EXAMPLES: &str = "\
Examples:
  tikv-pitr operator run --image IMAGE --status-addr 0.0.0.0:8080";

/// Arguments of `operator run`.
#[derive(Debug, clap::Args)]
#[command(after_help = RUN_EXAMPLES)]
pub struct RunArgs {
    /// Image for the pods that the operator creates. Its entry point must be `tikv-pitr`.
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Namespace to watch. Default: the namespace of the pod, or of the kubeconfig.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Interval at which unchanged objects are reconciled.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = crate::cli::args::duration, hide_short_help = true)]
    interval: Duration,
    /// Address on which to serve `/metrics` and `/healthz`. Default: disabled.
    #[arg(long, value_name = "IP:PORT")]
    status_addr: Option<SocketAddr>,
    /// Stop after this many writes to the Kubernetes API. For tests.
    #[arg(long, value_name = "N", hide = true)]
    max_writes: Option<u64>,
    /// Write log messages as JSON, one object per line.
    #[arg(long)]
    pub(super) json: bool,
}

const CRDS_EXAMPLES: &str = "\
Examples:
  tikv-pitr operator crds

Pipe the output to `kubectl apply -f -`.";

/// Arguments of `operator crds`.
#[derive(Debug, clap::Args)]
#[command(after_help = CRDS_EXAMPLES)]
pub struct CrdsArgs {
    #[command(flatten)]
    output: OutputArgs,
}

const MANIFESTS_EXAMPLES: &str = "\
Examples:
  tikv-pitr operator manifests --image IMAGE --namespace tikv

Pipe the output to `kubectl apply -f -`.";

/// Arguments of `operator manifests`.
#[derive(Debug, clap::Args)]
#[command(after_help = MANIFESTS_EXAMPLES)]
pub struct ManifestsArgs {
    /// Image for the operator and the pods that it creates.
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Namespace of the operator. It must already exist.
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// Allow the operator to create PersistentVolumes from past states of JuiceFS volumes. This requires a ClusterRole.
    #[arg(long)]
    volumes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

const CHART_EXAMPLES: &str = "\
Examples:
  tikv-pitr operator chart
  tikv-pitr operator chart --json

Redirect the output to a file such as `tikv-pitr.tgz`, and pass that file to `helm install`.";

/// Arguments of `operator chart`.
#[derive(Debug, clap::Args)]
#[command(after_help = CHART_EXAMPLES)]
pub struct ChartArgs {
    /// Print the files of the chart as JSON, keyed by name, instead of a compressed archive.
    #[arg(long)]
    json: bool,
}

const IMPORT_EXAMPLES: &str = "\
Examples:
  tikv-pitr operator import backups.yaml

The input is the output of `kubectl get backupschedules,backups -o yaml`.";

/// Arguments of `operator import`.
#[derive(Debug, clap::Args)]
#[command(after_help = IMPORT_EXAMPLES)]
pub struct ImportArgs {
    /// YAML or JSON file that contains BackupSchedules and Backups. Default: stdin.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

/// Runs a verb.
pub async fn run(verb: Verb) -> Outcome {
    match verb {
        Verb::Run(args) => serve(args).await,
        Verb::Crds(args) => {
            let definitions = install::list(install::definitions());
            args.output
                .show(&definitions, || format!("{definitions:#}"))?;
            Ok(Exit::Ok)
        }
        Verb::Manifests(args) => {
            let settings = install::Settings::new(&args.namespace, &args.image);
            let manifests = install::manifests(&settings, args.volumes);
            args.output.show(&manifests, || format!("{manifests:#}"))?;
            Ok(Exit::Ok)
        }
        Verb::Chart(args) => write_chart(&args),
        Verb::Import(args) => convert(&args),
    }
}

fn write_chart(args: &ChartArgs) -> Outcome {
    let internal = |error: ChartError| Failure::from_error(Code::Internal, &error);
    if args.json {
        output::json(&chart::files().map_err(internal)?)?;
        return Ok(Exit::Ok);
    }
    let mut stdout = std::io::stdout();
    if stdout.is_terminal() {
        return Err(Failure::new(
            Code::BadArguments,
            "the chart is a compressed archive, and stdout is a terminal",
        )
        .action("redirect it to a file: `tikv-pitr operator chart > tikv-pitr.tgz`"));
    }
    match chart::write(&mut stdout) {
        Err(ChartError::Write(error)) => output::written(Err(error)),
        written => written.map_err(internal)?,
    }
    Ok(Exit::Ok)
}

fn read_input(input: impl Read) -> io::Result<Vec<u8>> {
    secret_file::read_at_most(input, MAX_INPUT_BYTES)
}

fn convert(args: &ImportArgs) -> Outcome {
    let (read, place) = match &args.file {
        Some(file) => (
            File::open(file).and_then(read_input),
            file.display().to_string(),
        ),
        None => (read_input(io::stdin().lock()), "stdin".to_owned()),
    };
    let refuse = |what: String| Failure::new(Code::BadArguments, what).at(&place);
    let decoded = read.and_then(text::decode);
    let text = decoded.map_err(|error| refuse(format!("cannot read the input: {error}")))?;
    let imported = import::import(&text).map_err(|error| {
        refuse(error.to_string()).action(match error {
            ImportError::NoSafePrefix { .. } => "in the input, give the object that becomes the ProtectedCluster another bucket and a prefix",
            ImportError::NoPdAddress(_) => "pass the output of `kubectl get clusters.core.pingcap.com,backups.br.pingcap.com -o yaml`",
            _ => "pass the output of `kubectl get backupschedules,backups -o yaml`",
        })
    })?;
    for note in &imported.notes {
        output::say(&format!("note: {note}"));
    }
    let manifests = install::list(imported.manifests);
    args.output.show(&manifests, || format!("{manifests:#}"))?;
    Ok(Exit::Ok)
}

async fn serve(args: RunArgs) -> Outcome {
    let stop = Interrupt::listen()?.into_signal();
    let options = Options {
        namespace: args.namespace,
        image: args.image,
        interval: args.interval,
        status_addr: args.status_addr,
        max_writes: args.max_writes,
    };
    let ran = run::run(options, stop).await;
    ran.map_err(|error| {
        Failure::from_error(Code::BadConfig, &error)
            .effect("the operator did not start")
            .action("run it in a pod with a service account, or set KUBECONFIG")
    })?;
    Ok(Exit::Ok)
}
