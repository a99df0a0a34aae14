//! `log start` for a task that is registered already, as a Kubernetes Job or a configuration tool repeats it: with the same
//! arguments it succeeds and changes nothing, with others it fails and names what differs. Called by [`super::start`].
//!
//! Flags that only matter while a log begins are not compared, such as `--allow-raw-keys`.

use pitr_buckets::storage;
use pitr_catalog::archive;
use pitr_cluster::tasks::Task;
use pitr_failure::{Code, Failure, NextCommand, advice, command};
use pitr_format::Ts;
use pitr_format::place::is_same_place;
use pitr_notation::{ranges, time};
use pitr_proto::backup::StorageBackend;
use pitr_proto::backup::storage_backend::Backend;
use pitr_storage::Location;
use pitr_storage::cloud::with_write_checksums;
use pitr_tikv::cluster::Cluster;

use super::notes::Note;
use super::start::{Destination, NO_END, Request, Started};

/// Returns the task that is asked for if it is registered under this name with the same arguments; fails if they differ.
pub(super) async fn find(
    cluster: &Cluster,
    request: &Request,
    destination: &Destination,
) -> Result<Option<Started>, Failure> {
    let Some((task, _)) = cluster.tasks.find(&request.task).await? else {
        return Ok(None);
    };
    if let Some(difference) = compare_place(&task, request, &destination.backend) {
        let name = storage::quoted(&task.name);
        return Err(refuse(&task, difference).action(advice![
            "to change that, run ",
            // The new log may have another archive or other keys, so the old one needs its last commits.
            command!["log stop", Cluster, "--task-name {name}"],
            ", then run this command again"
        ]));
    }
    if request
        .security_config()?
        .is_some_and(|asked| Some(asked) != task.info.security_config)
    {
        let difference = if task.is_encrypted() {
            "it is encrypted with other keys"
        } else {
            "it is not encrypted"
        };
        return Err(refuse(&task, difference.to_owned()).action(advice![
            "run ",
            NextCommand::log_stop(&task.name),
            ", then run this command again, which continues the archive"
        ]));
    }
    let now = cluster.now().await?;
    if let Some(difference) = compare_end(&task, request, now)? {
        return Err(refuse(&task, difference));
    }
    // It is read also to find out whether the credentials still work: they may be why the command is repeated.
    let info = archive::info(destination.storage.as_ref()).await?;
    if let Some(point) = &request.start {
        let start = point.resolve(now, Some(now))?;
        let probe = info.start_probe.as_ref().map(|probe| probe.start_ts);
        let begin = probe.unwrap_or(Ts::new(task.info.start_ts));
        if start < begin {
            let difference = format!(
                "its log begins at {}, not at {}",
                time::line(begin),
                time::line(start)
            );
            return Err(refuse(&task, difference));
        }
    }
    let uri = destination.storage.uri();
    Ok(Some(running(task, uri, vec![Note::AlreadyRunning])))
}

/// The report of a task that was registered before. It is noted if the task is paused.
pub(super) fn running(task: Task, storage: String, mut notes: Vec<Note>) -> Started {
    if task.paused {
        notes.push(Note::Paused { task: task.name });
    }
    Started {
        storage,
        start_ts: Ts::new(task.info.start_ts),
        ranges: task.ranges,
        restarted: true,
        ranges_were_empty: None,
        raw_keys: None,
        notes,
    }
}

/// Returns the task that is asked for if it is registered with the same keys and into the same storage, whatever else
/// differs: that is enough to take a snapshot into its archive.
pub async fn find_with_same_keys(
    cluster: &Cluster,
    request: &Request,
) -> Result<Option<Started>, Failure> {
    let uri = request.storage_url.location()?.uri();
    let (tasks, _) = cluster.tasks.list().await?;
    let is_same = |task: &Task| {
        let place = task.info.storage.as_ref().map(Location::from_backend);
        let is_there = matches!(place, Some(Ok(place)) if place.uri() == uri);
        task.name == request.task
            && task.ranges == request.ranges
            && is_there
            && (request.storage_url.keys().is_empty() || task.is_encrypted())
    };
    let found = tasks.into_iter().find(is_same);
    Ok(found.map(|task| Started {
        notes: vec![Note::AlreadyRunning],
        ..running(task, uri, Vec::new())
    }))
}

/// Whether the task was registered with these credentials and options, by this version or an earlier one.
pub(super) fn has_backend(task: &Task, backend: &StorageBackend) -> bool {
    task.info.storage.clone().map(with_write_checksums)
        == Some(with_write_checksums(backend.clone()))
}

/// Fails if the request asks for a role, a server-side encryption or a storage class that the task lacks.
pub fn require_options(task: &Task, request: &Request) -> Result<(), Failure> {
    let options = |storage: Option<&StorageBackend>| match storage.and_then(|it| it.backend.clone())
    {
        Some(Backend::S3(s3)) => vec![
            ("role-arn", s3.role_arn),
            ("sse", s3.sse),
            ("sse-kms-key-id", s3.sse_kms_key_id),
            ("storage-class", s3.storage_class),
        ],
        Some(Backend::Gcs(gcs)) => vec![("storage-class", gcs.storage_class)],
        Some(Backend::AzureBlobStorage(azure)) => vec![("access-tier", azure.storage_class)],
        _ => Vec::new(),
    };
    let asked = options(Some(&request.storage_url.location()?.to_backend()?));
    let registered = options(task.info.storage.as_ref());
    let is_lacking =
        |option: &&(&str, String)| !option.1.is_empty() && !registered.contains(option);
    let Some((name, value)) = asked.iter().find(is_lacking) else {
        return Ok(());
    };
    let what = format!("the task lacks the option `{name}={value}`");
    Err(Failure::new(Code::TaskExists, what).action(advice![
        "run ",
        command!["log stop", Cluster],
        " and restart `serve`, which continues the archive"
    ]))
}

/// What differs in where the log goes and in what it covers.
fn compare_place(task: &Task, request: &Request, backend: &StorageBackend) -> Option<String> {
    let registered = task.info.storage.as_ref();
    if !registered.is_some_and(|registered| is_same_place(registered, backend)) {
        let uri = storage::url_of_task(&task.info);
        let asked = Location::from_backend(backend).map_or_else(
            |_| "the specified storage".to_owned(),
            |location| location.uri(),
        );
        return Some(format!("it writes to {uri}, not to {asked}"));
    }
    if !has_backend(task, backend) {
        return Some("it accesses its storage with different credentials or options".to_owned());
    }
    (task.ranges != request.ranges).then(|| {
        format!(
            "it logs the keys {}, not {}",
            ranges::show_all_as_text(&task.ranges),
            ranges::show_all_as_text(&request.ranges)
        )
    })
}

fn compare_end(task: &Task, request: &Request, now: Ts) -> Result<Option<String>, Failure> {
    let asked = match &request.end {
        None => NO_END,
        Some(point) => point.resolve(now, Some(now))?.get(),
    };
    let registered = match task.info.end_ts {
        0 => NO_END,
        end => end,
    };
    let show = |end| match end {
        NO_END => "no end".to_owned(),
        end => format!("the end {}", time::line(Ts::new(end))),
    };
    let difference = || format!("it has {}, not {}", show(registered), show(asked));
    Ok((registered != asked).then(difference))
}

fn refuse(task: &Task, difference: String) -> Failure {
    let what = format!("task {:?} is already registered: {difference}", task.name);
    Failure::new(Code::TaskExists, what)
}

#[cfg(test)]
mod tests {
    use pitr_proto::backup::StreamBackupTaskInfo;
    use pitr_storage::backend_of_url;
    use pitr_tikv::source::Source;

    use super::*;

    #[tokio::test]
    async fn a_task_on_amazon_gets_checksums_and_one_without_them_still_matches_its_url() {
        // With a region, opening it sends no request.
        let url = "s3://bucket/log?region=eu-west-1&access-key=id&secret-access-key=secret";
        let request = Request {
            task: "t".to_owned(),
            storage_url: url.to_owned().into(),
            clouds: Default::default(),
            start: None,
            end: None,
            ranges: vec![ranges::everything()],
            source: Source::Builtin,
            exceptions: Vec::new(),
            take_over: false,
            same_history: false,
            sends_credentials: false,
            metadata_urls: Default::default(),
        };
        let backend = Destination::open(&request).await.unwrap().backend;
        let with_checksums = format!("{url}&object-lock-enabled=true");
        assert_eq!(backend, backend_of_url(&with_checksums).unwrap());
        let difference = |registered: &str| {
            let info = StreamBackupTaskInfo {
                storage: backend_of_url(registered).ok(),
                ..Default::default()
            };
            let task = Task {
                name: request.task.clone(),
                info,
                ranges: request.ranges.clone(),
                paused: false,
            };
            compare_place(&task, &request, &backend)
        };
        assert_eq!(difference(url), None);
        assert_eq!(difference(&with_checksums), None);
        assert!(difference(&format!("{url}&sse=AES256")).is_some());
    }
}
