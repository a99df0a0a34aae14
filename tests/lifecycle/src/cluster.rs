//! A playground cluster as the target of restores. It answers over sockets, so its steps run in real time.

use std::cell::{Cell, OnceCell};
use std::future::pending;
use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use pitr_cluster::kv::KvClient;
use pitr_cluster::tls::Security;
use pitr_failure::{Code, Failure};
use pitr_playground::{Playground, PlaygroundConfig};
use pitr_reader::LogSource;
use pitr_restore::{Event, Job, Options, Source, TargetCluster};
use pitr_restore_worker::Progress;
use pitr_tikv::cluster::Cluster;
use tempfile::TempDir;
use tokio::sync::oneshot;

use crate::answers::{Answer, Data, reports_loss};
use crate::model::State;
use crate::steps::Change;
use crate::targets::FOREIGN_KEY;
use crate::worker::Worker;

/// See the module.
pub(crate) struct ClusterTarget {
    pub worker: Worker,
    /// Whether the worker has written a part of a finished restore.
    pub has_used_worker: Cell<bool>,
    playground: Playground,
    _dir: TempDir,
}

impl ClusterTarget {
    pub fn start(parent: &Path) -> Self {
        let dir = tempfile::tempdir_in(parent).unwrap();
        let playground = Playground::start(PlaygroundConfig::new(dir.path())).unwrap();
        ClusterTarget {
            worker: Worker::start(&[playground.pd_addr().to_string()], parent),
            has_used_worker: Cell::new(false),
            playground,
            _dir: dir,
        }
    }

    /// Restores as `restore point` does. It gets a stop signal when `stop` completes, and at its first ingest if `stops_at_ingest`.
    pub async fn restore(
        &self,
        source: LogSource,
        options: Options,
        stop: impl Future<Output = ()>,
        stops_at_ingest: bool,
    ) -> Result<Answer, Failure> {
        let (signal, signalled) = oneshot::channel();
        let job = Job {
            source: Source::Log(Box::new(source)),
            target: TargetCluster {
                endpoints: self.endpoints(),
                security: Security::default(),
                metadata_urls: Default::default(),
                clouds: Default::default(),
            },
            options,
            stop: signalled.map(drop).boxed().shared(),
        };
        let progress = OnceCell::<Arc<Progress>>::new();
        let watch = |event: Event<'_>| {
            if let Event::Writing { progress: own, .. } = event {
                progress.get_or_init(|| own.clone());
            }
        };
        let ingested = async {
            while progress
                .get()
                .is_none_or(|own| own.ingested_amount().1 == 0)
            {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        };
        let signalling = async {
            tokio::select! {
                () = stop => {}
                () = ingested, if stops_at_ingest => {}
            }
            let _ = signal.send(());
            pending().await
        };
        let restored = tokio::select! {
            restored = Box::pin(pitr_restore::run(job, &watch)) => restored?,
            never = signalling => never,
        };
        self.has_used_worker.set(
            restored
                .written
                .workers
                .iter()
                .any(|worker| worker.partitions > 0),
        );
        match restored.problem {
            // It has ended all the same, and its warnings say what is missing.
            Some(problem) if !matches!(problem.code, Code::RestoredAroundGaps | Code::Unproven) => {
                Err(problem)
            }
            problem => Ok(Answer {
                at: restored.plan.restored,
                data: Data::Pairs(self.read().await),
                warnings: restored.warnings.into_iter().map(String::from).collect(),
                is_inexact: reports_loss(problem.as_ref()),
                is_success: problem.is_none(),
            }),
        }
    }

    /// What a client reads now.
    pub async fn read(&self) -> State {
        let (client, mut state) = (self.client().await, State::new());
        let mut scan = client.scan("", "", self.playground.timestamp().unwrap());
        while let Some(page) = scan.next_page().await.unwrap() {
            state.extend(page.into_iter().map(|(k, v)| (k.into(), v.into())));
        }
        state
    }

    pub async fn change(&self, change: Change) {
        let client = self.client().await;
        match change {
            Change::Remove => client.delete_range("a".into(), "n".into()).await,
            Change::Add => client.put(&Bytes::from(FOREIGN_KEY), &"x".into()).await,
        }
        .unwrap();
    }

    async fn client(&self) -> KvClient {
        let cluster = Cluster::connect(&self.endpoints(), &Security::default()).await;
        KvClient::new(cluster.unwrap().pd.clone())
    }

    fn endpoints(&self) -> Vec<String> {
        vec![self.playground.pd_addr().to_string()]
    }
}
