//! `restore point --remove-volume`: removes a volume that was restored next to live data.

use pitr_buckets::storage::quoted;
use pitr_buckets::storage_url::environment;
use pitr_failure::{Code, Failure};
use pitr_juicefs::contents::hide::hide;
use pitr_notation::plural::counted;
use pitr_restore::volume_removal::{self, RemovalPlan};
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::Serialize;

use super::args::OutputArgs;
use super::output;
use super::restore_point::Printed;

/// The result of `--remove-volume --yes`.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct Aborted {
    /// The deleted volume, named by the path in its metadata URL.
    removed_volume: String,
    /// Objects in the bucket that `volumes undelete` had restored for it, and that are hidden again.
    hidden_objects: u64,
}

/// What the flags allow.
#[derive(Clone, Copy)]
pub(super) struct Confirmed {
    /// `--yes`.
    pub removal: bool,
    /// `--discard-changes`.
    pub loss_of_changes: bool,
}

/// Removes the volume, or shows what would be removed.
pub(super) async fn run(
    cluster: &Cluster,
    volume: &str,
    confirmed: Confirmed,
    output: OutputArgs,
) -> Result<(), Failure> {
    let plan = volume_removal::plan(cluster, volume).await?;
    if !confirmed.removal {
        output.show(&Printed::ToAbort(plan.clone()), || text(&plan))?;
        output::say("nothing was deleted yet: run the command again with `--yes`");
        return Ok(());
    }
    let clouds = environment();
    volume_removal::remove(cluster, &clouds, &plan, confirmed.loss_of_changes).await?;
    let aborted = Aborted {
        hidden_objects: hide_contents(cluster, &clouds, &plan).await,
        removed_volume: plan.volume_to_remove,
    };
    let mut text = format!("deleted the restored volume {:?}", aborted.removed_volume);
    if aborted.hidden_objects > 0 {
        text.push_str(&format!(
            "\nhid {} that `volumes undelete` had restored",
            counted(aborted.hidden_objects, "object")
        ));
    }
    output.show(&Printed::Aborted(aborted), || text)
}

/// Hides what was shown for the volume. It is removed in any case, and its contents do no harm.
async fn hide_contents(cluster: &Cluster, clouds: &CloudAccess, plan: &RemovalPlan) -> u64 {
    let (live, removed) = (&plan.restored_from, &plan.volume_to_remove);
    match hide(cluster, live, Some(removed), None, clouds).await {
        Ok(hidden) => hidden.objects,
        // The live volume is in another cluster, or nothing could be shown without saying where its bucket is.
        Err(failure) if failure.code == Code::UnknownBucket => 0,
        Err(failure) => {
            let why = failure.one_line();
            output::say(&format!(
                "note: objects that `volumes undelete` restored for this volume may still be visible ({why}). \
                 To hide them, run `tikv-pitr volumes hide -u PD:2379 --volume {} --as {}`",
                quoted(live),
                quoted(removed)
            ));
            0
        }
    }
}

fn text(plan: &RemovalPlan) -> String {
    let mut text = format!(
        "to delete:     {:?}\nrestored from: {:?} in {}\nrestored to:   {}",
        plan.volume_to_remove, plan.restored_from, plan.archive, plan.restored
    );
    if let Some(written) = &plan.written_since {
        text.push_str(&format!(
            "\nWARNING: the volume was modified after the restore ({written}). Deleting it discards these changes and requires `--discard-changes`"
        ));
    }
    text
}
