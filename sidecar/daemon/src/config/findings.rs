//! What can be said of a configuration that can be used: what may not be meant, and whether its disk is large enough.

use std::path::Path;

use pitr_cluster::tls::{Security, Standing};
use pitr_failure::Failure;
use pitr_notation::time::{self, DurationScale, Schedule};
use pitr_tasks::preflight::report::{Report, Verdict};
use pitr_tikv::Source;
use rustix::fs::statvfs;

use super::effective::{self, Source as Origin};
use super::{ByteSize, Config, Interval, KEYS, Span, keys};

/// Keys that only the sidecar of a store uses.
const SIDECAR_KEYS: &[&str] = &[
    "front-status-addr",
    "store-status-addr",
    "log-backup-addr",
    "advertise-log-backup-addr",
    "relay",
    "temp-file-quota",
    "log-backup.file-size-limit",
    "log-backup.num-threads",
];
/// Keys that only a process uses which may be elected as coordinator.
const COORDINATOR_KEYS: &[&str] = &[
    "retention",
    "br-backups",
    "copy.url",
    "snapshot-interval",
    "snapshot-schedule",
    "snapshot-rate-limit",
    "snapshot-from-archive-after",
    "verify-restore-interval",
    "pause-lag-limit",
    "unlogged-check-interval",
];

/// The first lines of `check`.
pub fn look(config: &Config, security: &Security) -> Report {
    let mut report = Report::default();
    let warnings = warnings_of_keys(config, security);
    if warnings.is_empty() {
        report.add("configuration", "good");
    }
    for (warning, action) in warnings {
        report.mend("configuration", Verdict::Warn, warning, action);
    }
    if let Err(error) = security.check_server(None) {
        let failure = Failure::from(error);
        if config.source == Source::Cdc {
            report.failed("certificate", &failure);
        } else {
            report.mend("certificate", Verdict::Warn, failure.what, failure.action);
        }
    }
    if config.source == Source::Cdc {
        let dir = config.temp_path.clone().unwrap_or_else(std::env::temp_dir);
        disk(&mut report, &dir, config.temp_file_quota);
    }
    report
}

/// What works but may not be meant, and a certificate that ends soon.
pub fn warnings(config: &Config, security: &Security) -> Vec<String> {
    let of_keys = warnings_of_keys(config, security).into_iter();
    let mut found: Vec<_> = of_keys.map(|(warning, _)| warning).collect();
    if let Some(standing) = security.standing().filter(Standing::ends_soon) {
        found.push(format!(
            "`security.cert-path`: the certificate expires {}",
            time::utc_second(standing.not_after)
        ));
    }
    found
}

/// Each with what helps.
fn warnings_of_keys(config: &Config, security: &Security) -> Vec<(String, &'static str)> {
    let mut found = Vec::new();
    if !security.is_on() && !config.status_addr.ip().is_loopback() {
        found.push((
            format!(
                "`status-addr` = {}: anyone who can connect can read the status and change the log level",
                config.status_addr
            ),
            "use an address that only your own machines can reach, or set certificates in `[security]`",
        ));
    }
    if config.pd_endpoints.len() == 1 {
        found.push((
            "`pd-endpoints` names one member: if it is down, `serve` cannot start".to_owned(),
            "name all members of PD",
        ));
    }
    found.extend(
        config
            .duration_warnings
            .iter()
            .map(|warning| (warning.clone(), "correct the unit")),
    );
    let remove = |warning| (warning, "remove the setting");
    found.extend(without_effect(config).into_iter().map(remove));
    let frequent = config
        .snapshot_schedule
        .as_ref()
        .and_then(Schedule::warning);
    found.extend(frequent.map(|warning| (warning, "correct `snapshot-schedule`")));
    found
}

/// Describes the durations that seem to confuse minutes and months.
pub(super) fn duration_warnings(given: &toml::Table) -> Vec<String> {
    let warning = |key: &str| {
        let (value, name) = match key.split_once('.') {
            Some((table, name)) => (given.get(table)?.get(name)?, name),
            None => (given.get(key)?, key),
        };
        let scale = if name == "retention" {
            DurationScale::Long
        } else {
            DurationScale::Short
        };
        Some(format!(
            "`{key}` = {}",
            time::duration_warning(value.as_str()?, scale)?
        ))
    };
    KEYS.iter()
        .filter(|doc| doc.unit == "duration")
        .filter_map(|doc| warning(doc.key))
        .collect()
}

/// Describes the values of a configuration file that are [`unexpanded`].
pub fn unexpanded_in_file(text: &str) -> Vec<String> {
    let mut found = Vec::new();
    keys::walk(&text.parse().unwrap_or_default(), "", &mut |key, value| {
        let values = value
            .as_array()
            .map_or(std::slice::from_ref(value), Vec::as_slice);
        let mut texts = values.iter().filter_map(toml::Value::as_str);
        found.extend(texts.find_map(|text| unexpanded(&format!("`{key}`"), text)));
    });
    found
}

/// Returns a warning if a value contains something that a shell or a template engine was meant to replace.
pub fn unexpanded(subject: &str, value: &str) -> Option<String> {
    let found = value
        .char_indices()
        .find_map(|(at, _)| placeholder(&value[..at], &value[at..]))?;
    // It may be a part of a password.
    let shown = if value.contains(['@', '?']) && !found.ends_with('}') {
        "what looks like a variable".to_owned()
    } else {
        format!("`{found}`")
    };
    Some(format!(
        "{subject} contains {shown}, which is not expanded but used literally: write the value itself"
    ))
}

/// The placeholder at the start of `text`: `${A}`, `$(A)`, `{{ a }}`, `$A`, `%NAME%`, or the `~` that begins a path.
fn placeholder<'a>(before: &str, text: &'a str) -> Option<&'a str> {
    for (open, close) in [("${", "}"), ("$(", ")"), ("{{", "}}")] {
        if text.starts_with(open) {
            return Some(&text[..text.find(close)? + close.len()]);
        }
    }
    if text.starts_with("~/") {
        let start = before.trim_end_matches('/');
        return (start.is_empty() || start.ends_with([':', '='])).then_some("~");
    }
    let rest = text.strip_prefix(['$', '%'])?;
    let name = rest
        .split(|c: char| !c.is_ascii_alphanumeric() && c != '_')
        .next()?;
    if text.starts_with('$') {
        return (!name.is_empty()).then(|| &text[..=name.len()]);
    }
    let is_percent_encoding = name.bytes().take(2).all(|byte| byte.is_ascii_hexdigit());
    (!is_percent_encoding && rest[name.len()..].starts_with('%')).then(|| &text[..name.len() + 2])
}

/// Describes the settings that differ from their default and change nothing.
fn without_effect(config: &Config) -> Vec<String> {
    let stores_write = config.source != Source::Cdc;
    let sorts =
        config.log_sorting.enable || (config.log_sorting.volumes && config.storage.url.is_some());
    let reason = |key: &str| {
        let is_storage_key = matches!(key, "task-name" | "storage.send-credentials-to-tikv");
        let reasons = [
            (
                stores_write && SIDECAR_KEYS.contains(&key),
                "TiKV writes the log",
            ),
            (
                !stores_write && key == "lock-standstill",
                "sidecars write the log",
            ),
            (
                !config.coordinator && COORDINATOR_KEYS.contains(&key),
                "`coordinator` is false",
            ),
            (
                config.storage.url.is_none() && is_storage_key,
                "`storage.url` is not set",
            ),
            (
                config.copy.url.is_none() && key.starts_with("copy."),
                "`copy.url` is not set",
            ),
            (
                !sorts && key.starts_with("log-sorting.") && key != "log-sorting.volumes",
                "`log-sorting.enable` is false",
            ),
            (
                !config.gc_driver.enable && key.starts_with("gc-driver."),
                "`gc-driver.enable` is false",
            ),
        ];
        reasons
            .into_iter()
            .find_map(|(applies, reason)| applies.then_some(reason))
    };
    let settings = effective::of_config(config).into_iter();
    let mut found: Vec<_> = settings
        .filter(|setting| setting.source == Origin::File)
        .filter_map(|setting| {
            Some(format!(
                "`{}` has no effect, because {}",
                setting.key,
                reason(&setting.key)?
            ))
        })
        .collect();
    if config.storage.url.is_none() && config.encryption.has_keys() {
        found.push("`[encryption]` encrypts nothing, because `storage.url` is not set: `log start` decides whether its task is encrypted".to_owned());
    }
    let makes_snapshots = config.snapshot_interval != Interval::Fixed(Span::from_secs(0))
        || config.snapshot_schedule.is_some()
        || config.snapshot_from_archive_after.is_some();
    if config.coordinator && config.retention.is_some() && !makes_snapshots {
        found.push("`retention` has no effect, because `snapshot-interval` is 0s: only a newer snapshot lets old data be deleted".to_owned());
    }
    found
}

/// Whether changes can wait there while the storage is away.
fn disk(report: &mut Report, dir: &Path, quota: ByteSize) {
    // A directory that is not there yet will be made on the disk of the one above it.
    let Some(told) = dir.ancestors().find_map(|place| statvfs(place).ok()) else {
        return;
    };
    let free = told.f_bavail.saturating_mul(told.f_frsize);
    let found = format!("{} MiB free in {}", free >> 20, dir.display());
    match free < quota.get() {
        true => report.mend(
            "disk",
            Verdict::Warn,
            format!("{found}, and `temp-file-quota` is {quota}"),
            "free space, or set `temp-path` to a larger disk: changes are buffered there while the storage is unavailable",
        ),
        false => report.add("disk", found),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_that_is_smaller_than_its_quota_is_told_and_one_to_come_is_that_of_its_parent() {
        let dir = tempfile::tempdir().unwrap();
        let to_come = dir.path().join("a/b");
        let verdict = |quota| {
            let mut report = Report::default();
            disk(&mut report, &to_come, quota);
            assert_eq!(report.findings.len(), 1);
            assert!(
                report.findings[0].found.contains(" MiB free in "),
                "{report}"
            );
            report.verdict()
        };
        assert_eq!(verdict(ByteSize::mib(0)), Verdict::Ok);
        assert_eq!(verdict(ByteSize::mib(u64::MAX >> 20)), Verdict::Warn);
    }

    #[test]
    fn unexpanded_variables_are_reported_without_secrets() {
        let found = |url: &str| {
            unexpanded_in_file(&format!("# $HOME\nrestore.storages = ['/a', '{url}']")).concat()
        };
        for variable in [
            "${CLUSTER}",
            "${A:-b}",
            "$cluster",
            "$(POD)",
            "{{ name }}",
            "%HOST%",
            "~",
        ] {
            let warning = found(&format!("local:///{variable}/log"));
            assert!(
                warning.starts_with(&format!("`restore.storages` contains `{variable}`")),
                "{warning}"
            );
        }
        for literal in ["s3://b/%E4%B8%AD", "/备份/c$/a~/b", "50%"] {
            assert_eq!(found(literal), "");
        }
        let warning = found("s3://b/p?secret-access-key=a$hunter2");
        assert!(warning.contains("not expanded") && !warning.contains("hunter2"));
    }

    #[test]
    fn settings_without_effect_are_reported_with_the_reason() {
        let found = |lines: &str| {
            without_effect(&Config::parse(&format!("pd-endpoints = [\"pd\"]\n{lines}")).unwrap())
        };
        let protected = "storage.url = \"local:///backup\"\nretention = \"7d\"\n";
        for fine in [
            "",
            "store-id = 1\ntemp-file-quota = \"1GiB\"",
            "snapshot-from-archive-after = \"50%\"",
            protected,
        ] {
            assert_eq!(found(fine), [""; 0], "{fine}");
        }
        for (lines, warning) in [
            (
                "temp-file-quota = \"1GiB\"",
                "`temp-file-quota` has no effect, because TiKV writes",
            ),
            (
                "store-id = 1\nlock-standstill = \"1m\"",
                "`lock-standstill` has no effect",
            ),
            (
                "store-id = 1\ncoordinator = false\nsnapshot-from-archive-after = \"50%\"",
                "`coordinator` is false",
            ),
            ("task-name = \"daily\"", "`storage.url` is not set"),
            (
                "log-sorting.cpu-limit = \"50%\"",
                "`log-sorting.enable` is false",
            ),
            (
                &format!("{protected}snapshot-interval = \"0s\""),
                "`retention` has no effect",
            ),
        ] {
            assert!(
                matches!(&found(lines)[..], [only] if only.contains(warning)),
                "{lines}"
            );
        }
    }
}
