//! The end of `restore point` and `restore txn`: the result is recorded in the target, and a repeated command prints it again.

use pitr_failure::{Code, Exit, Failure};
use pitr_restore::Options;
use pitr_restore::completion::{self, Completion, Output};
use pitr_restore::{Restored, Source, StopSignal};
use pitr_restore_worker::restore::Versions;
use serde::Serialize;

use super::args::{OutputArgs, PdArgs};
use super::{Outcome, output};

/// Both forms of a result.
pub(super) fn output_of(document: &impl Serialize, text: &str) -> Result<Output, Failure> {
    Ok(Output {
        text: text.to_owned(),
        document: serde_json::to_value(document).map_err(Failure::internal)?,
    })
}

/// Records the result. Call it before printing, which fails if the terminal is lost.
pub(super) async fn record(
    pd: &PdArgs,
    restored: &Restored,
    versions: Versions,
    output: Option<Output>,
    stop: &StopSignal,
) {
    // A signal has cut the last checks short, so the same command has to resume the restore.
    if stop.peek().is_some() && restored.problem.is_some() {
        return;
    }
    let recording = async {
        let cluster = pd.connect().await?;
        completion::record(&cluster, restored, versions, output).await
    };
    if let Err(failure) = Box::pin(recording).await {
        tracing::warn!(
            reason = failure.one_line(),
            "cannot record in PD that the restore is complete"
        );
    }
}

/// Returns the earlier result if the restore has only failed because it is already complete.
pub(super) async fn earlier(
    pd: &PdArgs,
    source: &Source,
    options: &Options,
    failure: Failure,
) -> Result<Completion, Failure> {
    if !matches!(failure.code, Code::TargetNotEmpty | Code::TargetIsLogged) {
        return Err(failure);
    }
    let cluster = pd.connect().await?;
    let repeated = completion::of_repeated(&cluster, source, options, failure);
    let completion = Box::pin(repeated).await?;
    output::say(&format!(
        "this restore was already {}, so there is nothing to write",
        completion.summary()
    ));
    Ok(completion)
}

/// Ends a repeated command as the first one ended, unless it now accepts what that one doubted.
pub(super) fn print_again(
    completion: &Completion,
    args: OutputArgs,
    accepts_doubts: bool,
) -> Outcome {
    if let Some(Output { text, document }) = &completion.output {
        args.show(document, || text.clone())?;
    }
    for warning in &completion.warnings {
        output::say(&format!("\nWARNING: {}", output::advice(warning)));
    }
    problem_of(completion, accepts_doubts).map_or(Ok(Exit::Ok), Err)
}

/// The failure with which a repeated command ends.
pub(super) fn problem_of(completion: &Completion, accepts_doubts: bool) -> Option<Failure> {
    let is_accepted = |problem: &Failure| accepts_doubts && problem.code == Code::Unproven;
    completion.problem().filter(|problem| !is_accepted(problem))
}
