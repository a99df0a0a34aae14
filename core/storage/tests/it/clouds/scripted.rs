//! A server that answers as a test says, for everything that is no storage: services that lend credentials, proxies,
//! and storages of which one refusal matters.

use std::sync::{Arc, Mutex};

use axum::Router;
use axum::body::Body;
use axum::extract::{Request, State};
use axum::response::Response;
use tokio::net::TcpSocket;

use super::Asked;

type Answer = dyn Fn(&Asked) -> Response + Send + Sync;

#[derive(Clone)]
pub struct Scripted {
    pub endpoint: String,
    answer: Arc<Answer>,
    seen: Arc<Mutex<Vec<Asked>>>,
}

impl Scripted {
    pub async fn start(answer: impl Fn(&Asked) -> Response + Send + Sync + 'static) -> Self {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.unwrap();
        let server = Self {
            endpoint: format!("http://{}", listener.local_addr().unwrap()),
            answer: Arc::new(answer),
            seen: Arc::default(),
        };
        let app = Router::new().fallback(handle).with_state(server.clone());
        tokio::spawn(async move { axum::serve(listener, app).await.unwrap() });
        server
    }

    /// What came since the last call.
    pub fn seen(&self) -> Vec<Asked> {
        std::mem::take(&mut self.seen.lock().unwrap())
    }
}

async fn handle(State(server): State<Scripted>, request: Request<Body>) -> Response {
    let asked = Asked::read(request).await;
    let answer = (server.answer)(&asked);
    server.seen.lock().unwrap().push(asked);
    answer
}

/// An address that refuses every connection while this lives. One that was only free a moment ago may
/// belong to another test by now.
pub fn nobody() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}
