//! A directory served as an S3 bucket, for what no directory can do: wait, refuse, break. It checks no
//! signature (the storage's own tests do) and is tactless: its error pages repeat what was sent.

use std::collections::BTreeMap;
use std::fs;
use std::io::{BufRead, BufReader, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::{Arc, Condvar, Mutex};

use tokio::net::TcpSocket;

use crate::system::wait_until;

/// What no output may hold.
pub const SECRETS: [&str; 3] = ["AKIDcanary42", "secret+canary42/x", "token-canary42"];

/// An address that refuses every connection while this lives. One that was only free a moment ago may
/// belong to another test by now.
pub fn nobody() -> TcpSocket {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(([127, 0, 0, 1], 0).into()).unwrap();
    socket
}

/// What happens to requests.
#[derive(Clone, Debug, Default)]
struct Plan {
    /// Method and a part of the target: such requests wait.
    hold: Option<(&'static str, String)>,
    /// The same: such requests are answered with a status; only those with these numbers, from 0.
    fail: Option<(&'static str, String, u16, Range<usize>)>,
    /// `If-None-Match` means nothing.
    ignores_conditions: bool,
    /// A part of the target: such objects are there and cannot be read.
    archived: Option<String>,
    /// Objects cannot be replaced or deleted.
    is_retained: bool,
    /// The one session token that has not ended.
    token: Option<&'static str>,
}

#[derive(Default)]
struct State {
    plan: Plan,
    /// Requests that wait now.
    held: usize,
    /// Requests that `fail` looked at.
    matched: usize,
    puts: usize,
    /// Method and target of each request.
    seen: Vec<(String, String)>,
    /// Names on a page of a listing; 0 = all on one.
    page: usize,
}

/// A bucket until dropped (its thread ends with the process).
#[derive(Clone)]
pub struct Bucket {
    shared: Arc<(Mutex<State>, Condvar)>,
    address: String,
}

struct Request {
    method: String,
    target: String,
    headers: BTreeMap<String, String>,
    body: Vec<u8>,
}

impl Bucket {
    /// Serves a directory.
    pub fn of(dir: &Path) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let bucket = Bucket {
            shared: Arc::default(),
            address: listener.local_addr().unwrap().to_string(),
        };
        let (server, root) = (bucket.clone(), dir.to_owned());
        std::thread::spawn(move || {
            for stream in listener.incoming() {
                let (server, root) = (server.clone(), root.clone());
                std::thread::spawn(move || server.serve(stream.unwrap(), &root));
            }
        });
        bucket
    }

    /// The bucket with credentials in the URL.
    pub fn url(&self) -> String {
        let [id, key, token] = SECRETS;
        format!(
            "s3://bucket?endpoint=http://{}&access-key={id}&secret-access-key={key}\
             &session-token={token}",
            self.address
        )
    }

    /// The bucket as messages and results show it.
    pub fn shown(&self) -> String {
        format!("s3://bucket?endpoint=http://{}", self.address)
    }

    /// Another bucket of the same server: there is none.
    pub fn missing(&self) -> String {
        self.url().replace("//bucket", "//no-such-bucket")
    }

    /// Lets requests wait whose target has this part.
    pub fn hold(&self, method: &'static str, part: &str) {
        self.shared.0.lock().unwrap().plan.hold = Some((method, part.to_owned()));
    }

    /// Lets everything go on, and waits until it does.
    pub fn release(&self) {
        self.shared.0.lock().unwrap().plan.hold = None;
        self.shared.1.notify_all();
        wait_until("nothing is held any more", || {
            self.shared.0.lock().unwrap().held == 0
        });
    }

    /// Waits until so many requests wait.
    #[track_caller]
    pub fn wait_held(&self, count: usize) {
        wait_until("requests are held", || {
            self.shared.0.lock().unwrap().held >= count
        });
    }

    /// Answers requests with a status.
    pub fn fail(&self, method: &'static str, part: &str, status: u16) {
        self.fail_some(method, part, status, 0..usize::MAX);
    }

    /// Answers only the next such request with a status.
    pub fn fail_next(&self, method: &'static str, part: &str, status: u16) {
        self.fail_some(method, part, status, 0..1);
    }

    /// Answers only the n-th request (from 0) with a status.
    pub fn fail_nth(&self, method: &'static str, status: u16, nth: usize) {
        self.fail_some(method, "", status, nth..nth + 1);
    }

    /// Answers only the requests with these numbers (from 0) with a status.
    pub fn fail_some(&self, method: &'static str, part: &str, status: u16, numbers: Range<usize>) {
        let mut state = self.shared.0.lock().unwrap();
        state.matched = 0;
        state.plan.fail = Some((method, part.to_owned(), status, numbers));
    }

    /// Replaces objects also where it was asked to keep them.
    pub fn ignore_conditions(&self) {
        self.shared.0.lock().unwrap().plan.ignores_conditions = true;
    }

    /// Gives the bucket a retention policy, in the words of Google's, or takes it away again.
    pub fn retain(&self, is_retained: bool) {
        self.shared.0.lock().unwrap().plan.is_retained = is_retained;
    }

    /// Ends all session tokens but this one.
    pub fn accept_only(&self, token: &'static str) {
        self.shared.0.lock().unwrap().plan.token = Some(token);
    }

    /// Ends all failures.
    pub fn mend(&self) {
        self.shared.0.lock().unwrap().plan.fail = None;
    }

    /// Ends listings after so many names. They say so and give no token to go on with, as servers do
    /// that speak the protocol in part.
    pub fn cut_listings(&self, page: usize) {
        self.shared.0.lock().unwrap().page = page;
    }

    /// Moves objects to an archive tier.
    pub fn archive(&self, part: &str) {
        self.shared.0.lock().unwrap().plan.archived = Some(part.to_owned());
    }

    /// How many requests of a method came so far whose target has this part.
    pub fn count(&self, method: &str, part: &str) -> usize {
        let state = self.shared.0.lock().unwrap();
        let seen = state.seen.iter();
        seen.filter(|(seen, target)| seen == method && target.contains(part))
            .count()
    }

    /// How many writes came so far.
    pub fn puts(&self) -> usize {
        self.shared.0.lock().unwrap().puts
    }

    fn serve(&self, stream: TcpStream, root: &Path) {
        let Some(mut request) = read_request(&stream) else {
            return;
        };
        if self.shared.0.lock().unwrap().plan.ignores_conditions {
            request.headers.remove("if-none-match");
        }
        let status = self.wait_and_judge(&request);
        let token = self.shared.0.lock().unwrap().plan.token;
        let sent = request.headers.get("x-amz-security-token");
        let (status, headers, body) = match status {
            None if token.is_some() && sent.map(String::as_str) != token => {
                let ended = "<Error><Code>ExpiredToken</Code></Error>";
                (400, String::new(), ended.into())
            }
            Some(status) => (status, String::new(), tactless(&request)),
            None if self.is_archived(&request) => {
                let said = "<Error><Code>InvalidObjectState</Code></Error>";
                (403, String::new(), said.into())
            }
            None if self.is_retained(&request, root) => {
                let said = "<Error><Code>RetentionPolicyNotMet</Code></Error>";
                (403, String::new(), said.into())
            }
            None => {
                let page = self.shared.0.lock().unwrap().page;
                answer(&request, root, page)
            }
        };
        let head = format!(
            "HTTP/1.1 {status} Such\r\ncontent-length: {}\r\nconnection: close\r\n\
             etag: \"1\"\r\nlast-modified: Sun, 22 Nov 2026 02:00:00 GMT\r\n{headers}\r\n",
            body.len()
        );
        let mut stream = stream;
        // Callers that were killed do not care.
        let _ = stream.write_all(head.as_bytes());
        if request.method != "HEAD" {
            let _ = stream.write_all(&body);
        }
    }

    /// Whether the request would replace or delete an object that has to stay.
    fn is_retained(&self, request: &Request, root: &Path) -> bool {
        let is_creation = request.headers.contains_key("if-none-match");
        let is_change = ["PUT", "DELETE"].contains(&&*request.method) && !is_creation;
        let path = request.target.split('?').next().unwrap_or_default();
        let key = path.trim_start_matches("/bucket").trim_start_matches('/');
        let is_retained = self.shared.0.lock().unwrap().plan.is_retained;
        is_retained && is_change && root.join(unescape(key)).is_file()
    }

    fn is_archived(&self, request: &Request) -> bool {
        let state = self.shared.0.lock().unwrap();
        let archived = state.plan.archived.as_ref();
        request.method == "GET" && archived.is_some_and(|part| request.target.contains(part))
    }

    /// Waits as long as the plan says; the status to fail with, if it says so.
    fn wait_and_judge(&self, request: &Request) -> Option<u16> {
        let meets = |method: &str, part: &str| {
            (method == "*" || request.method == method) && request.target.contains(part)
        };
        let (lock, changed) = &*self.shared;
        let mut state = lock.lock().unwrap();
        state.puts += usize::from(request.method == "PUT");
        let seen = (request.method.clone(), request.target.clone());
        state.seen.push(seen);
        state.held += 1;
        while matches!(&state.plan.hold, Some((method, part)) if meets(method, part)) {
            state = changed.wait(state).unwrap();
        }
        state.held -= 1;
        let (method, part, status, numbers) = state.plan.fail.clone()?;
        if !meets(method, &part) {
            return None;
        }
        state.matched += 1;
        numbers.contains(&(state.matched - 1)).then_some(status)
    }
}

fn read_request(stream: &TcpStream) -> Option<Request> {
    let mut reader = BufReader::new(stream);
    let mut line = String::new();
    reader.read_line(&mut line).ok()?;
    let mut words = line.split_whitespace();
    let (method, target) = (words.next()?.to_owned(), words.next()?.to_owned());
    let mut headers = BTreeMap::new();
    loop {
        let mut line = String::new();
        reader.read_line(&mut line).ok()?;
        let Some((name, value)) = line.trim_end().split_once(": ") else {
            break;
        };
        headers.insert(name.to_ascii_lowercase(), value.to_owned());
    }
    let length = headers.get("content-length");
    let mut body = vec![0; length.map_or(0, |text| text.parse().unwrap())];
    reader.read_exact(&mut body).ok()?;
    Some(Request {
        method,
        target,
        headers,
        body,
    })
}

fn tactless(request: &Request) -> Vec<u8> {
    let said = format!("{} {:?} {SECRETS:?}", request.target, request.headers);
    format!("<Error><Code>Trouble</Code><Message>{said}</Message></Error>").into_bytes()
}

type Answer = (u16, String, Vec<u8>);

fn answer(request: &Request, root: &Path, page: usize) -> Answer {
    let (path, query) = request
        .target
        .split_once('?')
        .unwrap_or((&request.target, ""));
    let Some(key) = path.strip_prefix("/bucket") else {
        return (404, String::new(), tactless(request));
    };
    let key = unescape(key.trim_start_matches('/'));
    if key.is_empty() {
        return (200, String::new(), listing(root, query, page));
    }
    assert!(!query.contains("partNumber=2"), "an object is too large");
    let file = root.join(&key);
    let if_match = request.headers.get("if-match");
    match request.method.as_str() {
        // Uploads have one part, which becomes the object at once.
        "POST" => {
            let result = "<Result><UploadId>1</UploadId><ETag>1</ETag></Result>";
            (200, String::new(), result.into())
        }
        "PUT" if if_match.is_some_and(|tag| tag != "\"1\"") => {
            (412, String::new(), tactless(request))
        }
        "PUT" if request.headers.contains_key("if-none-match") && file.exists() => {
            (412, String::new(), tactless(request))
        }
        "PUT" => {
            fs::create_dir_all(file.parent().unwrap()).unwrap();
            fs::write(&file, &request.body).unwrap();
            (200, String::new(), Vec::new())
        }
        "DELETE" => {
            // Removing nothing is well.
            let _ = fs::remove_file(&file);
            (204, String::new(), Vec::new())
        }
        _ => match fs::read(&file) {
            Ok(data) => part_of(request, data),
            Err(_) => (404, String::new(), tactless(request)),
        },
    }
}

fn part_of(request: &Request, data: Vec<u8>) -> Answer {
    let range = request.headers.get("range");
    let range = range.and_then(|text| text.strip_prefix("bytes=")?.split_once('-'));
    let Some((first, last)) = range else {
        return (200, String::new(), data);
    };
    let first: usize = first.parse().unwrap();
    let last = last
        .parse()
        .unwrap_or(usize::MAX)
        .min(data.len().saturating_sub(1));
    if first > last {
        return (416, String::new(), Vec::new());
    }
    let header = format!("content-range: bytes {first}-{last}/{}\r\n", data.len());
    (206, header, data[first..=last].to_vec())
}

fn listing(root: &Path, query: &str, page: usize) -> Vec<u8> {
    let parameter = |name: &str| {
        let mut pairs = query.split('&').filter_map(|pair| pair.split_once('='));
        let found = pairs.find(|(key, _)| *key == name);
        found.map_or(String::new(), |(_, value)| unescape(value))
    };
    let (prefix, after) = (parameter("prefix"), parameter("start-after"));
    let mut dirs: Vec<PathBuf> = vec![root.to_owned()];
    let mut found = BTreeMap::new();
    while let Some(dir) = dirs.pop() {
        // Objects may be deleted meanwhile, and at the end of a test the whole directory.
        for entry in fs::read_dir(dir).into_iter().flatten().flatten() {
            let path = entry.path();
            if path.is_dir() {
                dirs.push(path);
                continue;
            }
            let key = path.strip_prefix(root).unwrap().to_str().unwrap();
            if key.starts_with(&prefix)
                && *key > *after
                && let Ok(metadata) = entry.metadata()
            {
                found.insert(key.to_owned(), metadata.len());
            }
        }
    }
    let cut = page > 0 && found.len() > page;
    let mut xml = format!("<ListBucketResult><IsTruncated>{cut}</IsTruncated>");
    let shown = if cut { page } else { found.len() };
    for (key, size) in found.into_iter().take(shown) {
        xml += &format!(
            "<Contents><Key>{key}</Key><Size>{size}</Size><ETag>\"1\"</ETag>\
             <LastModified>2026-11-22T02:00:00.000Z</LastModified></Contents>"
        );
    }
    (xml + "</ListBucketResult>").into_bytes()
}

/// Names here are ASCII.
fn unescape(text: &str) -> String {
    let mut out = String::new();
    let mut rest = text;
    while let Some((before, after)) = rest.split_once('%') {
        let (digits, after) = after.split_at(2);
        out.push_str(before);
        out.push(char::from(u8::from_str_radix(digits, 16).unwrap()));
        rest = after;
    }
    out + rest
}
