//! Everything about a cluster on one page, from PD and from the running sidecars.

mod capacity;
pub mod check;
pub mod cluster_findings;
pub mod copies;
pub mod diagnose;
mod flush_interval;
pub mod health;
pub mod protection;
pub mod screen;
pub mod sidecar_status;

use std::time::Duration;

use futures::stream::{StreamExt, iter};
use pitr_authority::process::host_name;
use pitr_buckets::StorageUrl;
use pitr_cluster::net::is_loopback;
use pitr_cluster::tasks::Task;
use pitr_cluster::tls::Security;
use pitr_failure::{Code, Failure, advice, command};
use pitr_notation::time;
use pitr_restore::last;
use pitr_storage::cloud::CloudAccess;
use pitr_tikv::cluster::members::{self, Member, StoreStatus};
use pitr_tikv::cluster::{Cluster, gc_holds, pages, tidb};
use pitr_tikv::juicefs::MetadataUrls;
use schemars::JsonSchema;
use serde::Serialize;

use crate::log::lost_history;
use crate::log::reason::Reason;
use crate::log::status::{self, TaskReport};
use crate::status::protection::Protection;
use crate::status::sidecar_status::SidecarStatus;
use crate::volumes;
use crate::volumes::logged::{self, LoggedVolume};

/// Where a sidecar listens unless told otherwise.
const DEFAULT_SIDECAR: &str = "127.0.0.1:20190";
/// Sidecars that are asked at a time.
const AT_A_TIME: usize = 16;

/// What is asked for.
#[derive(Clone, Debug)]
pub struct Request {
    /// Admin address of the one sidecar that is meant.
    pub sidecar: Option<String>,
    /// Whether PD says where the sidecars are; else the one on this machine is asked.
    pub ask_pd: bool,
    /// Only this task.
    pub task_name: Option<String>,
    /// Only the task that writes to this archive.
    pub storage: Option<StorageUrl>,
    /// The lag above which a task does not protect.
    pub max_lag: Option<Duration>,
    /// Credentials for storages of tasks.
    pub clouds: CloudAccess,
    /// How clients of JuiceFS reach the cluster.
    pub metadata_urls: MetadataUrls,
}

impl Request {
    /// Returns the name of the only task to show, if one was selected.
    fn wanted_task<'a>(&'a self, registered: &'a [Task]) -> Result<Option<&'a str>, Failure> {
        let Some(url) = &self.storage else {
            return Ok(self.task_name.as_deref());
        };
        if let Some(task) = registered.iter().find(|task| url.is_storage_of(task)) {
            return Ok(Some(&task.name));
        }

        let what = "no task of this cluster writes to the storage";
        Err(Failure::new(Code::TaskNotFound, what)
            .at(url.location()?.uri())
            .effect("new writes are not backed up there")
            .action(advice![
                "omit `-s` to see all tasks. Without a cluster, ",
                command!["gaps", Archive],
                " shows what an archive can restore"
            ]))
    }
}

/// The whole story.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Report {
    /// Whether what is written now is protected.
    #[serde(flatten)]
    pub protection: Protection,
    /// Id of the cluster.
    pub cluster_id: u64,
    /// PD's time.
    pub now: time::Shown,
    /// Effective GC safepoint: history before it is gone.
    pub gc_safe_point: time::Shown,
    /// The running sidecar that was asked; of several that of this machine, or the first one that answered.
    pub sidecar: SidecarReport,
    /// All that PD knows; where it knows none, the one that was asked, if it answered or was asked for.
    pub sidecars: Vec<SidecarReport>,
    /// Every store and its sidecar, as they say in PD's etcd.
    pub stores: Vec<StoreStatus>,
    /// Processes that coordinate logs which TiKV writes itself (`source = "builtin"`).
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub coordinators: Vec<Member>,
    /// Tasks as they stand in PD.
    pub tasks: Vec<TaskReport>,
    /// The second copies of their archives.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub copies: Vec<copies::CopyStatus>,
    /// A restore into the cluster that runs, or that ended early and left a part of the data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub restore: Option<String>,
    /// What else an operator should know.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub notes: Vec<String>,
    /// The JuiceFS volumes in the logs.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub volumes: Vec<LoggedVolume>,
}

/// All that can be told while PD cannot be reached.
#[derive(Debug, Serialize, JsonSchema)]
pub struct WithoutPd {
    /// Why PD says nothing.
    pub pd_problem: String,
    /// The sidecar that was asked, with its own page.
    pub sidecar: SidecarReport,
}

/// Asks a sidecar alone; nothing if it does not answer either.
pub async fn without_pd(
    security: &Security,
    address: &str,
    pd_away: &Failure,
) -> Option<WithoutPd> {
    let page = pages::status(security, address).await;
    let (sidecar, silent) = SidecarReport::new(address, None, page);
    silent.is_none().then(|| WithoutPd {
        pd_problem: pd_away.what.clone(),
        sidecar,
    })
}

/// What the sidecar said.
#[derive(Clone, Debug, Serialize, JsonSchema)]
pub struct SidecarReport {
    /// Where it was asked.
    pub address: String,
    /// The store that it serves by what PD knows; null if PD was not asked.
    pub store_id: Option<u64>,
    /// Why there is no page; null when there is.
    pub problem: Option<String>,
    /// Its page.
    pub page: Option<SidecarStatus>,
}

/// Reads everything; the failure is that of the sidecar at the given address, which does not keep the rest from
/// being shown.
pub async fn look(
    cluster: &Cluster,
    request: &Request,
) -> Result<(Report, Option<Failure>), Failure> {
    let cluster_id = cluster.pd.cluster_id();
    let stores = members::stores(cluster).await?;
    let coordinators = members::coordinators(&cluster.etcd).await?;
    let (now, safe_point) = (cluster.now().await?, cluster.pd.gc_safe_point().await?);
    let (registered, _) = cluster.tasks.list().await?;
    let wanted = request.wanted_task(&registered)?;
    let tasks = status::tasks(cluster, &stores, wanted, &request.clouds);
    let (schema, tasks, asked, mut logged) = tokio::join!(
        tidb::schema(cluster),
        tasks,
        ask(request, cluster, &stores, &coordinators),
        logged::of_tasks(cluster, &registered, wanted, now, &request.clouds),
    );
    let tasks = tasks?;
    let lacks_backups = schema.is_some()
        && tasks
            .iter()
            .all(|task| task.archive.br.is_none() && task.archive_problem.is_none());
    let hazards: Vec<_> = tasks.iter().flat_map(TaskReport::hazard_notes).collect();
    let unlogged = volumes::without_log(cluster, &registered, now).await?;
    for volume in logged.iter_mut().flatten() {
        volume.limit_to_archives(&registered, &tasks);
    }
    let mut protection = Protection::of(&tasks, request.max_lag).without_volumes(&unlogged);
    add_volume_faults(&mut protection, &logged, &request.metadata_urls);
    let migrations: Vec<_> = tasks
        .iter()
        .filter_map(TaskReport::migration_note)
        .collect();
    let temp_disks = members::temp_disk_notes(&stores);
    let is_shown = |task: &&Task| tasks.iter().any(|shown| shown.name == task.name);
    let copies =
        copies::of_tasks(cluster, registered.iter().filter(is_shown).collect(), now).await?;
    let report = Report {
        copies,
        protection,
        volumes: logged.unwrap_or_default(),
        cluster_id,
        now: time::show(now),
        gc_safe_point: time::show(safe_point),
        sidecar: asked.chosen,
        sidecars: asked.all,
        stores,
        coordinators,
        tasks,
        restore: last::note(cluster).await?,
        notes: gc_holds::note_of_future(now, safe_point)
            .into_iter()
            .chain(hazards)
            .chain(migrations)
            .chain(lacks_backups.then(|| tidb::NO_FULL_BACKUP.to_owned()))
            .chain(temp_disks)
            .chain(lost_history::notes(cluster, &registered).await?)
            .collect(),
    };
    Ok((report, asked.silent))
}

/// Makes a fault of each volume whose files would be restored without their contents, or of not knowing that.
fn add_volume_faults(
    protection: &mut Protection,
    volumes: &Result<Vec<LoggedVolume>, String>,
    urls: &MetadataUrls,
) {
    match volumes {
        Ok(volumes) => {
            for fault in volumes.iter().filter_map(|volume| volume.fault(urls)) {
                protection.add_fault(fault.reason, fault.action);
            }
        }
        Err(why) if protection.action().is_none() => protection.add_fault(
            format!("the JuiceFS volumes cannot be checked: {}", Reason::of(why)),
            "check that all stores are reachable, and try again".into(),
        ),
        // The tasks have a fault, which is probably the cause.
        Err(_) => {}
    }
}

/// What sidecars answered.
struct Asked {
    /// The one that a script on a store's machine expects.
    chosen: SidecarReport,
    all: Vec<SidecarReport>,
    /// Why the only one that was asked did not answer.
    silent: Option<Failure>,
}

/// Asks all sidecars and coordinators that PD knows, or one. One that has lost PD is not known there, but may run here.
async fn ask(
    request: &Request,
    cluster: &Cluster,
    stores: &[StoreStatus],
    coordinators: &[Member],
) -> Asked {
    let security = cluster.pd.security();
    if request.sidecar.is_none() && request.ask_pd {
        let known = stores
            .iter()
            .filter(|store| !store.is_embedded())
            .filter_map(|store| Some((Some(store.store_id), store.sidecar.as_ref()?)))
            .chain(coordinators.iter().map(|member| (None, member)));
        let ask = |(store_id, member): (Option<u64>, &Member)| {
            let member = member.clone();
            async move {
                let page = pages::status(security, &member.address).await;
                let page = page.map_err(|failure| explain_local(failure, &member.address));
                let page = page.and_then(|page| of_this_daemon(page, &member));
                SidecarReport::new(&member.address, store_id, page).0
            }
        };
        let asked: Vec<_> = known.map(ask).collect();
        let all: Vec<_> = iter(asked).buffered(AT_A_TIME).collect().await;
        let members = stores.iter().filter_map(|store| store.sidecar.as_ref());
        let members: Vec<_> = members.chain(coordinators).collect();
        if let Some(chosen) = choose(&all, &members).cloned() {
            return Asked {
                chosen,
                all,
                silent: None,
            };
        }
    }
    let address = request.sidecar.as_deref().unwrap_or(DEFAULT_SIDECAR);
    let page = pages::status(security, address).await;
    let page = page.and_then(|page| of_this_cluster(page, cluster.pd.cluster_id(), address));
    let (mut report, silent) = SidecarReport::new(address, None, page);
    if request.sidecar.is_none()
        && !request.ask_pd
        && let Some(problem) = &mut report.problem
    {
        problem.push_str(&advice![
            " (",
            command!["status", Cluster],
            " finds all sidecars, wherever they run)"
        ]);
    }
    // Where PD knows no sidecar, none need run here.
    let expected = request.sidecar.is_some() || !request.ask_pd || report.page.is_some();
    Asked {
        chosen: report.clone(),
        all: expected.then(|| report.clone()).into_iter().collect(),
        silent,
    }
}

impl SidecarReport {
    fn new(
        address: &str,
        store_id: Option<u64>,
        page: Result<SidecarStatus, Failure>,
    ) -> (Self, Option<Failure>) {
        let (page, silent) = match page {
            Ok(page) => (Some(page), None),
            Err(failure) => (None, Some(failure)),
        };
        let report = SidecarReport {
            address: address.to_owned(),
            store_id,
            problem: silent.as_ref().map(|failure| failure.what.clone()),
            page,
        };
        (report, silent)
    }
}

/// The one of this machine, else any that answered.
fn choose<'a>(sidecars: &'a [SidecarReport], members: &[&Member]) -> Option<&'a SidecarReport> {
    let host = host_name();
    let is_here = |sidecar: &&SidecarReport| {
        members
            .iter()
            .any(|member| member.host == host && member.address == sidecar.address)
    };
    let answered = || sidecars.iter().filter(|sidecar| sidecar.page.is_some());
    let found = answered().find(is_here).or_else(|| answered().next());
    found.or_else(|| sidecars.first())
}

/// What answers at the address that a sidecar told PD may be another one, for example where it told `127.0.0.1`.
fn of_this_daemon(page: SidecarStatus, member: &Member) -> Result<SidecarStatus, Failure> {
    if page.daemon == member.daemon {
        return Ok(page);
    }
    let what = "another process responds there: set `status-addr` of that sidecar to an address that this machine can reach";
    Err(Failure::new(Code::SidecarSilent, what).at(&member.address))
}

/// A sidecar shows its pages to its own machine only, unless told otherwise.
fn explain_local(mut failure: Failure, address: &str) -> Failure {
    if is_loopback(address) {
        failure.what.push_str(
            ": `serve` has stopped, or it runs on another machine and its `status-addr` is a loopback address",
        );
    }
    failure
}

/// A sidecar of another cluster says nothing about this one.
fn of_this_cluster(
    page: SidecarStatus,
    cluster_id: u64,
    address: &str,
) -> Result<SidecarStatus, Failure> {
    match page.cluster_id {
        Some(other) if other != cluster_id => {
            let what = format!("the sidecar there belongs to cluster {other}, not {cluster_id}");
            Err(Failure::new(Code::SidecarSilent, what).at(address))
        }
        _ => Ok(page),
    }
}
