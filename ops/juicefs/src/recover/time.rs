//! Chooses the point in time of a recovery for which none is given.

use pitr_buckets::storage::quoted;
use pitr_failure::{Code, Failure, advice};
use pitr_format::Ts;
use pitr_notation::time;
use pitr_reader::LogSource;
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;

use super::{Event, Request};
use crate::bursts::{self, Choice};
use crate::model::lookup::LastLink;
use crate::model::tree::{Node, Tree};

/// Returns the most likely accident at or below the typed paths.
pub(super) async fn search(
    request: &Request,
    source: &LogSource,
    volume: &str,
    paths: &[VolumePath],
    events: &dyn Fn(Event<'_>),
) -> Result<Choice, Failure> {
    let (pattern, options) = (request.selection.pattern(), &request.options);
    let choosing = bursts::choose_matching(source, volume, paths, pattern.as_ref(), options);
    let choice = Box::pin(choosing).await.map_err(|failure| {
        if !matches!(failure.code, Code::KeyNotInLog | Code::BadTime) {
            return failure;
        }
        let action = advice![
            "specify the point in time with `--at`, or: ",
            &failure.action
        ];
        failure.action(action)
    })?;
    events(Event::Found(volume, paths, &choice));
    for warning in &choice.warnings {
        events(Event::Warning(warning));
    }
    Ok(choice)
}

/// A burst is also searched behind a symbolic link, but only the link is copied. Fails if that would recover nothing of the burst.
/// `tree` is at `before`, and `end` is the last commit of the burst.
pub(super) async fn refuse_intact_link(
    tree: &Tree<'_>,
    [before, end]: [Ts; 2],
    node: &Node,
) -> Result<(), Failure> {
    // The log may end before the burst.
    if node.kind != Kind::Link || end <= before {
        return Ok(());
    }
    let after = tree.at(end).find(&node.path).await?;
    if after.is_none_or(|after| after.inode != node.inode) {
        return Ok(());
    }
    let resolving = Box::pin(tree.resolve(&node.path, LastLink::Follow, before));
    let (link, target) = (&node.path, resolving.await?.node.path);
    let what =
        format!("{link} is a symbolic link to {target}, and the burst did not remove the link");
    Err(Failure::new(Code::BadArguments, what)
        .effect("nothing was changed")
        .action(format!(
            "specify {} to recover the target, or add `--at {}` to copy only the link",
            quoted(&target.to_string()),
            time::argument(before)
        )))
}
