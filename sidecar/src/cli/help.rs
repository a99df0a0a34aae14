//! The first page of the help, which groups the commands by job. clap lists subcommands under one heading only.

use clap::Command;

const GROUPS: &[(&str, &[&str])] = &[
    (
        "Start here",
        &["serve", "status", "restore", "verify", "volumes", "tables"],
    ),
    (
        "Protect",
        &["check", "snapshot", "keep", "release", "standby"],
    ),
    (
        "Inspect",
        &[
            "gaps", "view", "get", "scan", "history", "diff", "archive", "estimate",
        ],
    ),
    (
        "Maintain",
        &[
            "log",
            "backup",
            "key",
            "config",
            "operator",
            "diagnose",
            "speed-test",
        ],
    ),
    ("Help", &["explain", "completions", "man", "version"]),
];

const CHECKS: &str = "\
Which check answers which question:
  status          Is the cluster protected now, and which times can be restored?
  log status      How far has the log of each task and store come?
  check           Are the cluster, the storage and the configuration set up correctly?
  gaps            Is anything missing from the archive? Reads only its metadata.
  verify data     Is every byte of the archive intact?
  verify restore  Does a restore work? Needs no cluster.
  verify live     Does a restore equal the running cluster?
  verify scan     Do two clusters hold the same data? Prints a digest to compare.
  diagnose        What should a bug report include?";

const EXAMPLES: &str = "\
Examples:
  tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --retention 7d
  tikv-pitr restore point -u NEW_PD:2379 -s s3://BUCKET/prod --at '2026-11-22 10:00:00+0000'
  tikv-pitr volumes recover /projects/alpha --to ./recovered -s s3://BUCKET/prod

TIKV_PITR_PD and TIKV_PITR_STORAGE replace `-u` and `-s` where a command needs them, but never name a target.
After a command, `-h` shows its common flags and examples, and `--help` shows all flags.
In an emergency, start with docs/guides/cluster-is-gone.md or deleted-data.md, in /usr/share/doc/tikv-pitr or /usr/local/share/doc/tikv-pitr.";

/// A method for `#[command(…)]`, which calls it after adding the subcommands. Building them takes most of the start-up time, so the
/// overview must not build its own.
pub(super) trait WithOverview {
    fn with_overview(self) -> Self;
}

impl WithOverview for Command {
    fn with_overview(self) -> Self {
        let template = overview(&self);
        self.help_template(template)
    }
}

fn overview(program: &Command) -> String {
    let mut text = "{about-with-newline}\n{usage-heading} {usage}\n".to_owned();
    for (heading, names) in GROUPS {
        text.push_str(&format!("\n{heading}:\n"));
        for command in names
            .iter()
            .filter_map(|name| program.find_subcommand(name))
        {
            let about = command
                .get_about()
                .map(ToString::to_string)
                .unwrap_or_default();
            text.push_str(&format!("  {:13}{about}\n", command.get_name()));
        }
    }
    format!("{text}\n{CHECKS}\n\nOptions:\n{{options}}\n\n{EXAMPLES}\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_command_is_in_exactly_one_group() {
        let program = crate::cli::Cli::command();
        let mut visible: Vec<_> = program.get_subcommands().map(Command::get_name).collect();
        let mut grouped: Vec<_> = GROUPS
            .iter()
            .flat_map(|(_, names)| *names)
            .copied()
            .collect();
        visible.sort_unstable();
        grouped.sort_unstable();
        assert_eq!(grouped, visible);
        let help = program.clone().render_help().to_string();
        for name in visible {
            assert!(help.contains(&format!("\n  {name} ")), "{name}: {help}");
        }
    }
}
