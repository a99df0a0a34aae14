//! The JSON documents that the binary prints, with the schema of each. `docs/schemas/` holds the
//! same schemas for readers; a test keeps both equal. A verb's document is named as the verb,
//! `log start` → `log-start`.
//!
//! To add a verb with `--json`: derive `JsonSchema` for its report, add a line to [`schemas`], and run
//! `PITR_UPDATE_DOCS=1 cargo test -p pitr-sidecar documents`.

use pitr_checks::Verified;
use pitr_daemon::json::schema::AddStrings;
use pitr_failure::FailureDocument;
use pitr_recovery_window::archive_cost::ArchiveCost;
use pitr_restore::ledger::progress::RestoreProgress;
use pitr_restore::report::SnapshotRestored;
use pitr_retention::RetentionReport;
use pitr_snapshots::backup::SnapshotReport;
use pitr_snapshots::derived_snapshot::MadeSnapshot;
use pitr_snapshots::snapshot_export::ExportedSnapshot;
use pitr_tasks::log::compact::CompactReport;
use pitr_tasks::preflight::report::Report as CheckReport;
use pitr_tasks::status::diagnose::Bundle;
use pitr_tasks::status::sidecar_status::SidecarStatus;
use schemars::generate::SchemaSettings;
use schemars::{JsonSchema, Schema};
use serde_json::{Map, Value};

use super::{
    archive, completions, config, diagnose, diff, explain, get, history, keep, log_list,
    log_metadata, log_pause, log_resume, log_start, log_status, log_stop, logs, man, ratelimit,
    restore_point, restore_status, scan, speed_test, status, verify_data, verify_scan, version,
    view, volumes, volumes_bursts, volumes_check, volumes_find, volumes_hide, volumes_history,
    volumes_ls, volumes_own, volumes_recover, volumes_undelete, volumes_undo,
};

/// A new snapshot: of the cluster, or with `--from-archive` from the archive.
#[derive(JsonSchema)]
#[serde(untagged)]
#[expect(dead_code)]
enum CreatedSnapshot {
    OfCluster(Box<SnapshotReport>),
    FromArchive(Box<MadeSnapshot>),
}

/// Name and schema of every document.
pub fn schemas() -> Vec<(&'static str, Schema)> {
    vec![
        ("archive-cat", schema::<archive::cat::Line>()),
        ("archive-copy", schema::<pitr_copy::CopyReport>()),
        (
            "archive-repair",
            schema::<pitr_copy::repair::RepairReport>(),
        ),
        ("archive-find", schema::<archive::record::Record>()),
        ("archive-ls", schema::<archive::ls::Report>()),
        ("archive-stat", schema::<archive::stat::Report>()),
        ("check", schema::<CheckReport>()),
        ("completions", schema::<completions::Report>()),
        ("config-check", schema::<config::Checked>()),
        ("config-schema", schema::<Map<String, Value>>()),
        ("config-show", schema::<config::Shown>()),
        ("diff", schema::<diff::Line>()),
        ("diagnose", schema::<diagnose::Report>()),
        ("diagnose-file", schema::<Bundle>()),
        ("error", schema::<FailureDocument>()),
        ("estimate", schema::<ArchiveCost>()),
        ("explain", schema::<explain::Report>()),
        ("backup-ratelimit", schema::<ratelimit::Report>()),
        ("backup-txn", schema::<SnapshotReport>()),
        (
            "gaps",
            schema::<super::completeness_report::CompletenessReport>(),
        ),
        ("get", schema::<get::Report>()),
        ("history", schema::<history::Version>()),
        ("keep", schema::<keep::Report>()),
        (
            "standby-follow",
            schema::<pitr_standby::status::StandbyStatus>(),
        ),
        ("standby-promote", schema::<pitr_standby::Promoted>()),
        (
            "standby-reload",
            schema::<pitr_standby::status::StandbyStatus>(),
        ),
        (
            "standby-status",
            schema::<pitr_standby::status::StandbyStatus>(),
        ),
        ("key-add", schema::<super::key::Report>()),
        ("key-list", schema::<super::key::Report>()),
        ("key-remove", schema::<super::key::Report>()),
        ("release", schema::<keep::Report>()),
        ("log-compact", schema::<CompactReport>()),
        ("log-flush", schema::<super::log_flush::Report>()),
        ("log-list", schema::<log_list::Report>()),
        ("log-metadata", schema::<log_metadata::Report>()),
        ("log-pause", schema::<log_pause::Report>()),
        ("log-resume", schema::<log_resume::Report>()),
        ("log-start", schema::<log_start::Report>()),
        ("log-status", schema::<log_status::Report>()),
        ("log-stop", schema::<log_stop::Report>()),
        ("log-truncate", schema::<RetentionReport>()),
        ("man", schema::<man::Report>()),
        ("operator-chart", schema::<Map<String, Value>>()),
        ("operator-crds", schema::<Map<String, Value>>()),
        ("operator-import", schema::<Map<String, Value>>()),
        ("operator-manifests", schema::<Map<String, Value>>()),
        ("operator-run", schema::<logs::Line>()),
        ("restore-abort", schema::<restore_status::Aborted>()),
        ("restore-point", schema::<restore_point::Printed>()),
        ("restore-ratelimit", schema::<ratelimit::Report>()),
        ("restore-status", schema::<RestoreProgress>()),
        ("restore-txn", schema::<SnapshotRestored>()),
        ("scan", schema::<scan::Entry>()),
        ("serve", schema::<logs::Line>()),
        ("sidecar-status", schema::<SidecarStatus>()),
        ("snapshot-create", schema::<CreatedSnapshot>()),
        ("snapshot-export", schema::<ExportedSnapshot>()),
        ("snapshot-list", schema::<super::snapshot_list::Report>()),
        ("speed-test", schema::<speed_test::Report>()),
        ("status", schema::<status::Printed>()),
        (
            "tables-ddl",
            schema::<super::tables::Judged<super::tables::ddl::Line>>(),
        ),
        ("tables-export", schema::<super::tables::export::Line>()),
        (
            "tables-history",
            schema::<super::tables::Judged<super::tables::history::Line>>(),
        ),
        (
            "tables-ls",
            schema::<super::tables::Judged<super::tables::ls::Line>>(),
        ),
        ("tables-undo", schema::<super::tables::undo::Line>()),
        ("verify-data", schema::<verify_data::Report<'static>>()),
        ("verify-live", schema::<Verified>()),
        ("verify-restore", schema::<Verified>()),
        ("verify-scan", schema::<verify_scan::Report>()),
        ("version", schema::<version::Report>()),
        ("view", schema::<view::Report>()),
        ("volumes", schema::<volumes::Report>()),
        ("volumes-check", schema::<volumes_check::Line>()),
        ("volumes-find", schema::<volumes_find::Line>()),
        ("volumes-hide", schema::<volumes_hide::Report>()),
        ("volumes-history", schema::<volumes_history::Line>()),
        ("volumes-history-bursts", schema::<volumes_bursts::Line>()),
        ("volumes-ls", schema::<volumes_ls::Line>()),
        ("volumes-own", schema::<volumes_own::Report>()),
        ("volumes-recover", schema::<volumes_recover::Line>()),
        ("volumes-undelete", schema::<volumes_undelete::Report>()),
        ("volumes-undo", schema::<volumes_undo::Line>()),
    ]
}

fn schema<T: JsonSchema>() -> Schema {
    SchemaSettings::draft2020_12()
        .for_serialize()
        .with_transform(AddStrings)
        .into_generator()
        .into_root_schema_for::<T>()
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;
    use std::fs;
    use std::path::PathBuf;

    use clap::CommandFactory;
    use pitr_failure::codes;

    use super::*;

    fn docs() -> PathBuf {
        PathBuf::from(env!("CARGO_MANIFEST_DIR")).join("../docs")
    }

    /// Compares generated files with those in `docs/`, or writes them when asked to.
    fn same_in_docs(dir: &str, ending: &str, generated: BTreeMap<String, String>) {
        let dir = docs().join(dir);
        if std::env::var_os("PITR_UPDATE_DOCS").is_some() {
            fs::create_dir_all(&dir).unwrap();
            for (name, text) in &generated {
                fs::write(dir.join(name), text).unwrap();
            }
        }
        let files = fs::read_dir(&dir)
            .unwrap()
            .map(|entry| entry.unwrap().path());
        let found: BTreeMap<_, _> = files
            .filter(|path| path.is_file() && path.to_str().unwrap().ends_with(ending))
            .map(|path| {
                let name = path.file_name().unwrap().to_str().unwrap().to_owned();
                (name, fs::read_to_string(&path).unwrap())
            })
            .collect();
        assert_eq!(
            found.keys().collect::<Vec<_>>(),
            generated.keys().collect::<Vec<_>>(),
            "run the test again with PITR_UPDATE_DOCS=1; remove what is gone"
        );
        for (name, text) in &generated {
            assert_eq!(
                &found[name], text,
                "{name} is stale: run with PITR_UPDATE_DOCS=1"
            );
        }
    }

    #[test]
    fn the_schemas_in_docs_are_those_of_the_documents() {
        let generated = schemas().into_iter().map(|(name, schema)| {
            let text = serde_json::to_string_pretty(&schema).unwrap();
            (format!("{name}.json"), format!("{text}\n"))
        });
        same_in_docs("schemas", ".json", generated.collect());
    }

    #[test]
    fn the_schema_of_the_configuration_in_docs_is_that_of_the_struct() {
        let text = format!("{:#}\n", pitr_daemon::config::schema());
        let file = ("config.schema.json".to_owned(), text);
        same_in_docs("", ".schema.json", BTreeMap::from([file]));
    }

    #[test]
    fn the_reference_of_error_codes_in_docs_is_that_of_the_table() {
        let page = ("errors.md".to_owned(), codes::reference());
        same_in_docs("", "errors.md", BTreeMap::from([page]));
    }

    #[test]
    fn the_layout_in_docs_is_that_of_the_table() {
        let mut page = String::from(
            "# Objects of an archive\n\n<!-- Generated from core/archive/src/layout.rs. -->\n\n\
             `archive ls` shows these names. The first matching row applies, and `*` stands for any text. The last columns say whether \
             `archive copy` and `archive repair` transfer an object. \"Own\" means that the destination writes its own, and \"Partly\" that it gets those which it needs.\n\n\
             An object above its limit is refused by name. Move it out of the archive, which then treats it as lost.\n\n\
             | Path | Name | Content | Limit (MiB) | Copied | Repaired |\n|---|---|---|--:|---|---|\n",
        );
        for row in pitr_archive::layout::OBJECTS {
            let example = row
                .pattern
                .replace("tr*ncate", "truncate")
                .replace('*', "0");
            let limit = pitr_storage::size_limit(&example).expect(row.pattern) >> 20;
            page += &format!(
                "| `{}` | {} | {} | {limit} | {:?} | {:?} |\n",
                row.pattern, row.name, row.content, row.copied, row.repaired
            );
        }
        same_in_docs("", "layout.md", [("layout.md".to_owned(), page)].into());
    }

    /// Appends the section of a command, and those of its subcommands.
    fn describe(command: &clap::Command, page: &mut String) {
        let is_listed = |sub: &&clap::Command| sub.get_name() != "help";
        if let Some(examples) = command.get_after_help() {
            let name = command
                .get_bin_name()
                .unwrap()
                .trim_start_matches("tikv-pitr ");
            let about = command.get_about().unwrap();
            let examples = examples.to_string();
            let (commands, text) = examples.split_once("\n\n").unwrap_or((&examples, ""));
            let commands = commands
                .replace("Examples:", "")
                .replace("\n  tikv-pitr", "\n$ tikv-pitr");
            *page += &format!("\n## {name}\n\n{about}.\n\n```console{commands}\n```\n\n");
            if !text.is_empty() {
                *page += &format!("{text}\n\n");
            }
            *page += "| Argument | Description |\n|---|---|\n";
            for arg in command
                .get_arguments()
                .filter(|arg| !arg.is_hide_set() && !arg.is_global_set() && arg.get_id() != "help")
            {
                let short = arg
                    .get_short()
                    .map_or(String::new(), |short| format!("`-{short}`, "));
                let aliases = arg.get_visible_aliases().unwrap_or_default();
                let aliases: String = aliases.iter().map(|name| format!(", `--{name}`")).collect();
                let help = arg.get_long_help().or(arg.get_help()).unwrap().to_string();
                let defaults = arg
                    .get_default_values()
                    .iter()
                    .filter(|_| arg.get_action().takes_values());
                let default: String = defaults
                    .map(|value| format!(" (default: `{}`)", value.display()))
                    .collect();
                *page += &format!(
                    "| {short}`{arg}`{aliases} | {}{default} |\n",
                    help.replace('\n', " ").replace('|', "\\|")
                );
            }
        }
        for sub in command.get_subcommands().filter(is_listed) {
            describe(sub, page);
        }
    }

    #[test]
    fn the_reference_of_commands_in_docs_is_that_of_the_help() {
        let mut program = super::super::Cli::command();
        program.build();
        let mut page = "# Commands\n\nThis page is generated from `--help`.\n".to_owned();
        describe(&program, &mut page);
        same_in_docs(
            "",
            "commands.md",
            BTreeMap::from([("commands.md".to_owned(), page)]),
        );
    }

    #[test]
    fn every_command_has_an_example_of_itself() {
        let mut found = Vec::new();
        verbs(&super::super::Cli::command(), "", &mut found);
        found.retain(|(name, command)| {
            let examples = command
                .get_after_help()
                .map(ToString::to_string)
                .unwrap_or_default();
            let own = format!("tikv-pitr-{name}");
            !examples.starts_with("Examples:\n") || !examples.replace(' ', "-").contains(&own)
        });
        assert_eq!(
            found
                .iter()
                .map(|(name, _)| name.as_str())
                .collect::<Vec<_>>(),
            [""; 0]
        );
    }

    /// Paths of all verbs, `log start` as `log-start`.
    fn verbs(command: &clap::Command, path: &str, found: &mut Vec<(String, clap::Command)>) {
        for sub in command.get_subcommands() {
            let path = match path {
                "" => sub.get_name().to_owned(),
                path => format!("{path}-{}", sub.get_name()),
            };
            match sub.has_subcommands() {
                true => verbs(sub, &path, found),
                false => found.push((path, sub.clone())),
            }
        }
    }

    #[test]
    fn the_help_shows_every_name_of_a_flag() {
        let mut found = Vec::new();
        verbs(&super::super::Cli::command(), "", &mut found);
        for (name, verb) in found {
            for flag in verb.get_arguments() {
                let hidden = flag.get_aliases().unwrap_or_default();
                assert!(hidden.is_empty(), "{name}: {hidden:?}");
            }
        }
    }

    #[test]
    fn every_verb_takes_json_and_has_a_schema() {
        let mut found = Vec::new();
        verbs(&super::super::Cli::command(), "", &mut found);
        assert!(found.len() >= 8);
        let schemas = schemas();
        for (name, verb) in found {
            let json = verb.get_arguments().any(|arg| arg.get_id() == "json");
            assert!(json, "{name} has no --json");
            assert!(
                schemas.iter().any(|(known, _)| *known == name),
                "{name} has no schema"
            );
        }
    }
}
