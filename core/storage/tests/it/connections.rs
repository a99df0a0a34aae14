//! Counts the connections that a server accepts.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use bytes::Bytes;
use pitr_storage::Location;
use pitr_storage::cloud::{CloudAccess, ConnectionPool};
use tokio::io::{AsyncBufReadExt, AsyncWriteExt, BufReader};
use tokio::net::TcpListener;

/// Accepts writes of empty objects.
struct Server {
    url: String,
    /// For each connection, the heads of its requests.
    connections: Arc<Mutex<Vec<Vec<String>>>>,
    pool: ConnectionPool,
}

impl Server {
    /// After `max_answers`, a connection is closed when its next request arrives, so the client cannot notice it earlier.
    async fn start(max_answers: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let address = listener.local_addr().unwrap();
        let connections = Arc::new(Mutex::new(Vec::<Vec<String>>::new()));
        let accepted = connections.clone();
        tokio::spawn(async move {
            for number in 0..usize::MAX {
                let mut stream = BufReader::new(listener.accept().await.unwrap().0);
                let accepted = accepted.clone();
                accepted.lock().unwrap().push(Vec::new());
                tokio::spawn(async move {
                    for answers in 0..=max_answers {
                        let mut head = String::new();
                        while !head.ends_with("\r\n\r\n") {
                            if stream.read_line(&mut head).await.unwrap_or(0) == 0 {
                                return;
                            }
                        }
                        accepted.lock().unwrap()[number].push(head);
                        if answers < max_answers {
                            let ok = b"HTTP/1.1 200 OK\r\netag: \"1\"\r\ncontent-length: 0\r\n\r\n";
                            stream.write_all(ok).await.unwrap();
                        }
                    }
                });
            }
        });
        Server {
            url: format!("s3://b/p?endpoint=http://{address}&region=us-east-1"),
            connections,
            pool: ConnectionPool::default(),
        }
    }

    /// Writes through a new storage, and then lets as much time pass as between two rare reads of an archive.
    async fn write(&self, key_id: &str, request_timeout: Duration) {
        let mut access = CloudAccess::from_variables(&|name: &str| match name {
            "AWS_ACCESS_KEY_ID" => Some(key_id.to_owned()),
            "AWS_SECRET_ACCESS_KEY" => Some("secret".to_owned()),
            _ => None,
        });
        access.limits.request_timeout = request_timeout;
        access.network.connections = Some(self.pool.clone());
        let storage = access.open(&Location::parse(&self.url).unwrap()).unwrap();
        storage.put_new("a", Bytes::new().into()).await.unwrap();
        drop(storage);

        tokio::time::pause();
        tokio::time::sleep(Duration::from_secs(3000)).await;
        tokio::time::resume();
    }

    fn requests_per_connection(&self) -> Vec<usize> {
        let connections = self.connections.lock().unwrap();
        connections.iter().map(Vec::len).collect()
    }
}

const TIMEOUT: Duration = Duration::from_secs(120);

#[tokio::test]
async fn storages_share_an_idle_connection_but_not_their_credentials_or_settings() {
    let server = Server::start(10).await;
    server.write("OLD", TIMEOUT).await;
    server.write("NEW", TIMEOUT).await;
    assert_eq!(server.requests_per_connection(), [2]);
    let heads = server.connections.lock().unwrap()[0].clone();
    assert!(heads[0].contains("Credential=OLD/"), "{heads:?}");
    assert!(heads[1].contains("Credential=NEW/"), "{heads:?}");

    server.write("NEW", TIMEOUT * 2).await;
    assert_eq!(server.requests_per_connection(), [2, 1]);
}

#[tokio::test]
async fn a_write_on_a_stale_connection_is_repeated_on_a_new_one() {
    let server = Server::start(1).await;
    server.write("KEY", TIMEOUT).await;
    server.write("KEY", TIMEOUT).await;
    assert_eq!(server.requests_per_connection(), [2, 1]);
}
