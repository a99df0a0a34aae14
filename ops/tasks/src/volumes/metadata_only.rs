//! The user's choice to protect only the metadata of a volume. It is stored in PD with the UUID of the volume, so a volume that is
//! formatted under the same path later does not inherit it.

use pitr_failure::Failure;
use pitr_tikv::cluster::Cluster;
use pitr_tikv::juicefs::bucket::parse_setting;
use pitr_tikv::juicefs::{self, Setting};

/// Keys in PD: this and the path of a volume.
const KEYS: &str = "/tikv-pitr/v1/metadata-only/";

/// Records or revokes the choice.
pub async fn set(cluster: &Cluster, volume: &str, is_chosen: bool) -> Result<(), Failure> {
    let setting = juicefs::setting_value(cluster, volume, cluster.now().await?).await?;
    let setting = parse_setting(&setting.ok_or_else(|| juicefs::no_such_volume(volume))?)?;
    let key = format!("{KEYS}{volume}");
    if is_chosen {
        let put = pitr_cluster::etcd::op::put(key, setting.uuid);
        cluster.etcd.txn(Vec::new(), vec![put]).await?;
    } else {
        cluster.etcd.delete(key.as_bytes()).await?;
    }
    Ok(())
}

pub(super) async fn is_chosen(
    cluster: &Cluster,
    volume: &str,
    setting: &Setting,
) -> Result<bool, Failure> {
    let key = format!("{KEYS}{volume}");
    let stored = cluster.etcd.get(key.as_bytes()).await?;
    Ok(stored.is_some_and(|stored| stored.value == setting.uuid.as_bytes()))
}
