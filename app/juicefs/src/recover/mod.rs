//! Copies a folder of a JuiceFS volume, as it was at a point in time, into a directory.
//!
//! Names, attributes and links come from the archive. The contents come from the user's `juicefs` program, which reads a [`View`] of that
//! time, so every storage, compression and encryption of JuiceFS works.
//!
//! | module | contents |
//! |---|---|
//! | `time` | finds the volume and the point in time |
//! | `work_dir` | what a recovery keeps in its destination until it has ended |
//! | `client` | runs `juicefs webdav` |
//! | `copy` | walks the tree |
//! | `destination` | writes one file or folder |

mod certificates;
mod client;
mod copy;
mod destination;
mod location;
mod time;
mod work_dir;

use std::collections::{BTreeSet, HashMap};
use std::ffi::OsString;
use std::net::{Ipv4Addr, TcpListener};
use std::path::PathBuf;

use pitr_failure::{Code, Exit, Failure, advice, command};
use pitr_format::Ts;
use pitr_foundation::juicefs::range_of;
use pitr_foundation::time::Point;
use pitr_operations::past::Options;
use pitr_operations::past::view::View;
use pitr_timeline::{KeySelection, LogSource, Warning, When};
use pitr_volume::keys::Kind;
use pitr_volume::path::VolumePath;
use pitr_volume::ranges::setting_key;

use self::certificates::Certificates;
use self::client::Client;
use self::copy::Copier;
use self::location::Location;
use self::work_dir::{Identity, WorkDir};
use crate::contents::check::{BucketOptions, Contents, State};
use crate::contents::hide::hide_unused;
use crate::contents::undelete::undelete;
use crate::deleted_folder::DeletedFolder;
use crate::diff::Differences;
use crate::model::tree::{Node, Tree};

/// What is recovered, and how.
pub struct Request {
    /// The archive up to its end, twice: for the metadata and for the view, so that each has its own memory.
    pub sources: [LogSource; 2],
    /// How it is read.
    pub options: Options,
    /// The volume; `None` if the archive has only one.
    pub volume: Option<String>,
    /// The folder or file.
    pub path: VolumePath,
    /// The point in time; `None` for the one before the largest recent deletion.
    pub at: Option<Point>,
    /// The directory that becomes the folder, or that gets the file; or the file itself.
    pub destination: PathBuf,
    /// Replace files that are there and differ.
    pub overwrites: bool,
    /// How the bucket is read.
    pub bucket: BucketOptions,
    /// The program `juicefs`.
    pub juicefs: OsString,
    /// Files that are copied at a time.
    pub threads: usize,
}

/// What happens during a recovery, for the caller to show.
pub enum Event<'a> {
    /// The point in time was found: the deletion after it, and other candidates.
    Found(&'a DeletedFolder, &'a [DeletedFolder]),
    /// A recovery that was interrupted continues.
    Resuming(Ts),
    /// Something that the user has to know.
    Warning(&'a str),
    /// So many deleted objects were shown again.
    Undeleted(u64),
    /// Copying begins: names other than folders, and their bytes.
    Copying(u64, u64),
    /// So many of both are done, in whichever way.
    Progress(u64, u64),
    /// A name was not recovered.
    Problem(&'a VolumePath, &'a Problem),
}

/// Why a name was not recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Problem {
    /// Its contents are not in the bucket.
    Contents(State),
    /// The destination has something else under this name.
    Exists,
    /// Reading or writing failed.
    Failed(String),
}

/// What became of the names.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Tally {
    /// Files, links and devices that were written.
    pub copied: u64,
    /// Their bytes.
    pub bytes: u64,
    /// Those that were there already.
    pub unchanged: u64,
    /// Folders.
    pub folders: u64,
    /// Names whose owner or extended attributes the destination did not accept.
    pub without_attributes: u64,
    /// See [`Problem::Contents`].
    pub lost: u64,
    /// See [`Problem::Exists`].
    pub conflicts: u64,
    /// See [`Problem::Failed`].
    pub failed: u64,
}

/// A recovery that has looked at every name.
pub struct Recovered {
    /// The volume.
    pub volume: String,
    /// The point in time.
    pub at: Ts,
    /// Where the folder or file is now.
    pub path: PathBuf,
    /// What became of the names.
    pub tally: Tally,
}

impl Recovered {
    /// Fails unless the destination has every name.
    pub fn judge(&self) -> Result<(), Failure> {
        let Tally {
            lost,
            conflicts,
            failed,
            ..
        } = self.tally;
        let code = match (failed, lost, conflicts) {
            (0, 0, 0) => return Ok(()),
            (0, 0, _) => Code::FilesInTheWay,
            (0, ..) => Code::ContentsMissing,
            _ => Code::RecoveredInPart,
        };
        let counts = [
            (lost, "without contents"),
            (conflicts, "with another file in the way"),
            (failed, "failed"),
        ];
        let counts: Vec<_> = counts
            .iter()
            .filter(|(count, _)| *count > 0)
            .map(|(count, why)| format!("{count} {why}"))
            .collect();
        let failure = Failure::new(code, format!("not recovered: {}", counts.join(", ")));
        Err(match code {
            Code::ContentsMissing => failure.effect("the other files were recovered").action(
                "retrieve `archived` objects, or restore `lost` ones from a copy of the bucket, and run the command \
                 again. `--accept-newer-objects` copies `replaced` files, which may have wrong contents",
            ),
            _ => failure,
        })
    }
}

/// Runs a recovery. After an error or an interruption, the same request continues it.
pub async fn run(request: &Request, events: &dyn Fn(Event<'_>)) -> Result<Recovered, Failure> {
    let begun = begun_recovery(request)?;
    let (volume, log) = time::find(request, begun.as_ref(), events).await?;
    for warning in log
        .warnings()
        .iter()
        .filter(|warning| request.at.is_some() || !matches!(warning, Warning::Rounded(_)))
    {
        events(Event::Warning(&warning.to_string()));
    }
    let recovery = Recovery {
        tree: Tree::new(log.data(), &volume, log.moments()[0]),
        log: &log,
        request,
        events,
    };
    let (tally, path) = log.data().while_read(recovery.run()).await?;
    let at = log.moments()[0];
    let files = tally.copied + tally.unchanged + tally.lost + tally.conflicts + tally.failed;
    if files == 0 && request.at.is_some() {
        events(Event::Warning(
            "the folder had no files at that point in time; without `--at`, the time before their deletion is used",
        ));
    }
    Ok(Recovered {
        volume,
        at,
        path,
        tally,
    })
}

/// Returns the interrupted recovery. Whether the path is a folder depends on the point in time, which is not known yet.
fn begun_recovery(request: &Request) -> Result<Option<Identity>, Failure> {
    let dir = Location::of(request, false).dir;
    if dir == request.destination {
        return WorkDir::identity_in(&dir);
    }
    Ok(WorkDir::identity_in(&dir)
        .unwrap_or_default()
        .filter(|begun| begun.path == request.path.to_string()))
}

struct Recovery<'a> {
    request: &'a Request,
    log: &'a Differences,
    tree: Tree<'a>,
    events: &'a dyn Fn(Event<'_>),
}

impl Recovery<'_> {
    async fn run(&self) -> Result<(Tally, PathBuf), Failure> {
        let Recovery {
            request,
            log,
            tree,
            events,
        } = self;
        let [at, latest] = log.moments();
        let setting = tree.setting_for(latest).await?;
        let top = tree.require(&request.path).await?;
        let (location, scratch) = (
            Location::of(request, top.kind == Kind::Folder),
            log.data().scratch_dir(),
        );
        let certificates = Certificates::create(scratch)
            .map_err(|error| Failure::of_path(Code::BadTempDir, scratch, error))?;
        let view = self.open_view(setting).await?;
        let cannot_listen = |error| Failure::from_error(Code::CannotListen, &error);
        let listener = TcpListener::bind((Ipv4Addr::LOCALHOST, 0)).map_err(cannot_listen)?;
        listener.set_nonblocking(true).map_err(cannot_listen)?;
        let address = listener.local_addr().map_err(cannot_listen)?;
        let recovering = async {
            // Before anything is changed, so that a missing program leaves nothing behind.
            let client = Client::start(
                &request.juicefs,
                address,
                tree.volume(),
                certificates.parameters(),
                scratch,
            )
            .await?;
            let work = WorkDir::open(&location.dir, &Identity::of(request, tree.volume(), at))?;
            let (contents, unusable) = self.prepare_contents(work.reader()).await?;
            let (names, bytes) = self.measure(&top).await?;
            events(Event::Copying(names, bytes));
            let reader = work.reader().to_owned();
            let mut copier = Copier::new(request, tree, &top, work, client, *events);
            copier.copy(&unusable).await?;
            if let Some(contents) = &contents {
                self.hide(contents, &reader).await;
            }
            Ok((copier.finish().await?, location.top.clone()))
        };
        tokio::select! {
            tally = recovering => tally,
            served = view.serve(listener, None, &certificates.security) => {
                served.and(Err(Failure::new(Code::Internal, "the view of the archive has stopped")))
            }
        }
    }

    async fn open_view(&self, setting: Vec<u8>) -> Result<View, Failure> {
        let volume = self.tree.volume();
        let source = LogSource {
            keys: KeySelection::of(vec![range_of(volume)]),
            when: When::at(self.log.moments()[0]),
            ..self.request.sources[1].clone()
        };
        let mut view = View::open(source, self.request.options.clone()).await?;
        view.replace(&setting_key(volume), setting);
        Ok(view)
    }

    /// Shows hidden objects. Returns the bucket if it could be read, and the inodes whose contents cannot be copied.
    async fn prepare_contents(
        &self,
        reader: &str,
    ) -> Result<(Option<Contents<'_>>, HashMap<u64, State>), Failure> {
        let Recovery {
            request,
            log,
            tree,
            events,
        } = self;
        let checking = async {
            let contents =
                Contents::open(log, tree.volume(), &request.path, &request.bucket).await?;
            let (mut unusable, mut check) = (HashMap::new(), contents.check());
            while let Some(files) = check.next().await? {
                unusable.extend(
                    files
                        .iter()
                        .filter(|file| file.state > State::Endangered)
                        .map(|file| (file.inode, file.state)),
                );
            }
            Ok::<_, Failure>((contents, unusable))
        };
        let (contents, mut unusable) = match checking.await {
            // JuiceFS knows more kinds of storage, and needs fewer permissions.
            Err(failure) if failure.code == Code::UnknownBucket || failure.exit() == Exit::Auth => {
                let why = failure.one_line();
                events(Event::Warning(&format!(
                    "the bucket was not checked for deleted or replaced objects: {why}"
                )));
                return Ok((None, HashMap::new()));
            }
            checked => checked?,
        };
        if unusable.values().any(|state| *state == State::Hidden) {
            match undelete(&contents, Some(reader)).await {
                Ok(shown) => {
                    events(Event::Undeleted(shown.objects));
                    unusable.retain(|_, state| *state != State::Hidden);
                }
                Err(failure) if failure.exit() == Exit::Auth => {
                    events(Event::Warning(&format!(
                        "cannot undelete objects: {}",
                        failure.one_line()
                    )));
                }
                Err(failure) => return Err(failure),
            }
        }
        Ok((Some(contents), unusable))
    }

    /// Counts the names other than folders, and their bytes.
    async fn measure(&self, top: &Node) -> Result<(u64, u64), Failure> {
        let (mut walk, mut names, mut bytes) = (self.tree.walk(top.clone()), 0, 0);
        while let Some(nodes) = walk.next().await? {
            for node in nodes.iter().filter(|node| node.kind != Kind::Folder) {
                names += 1;
                bytes += copy::bytes_of(node);
            }
        }
        Ok((names, bytes))
    }

    /// Hides what this recovery has shown, except for what the volume uses at the end of the archive. Objects that stay do no harm.
    async fn hide(&self, contents: &Contents<'_>, reader: &str) {
        let latest = self.tree.at(self.log.moments()[1]);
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
            (self.events)(Event::Warning(&advice![
                "undeleted objects may remain in the bucket ({why}): ",
                command!["volumes hide", Cluster, "--volume {volume}"],
                " hides them"
            ]));
        }
    }
}
