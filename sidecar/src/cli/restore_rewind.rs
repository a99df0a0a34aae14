//! `restore point` with key flags in a live cluster: the plan of a rewind, its conflicts and its result.

use std::cell::RefCell;
use std::fmt;

use bytes::Bytes;
use pitr_failure::restore::interrupted;
use pitr_failure::{Advice, Code, Exit, Failure, advice, command};
use pitr_format::Ts;
use pitr_notation::plural::counted;
use pitr_notation::{ranges, time};
use pitr_restore::StopSignal;
use pitr_rewind::{Conflict, Difference, Kind, Prepared, Request, SplitTransaction, Writer};
use pitr_tikv::cluster::Cluster;
use schemars::JsonSchema;
use serde::Serialize;

use super::archive::key;
use super::output::{self, Lines};
use super::versions::readable;
use super::{Outcome, progress};

/// The text names so many transactions.
const SHOWN_TRANSACTIONS: usize = 10;

/// The flags that a rewind uses besides its request.
pub(super) struct Flags {
    /// Those that a printed command repeats, quoted for a shell.
    pub repeated: String,
    pub is_confirmed: bool,
    pub is_dry_run: bool,
    pub rate_limit: u64,
    pub is_json: bool,
}

/// A line of the output of a rewind. With `--json` there is one document per line.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(tag = "kind", rename_all = "snake_case")]
pub(super) enum RewindLine {
    /// A key that is not rewound, because a client has written it after `until`.
    Conflict(KeyConflict),
    /// The plan or the result: the last line.
    Rewind(Box<RewindReport>),
}

/// A key or a value, in hex.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(transparent)]
struct HexBytes(
    #[serde(serialize_with = "const_hex::serde::no_prefix::serialize")]
    #[schemars(with = "String")]
    Bytes,
);

/// A key that differs between the two times. A value is null if the key had none.
#[derive(Debug, Serialize, JsonSchema)]
struct KeyDifference {
    key: HexBytes,
    /// Its value at `restored`.
    wanted: Option<HexBytes>,
    /// Its value at `until`.
    undone: Option<HexBytes>,
}

/// A key with its three values.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct KeyConflict {
    #[serde(flatten)]
    difference: KeyDifference,
    /// Its value now, which is kept.
    present: Option<HexBytes>,
}

/// The keys of one kind of change.
#[derive(Debug, Serialize, JsonSchema)]
struct RewoundKeys {
    count: u64,
    examples: Vec<KeyDifference>,
}

/// A transaction that has also changed keys outside the range. Those changes stay.
#[derive(Debug, Serialize, JsonSchema)]
struct Split {
    started: time::Shown,
    committed: time::Shown,
    /// The first of those keys.
    outside_key: HexBytes,
}

/// What a rewind would write, or has written.
#[derive(Debug, Serialize, JsonSchema)]
pub(super) struct RewindReport {
    /// False for a plan.
    applied: bool,
    #[serde(skip)]
    keys: String,
    /// The keys get the values of this time.
    restored: time::Shown,
    /// Later changes are kept.
    until: time::Shown,
    /// Keys that were deleted, or that the range lacked.
    put_back: RewoundKeys,
    /// Keys that were overwritten.
    changed: RewoundKeys,
    /// Keys that were created.
    deleted: RewoundKeys,
    /// The number of keys that had the wanted value already, for example from an interrupted run.
    already_rewound: u64,
    /// The number of conflicts. Each has its own line.
    conflicts: u64,
    /// Whether all keys are written in one transaction.
    atomic: bool,
    /// Why all keys of the range were compared; null if the log was sufficient.
    comparison_reason: Option<String>,
    split_transactions: Vec<Split>,
    /// Why there may be more such transactions; null if the list is complete.
    split_transactions_doubt: Option<String>,
    /// Whether the keys were written and read back, without a conflict.
    verified: bool,
    /// The command that applies this plan.
    apply_command: Option<String>,
    /// The command that plans to revert what was written; null if the log cannot.
    revert_command: Option<String>,
    /// That command also undoes what clients wrote in the range from this time until the end of the rewind; null if it was atomic.
    reverts_clients_since: Option<time::Shown>,
    #[serde(skip)]
    is_copy: bool,
    #[serde(skip)]
    lacks_revert: bool,
}

/// Plans a rewind, and writes it if that is allowed.
pub(super) async fn run(
    cluster: &Cluster,
    request: Request,
    flags: Flags,
    stop: StopSignal,
) -> Outcome {
    let spinner = progress::spinner("planning");
    let prepared = tokio::select! {
        prepared = pitr_rewind::prepare(cluster, request) => prepared,
        () = stop.clone() => Err(interrupted(false, 0)),
    };
    spinner.finish_and_clear();
    let prepared = prepared?;

    let lines = RefCell::new(Lines::new(flags.is_json));
    let print = |line: RewindLine| lines.borrow_mut().print(&line);
    // These documents always have a JSON form, and a failed write is reported when the program ends.
    let report_conflict = |conflict: Conflict| drop(print(RewindLine::Conflict(conflict.into())));
    let writer = Writer::new(cluster, &prepared.plan.differences, &report_conflict).await?;
    let is_atomic = writer.is_atomic();
    let resume = flags.command_to_apply(&prepared);

    if flags.is_dry_run || (prepared.needs_confirmation && !flags.is_confirmed) {
        let outcome = tokio::select! {
            outcome = writer.preview() => outcome?,
            () = stop => return Err(interrupted(false, 0)),
        };
        let mut report = RewindReport::new(&prepared, &outcome, is_atomic);
        report.apply_command = (outcome.total() > 0).then(|| command_line(&resume));
        print(RewindLine::Rewind(Box::new(report)))?;
        return Ok(Exit::Ok);
    }

    if !is_atomic {
        let keys = counted(prepared.plan.differences.count(), "key");
        let resume = command_line(&resume);
        output::say(&format!(
            "writing {keys}. After an interruption, resume with:\n  {resume}"
        ));
    }
    let spinner = progress::spinner("writing");
    let (outcome, written) = writer.write(flags.rate_limit, stop).await;
    spinner.finish_and_clear();
    written.map_err(|failure| unfinished(failure, outcome.total(), &resume))?;

    let mut report = RewindReport::new(&prepared, &outcome, is_atomic);
    report.applied = true;
    report.verified = outcome.conflicts == 0;
    if let Some([first, last]) = outcome.commits.filter(|_| prepared.is_revertible) {
        // Nothing tells when an interrupted run began.
        let is_resumed = !is_atomic && outcome.rewound_before > 0;
        let since = if is_resumed {
            prepared.period.end
        } else {
            first.prev()
        };
        report.revert_command = Some(command_line(&flags.command([since, last], "")));
        report.reverts_clients_since = (!is_atomic).then(|| time::show(since));
    }
    print(RewindLine::Rewind(Box::new(report)))?;
    if outcome.conflicts == 0 {
        return Ok(Exit::Ok);
    }
    let keys = counted(outcome.conflicts, "key");
    let what = format!("{keys} could not be rewound, because of later writes");
    Err(Failure::new(Code::UndoneInPart, what)
        .effect("these keys keep their present values; all others were rewound and verified")
        .action("correct the listed keys with your own client, from their three values"))
}

fn unfinished(failure: Failure, written: u64, resume: &Advice) -> Failure {
    let code = match failure.code {
        Code::TargetDiffers => Code::TargetDiffers,
        _ => Code::RestoredInPart,
    };
    Failure { code, ..failure }
        .effect(format!(
            "not all keys are restored; this run has written at least {}",
            counted(written, "key")
        ))
        .action(advice!["resume it with ", resume])
}

impl Flags {
    fn command(&self, times: [Ts; 2], more: &str) -> Advice {
        let [at, until] = times.map(time::argument);
        let repeated = &self.repeated;
        command![
            "restore point",
            Cluster,
            Archive,
            "{repeated} --at {at} --until {until}{more}"
        ]
        .into()
    }

    fn command_to_apply(&self, prepared: &Prepared) -> Advice {
        let period = &prepared.period;
        if !prepared.is_copy {
            return self.command([period.start, period.end], " --yes");
        }
        let at = time::argument(period.start);
        let repeated = &self.repeated;
        command![
            "restore point",
            Cluster,
            Archive,
            "{repeated} --at {at} --yes"
        ]
        .into()
    }
}

fn command_line(command: &Advice) -> String {
    output::advice(command).trim_matches('`').to_owned()
}

impl RewindReport {
    fn new(prepared: &Prepared, outcome: &pitr_rewind::Outcome, is_atomic: bool) -> Self {
        let Prepared { period, plan, .. } = prepared;
        let keys_of = |kind: Kind| {
            let examples = outcome.examples.get(&kind).into_iter().flatten();
            RewoundKeys {
                count: outcome.counts.get(&kind).copied().unwrap_or_default(),
                examples: examples.cloned().map(KeyDifference::from).collect(),
            }
        };
        let split = &plan.split_transactions;
        RewindReport {
            applied: false,
            keys: ranges::show_all_as_text(&period.target_keys()),
            restored: time::show(period.start),
            until: time::show(period.end),
            put_back: keys_of(Kind::PutBack),
            changed: keys_of(Kind::Change),
            deleted: keys_of(Kind::Delete),
            already_rewound: outcome.rewound_before,
            conflicts: outcome.conflicts,
            atomic: is_atomic,
            comparison_reason: plan.comparison_reason.as_deref().map(output::stored),
            split_transactions: split.found.iter().map(Split::from).collect(),
            split_transactions_doubt: split.doubt.as_deref().map(output::stored),
            verified: false,
            apply_command: None,
            revert_command: None,
            reverts_clients_since: None,
            is_copy: prepared.is_copy,
            lacks_revert: !prepared.is_revertible && !prepared.is_copy,
        }
    }

    fn write_split_transactions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let all = &self.split_transactions;
        if !all.is_empty() {
            let count = counted(all.len(), "transaction");
            write!(
                f,
                "\n\n{count} also changed keys outside the range, and those changes stay:"
            )?;
        }
        for split in all.iter().take(SHOWN_TRANSACTIONS) {
            let key = key::printed(&split.outside_key.0);
            write!(f, "\n  committed at {}, with {key}", split.committed)?;
        }
        if all.len() > SHOWN_TRANSACTIONS {
            write!(f, "\n  `--json` lists all of them")?;
        }
        match &self.split_transactions_doubt {
            Some(doubt) => write!(
                f,
                "\n\nTransactions may also have changed keys outside the range: {doubt}"
            ),
            None => Ok(()),
        }
    }
}

impl From<Difference> for KeyDifference {
    fn from(difference: Difference) -> Self {
        KeyDifference {
            key: HexBytes(difference.key),
            wanted: difference.wanted.map(HexBytes),
            undone: difference.undone.map(HexBytes),
        }
    }
}

impl From<Conflict> for KeyConflict {
    fn from(conflict: Conflict) -> Self {
        KeyConflict {
            difference: conflict.difference.into(),
            present: conflict.present.map(HexBytes),
        }
    }
}

impl From<&SplitTransaction> for Split {
    fn from(transaction: &SplitTransaction) -> Self {
        Split {
            started: time::show(transaction.started),
            committed: time::show(transaction.committed),
            outside_key: HexBytes(transaction.outside_key.clone()),
        }
    }
}

fn shown(value: Option<&HexBytes>) -> String {
    value.map_or("(none)".to_owned(), |value| readable(&value.0))
}

impl fmt::Display for RewindLine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            RewindLine::Conflict(conflict) => write!(
                f,
                "conflict: {}\n  wanted:  {}\n  undone:  {}\n  present: {}",
                key::printed(&conflict.difference.key.0),
                shown(conflict.difference.wanted.as_ref()),
                shown(conflict.difference.undone.as_ref()),
                shown(conflict.present.as_ref())
            ),
            RewindLine::Rewind(report) => report.fmt(f),
        }
    }
}

impl fmt::Display for RewindReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "keys:      {}\nas of:     {}", self.keys, self.restored)?;
        if !self.is_copy {
            write!(f, "\nuntil:     {}", self.until)?;
        }
        let kinds = [
            ("put back: ", &self.put_back),
            ("change:   ", &self.changed),
            ("delete:   ", &self.deleted),
        ];
        for (title, keys) in kinds {
            write!(f, "\n{title} {}", counted(keys.count, "key"))?;
            for example in keys.examples.iter().filter(|_| !self.applied) {
                let key = key::printed(&example.key.0);
                let undone = shown(example.undone.as_ref());
                write!(
                    f,
                    "\n  {key}  {undone} → {}",
                    shown(example.wanted.as_ref())
                )?;
            }
        }
        if self.already_rewound > 0 {
            write!(
                f,
                "\nunchanged: {}, already as wanted",
                counted(self.already_rewound, "key")
            )?;
        }
        if self.conflicts > 0 {
            write!(
                f,
                "\nconflicts: {}, kept as clients wrote them",
                counted(self.conflicts, "key")
            )?;
        }
        let atomic = if self.atomic {
            "yes"
        } else {
            "no, it is too large for one transaction; clients see it in parts"
        };
        write!(f, "\natomic:    {atomic}")?;
        if let Some(reason) = &self.comparison_reason {
            write!(f, "\ncompared:  all keys, because {reason}")?;
        }
        if self.lacks_revert {
            write!(
                f,
                "\nrevert:    impossible, because the log is not exact at present"
            )?;
        }
        if self.applied {
            let verified = if self.verified {
                "yes"
            } else {
                "all but the conflicts"
            };
            write!(f, "\nverified:  {verified}")?;
        }
        self.write_split_transactions(f)?;

        match (&self.apply_command, &self.revert_command) {
            (Some(apply), _) => {
                write!(f, "\n\nNothing was written. To apply this plan:\n  {apply}")
            }
            (_, Some(revert)) => match &self.reverts_clients_since {
                None => write!(f, "\n\nTo revert it:\n  {revert}"),
                Some(since) => write!(
                    f,
                    "\n\nTo revert it, and also what clients wrote in the range from {} until now:\n  {revert}",
                    since.to_second()
                ),
            },
            (None, None) if self.applied => Ok(()),
            (None, None) => write!(f, "\n\nThere is nothing to write."),
        }
    }
}
