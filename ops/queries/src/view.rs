//! Shows a cluster as it was: clients of TiKV read the archive as if it were a cluster of that moment.

use std::net::TcpListener;
use std::sync::Arc;

use async_trait::async_trait;
use pitr_catalog::volumes_read::VolumesRead;
use pitr_cluster::tls::Security;
pub use pitr_endpoint::local_user::owner_only;
use pitr_endpoint::past_cluster::PastCluster;
use pitr_endpoint::store::PastStore;
use pitr_endpoint::store::service::{Held, Past};
use pitr_failure::{Code, Failure};
use pitr_format::key::data_key;
use pitr_format::write_cf::WriteRecord;
use pitr_format::{EncodedKey, EncodedRange, Ts};
use pitr_reader::{CheckedState, LogSource};
use pitr_restore_worker::engine::{Engine, EngineCf, EngineError, EngineOp};
use pitr_restore_worker::restore::Versions;
use pitr_volume::guard;

use super::partition_cache::PartitionCache;
use super::{Options, PastData, Selection};

/// An archive that can be served.
pub struct View {
    data: PastData,
    cluster: PastCluster,
    replaced: Vec<(EncodedKey, Vec<u8>)>,
}

impl View {
    /// Plans what clients may read.
    pub async fn open(source: LogSource, options: Options) -> Result<Self, Failure> {
        let checks_volumes = source.policy.checks_volumes();
        let mut selection = Selection::of_log(
            source,
            Versions::Newest,
            options.with_access(super::Access::Served),
        )
        .await?;
        if checks_volumes && selection.bounds().is_empty() {
            // The first client needs the only partition anyway, and it shows whether a volume was replaced.
            selection.checked_keys = vec![Default::default()];
        }
        let plan = &selection.plan;
        if selection.is_empty {
            let what = "the archive has no data for this point in time";
            return Err(Failure::new(Code::NothingToRestore, what).at(&plan.slices.uri));
        }
        let dir = selection.dir();
        let cluster = PastCluster::open(dir, &plan.slices.uri, plan.restored, &selection.bounds())
            .map_err(|error| Failure::of_path(Code::BadTempDir, dir, error))?;
        let engine = cluster.store().engine().clone();
        Ok(View {
            data: selection.into_data(engine).await?,
            cluster,
            replaced: Vec::new(),
        })
    }

    /// Serves this value for a key, instead of the one in the archive.
    pub fn replace(&mut self, key: &[u8], value: Vec<u8>) {
        self.replaced.push((EncodedKey::encode(key), value));
    }

    /// What is shown.
    pub fn plan(&self) -> &CheckedState {
        self.data.plan()
    }

    /// Serves clients until the listener fails. `advertised`: the address that they are given, if not that of the listener.
    pub async fn serve(
        &self,
        listener: TcpListener,
        advertised: Option<&str>,
        security: &Security,
    ) -> Result<(), Failure> {
        let past = Arc::new(Reader {
            store: self.cluster.store().clone(),
            cache: self.data.cache.clone(),
            moment: self.plan().restored,
            replaced: self.replaced.clone(),
            volumes: self.plan().volumes().clone(),
        });
        let serving = self.cluster.serve(listener, advertised, security, past);
        let served = self.data.while_read(serving).await;
        served.map_err(|error| Failure::new(Code::CannotListen, error))
    }
}

/// Gives the store what its clients read.
struct Reader {
    store: Arc<PastStore>,
    cache: Arc<PartitionCache>,
    moment: Ts,
    replaced: Vec<(EncodedKey, Vec<u8>)>,
    volumes: Arc<VolumesRead>,
}

impl Reader {
    /// Writes the replaced values and the guards of a partition as the newest versions. They are gone whenever it was removed from the cache.
    fn write_replaced(&self, partition: &EncodedRange) -> Result<(), EngineError> {
        let engine = self.store.engine();
        // A client of JuiceFS reads the settings first, so its volume is known before it reads a guard.
        let volumes = self.volumes.with_bucket();
        let guards: Vec<_> = volumes
            .iter()
            .flat_map(|volume| guard::pairs_of_view(volume))
            .map(|(key, value)| (EncodedKey::encode(&key), value.to_vec()))
            .collect();
        for (key, value) in self
            .replaced
            .iter()
            .chain(&guards)
            .filter(|(key, _)| partition.contains(key.as_bytes()))
        {
            let key = data_key(key.at(self.moment).as_bytes());
            if engine.get(EngineCf::Default, &key)?.as_ref() != Some(value) {
                let record = WriteRecord::put(self.moment, None).to_bytes().to_vec();
                let puts = [
                    (EngineCf::Default, value.clone()),
                    (EngineCf::Write, record),
                ];
                engine.write(&puts.map(|(cf, value)| EngineOp::Put {
                    cf,
                    key: key.clone(),
                    value,
                }))?;
            }
        }
        Ok(())
    }
}

#[async_trait]
impl Past for Reader {
    async fn hold(&self, region_id: u64) -> Result<Held, String> {
        let regions = self.store.regions();
        let Some(region) = regions.get(region_id) else {
            // The store itself answers that.
            return Ok(Box::new(()));
        };
        let reading = self.cache.read(&region.start_key).await;
        let held =
            reading.map_err(|reason| format!("the archive cannot be read: {}", reason.what))?;
        self.write_replaced(&held.keys())
            .map_err(|error| error.to_string())?;
        Ok(Box::new(held))
    }

    fn moment(&self) -> Ts {
        self.moment
    }

    fn refusal(&self) -> String {
        "this cluster shows the past and is read-only; with JuiceFS, add --read-only to `juicefs mount`".to_owned()
    }
}
