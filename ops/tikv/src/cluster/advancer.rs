//! What an operator should know when a TiDB or `br log advancer` leads the election of TiDB's checkpoint
//! advancer. Asked by `log start` and `log status`.

use pitr_coordinator::advancers::{foreign_advancer, is_coordinated};
use pitr_failure::{Code, Failure};

use crate::cluster::Cluster;

/// Who leads there and what follows, if it is none of ours.
pub async fn note(cluster: &Cluster) -> Result<Option<String>, Failure> {
    let Some(advancer) = foreign_advancer(&cluster.etcd).await? else {
        return Ok(None);
    };
    let follows = if is_coordinated(&cluster.etcd).await? {
        "the tikv-pitr coordinator takes the lead while a log runs"
    } else {
        "it queries TiKV directly, so the checkpoint stalls where TiKV's own log backup is off, until \
         `tikv-pitr serve` runs with `coordinator = true` (the default)"
    };
    Ok(Some(format!(
        "a TiDB or `br log advancer` ({advancer}) leads the election of TiDB's checkpoint advancer: {follows}"
    )))
}

/// Refuses a log of TiKV's own that begins in the past while such an advancer leads: it believes what the stores
/// still say of the task before ([`pitr_coordinator::own_log`]), which may be newer than that begin.
pub async fn refuse_for_log_from_the_past(cluster: &Cluster) -> Result<(), Failure> {
    match foreign_advancer(&cluster.etcd).await? {
        None => Ok(()),
        Some(advancer) => {
            let what =
                "a TiDB or `br log advancer` advances the checkpoints of TiKV's own log backup";
            Err(Failure::new(Code::ForeignAdvancer, what).at(format!("candidate {advancer}")))
        }
    }
}
