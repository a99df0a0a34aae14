//! A process that serves a store and writes its log, in the order in which a sidecar does. What it writes has no content: only who writes when
//! matters here.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use pitr_authority::claim::grants::GrantedClaims;
use pitr_authority::log_authority::Sources;
use pitr_authority::{AuthorityError, LogAuthority, StoreAuthority};
use pitr_cluster::etcd::EtcdClient;
use pitr_cluster::tasks::TaskRegistry;
use pitr_format::object_name::checkpoint_path;
use pitr_format::{Ts, checkpoint_ts};
use rand::RngExt;
use tokio::time::{Instant, sleep};

use super::doubles::{Beliefs, SimArchive, SimEtcd, SimPdIdentity};
use super::truth::{Cluster, Session, TASK};
use super::{World, coordinator};

/// How often the seat is renewed.
const RENEWAL_INTERVAL: Duration = Duration::from_secs(1);
/// How many renewals pass between two marks.
const RENEWALS_PER_MARK: u32 = 10;
/// Delay after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(500);

/// What the processes of one cluster know of each other.
#[derive(Default)]
pub struct Members {
    /// By process.
    pub grants: Mutex<BTreeMap<String, Arc<GrantedClaims>>>,
    /// Registration and store → how far the log is durable.
    pub durable: Mutex<BTreeMap<(i64, u64), Ts>>,
}

/// One process.
#[derive(Clone)]
pub struct Process {
    pub world: Arc<World>,
    pub cluster: Cluster,
    pub members: Arc<Members>,
    pub store: u64,
    /// Ends with a character that no other name has inside.
    pub name: String,
}

impl Process {
    /// What the process believes before it has read anything.
    pub fn beliefs(&self) -> Beliefs {
        let now = Instant::now();
        Arc::new(Mutex::new(Session {
            cluster: self.cluster.clone(),
            store: self.store,
            process: self.name.clone(),
            registered: 0,
            loaded: now,
            authorized: now,
        }))
    }

    pub fn etcd(&self, beliefs: &Beliefs) -> Arc<EtcdClient> {
        EtcdClient::answered_by(Arc::new(SimEtcd {
            world: self.world.clone(),
            beliefs: beliefs.clone(),
        }))
    }

    pub fn archive(&self, beliefs: &Beliefs) -> Arc<SimArchive> {
        Arc::new(SimArchive {
            world: self.world.clone(),
            beliefs: beliefs.clone(),
        })
    }

    /// Lives until it loses its store, or is killed.
    pub async fn live(self) {
        let beliefs = self.beliefs();
        let etcd = self.etcd(&beliefs);
        let store = loop {
            match StoreAuthority::take(&etcd, self.store, self.name.clone().into()).await {
                Ok(Ok(store)) => break store,
                Ok(Err(_)) | Err(_) => sleep(RETRY_DELAY).await,
            }
        };
        let grants = Arc::new(GrantedClaims::default());
        let members = &self.members.grants;
        members.lock().insert(self.name.clone(), grants.clone());
        tokio::select! {
            biased;
            _ = store.lost() => self.world.truth.count(
                format_args!("{} lost store {}", self.name, self.store),
                |outcome| outcome.takeovers += 1,
            ),
            () = self.keep(&store) => {}
            () = self.write(&store, &beliefs, &grants) => {}
            () = coordinator::live(&self, &grants) => {}
        }
        members.lock().remove(&self.name);
    }

    async fn keep(&self, store: &StoreAuthority) {
        for renewal in 0..=u32::MAX {
            // Failures are repeated, as everything that needs PD.
            let _ = store.renew(self.name.clone().into()).await;
            if renewal % RENEWALS_PER_MARK == 0 {
                let _ = store.renew_mark().await;
            }
            sleep(RENEWAL_INTERVAL).await;
        }
    }

    async fn write(
        &self,
        store: &Arc<StoreAuthority>,
        beliefs: &Beliefs,
        grants: &Arc<GrantedClaims>,
    ) {
        let tasks = TaskRegistry::new(self.etcd(beliefs));
        loop {
            if let Err(error) = self.session(store, beliefs, grants, &tasks).await {
                self.world.truth.count(
                    format_args!("{} does not write: {error}", self.name),
                    |outcome| outcome.refusals += 1,
                );
                if error.is_other_history() {
                    // Only an operator can do something.
                    std::future::pending::<()>().await;
                }
            }
            sleep(RETRY_DELAY).await;
        }
    }

    async fn session(
        &self,
        store: &Arc<StoreAuthority>,
        beliefs: &Beliefs,
        grants: &Arc<GrantedClaims>,
        tasks: &TaskRegistry,
    ) -> Result<(), AuthorityError> {
        let loaded = Instant::now();
        let Some((task, registered)) = tasks.find(TASK).await? else {
            return Ok(());
        };
        {
            let mut beliefs = beliefs.lock();
            (beliefs.loaded, beliefs.registered) = (loaded, registered);
        }
        let sources = Sources {
            pd: Arc::new(SimPdIdentity),
            tasks: tasks.clone(),
            grants: grants.clone(),
            periods: self.world.periods,
        };
        let archive = self.archive(beliefs);
        let authority = LogAuthority::new(store.clone(), sources, task, registered, archive);
        authority.check_history().await?;
        let archive = authority.archive();
        let mut published = Ts::ZERO;
        loop {
            let wait = self.world.random(|rng| rng.random_range(500..3_000));
            sleep(Duration::from_millis(wait)).await;
            let now = self.world.tso();
            beliefs.lock().authorized = Instant::now();
            authority.authorize_flush(false).await?;
            let meta = format!("v1/backupmeta/{}{registered}-{now}.meta", self.name);
            archive.put_new(&meta, "".into()).await?;
            authority.authorize_publish().await?;
            let flushed = (registered, self.store);
            self.members.durable.lock().insert(flushed, now);
            let global = tasks.global_checkpoint(TASK).await?;
            if let Some(global) = global.filter(|global| *global > published) {
                let checkpoint = checkpoint_ts::encode(global).to_vec();
                archive
                    .put(&checkpoint_path(self.store), checkpoint.into())
                    .await?;
                let permit = authority.checkpoint_permit().await;
                permit.set_storage(tasks, self.store, global).await?;
                published = global;
            }
        }
    }
}
