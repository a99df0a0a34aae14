//! `operator`: the Kubernetes operator, and what is applied to install it.

use std::io::{IsTerminal, Read};
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use pitr_format::text;
use pitr_operations::codes::Code;
use pitr_operations::failure::{Exit, Failure};
use pitr_operator::chart::ChartError;
use pitr_operator::import::ImportError;
use pitr_operator::run::Options;
use pitr_operator::{chart, import, install, run};

use super::args::OutputArgs;
use super::interrupt::Interrupt;
use super::{Outcome, output};

/// Verbs of the operator.
#[derive(Debug, clap::Subcommand)]
pub enum Verb {
    /// Run the operator, in the namespace of its pod.
    Run(RunArgs),
    /// Print the definitions of the custom resources, as JSON that `kubectl apply -f -` takes.
    Crds(CrdsArgs),
    /// Print everything that an installation needs, as JSON that `kubectl apply -f -` takes.
    Manifests(ManifestsArgs),
    /// Write the same to stdout as a Helm chart, which `helm install` takes.
    Chart(ChartArgs),
    /// Make objects of this operator of those of TiDB Operator. Nothing is applied.
    Import(ImportArgs),
}

/// Arguments of `operator run`.
#[derive(Debug, clap::Args)]
pub struct RunArgs {
    /// Image of the pods that it creates. Its entry point is `tikv-pitr`.
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Namespace of the objects. Default: that of its pod, or of the kubeconfig.
    #[arg(long, value_name = "NAME")]
    namespace: Option<String>,
    /// Time between two looks at an object that does not change.
    #[arg(long, value_name = "DURATION", default_value = "1m", value_parser = humantime::parse_duration)]
    interval: Duration,
    /// Where `/metrics` and `/healthz` are served. Default: nowhere.
    #[arg(long, value_name = "IP:PORT")]
    status_addr: Option<SocketAddr>,
    /// Stop before the next write to the Kubernetes API after so many. For tests.
    #[arg(long, value_name = "N", hide = true)]
    max_writes: Option<u64>,
    /// Write the log as JSON, one object a line.
    #[arg(long)]
    pub(super) json: bool,
}

/// Arguments of `operator crds`.
#[derive(Debug, clap::Args)]
pub struct CrdsArgs {
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `operator manifests`.
#[derive(Debug, clap::Args)]
pub struct ManifestsArgs {
    /// Image of the operator and of the pods that it creates.
    #[arg(long, value_name = "IMAGE")]
    image: String,
    /// Namespace in which the operator works. It has to exist.
    #[arg(long, value_name = "NAME", default_value = "default")]
    namespace: String,
    /// Also let it make PersistentVolumes of JuiceFS volumes as they were. This takes a ClusterRole.
    #[arg(long)]
    volumes: bool,
    #[command(flatten)]
    output: OutputArgs,
}

/// Arguments of `operator chart`.
#[derive(Debug, clap::Args)]
#[command(after_help = "Example:\n  tikv-pitr operator chart > tikv-pitr.tgz")]
pub struct ChartArgs {
    /// Print its files as JSON, by their names, and no archive.
    #[arg(long)]
    json: bool,
}

/// Arguments of `operator import`.
#[derive(Debug, clap::Args)]
#[command(after_help = IMPORT_EXAMPLE)]
pub struct ImportArgs {
    /// File with BackupSchedules and Backups, as YAML or JSON. Default: stdin.
    #[arg(value_name = "FILE")]
    file: Option<PathBuf>,
    #[command(flatten)]
    output: OutputArgs,
}

const IMPORT_EXAMPLE: &str = "\
Example:
  kubectl get backupschedules,backups -o yaml | tikv-pitr operator import > protect.json";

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
        .action("write it into a file: `tikv-pitr operator chart > tikv-pitr.tgz`"));
    }
    match chart::write(&mut stdout) {
        Err(ChartError::Write(error)) => output::written(Err(error)),
        written => written.map_err(internal)?,
    }
    Ok(Exit::Ok)
}

fn convert(args: &ImportArgs) -> Outcome {
    let (read, place) = match &args.file {
        Some(file) => (std::fs::read(file), file.display().to_string()),
        None => {
            let mut bytes = Vec::new();
            let read = std::io::stdin().lock().read_to_end(&mut bytes);
            (read.map(|_| bytes), "stdin".to_owned())
        }
    };
    let refuse = |what: String| Failure::new(Code::BadArguments, what).at(&place);
    let decoded = read.and_then(text::decode);
    let text = decoded.map_err(|error| refuse(format!("it cannot be read: {error}")))?;
    let imported = import::import(&text).map_err(|error| {
        refuse(error.to_string()).action(match error {
            ImportError::NoSafePrefix { .. } => "in the input, give the object that becomes the ProtectedCluster another bucket and a prefix",
            ImportError::NoPdAddress(_) => "give the output of `kubectl get clusters.core.pingcap.com,backups.br.pingcap.com -o yaml`",
            _ => "give the output of `kubectl get backupschedules,backups -o yaml`",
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
