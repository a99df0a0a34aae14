//! Makes our objects of those of TiDB Operator (`pingcap.com`): a BackupSchedule, or a Backup that is a log, becomes a ProtectedCluster with a
//! StorageLocation of its own, and each existing log archive a StorageLocation from which it can be restored.
//!
//! Nothing is read but the objects themselves, and what has no counterpart is named in a note.

use std::cmp::Reverse;
use std::collections::BTreeSet;
use std::time::Duration;

use pitr_failure::{advice, command};
use serde_json::{Value, json};
use url::form_urlencoded;

use crate::import_fields::Fields;
use crate::kinds::{GROUP, VERSION};

/// What was made.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Imported {
    /// Objects for `kubectl apply`.
    pub manifests: Vec<Value>,
    /// What somebody should know of them.
    pub notes: Vec<String>,
}

/// Why nothing was made.
#[derive(Debug, thiserror::Error)]
pub enum ImportError {
    /// The text is neither YAML nor JSON.
    #[error("the objects cannot be read: {0}")]
    Syntax(String),
    /// None of them is ours to import.
    #[error("none of the {0} objects is a BackupSchedule or a log Backup")]
    Nothing(usize),
    /// Deleting that object could delete the new archive, wherever it lies in the bucket.
    #[error(
        "Backup {backup:?} has no prefix, so its clean-up would delete a new archive anywhere in the bucket {bucket:?}"
    )]
    NoSafePrefix {
        /// The Backup.
        backup: String,
        /// Its bucket.
        bucket: String,
    },
    /// TiDB Operator 2 names the Service of PD after a group, so only the Cluster knows its address.
    #[error(
        "the input lacks the Cluster {0:?} of TiDB Operator 2, whose status has the address of PD"
    )]
    NoPdAddress(String),
}

/// Reads what `kubectl get backupschedules,backups --output yaml` (or `json`) prints.
pub fn import(text: &str) -> Result<Imported, ImportError> {
    let documents: Vec<Value> = serde_saphyr::from_multiple(text)
        .map_err(|error| ImportError::Syntax(error.to_string()))?;
    let objects: Vec<&Value> = documents.iter().flat_map(items).collect();
    let mut import = Import {
        objects: &objects,
        made: Imported::default(),
        clusters: BTreeSet::new(),
    };
    // A schedule says more than the log that it owns.
    let (mut schedules, logs): (Vec<&Value>, Vec<_>) = objects
        .iter()
        .filter(|object| is_of_tidb_operator(object))
        .partition(|object| object["kind"] == "BackupSchedule");
    // Of several for one cluster, the one that retains most is imported.
    schedules.sort_by_key(|schedule| {
        Reverse(
            retention_of(schedule)
                .and_then(Result::ok)
                .unwrap_or(Duration::MAX),
        )
    });
    for schedule in schedules {
        import.schedule(schedule)?;
    }
    let is_log = |object: &&Value| {
        object["kind"] == "Backup" && text_at(object, "/spec/backupMode") == Some("log")
    };
    let (logs, others): (Vec<_>, Vec<_>) = logs.into_iter().partition(is_log);
    for log in logs {
        import.log(log)?;
    }
    if import.made.manifests.is_empty() && import.made.notes.is_empty() {
        return Err(ImportError::Nothing(objects.len()));
    }
    // Those of a schedule have its settings.
    let is_standalone = |object: &&Value| {
        let is_scheduled = object.pointer("/metadata/labels/tidb.pingcap.com~1backup-schedule");
        object["kind"] != "Cluster" && is_scheduled.is_none()
    };
    for object in others.into_iter().filter(is_standalone) {
        import.note(
            object,
            "skipped: it is neither a BackupSchedule nor a log Backup",
        );
    }
    Ok(import.made)
}

fn items(document: &Value) -> Vec<&Value> {
    match document["items"].as_array() {
        Some(items) => items.iter().collect(),
        None => vec![document],
    }
}

fn is_of_tidb_operator(object: &Value) -> bool {
    group_of(object).ends_with("pingcap.com")
}

fn group_of(object: &Value) -> &str {
    let version = object["apiVersion"].as_str().unwrap_or_default();
    version.split_once('/').map_or("", |(group, _)| group)
}

fn text_at<'a>(value: &'a Value, pointer: &str) -> Option<&'a str> {
    let text = value.pointer(pointer)?.as_str()?;
    (!text.is_empty()).then_some(text)
}

struct Import<'a> {
    objects: &'a [&'a Value],
    made: Imported,
    /// Clusters that are protected by an earlier object.
    clusters: BTreeSet<(String, String)>,
}

impl Import<'_> {
    fn schedule(&mut self, object: &Value) -> Result<(), ImportError> {
        let spec = &object["spec"];
        let mut protected = json!({});
        match schedule_of(text_at(spec, "/schedule").unwrap_or_default()) {
            Some((field, value)) => protected[field] = json!(value),
            None => self.note(
                object,
                "its schedule is not supported, so snapshots are taken daily",
            ),
        }
        if let Some(kept) = retention_of(object) {
            match kept {
                Ok(kept) => protected["retention"] = json!(format!("{}h", hours(kept))),
                Err(_) => self.note(
                    object,
                    "maxReservedTime cannot be parsed, so nothing is deleted",
                ),
            }
        }
        for (field, what) in [
            (
                "maxBackups",
                "maxBackups has no equivalent: set `retention` to a duration",
            ),
            ("pause", "its `pause` setting is not imported"),
        ] {
            let value = &spec[field];
            if !value.is_null() && value != &json!(false) && value != &json!(0) {
                self.note(object, what);
            }
        }
        // A schedule fills the gaps of its templates.
        let sources = [&spec["logBackupTemplate"], &spec["backupTemplate"], spec];
        let mut fields = Fields::of(object);
        for name in ["schedule", "maxReservedTime", "maxBackups", "pause"] {
            fields.dismiss(name);
        }
        if self.protect(object, &sources, protected, &mut fields)? {
            self.name_remaining(object, &fields);
        }
        Ok(())
    }

    fn log(&mut self, object: &Value) -> Result<(), ImportError> {
        let spec = &object["spec"];
        let mut fields = Fields::of(object);
        self.protect(object, &[spec], json!({}), &mut fields)?;
        let path = text_at(object, "/status/backupPath");
        if let (Some(path), Some(storage)) = (path, Storage::of(&[spec])) {
            let storage = storage.with_settings(&mut fields);
            let name = object["metadata"]["name"].as_str().unwrap_or_default();
            let url = storage.url(path.trim_end_matches('/'));
            let location = self.location(object, &format!("{name}-archive"), &url, &storage);
            self.made.manifests.push(location);
            self.note(
                object,
                &advice!["its archive contains no snapshot, so a Restore from it is refused. Restore it with `br`, or, if you have a \
                 snapshot taken by `br backup txn`, with ", command!["restore point", Cluster, Archive, "--snapshot SNAPSHOT_URL"]],
            );
        }
        self.name_remaining(object, &fields);
        Ok(())
    }

    fn name_remaining(&mut self, object: &Value, fields: &Fields) {
        let remaining = fields.remaining();
        if !remaining.is_empty() {
            let what = format!("these fields are not imported: {}", remaining.join(", "));
            self.note(object, &what);
        }
    }

    /// Makes a ProtectedCluster with these settings, unless an earlier object protects the cluster already. Returns whether it has.
    fn protect(
        &mut self,
        object: &Value,
        sources: &[&Value],
        mut spec: Value,
        fields: &mut Fields,
    ) -> Result<bool, ImportError> {
        fields.take("br.cluster");
        fields.take("br.clusterNamespace");
        fields.dismiss("backupMode");
        let find = |pointer| sources.iter().find_map(|source| text_at(source, pointer));
        let Some(cluster) = find("/br/cluster") else {
            self.note(object, "skipped: it names no cluster");
            return Ok(false);
        };
        let Some(storage) = Storage::of(sources) else {
            self.note(object, "skipped: it has no cloud storage");
            return Ok(false);
        };
        let own = text_at(object, "/metadata/namespace").unwrap_or("default");
        let namespace = find("/br/clusterNamespace").unwrap_or(own);
        let identity = (namespace.to_owned(), cluster.to_owned());
        let has_namesake = self.clusters.iter().any(|(_, other)| other == cluster);
        if !self.clusters.insert(identity) {
            if object["kind"] == "BackupSchedule" {
                self.note(
                    object,
                    "skipped: another schedule of its cluster retains at least as much",
                );
            }
            return Ok(false);
        }
        let storage = storage.with_settings(fields);
        if let Some(rate) = take_rate_limit(fields) {
            spec["snapshotRateLimit"] = json!(rate);
        }
        spec["cluster"] = if group_of(object) == "br.pingcap.com" {
            json!({"pdAddresses": [self.pd_address(namespace, cluster)?]})
        } else {
            json!({"tidbCluster": {"name": cluster, "namespace": namespace}})
        };
        // Names of namespaces have no dot.
        let name = if has_namesake {
            format!("{cluster}.{namespace}")
        } else {
            cluster.to_owned()
        };
        let url = storage.url(&self.safe_place(&storage, &format!("tikv-pitr-{name}"))?);
        let location = self.location(object, &name, &url, &storage);
        spec["storage"] = json!(name);
        let protected = manifest(object, "ProtectedCluster", &name, spec);
        self.made.manifests.extend([location, protected]);
        self.note(
            object,
            &format!(
                "cluster {cluster:?} gets a separate archive at {url}. A cluster can have only one log, so the new log \
                 starts after you stop the old one. If the cluster uses TLS, set `cluster.tlsSecret`: \
                 {cluster}-cluster-client-secret"
            ),
        );
        Ok(true)
    }

    /// A folder with this name, as near to the old storage as possible. The clean-up of a Backup deletes everything below its prefix.
    fn safe_place(&self, storage: &Storage, name: &str) -> Result<String, ImportError> {
        let backups = self
            .objects
            .iter()
            .filter(|object| is_of_tidb_operator(object) && object["kind"] == "Backup");
        let cleaned: Vec<_> = backups
            .filter_map(|backup| Some((backup, Storage::of(&[&backup["spec"]])?)))
            .filter(|(_, other)| other.scheme == storage.scheme)
            .collect();
        let mut parent = storage.place.as_str();
        loop {
            let place = format!("{parent}/{name}/");
            let Some((backup, _)) = cleaned
                .iter()
                .find(|(_, other)| place.starts_with(&format!("{}/", other.place)))
            else {
                return Ok(format!("{parent}/{name}"));
            };
            (parent, _) = parent
                .rsplit_once('/')
                .ok_or_else(|| ImportError::NoSafePrefix {
                    backup: text_at(backup, "/metadata/name")
                        .unwrap_or_default()
                        .to_owned(),
                    bucket: parent.to_owned(),
                })?;
        }
    }

    /// The address of PD in the status of a Cluster of TiDB Operator 2, such as `http://db-pd-pd.ns:2379`.
    fn pd_address(&self, namespace: &str, cluster: &str) -> Result<String, ImportError> {
        let is_wanted = |object: &&&Value| {
            (group_of(object), object["kind"].as_str()) == ("core.pingcap.com", Some("Cluster"))
                && text_at(object, "/metadata/name") == Some(cluster)
                && text_at(object, "/metadata/namespace").unwrap_or("default") == namespace
        };
        let url = self
            .objects
            .iter()
            .find(is_wanted)
            .and_then(|object| text_at(object, "/status/pd"))
            .ok_or_else(|| ImportError::NoPdAddress(cluster.to_owned()))?;
        Ok(url
            .split_once("://")
            .map_or(url, |(_, address)| address)
            .to_owned())
    }

    fn location(&self, object: &Value, name: &str, url: &str, storage: &Storage) -> Value {
        let mut spec = json!({"url": url});
        if let Some(secret) = &storage.secret {
            spec["credentials"] = json!(secret);
        }
        if let Some(account) = &storage.service_account {
            spec["serviceAccount"] = json!(account);
        }
        manifest(object, "StorageLocation", name, spec)
    }

    fn note(&mut self, object: &Value, what: &str) {
        let kind = object["kind"].as_str().unwrap_or_default();
        let name = object["metadata"]["name"].as_str().unwrap_or_default();
        self.made.notes.push(format!("{kind} {name:?}: {what}"));
    }
}

fn manifest(source: &Value, kind: &str, name: &str, spec: Value) -> Value {
    let mut metadata = json!({"name": name});
    if let Some(namespace) = text_at(source, "/metadata/namespace") {
        metadata["namespace"] = json!(namespace);
    }
    json!({
        "apiVersion": format!("{GROUP}/{VERSION}"),
        "kind": kind,
        "metadata": metadata,
        "spec": spec,
    })
}

/// A bucket as an object of TiDB Operator names it.
#[derive(Clone, Debug)]
struct Storage {
    scheme: &'static str,
    /// Bucket and prefix.
    place: String,
    options: Vec<(&'static str, String)>,
    secret: Option<String>,
    service_account: Option<String>,
    /// The fields that it was read from, with their values.
    fields: Vec<(String, String)>,
}

impl Storage {
    /// Of the first of these that has one.
    fn of(sources: &[&Value]) -> Option<Self> {
        const CLOUDS: [(&str, &str, &str); 3] = [
            ("s3", "s3", "bucket"),
            ("gcs", "gcs", "bucket"),
            ("azblob", "azure", "container"),
        ];
        const OPTIONS: [(&str, &str); 8] = [
            ("forcePathStyle", "force-path-style"),
            ("region", "region"),
            ("endpoint", "endpoint"),
            ("provider", "provider"),
            ("storageClass", "storage-class"),
            ("sse", "sse"),
            ("accessTier", "access-tier"),
            ("storageAccount", "account-name"),
        ];
        let (cloud, (name, scheme, bucket)) = sources.iter().find_map(|source| {
            let known = CLOUDS
                .iter()
                .find(|(field, ..)| source[*field].is_object())?;
            Some((&source[known.0], *known))
        })?;
        let text = |field: &str| cloud[field].as_str().filter(|text| !text.is_empty());
        let given = match (text(bucket), text("prefix"), text("path")) {
            (Some(bucket), Some(prefix), _) => format!("{bucket}/{}", prefix.trim_matches('/')),
            (Some(bucket), None, _) => bucket.to_owned(),
            (None, _, path) => path?.to_owned(),
        };
        let place = given
            .split_once("://")
            .map_or(&*given, |(_, place)| place)
            .trim_matches('/')
            .to_owned();
        let value = |field: &str| {
            let flag = cloud[field].as_bool().map(|flag| flag.to_string());
            flag.or(text(field).map(str::to_owned))
        };
        let options = OPTIONS
            .iter()
            .filter_map(|(field, option)| Some((*option, value(field)?)));
        let fields = [bucket, "prefix", "path", "secretName"]
            .into_iter()
            .chain(OPTIONS.map(|(field, _)| field))
            .filter_map(|field| Some((format!("{name}.{field}"), value(field)?)));
        Some(Storage {
            scheme,
            place,
            options: options.collect(),
            secret: text("secretName").map(str::to_owned),
            service_account: None,
            fields: fields.collect(),
        })
    }

    /// Adds the service account and the flags of BR, and marks all its fields as imported.
    fn with_settings(mut self, fields: &mut Fields) -> Self {
        const FLAGS: [(&str, &str, &str); 12] = [
            ("s3", "--s3.region", "region"),
            ("s3", "--s3.endpoint", "endpoint"),
            ("s3", "--s3.provider", "provider"),
            ("s3", "--s3.storage-class", "storage-class"),
            ("s3", "--s3.role-arn", "role-arn"),
            ("s3", "--s3.external-id", "external-id"),
            // The new archive has the snapshots too, so the encryption of either template applies.
            ("s3", "s3.sse", "sse"),
            ("s3", "--s3.sse", "sse"),
            ("s3", "--s3.sse-kms-key-id", "sse-kms-key-id"),
            ("gcs", "--gcs.storage-class", "storage-class"),
            ("azure", "--azblob.account-name", "account-name"),
            ("azure", "--azblob.access-tier", "access-tier"),
        ];
        for (name, value) in &self.fields {
            fields.take_equal(name, value);
        }
        self.service_account = fields.take("serviceAccount");

        for (scheme, flag, option) in FLAGS {
            let Some(value) = fields.peek(flag).filter(|_| scheme == self.scheme) else {
                continue;
            };
            // A conflicting flag may be meant for the bucket of the other template, and is reported.
            if self.option(option).is_none() {
                self.options.push((option, value));
            }
            fields.take_equal(flag, self.option(option).unwrap_or_default());
        }
        let uses_kms = self
            .option("sse")
            .is_some_and(|sse| sse.starts_with("aws:kms"));
        if self.option("sse-kms-key-id").is_some() && !uses_kms {
            self.options.retain(|(option, _)| *option != "sse");
            self.options.push(("sse", "aws:kms".to_owned()));
        }
        self
    }

    fn option(&self, name: &str) -> Option<&str> {
        let (_, value) = self.options.iter().find(|(option, _)| *option == name)?;
        Some(value)
    }

    /// The URL of a bucket and folder, which may have a scheme already.
    fn url(&self, place: &str) -> String {
        let place = place.split_once("://").map_or(place, |(_, place)| place);
        let mut options = form_urlencoded::Serializer::new(String::new());
        options.extend_pairs(&self.options);
        let options = options.finish();
        let mark = if options.is_empty() { "" } else { "?" };
        format!("{}://{place}{mark}{options}", self.scheme)
    }
}

/// The field of a ProtectedCluster that does the same, and its value.
fn schedule_of(schedule: &str) -> Option<(&'static str, String)> {
    if let Some(every) = schedule.strip_prefix("@every ") {
        let minutes = humantime::parse_duration(every).ok()?.as_secs() / 60;
        return Some(("snapshotInterval", format!("{}m", minutes.max(1))));
    }
    let fields = match schedule {
        "@yearly" | "@annually" => "0 0 1 1 *",
        "@monthly" => "0 0 1 * *",
        "@weekly" => "0 0 * * 0",
        "@daily" | "@midnight" => "0 0 * * *",
        "@hourly" => "0 * * * *",
        fields => fields,
    };
    let known: Result<pitr_notation::time::Schedule, _> = fields.parse();
    known.ok()?;
    Some(("snapshotSchedule", fields.to_owned()))
}

/// BR's limit is in MiB per second and store; 0 is none.
fn take_rate_limit(fields: &mut Fields) -> Option<String> {
    const MAX_MEBIBYTES: u32 = 99_999;

    let names = ["--ratelimit", "br.rateLimit"];
    let text = names.iter().find_map(|name| fields.peek(name))?;
    let rate = text
        .parse::<u32>()
        .ok()
        .filter(|rate| *rate <= MAX_MEBIBYTES)?;
    for name in names {
        fields.take_equal(name, &text);
    }
    (rate > 0).then(|| format!("{rate}MiB"))
}

fn retention_of(schedule: &Value) -> Option<Result<Duration, humantime::DurationError>> {
    text_at(schedule, "/spec/maxReservedTime").map(humantime::parse_duration)
}

fn hours(time: Duration) -> u64 {
    time.as_secs().div_ceil(3600).max(1)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::kinds::{ProtectedClusterSpec, StorageLocationSpec};

    const SCHEDULE: &str = r#"
apiVersion: v1
kind: List
items:
- apiVersion: pingcap.com/v1alpha1
  kind: BackupSchedule
  metadata: {name: nightly, namespace: db}
  spec:
    schedule: "0 2 * * *"
    maxReservedTime: 72h30m
    backupTemplate:
      br: {cluster: main}
      s3: {provider: aws, region: eu-central-1, bucket: backups, prefix: tidb, secretName: s3-keys}
    logBackupTemplate:
      backupMode: log
      br: {cluster: main}
      s3: {provider: aws, region: eu-central-1, bucket: backups, prefix: log, secretName: s3-keys}
- apiVersion: pingcap.com/v1alpha1
  kind: Backup
  metadata: {name: log-nightly, namespace: db}
  spec:
    backupMode: log
    br: {cluster: main}
    s3: {provider: aws, region: eu-central-1, bucket: backups, prefix: log/log-2026, secretName: s3-keys}
  status: {backupPath: "s3://backups/log/log-2026"}
"#;

    fn spec_of<S: serde::de::DeserializeOwned>(imported: &Imported, kind: &str, name: &str) -> S {
        let is_wanted =
            |manifest: &&Value| manifest["kind"] == kind && manifest["metadata"]["name"] == name;
        let found = imported.manifests.iter().find(is_wanted);
        serde_json::from_value(found.unwrap()["spec"].clone()).unwrap()
    }

    #[test]
    fn a_schedule_and_its_log_become_one_protected_cluster() {
        let imported = import(SCHEDULE).unwrap();
        assert_eq!(imported.manifests.len(), 3, "{imported:?}");
        let cluster: ProtectedClusterSpec = spec_of(&imported, "ProtectedCluster", "main");
        assert_eq!(cluster.cluster.pd_addresses("other"), ["main-pd.db:2379"]);
        assert_eq!(cluster.snapshot_schedule.as_deref(), Some("0 2 * * *"));
        assert_eq!(cluster.retention.as_deref(), Some("73h"));
        let location: StorageLocationSpec = spec_of(&imported, "StorageLocation", "main");
        assert_eq!(
            location.url,
            "s3://backups/log/tikv-pitr-main?region=eu-central-1&provider=aws"
        );
        assert_eq!(location.credentials.as_deref(), Some("s3-keys"));
        let old: StorageLocationSpec = spec_of(&imported, "StorageLocation", "log-nightly-archive");
        assert!(old.url.starts_with("s3://backups/log/log-2026?"));
    }

    #[test]
    fn what_has_no_counterpart_is_named() {
        let directory = r#"{"apiVersion": "pingcap.com/v1alpha1", "kind": "BackupSchedule", "metadata": {"name": "x"},
            "spec": {"schedule": "@every 6h", "maxBackups": 3, "backupTemplate": {"br": {"cluster": "main"}, "local": {"prefix": "p"}}}}"#;
        let imported = import(directory).unwrap();
        assert_eq!(imported.manifests, [] as [Value; 0]);
        let notes = imported.notes.join("\n");
        assert!(notes.contains("maxBackups has no equivalent"), "{notes}");
        assert!(notes.contains("no cloud storage"), "{notes}");
        assert!(matches!(import("kind: Pod"), Err(ImportError::Nothing(1))));
        assert!(matches!(import("a: [b"), Err(ImportError::Syntax(_))));
    }

    #[test]
    fn each_field_is_imported_or_named() {
        let schedule = r#"
apiVersion: pingcap.com/v1alpha1
kind: BackupSchedule
metadata: {name: nightly, annotations: {iam.amazonaws.com/role: arn}}
spec:
  schedule: "@daily"
  compactInterval: 1h
  backupTemplate:
    serviceAccount: backup
    tableFilter: ["shop.*"]
    br: {cluster: main, rateLimit: 64, options: [--s3.sse-kms-key-id, key-1, --crypter.key=hunter2]}
    s3: {bucket: other, prefix: full, region: eu-west-1}
  logBackupTemplate:
    br: {cluster: main}
    s3: {bucket: b, prefix: log, region: eu-west-1, forcePathStyle: true}
"#;
        let imported = import(schedule).unwrap();
        let cluster: ProtectedClusterSpec = spec_of(&imported, "ProtectedCluster", "main");
        assert_eq!(cluster.snapshot_rate_limit.as_deref(), Some("64MiB"));
        let location: StorageLocationSpec = spec_of(&imported, "StorageLocation", "main");
        assert_eq!(location.service_account.as_deref(), Some("backup"));
        assert_eq!(
            location.url,
            "s3://b/log/tikv-pitr-main?force-path-style=true&region=eu-west-1&sse-kms-key-id=key-1&sse=aws%3Akms"
        );

        let (_, named) = imported.notes[1].split_once("not imported: ").unwrap();
        let expected = [
            "backupTemplate.br.options --crypter.key",
            "backupTemplate.s3.bucket",
            "backupTemplate.s3.prefix",
            "backupTemplate.tableFilter",
            "compactInterval",
            "metadata.annotations.iam.amazonaws.com/role",
        ];
        assert_eq!(BTreeSet::from_iter(named.split(", ")), expected.into());
    }

    #[test]
    fn schedules_in_words_keep_their_meaning() {
        let made = |text| schedule_of(text).map(|(field, value)| format!("{field} {value}"));
        assert_eq!(
            made("@daily").as_deref(),
            Some("snapshotSchedule 0 0 * * *")
        );
        assert_eq!(made("@every 6h").as_deref(), Some("snapshotInterval 360m"));
        assert_eq!(made("sometimes"), None);
    }

    fn log_backup(group: &str, prefix: &str) -> String {
        format!(
            "{{apiVersion: {group}/v1alpha1, kind: Backup, metadata: {{name: log, namespace: db}}, \
             spec: {{backupMode: log, br: {{cluster: main}}, s3: {{bucket: b, prefix: '{prefix}'}}}}}}"
        )
    }

    #[test]
    fn the_new_archive_is_not_below_the_prefix_of_any_backup() {
        let url = |text: &str| {
            spec_of::<StorageLocationSpec>(&import(text).unwrap(), "StorageLocation", "main").url
        };
        let log = log_backup("pingcap.com", "team/log/");
        assert_eq!(url(&log), "s3://b/team/tikv-pitr-main");
        let snapshot =
            log_backup("pingcap.com", "team").replace("backupMode: log", "backupMode: snapshot");
        assert_eq!(
            url(&format!("{log}\n---\n{snapshot}")),
            "s3://b/tikv-pitr-main"
        );
        for prefix in ["", "/"] {
            let refused = import(&log_backup("pingcap.com", prefix));
            assert!(
                matches!(refused, Err(ImportError::NoSafePrefix { .. })),
                "{refused:?}"
            );
        }
    }

    #[test]
    fn a_cluster_of_the_second_operator_has_the_address_in_its_status() {
        let log = log_backup("br.pingcap.com", "log");
        assert!(matches!(import(&log), Err(ImportError::NoPdAddress(_))));
        let cluster = "{apiVersion: core.pingcap.com/v1alpha1, kind: Cluster, metadata: {name: main, namespace: db}, \
                       status: {pd: 'http://pd-pd.db:2379'}}";
        let imported = import(&format!("{log}\n---\n{cluster}")).unwrap();
        let spec: ProtectedClusterSpec = spec_of(&imported, "ProtectedCluster", "main");
        assert_eq!(spec.cluster.pd_addresses("db"), ["pd-pd.db:2379"]);
        assert!(
            imported.notes[0].contains("stop the old one"),
            "{imported:?}"
        );
    }

    #[test]
    fn no_cluster_and_no_retention_is_lost_among_similar_objects() {
        let schedule = |namespace: &str, hours: u32| {
            format!(
                "{{apiVersion: pingcap.com/v1alpha1, kind: BackupSchedule, metadata: {{name: s{hours}}}, spec: {{schedule: '@daily', \
                 maxReservedTime: {hours}h, backupTemplate: {{br: {{cluster: main, clusterNamespace: {namespace}}}, s3: {{bucket: b}}}}}}}}"
            )
        };
        let imported = import(
            &[
                schedule("prod", 24),
                schedule("prod", 2160),
                schedule("test", 48),
            ]
            .join("\n---\n"),
        )
        .unwrap();
        for (name, retention) in [("main", "2160h"), ("main.test", "48h")] {
            let spec: ProtectedClusterSpec = spec_of(&imported, "ProtectedCluster", name);
            assert_eq!(spec.retention.as_deref(), Some(retention));
            let location: StorageLocationSpec =
                spec_of(&imported, "StorageLocation", &spec.storage);
            assert_eq!(location.url, format!("s3://b/tikv-pitr-{name}"));
        }
        assert!(
            imported
                .notes
                .iter()
                .any(|note| note.contains("\"s24\": skipped"))
        );
    }
}
