//! Joins a cluster from inside a store.

mod config;
mod status;

use std::convert::Infallible;
use std::pin::pin;
use std::sync::Arc;
use std::time::Duration;

use async_trait::async_trait;
use futures::future::BoxFuture;
use futures::{FutureExt, stream};
use pitr_cluster::backoff::Backoff;
use pitr_cluster::tasks::Task;
use pitr_cluster::tls::Listener;
use pitr_format::Class;
use pitr_observer::Env;
use pitr_storage::{SharedStorage, StorageError};
use tokio::net::TcpListener;
use tokio::time::sleep;
use tonic::transport::Server;

pub use self::config::{Config, OpenStorage, task_storage};
use self::status::Status;
use crate::host::{Host, Interruption, Source};
use crate::log_backup::{LogBackupService, ServiceState};
use crate::members::Member;
use crate::store_seat::StoreSeat;
use crate::{BackgroundTask, BoxError, CaptureError, Clients, Context, Feed, supervisor};

/// `tikv-pitr status` shows this in place of the address of a sidecar.
const ADMIN_ADDRESS: &str = "embedded";

/// Runs the log backup tasks of a cluster on one store. When `shutdown` completes, it flushes for up to 25 seconds and returns.
///
/// `source` is called whenever a task starts or resumes, and several tasks can run at once. Its future sends the changes of the regions
/// that this store leads, and is dropped when the task pauses, stops or fails. If it returns or panics, the failure appears in
/// `tikv-pitr status`, and `source` is called again within 30 seconds.
///
/// It waits for PD and for the registration of the store, and retries the failures of tasks.
///
/// # Errors
///
/// The configuration is invalid, another process writes for the store, the store was removed, a task names the archive of another
/// cluster, or the last flush failed. The store can keep running, but its changes are not logged until it joins again.
pub async fn join<F>(
    config: Config,
    env: Env,
    source: impl Fn(Feed) -> F + Send + Sync + 'static,
    shutdown: impl Future<Output = ()>,
) -> Result<(), CaptureError>
where
    F: Future<Output = Result<Infallible, BoxError>> + Send + 'static,
{
    config.check()?;
    let (store_id, addr) = (config.store_id, config.listen);
    let listen_error = |source| CaptureError::Listen { addr, source };
    let listener = TcpListener::bind(addr).await.map_err(listen_error)?;
    let port = listener.local_addr().map_err(listen_error)?.port();
    let service = ServiceState::default();
    let _server = BackgroundTask::spawn(serve(
        config.security.listen(listener),
        LogBackupService {
            store_id,
            state: service.clone(),
            metrics: env.metrics.clone(),
        },
    ));
    let reporter = Arc::new(Status {
        store_id,
        metrics: env.metrics.clone(),
        tasks: Default::default(),
    });
    let mut shutdown = pin!(shutdown);
    let (cluster, seat) = tokio::select! {
        taken = wait_for_seat(&config, port, &reporter) => taken?,
        () = &mut shutdown => return Ok(()),
    };
    let host = Box::new(Engine {
        open_storage: config.open_storage,
        source: Arc::new(move |feed| source(feed).boxed()),
    });
    let context = Context {
        cluster,
        seat: seat.clone(),
        service,
        host,
        reporter,
        settings: config.settings,
        env,
    };
    let result = supervisor::run(context, shutdown).await;
    seat.leave().await;
    result
}

async fn serve(listener: Listener, service: LogBackupService) {
    let connections = stream::unfold(listener, |mut listener| async move {
        Some((Ok::<_, Infallible>(listener.accept().await.0), listener))
    });
    if let Err(error) = Server::builder()
        .serve_with_incoming(service.into_server(), connections)
        .await
    {
        tracing::error!(%error, "the LogBackup service has stopped");
    }
}

async fn wait_for_seat(
    config: &Config,
    port: u16,
    status: &Arc<Status>,
) -> Result<(Clients, Arc<StoreSeat>), CaptureError> {
    let mut backoff = Backoff::new(
        Duration::from_millis(200),
        Duration::from_secs(10),
        config.store_id,
    );
    loop {
        let reason = match take_seat(config, port, status).await {
            Ok(Some(taken)) => return Ok(taken),
            Ok(None) => format!("PD does not know store {}", config.store_id),
            Err(CaptureError::Pd(error)) if error.class() != Class::Permanent => error.to_string(),
            Err(CaptureError::Etcd(error)) if error.class() != Class::Permanent => {
                error.to_string()
            }
            Err(error) => return Err(error),
        };
        tracing::warn!(reason, "waiting to join the cluster");
        sleep(backoff.next_delay()).await;
    }
}

/// Returns `None` if the store has not registered yet.
async fn take_seat(
    config: &Config,
    port: u16,
    status: &Arc<Status>,
) -> Result<Option<(Clients, Arc<StoreSeat>)>, CaptureError> {
    let cluster = Clients::connect(&config.pd_endpoints, &config.security).await?;
    let stores = cluster.tikv_stores().await?;
    let Some(store) = stores.iter().find(|store| store.id == config.store_id) else {
        if cluster.pd.is_tombstone(config.store_id).await? {
            return Err(CaptureError::StoreRemoved(config.store_id));
        }
        return Ok(None);
    };
    // Certificates name the host of the store, not its IP address.
    let host = store
        .address
        .rsplit_once(':')
        .map_or(&*store.address, |(host, _)| host);
    let address = config
        .advertise
        .clone()
        .unwrap_or_else(|| format!("{host}:{port}"));
    let member = Member {
        embedded: true,
        ..Member::new(ADMIN_ADDRESS.to_owned(), address)
    };
    let seat = StoreSeat::take(&cluster, store.id, member, status.clone()).await?;
    Ok(Some((cluster, seat)))
}

type Changes = BoxFuture<'static, Result<Infallible, BoxError>>;

#[derive(Clone)]
struct Engine {
    open_storage: OpenStorage,
    source: Arc<dyn Fn(Feed) -> Changes + Send + Sync>,
}

#[async_trait]
impl Host for Engine {
    fn open_storage(&self, task: &Task) -> Result<SharedStorage, StorageError> {
        (self.open_storage)(&task.info)
    }

    async fn new_source(&self, _: &Task) -> Result<Box<dyn Source>, Interruption> {
        Ok(Box::new(self.clone()))
    }
}

impl Source for Engine {
    fn start(&mut self, feed: Feed) -> BoxFuture<'static, Interruption> {
        let source = self.source.clone();
        Box::pin(async move {
            let Err(error) = source(feed).await;
            Interruption::Failed(CaptureError::Host(error))
        })
    }
}
