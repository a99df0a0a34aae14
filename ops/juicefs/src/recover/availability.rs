//! Checks the contents of files in the bucket before they are copied. Deleted objects are shown for the time of the copy.

use std::collections::{BTreeSet, HashMap};
use std::sync::Arc;

use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_volume::path::VolumePath;

use crate::contents::check::{BucketOptions, Contents, State};
use crate::contents::hide::hide_unused;
use crate::contents::undelete::undelete;
use crate::diff::Differences;
use crate::model::forest::Forest;
use crate::model::tree::Tree;

/// What the bucket has of some files.
pub(crate) struct Availability<'a> {
    /// The files that cannot be copied, and why.
    pub unusable: HashMap<VolumePath, State>,
    /// `None` if the bucket could not be checked.
    contents: Option<Contents<'a>>,
    /// At the end of the log.
    latest: Tree<'a>,
}

impl<'a> Availability<'a> {
    /// Changes nothing. A bucket that only JuiceFS can read gets a warning.
    pub async fn check(
        log: &'a Differences,
        volume: &str,
        files: Arc<Forest>,
        options: &BucketOptions,
        warn: &dyn Fn(&str),
    ) -> Result<Self, Failure> {
        let mut unusable = HashMap::new();
        let checking = async {
            let contents = Contents::for_copying(log, volume, files, options).await?;
            let mut check = contents.check();
            while let Some(files) = check.next().await? {
                let missing = files
                    .into_iter()
                    .filter(|file| file.state > State::Endangered);
                unusable.extend(missing.map(|file| (file.path, file.state)));
            }
            drop(check);
            Ok::<_, Failure>(contents)
        };
        let contents = match checking.await {
            // JuiceFS knows more kinds of storage, and needs fewer permissions.
            Err(failure) if failure.code == Code::UnknownBucket || failure.exit() == Exit::Auth => {
                warn(&format!(
                    "the bucket was not checked for deleted or replaced objects: {}",
                    failure.one_line()
                ));
                None
            }
            checked => Some(checked?),
        };
        Ok(Availability {
            unusable,
            contents,
            latest: Tree::new(log.data(), volume, log.moments()[1]),
        })
    }

    /// Shows the hidden objects, and returns their number. `reader`: from [`crate::contents::records::recovery_reader`].
    pub async fn undelete(&mut self, reader: &str, warn: &dyn Fn(&str)) -> Result<u64, Failure> {
        let has_hidden = self.unusable.values().any(|state| *state == State::Hidden);
        let Some(contents) = self.contents.as_ref().filter(|_| has_hidden) else {
            return Ok(0);
        };
        match undelete(contents, Some(reader)).await {
            Ok(shown) => {
                self.unusable.retain(|_, state| *state != State::Hidden);
                Ok(shown.objects)
            }
            Err(failure) if failure.exit() == Exit::Auth => {
                warn(&format!("cannot undelete objects: {}", failure.one_line()));
                Ok(0)
            }
            Err(failure) => Err(failure),
        }
    }

    /// Hides what was shown for `reader`, except for what the volume uses at the end of the log. Objects that stay do no harm.
    pub async fn hide(&self, reader: &str, warn: &dyn Fn(&str)) {
        let Some(contents) = &self.contents else {
            return;
        };
        let latest = &self.latest;
        let used_among = async |asked: &BTreeSet<u64>| {
            Ok(latest
                .users_of(asked)
                .await?
                .into_values()
                .flatten()
                .collect())
        };
        if let Err(failure) = hide_unused(
            contents.bucket(),
            None,
            &|copy| copy == Some(reader),
            used_among,
        )
        .await
        {
            let (why, volume) = (failure.one_line(), latest.volume());
            warn(&advice![
                "undeleted objects may remain in the bucket ({why}): ",
                command!["volumes hide", Cluster, "--volume {volume}"],
                " hides them"
            ]);
        }
    }
}
