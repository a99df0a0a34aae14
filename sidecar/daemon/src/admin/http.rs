//! The admin HTTP server: `/` for people, `/status.json`, `/metrics`, `/healthz` (no task
//! has a fault; not a reason to restart the process), `/readyz` (it can do its work), `/config`,
//! `/loglevel` (GET shows, PUT sets), `/log` (its last lines).

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use axum::extract::State;
use axum::http::{StatusCode, Uri, header};
use axum::response::{Html, IntoResponse, Response};
use axum::routing::get;
use axum::{Json, Router};
use futures::stream::{StreamExt, iter};
use pitr_capture::BackgroundTask;
use pitr_cluster::tls::Security;
use pitr_notation::time;
use pitr_tasks::status::sidecar_status::{CertificateStatus, SidecarStatus};
use pitr_tikv::cluster::pages;
use tokio::sync::Mutex;
use tokio::time::{Instant, sleep};

use super::history::History;
use super::page::{self, Overview};
use super::{Board, Metrics, log_level, recent_log};
use crate::advice::KnownArguments;
use crate::config::Config;
use crate::config::effective::{self, Setting};
use crate::json;
use crate::server::Server;

/// What the pages are made of.
#[derive(Clone)]
struct Pages {
    board: Arc<Board>,
    metrics: Arc<Metrics>,
    settings: Arc<Vec<Setting>>,
    arguments: Arc<KnownArguments>,
    security: Security,
    history: Arc<History>,
    /// Fills the history for as long as the pages are served.
    _sampling: Arc<BackgroundTask>,
    /// Pages of the other sidecars, and when they were asked.
    others: Arc<Mutex<Option<(Instant, Sidecars)>>>,
}

/// What sidecars say, by store.
type Sidecars = BTreeMap<u64, SidecarStatus>;

/// How often the lag is noted.
const SAMPLE: Duration = Duration::from_secs(30);
/// What other sidecars said is shown again for so long.
const ASK_AGAIN: Duration = Duration::from_secs(8);
/// Sidecars that are asked at a time, and how long all of them may take.
const AT_A_TIME: usize = 64;
const PATIENCE: Duration = Duration::from_secs(2);

impl Pages {
    /// Asks every sidecar of the cluster for its page, unless that was done just now. Who does not answer in time is missing.
    async fn sidecars(&self, own: &SidecarStatus) -> Sidecars {
        let mut known = self.others.lock().await;
        let fresh = known.as_ref().filter(|(at, _)| at.elapsed() < ASK_AGAIN);
        let mut all = match fresh {
            Some((_, all)) => all.clone(),
            None => {
                let others = own.stores.iter().filter_map(|store| {
                    let address = store.sidecar.as_ref()?.address.clone();
                    (Some(store.store_id) != own.store_id).then_some((store.store_id, address))
                });
                let ask = |(store, address): (u64, String)| async move {
                    let page = pages::status(&self.security, &address).await;
                    Some((store, page.ok()?))
                };
                let asked: Vec<_> = others.map(ask).collect();
                let answers = iter(asked)
                    .buffer_unordered(AT_A_TIME)
                    .take_until(sleep(PATIENCE));
                let all: Sidecars = answers
                    .filter_map(|answer| async { answer })
                    .collect()
                    .await;
                *known = Some((Instant::now(), all.clone()));
                all
            }
        };
        if let Some(store) = own.store_id {
            all.insert(store, own.clone());
        }
        all
    }

    fn status(&self) -> SidecarStatus {
        SidecarStatus {
            certificate: self.security.standing().map(CertificateStatus::from),
            ..self.board.snapshot()
        }
    }
}

/// Listens on `addr` (port 0 = any) and serves until dropped.
pub async fn start(
    addr: SocketAddr,
    board: Arc<Board>,
    metrics: Arc<Metrics>,
    config: &Config,
    security: Security,
) -> std::io::Result<Server> {
    let history = Arc::<History>::default();
    let sampling = BackgroundTask::spawn(note_lags(board.clone(), history.clone()));

    let app = Router::new()
        .route("/", get(human_page))
        .route("/metrics", get(metrics_page))
        .route("/status.json", get(status_page))
        .route("/healthz", get(health_page))
        .route("/readyz", get(ready_page))
        .route("/config", get(config_page))
        .route("/loglevel", get(level_page).put(set_level))
        .route("/log", get(async || recent_log::text()))
        .with_state(Pages {
            board,
            metrics,
            settings: Arc::new(effective::of_config(config)),
            arguments: Arc::new(KnownArguments::of_config(config)),
            security: security.clone(),
            history,
            _sampling: Arc::new(sampling),
            others: Arc::default(),
        });
    Server::start("the admin HTTP server", addr, app, &security).await
}

async fn metrics_page(State(pages): State<Pages>) -> impl IntoResponse {
    pages
        .metrics
        .show_tasks(&pages.board.snapshot(), pages.board.lag_limit());
    match pages.metrics.text() {
        Ok(text) => (
            StatusCode::OK,
            [(header::CONTENT_TYPE, prometheus::TEXT_FORMAT)],
            text,
        ),
        Err(error) => (
            StatusCode::INTERNAL_SERVER_ERROR,
            [(header::CONTENT_TYPE, "text/plain")],
            error.to_string(),
        ),
    }
}

async fn status_page(State(pages): State<Pages>) -> Response {
    match json::line(&pages.status()) {
        Ok(text) => ([(header::CONTENT_TYPE, "application/json")], text).into_response(),
        Err(error) => (StatusCode::INTERNAL_SERVER_ERROR, error.to_string()).into_response(),
    }
}

async fn note_lags(board: Arc<Board>, history: Arc<History>) {
    loop {
        history.sample(&board.snapshot(), time::local_now().physical_ms());
        sleep(SAMPLE).await;
    }
}

async fn human_page(State(pages): State<Pages>, uri: Uri) -> Html<String> {
    let picked = url::form_urlencoded::parse(uri.query().unwrap_or_default().as_bytes())
        .find(|(name, _)| name == "at");
    pages.board.refresh().await;
    let status = pages.status();
    let sidecars = pages.sidecars(&status).await;
    Html(page::render(&Overview {
        status: &status,
        sidecars: &sidecars,
        history: &pages.history,
        now_ms: time::local_now().physical_ms(),
        lag_limit: pages.board.lag_limit(),
        picked: picked.as_ref().map(|(_, text)| &text[..]),
        arguments: &pages.arguments,
    }))
}

/// The header `Age` has the seconds since the oldest reading of an archive or of the cluster. `?verbose` adds the restorable times.
async fn health_page(State(pages): State<Pages>, asked: Uri) -> impl IntoResponse {
    /// The text states an age above this, in a small cluster.
    const OUTDATED: Duration = Duration::from_secs(60);

    pages.board.refresh().await;
    let page = pages.board.snapshot();
    let archive_age = page.archive_age().unwrap_or_default();
    let cluster_age = page.cluster_age().unwrap_or_default();
    let age = archive_age.max(cluster_age);
    let max_age = OUTDATED * pages.board.interval_factor();
    let (status, mut text) = match pages.board.health() {
        Ok(Some(reason)) => (StatusCode::OK, format!("ok, but {reason}\n")),
        Ok(None) if age > max_age => (StatusCode::OK, "ok, but outdated\n".to_owned()),
        health => yes_or_no(health.map(drop)),
    };

    let has_flag = |query: &str| query.split('&').any(|word| word.starts_with("verbose"));
    let is_verbose = asked.query().is_some_and(has_flag);
    if is_verbose {
        text.push_str(&page.windows());
    }

    let age_line =
        |what: &str, age: Duration| format!("the {what} was last read {} s ago\n", age.as_secs());
    if archive_age > max_age || (is_verbose && page.archive_age().is_some()) {
        text.push_str(&age_line("archive", archive_age));
    }
    if cluster_age > max_age {
        text.push_str(&age_line("cluster", cluster_age));
    }
    (status, [(header::AGE, age.as_secs().to_string())], text)
}

async fn ready_page(State(pages): State<Pages>) -> (StatusCode, String) {
    yes_or_no(pages.board.snapshot().readiness())
}

fn yes_or_no(answer: Result<(), String>) -> (StatusCode, String) {
    match answer {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(reason) => (StatusCode::SERVICE_UNAVAILABLE, format!("{reason}\n")),
    }
}

async fn config_page(State(pages): State<Pages>) -> Json<Vec<Setting>> {
    Json(pages.settings.to_vec())
}

async fn level_page() -> (StatusCode, String) {
    match log_level::current() {
        Some(level) => (StatusCode::OK, format!("{level}\n")),
        None => (StatusCode::NOT_FOUND, "unknown\n".to_owned()),
    }
}

async fn set_level(level: String) -> (StatusCode, String) {
    match log_level::set(&level) {
        Ok(()) => (StatusCode::OK, "ok\n".to_owned()),
        Err(reason) => (StatusCode::BAD_REQUEST, format!("{reason}\n")),
    }
}

#[cfg(test)]
mod tests {
    use pitr_tikv::cluster::task_state::TaskState;
    use tokio::io::{AsyncReadExt, AsyncWriteExt};
    use tokio::net::TcpStream;

    use super::*;

    async fn fetch(addr: SocketAddr, path: &str) -> String {
        let mut stream = TcpStream::connect(addr).await.unwrap();
        let request = format!("GET {path} HTTP/1.1\r\nhost: x\r\nconnection: close\r\n\r\n");
        stream.write_all(request.as_bytes()).await.unwrap();
        let mut answer = String::new();
        stream.read_to_string(&mut answer).await.unwrap();
        answer
    }

    #[tokio::test]
    async fn the_pages_show_metrics_state_and_health() {
        let board = Arc::new(Board::new(std::time::Duration::from_secs(600)));
        let metrics = Arc::new(Metrics::new(Security::default()).unwrap());
        let addr = SocketAddr::from(([127, 0, 0, 1], 0));
        let config = Config::parse("pd-endpoints = [\"http://u:pw@a:1\"]\nstore-id = 1\n").unwrap();
        let server = start(
            addr,
            board.clone(),
            metrics.clone(),
            &config,
            Security::default(),
        )
        .await
        .unwrap();
        let health = fetch(server.addr(), "/healthz").await;
        assert!(health.starts_with("HTTP/1.1 503"), "{health}");
        assert!(health.contains("waiting for PD"));

        board.update(|page| page.waiting_for.clear());
        let idle = fetch(server.addr(), "/healthz").await;
        assert!(
            idle.starts_with("HTTP/1.1 200") && idle.contains("no task"),
            "{idle}"
        );
        let text = fetch(server.addr(), "/metrics").await;
        assert!(text.contains("tikv_pitr_tasks 0"), "{text}");
        board.set_state("t", 7, TaskState::Running);
        let running = pitr_observer::metrics::TaskStatus::Running;
        metrics.observer.set_task_status("t", running);
        assert!(
            fetch(server.addr(), "/healthz")
                .await
                .starts_with("HTTP/1.1 200")
        );
        assert!(
            fetch(server.addr(), "/status.json")
                .await
                .contains("\"running\"")
        );
        let text = fetch(server.addr(), "/metrics").await;
        assert!(
            text.contains("tikv_log_backup_task_status{task=\"t\"} 0"),
            "{text}"
        );
        assert!(text.contains("tikv_log_backup_enabled 1"), "{text}");
        assert!(fetch(server.addr(), "/").await.contains("<h2>Task t "));
        assert!(text.contains("tikv_pitr_tasks 1"), "{text}");
        assert!(!fetch(server.addr(), "/").await.contains("href=\"/"));
        assert!(
            fetch(server.addr(), "/healthz")
                .await
                .contains("\r\nage: 0\r\n")
        );

        let now = time::local_now();
        board.task("t", |task| {
            task.archive_read_at = Some(time::show(now));
            task.cluster_read_at = Some(time::show(now.earlier(3_600_000)));
        });
        let health = fetch(server.addr(), "/healthz").await;
        let (_, rest) = health.split_once("\r\nage: ").unwrap();
        let age: u64 = rest.lines().next().unwrap().parse().unwrap();
        assert!(age >= 3600, "{health}");
        assert!(health.contains("the cluster was last read"), "{health}");
        assert!(fetch(server.addr(), "/").await.contains("Cluster as of"));

        assert!(fetch(server.addr(), "/readyz").await.contains("200 OK"));
        let config = fetch(server.addr(), "/config").await;
        assert!(
            config.contains("lag-limit") && !config.contains("pw"),
            "{config}"
        );
    }
}
