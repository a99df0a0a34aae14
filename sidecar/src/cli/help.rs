//! The first page of the help, which groups the commands by job. clap lists subcommands under one heading only.

use clap::Command;

const GROUPS: &[(&str, &[&str])] = &[
    (
        "Protect",
        &["serve", "status", "check", "snapshot", "keep", "release"],
    ),
    ("Recover", &["restore", "standby", "volumes", "view"]),
    (
        "Inspect",
        &[
            "gaps", "verify", "get", "scan", "history", "diff", "archive", "estimate",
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

const EXAMPLES: &str = "\
Examples:
  tikv-pitr serve -u PD:2379 -s s3://BUCKET/prod --retention 7d
  tikv-pitr restore point -u NEW_PD:2379 -s s3://BUCKET/prod --at '2026-11-22 10:00:00+0000'
  tikv-pitr volumes recover /projects/alpha --to ./recovered -s s3://BUCKET/prod

After a command, `-h` shows its common flags and examples, and `--help` shows all flags.";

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
    format!("{text}\nOptions:\n{{options}}\n\n{EXAMPLES}\n")
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn every_visible_command_is_in_exactly_one_group() {
        let program = crate::cli::Cli::command();
        let visible = program
            .get_subcommands()
            .filter(|command| !command.is_hide_set());
        let mut visible: Vec<_> = visible.map(Command::get_name).collect();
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
