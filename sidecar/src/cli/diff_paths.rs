//! The paths of `diff`: what `--path` selects in each volume, and how paths are printed.

use pitr_failure::{Code, Failure};
use pitr_juicefs::diff::{Differences, FileDifference, trees};
use pitr_juicefs::model::lookup::LastLink;
use pitr_juicefs::model::spelling::Speller;
use pitr_volume::path::VolumePath;

use super::volume_args::say_notes;

/// The paths of one volume.
pub(super) struct VolumePaths<'a> {
    pub volume: String,
    /// What `--path` stands for; the root without it.
    selected: Vec<VolumePath>,
    /// One for the log, or one for each state.
    spellers: Vec<Speller<'a>>,
}

impl<'a> VolumePaths<'a> {
    pub async fn open(
        log: &'a Differences,
        volume: &str,
        typed: Option<&VolumePath>,
    ) -> Result<Self, Failure> {
        let [from, to] = log.moments();
        let [before, after] = trees(log.comparison(), volume);
        let periods = if log.comparison().has_log() {
            vec![(before, to)]
        } else {
            vec![(before, from), (after, to)]
        };
        let typed = typed.cloned().unwrap_or_default();
        let (mut selected, mut notes) = (Vec::new(), Vec::new());
        let mut spellers = Vec::new();
        for (tree, until) in periods {
            // Both a link and its target may have changed.
            for last in [LastLink::Keep, LastLink::Follow] {
                match tree.stored_paths(&typed, last, until).await {
                    Ok((paths, more)) => {
                        selected.extend(paths);
                        notes.extend(more);
                    }
                    // Another volume may have the path.
                    Err(failure) if failure.code == Code::KeyNotInLog => notes.push(failure.what),
                    Err(failure) => return Err(failure),
                }
            }
            spellers.push(tree.speller(until));
        }
        notes.sort();
        notes.dedup();
        say_notes(&notes);
        Ok(VolumePaths {
            volume: volume.to_owned(),
            selected,
            spellers,
        })
    }

    /// Returns the printed path of a file, and the one to which it was moved; `None` if it is not selected.
    pub async fn texts(
        &mut self,
        file: &FileDifference,
    ) -> Result<Option<(String, Option<String>)>, Failure> {
        if !self.selected.iter().any(|folder| is_below(file, folder)) {
            return Ok(None);
        }
        let moved_to = match &file.moved_to {
            Some(path) => Some(self.text(path).await?),
            None => None,
        };
        Ok(Some((self.text(&file.path).await?, moved_to)))
    }

    /// Returns the text with the most escapes, because a name may look like one in the other state.
    async fn text(&mut self, path: &VolumePath) -> Result<String, Failure> {
        let mut longest = String::new();
        for speller in &mut self.spellers {
            longest = std::cmp::max_by_key(longest, speller.text(path).await?, String::len);
        }
        Ok(longest)
    }
}

fn is_below(file: &FileDifference, folder: &VolumePath) -> bool {
    let is_inside = |path: &VolumePath| path.names().starts_with(&folder.names());
    // What is in a moved folder has no line of its own.
    let is_moved_along =
        |path: &VolumePath| file.moved_to.is_some() && folder.names().starts_with(&path.names());
    file.moved_to
        .iter()
        .chain([&file.path])
        .any(|path| is_inside(path) || is_moved_along(path))
}
