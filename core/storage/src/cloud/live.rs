//! A client that follows its credential and certificate files, and tries other credentials when its own are refused.
//!
//! A new client replaces the current one only after the service has accepted one of its calls. So a file that is half written, missing or
//! ahead of the service costs one request, and no call fails because of it.

use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::Instant;

use super::CloudAccess;

const READ_INTERVAL: Duration = Duration::from_secs(1);
/// New keys take some seconds to become valid in IAM.
const TRIAL_INTERVAL: Duration = Duration::from_secs(15);
/// After this, a refusal opens new clients even if no file has changed, because a temporary session may have been revoked.
const MAX_AGE: Duration = Duration::from_secs(60);

/// What the result of a call shows about the credentials.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Accepted,
    Refused,
    Unknown,
}

/// Opens a client with one source of credentials, as that is now.
type Open<T> = Box<dyn Fn() -> Option<T> + Send + Sync>;
type Contents = Vec<Option<Vec<u8>>>;

pub(super) struct Live<T> {
    files: Vec<PathBuf>,
    /// In the order of preference.
    sources: Vec<Open<T>>,
    state: Mutex<State<T>>,
}

struct State<T> {
    current: Arc<T>,
    source: usize,
    /// Of the files, when they were last read.
    contents: Contents,
    read_at: Instant,
    /// The clients that were opened with `contents`, by source.
    opened: Vec<(usize, Option<Arc<T>>)>,
    opened_since: Instant,
    /// Set while `current` is older than `contents`.
    next_trial: Option<Instant>,
}

impl<T> Live<T> {
    /// Opens the first client. `files` are all that `open` may read.
    pub(super) fn open<E>(
        access: &CloudAccess,
        files: Vec<PathBuf>,
        open: impl Fn(&CloudAccess) -> Result<T, E> + Send + Sync + 'static,
    ) -> Result<Self, E> {
        let contents = read(&files);
        // A process that has its own identity must not fall back to that of the machine while a file is missing.
        let own = access.without_machine();
        let (first, access) = match open(&own) {
            Ok(first) => (first, own),
            Err(_) => (open(access)?, access.clone()),
        };
        let current = Arc::new(first);
        let now = Instant::now();
        Ok(Self {
            files,
            sources: vec![Box::new(move || open(&access).ok())],
            state: Mutex::new(State {
                opened: vec![(0, Some(current.clone()))],
                current,
                source: 0,
                contents,
                read_at: now,
                opened_since: now,
                next_trial: None,
            }),
        })
    }

    /// Adds a source that is tried when the earlier ones are refused.
    pub(super) fn add_source(&mut self, open: impl Fn() -> Option<T> + Send + Sync + 'static) {
        self.sources.push(Box::new(open));
    }

    pub(super) fn current(&self) -> Arc<T> {
        self.state().current.clone()
    }

    /// Makes a call, and repeats it with other clients while it is refused.
    pub(super) async fn call<R, F: Future<Output = R>>(
        &self,
        call: impl Fn(Arc<T>) -> F,
        verdict: fn(&R) -> Verdict,
    ) -> R {
        if let Some((source, client)) = self.due_trial() {
            let result = call(client.clone()).await;
            if verdict(&result) == Verdict::Accepted {
                self.adopt(source, client);
                return result;
            }
        }

        let current = self.current();
        let first = call(current.clone()).await;
        if verdict(&first) != Verdict::Refused {
            return first;
        }
        for source in 0..self.sources.len() {
            let Some(client) = self
                .after_refusal(source)
                .filter(|client| !Arc::ptr_eq(client, &current))
            else {
                continue;
            };
            let result = call(client.clone()).await;
            match verdict(&result) {
                Verdict::Refused => continue,
                Verdict::Accepted => self.adopt(source, client),
                Verdict::Unknown => {}
            }
            return result;
        }
        first
    }

    /// A client for files that have changed, if it is time to try one.
    fn due_trial(&self) -> Option<(usize, Arc<T>)> {
        let mut state = self.state();
        if state.read_at.elapsed() >= READ_INTERVAL {
            self.read_files(&mut state);
        }
        let now = Instant::now();
        state.next_trial.filter(|at| *at <= now)?;
        state.next_trial = Some(now + TRIAL_INTERVAL);
        let source = state.source;
        Some((source, self.client_of(source, &mut state)?))
    }

    fn after_refusal(&self, source: usize) -> Option<Arc<T>> {
        let mut state = self.state();
        self.read_files(&mut state);
        if state.opened_since.elapsed() >= MAX_AGE {
            state.forget_clients();
        }
        self.client_of(source, &mut state)
    }

    fn read_files(&self, state: &mut State<T>) {
        let contents = read(&self.files);
        state.read_at = Instant::now();
        if contents != state.contents {
            state.contents = contents;
            state.next_trial = Some(state.read_at);
            state.forget_clients();
        }
    }

    fn client_of(&self, source: usize, state: &mut State<T>) -> Option<Arc<T>> {
        if let Some((_, client)) = state.opened.iter().find(|(known, _)| *known == source) {
            return client.clone();
        }
        let client = self.sources[source]().map(Arc::new);
        state.opened.push((source, client.clone()));
        client
    }

    fn adopt(&self, source: usize, client: Arc<T>) {
        let mut state = self.state();
        // The files may have changed again during the call.
        let mut opened = state
            .opened
            .iter()
            .filter_map(|(_, client)| client.as_ref());
        if opened.any(|newest| Arc::ptr_eq(newest, &client)) {
            state.next_trial = None;
        }
        state.source = source;
        state.current = client;
    }

    fn state(&self) -> MutexGuard<'_, State<T>> {
        self.state.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

impl<T> State<T> {
    fn forget_clients(&mut self) {
        self.opened.clear();
        self.opened_since = Instant::now();
    }
}

/// A pipe never changes, and reading it could block.
fn read(files: &[PathBuf]) -> Contents {
    let read = |file: &PathBuf| {
        file.is_file()
            .then(|| pitr_env::secret_file::read(file).ok())?
    };
    files.iter().map(read).collect()
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;

    /// Returns the key that a service with these valid keys has accepted.
    async fn accepted(live: &Live<String>, valid: &[&str]) -> Option<String> {
        let call = async |key: Arc<String>| valid.contains(&key.as_str()).then(|| key.to_string());
        let verdict =
            |key: &Option<String>| key.as_ref().map_or(Verdict::Refused, |_| Verdict::Accepted);
        live.call(call, verdict).await
    }

    fn following(file: PathBuf) -> Live<String> {
        fs::write(&file, "old").unwrap();
        Live::open(&CloudAccess::default(), vec![file.clone()], move |_| {
            fs::read_to_string(&file)
        })
        .unwrap()
    }

    #[tokio::test(start_paused = true)]
    async fn a_changed_file_is_adopted_once_the_service_accepts_it() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        let live = following(file.clone());

        fs::remove_file(&file).unwrap();
        tokio::time::advance(READ_INTERVAL).await;
        assert_eq!(accepted(&live, &["old"]).await.unwrap(), "old");
        for text in ["ne", "new"] {
            fs::write(&file, text).unwrap();
            tokio::time::advance(READ_INTERVAL).await;
            assert_eq!(accepted(&live, &["old"]).await.unwrap(), "old");
        }
        tokio::time::advance(TRIAL_INTERVAL).await;
        assert_eq!(accepted(&live, &["old", "new"]).await.unwrap(), "new");
        assert_eq!(*live.current(), "new");
    }

    #[tokio::test(start_paused = true)]
    async fn a_refusal_reads_the_files_at_once_and_then_tries_the_other_sources() {
        let dir = tempfile::tempdir().unwrap();
        let file = dir.path().join("key");
        let mut live = following(file.clone());
        live.add_source(|| Some("other".to_owned()));

        fs::write(&file, "new").unwrap();
        assert_eq!(accepted(&live, &["new", "other"]).await.unwrap(), "new");
        assert_eq!(accepted(&live, &[]).await, None);
        assert_eq!(*live.current(), "new");
        assert_eq!(accepted(&live, &["other"]).await.unwrap(), "other");
        assert_eq!(accepted(&live, &["new"]).await.unwrap(), "new");
    }
}
