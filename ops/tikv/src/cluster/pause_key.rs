//! The value of a pause key: who paused a task, when and why. Written as BR 9 does, byte for byte;
//! read from BR, TiKV and the advancer (pingcap/tidb `br/pkg/streamhelper/client.go`, tikv/tikv
//! `components/backup-stream/src/metadata/client.rs`).
//!
//! The presence of the key is the pause. A value that cannot be read is therefore shown, and never
//! keeps a task from being resumed.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use jiff::ZonedDateTime;
use pitr_authority::process::host_name;
use pitr_coordinator::leadership::PauseCause;
use pitr_coordinator::policy::LAG_MESSAGE;
use pitr_coordinator::{load_repair, renewal};
use pitr_notation::time;
use pitr_proto::backup::StreamBackupError;
use prost::Message;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value};

use crate::cluster::Cluster;

/// Severity of a pause that a person asked for.
const MANUAL: &str = "MANUAL";
/// Severity of a pause after an error.
const ERROR: &str = "ERROR";
const TEXT: &str = "text/plain;charset=UTF-8";
const PROTOBUF_ERROR: &str = "brpb.StreamBackupError";

/// Error codes of TiKV (`components/error_code/src/backup_stream.rs`) behind which the outside
/// world stands, not the data.
const TRANSIENT: [&str; 8] = [
    "KV:LogBackup:Io",
    "KV:LogBackup:Pd",
    "KV:LogBackup:gRPC",
    "KV:LogBackup:RaftReq",
    "KV:LogBackup:RaftStore",
    "KV:LogBackup:Txn",
    "KV:LogBackup:Scheduler",
    "KV:LogBackup:ObserveCancel",
];

/// What the key says, in BR's words.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
pub struct Pause {
    /// `MANUAL`, or `ERROR` when a store or the advancer gave up.
    pub severity: String,
    /// Machine of the one who paused.
    pub operation_hostname: String,
    /// Process of the one who paused.
    pub operation_pid: u64,
    /// When, RFC 3339; empty when unknown.
    pub operation_time: String,
    /// Why, if that was told.
    pub message: Option<String>,
}

/// The JSON form.
#[derive(Serialize, Deserialize)]
#[serde(default)]
struct Wire {
    severity: String,
    operation_hostname: String,
    operation_pid: u64,
    operation_time: String,
    payload_type: String,
    /// Base64.
    payload: Option<String>,
}

impl Default for Wire {
    fn default() -> Self {
        Wire {
            severity: MANUAL.to_owned(),
            operation_hostname: String::new(),
            operation_pid: 0,
            operation_time: String::new(),
            payload_type: String::new(),
            payload: None,
        }
    }
}

impl Pause {
    /// A pause by this process, now.
    pub fn by_us(message: Option<&str>) -> Self {
        let host = host_name();
        Pause {
            severity: MANUAL.to_owned(),
            operation_hostname: match host.is_empty() {
                true => "unknown".to_owned(),
                false => host,
            },
            operation_pid: u64::from(std::process::id()),
            operation_time: rfc3339(&time::local_clock()),
            message: message.map(str::to_owned),
        }
    }

    /// A pause by this process because something is wrong.
    pub fn by_failure(message: &str) -> Self {
        Pause {
            severity: ERROR.to_owned(),
            ..Pause::by_us(Some(message))
        }
    }

    /// The value of the key.
    pub fn encode(&self) -> Result<Vec<u8>, serde_json::Error> {
        let message = self.message.as_deref();
        serde_json::to_vec(&Wire {
            severity: self.severity.clone(),
            operation_hostname: self.operation_hostname.clone(),
            operation_pid: self.operation_pid,
            operation_time: self.operation_time.clone(),
            payload_type: message.map(|_| TEXT.to_owned()).unwrap_or_default(),
            payload: message.map(|text| STANDARD.encode(text)),
        })
    }

    /// Reads a value; the first form of the key is empty.
    pub fn decode(value: &[u8]) -> Self {
        let unreadable = |why: String| Pause {
            message: Some(format!("the value of the pause key cannot be read: {why}")),
            ..Pause::from(Wire::default())
        };
        if value.is_empty() {
            return Pause::from(Wire::default());
        }
        // A list would be taken for the members in their order.
        let object = serde_json::from_slice::<Map<String, Value>>(value);
        match object.and_then(|object| serde_json::from_value::<Wire>(object.into())) {
            Ok(wire) => Pause::from(wire),
            Err(error) => unreadable(error.to_string()),
        }
    }

    /// Whether the task was paused because something failed.
    pub fn is_error(&self) -> bool {
        self.severity == ERROR
    }

    /// Why the task is paused, as far as it decides who may resume it. TiDB's advancer pauses a task that lags in the same
    /// way as a person does, so that counts as a wish.
    pub fn cause(&self) -> PauseCause {
        let message = self.message.as_deref().unwrap_or_default();
        let code = message.split(' ').next().unwrap_or_default();
        if !self.is_error() {
            PauseCause::Operator
        } else if TRANSIENT.contains(&code) {
            PauseCause::TemporaryFailure
        } else if message.starts_with(LAG_MESSAGE) {
            PauseCause::Lag
        } else if message == renewal::PAUSE_MESSAGE {
            PauseCause::Renewal
        } else {
            PauseCause::Operator
        }
    }

    /// Returns whether `serve` has made the pause to let the stores load the task again, and ends it within seconds.
    pub fn is_brief(&self) -> bool {
        let message = self.message.as_deref().unwrap_or_default();
        let is_reload = self.is_error() && message.ends_with(load_repair::RELOAD_MESSAGE_END);
        is_reload || self.cause() == PauseCause::Renewal
    }

    /// In one line: who, when and why.
    pub fn one_line(&self) -> String {
        let who = match self.operation_hostname.is_empty() {
            true => "unknown".to_owned(),
            false => format!(
                "{} (process {})",
                self.operation_hostname, self.operation_pid
            ),
        };
        let mut line = format!("by {who}");
        for (word, text) in [
            ("at", Some(&self.operation_time).filter(|t| !t.is_empty())),
            ("because:", self.message.as_ref()),
        ] {
            if let Some(text) = text {
                line.push_str(&format!(" {word} {text}"));
            }
        }
        line
    }
}

/// Who paused a task, as far as PD tells.
pub async fn read(cluster: &Cluster, task: &str) -> Option<Pause> {
    let value = cluster.tasks.pause_value(task).await.ok().flatten()?;
    Some(Pause::decode(&value))
}

impl From<Wire> for Pause {
    fn from(wire: Wire) -> Self {
        Pause {
            message: message(&wire),
            severity: wire.severity,
            operation_hostname: wire.operation_hostname,
            operation_pid: wire.operation_pid,
            operation_time: wire.operation_time,
        }
    }
}

/// The payload as text, whatever its type.
fn message(wire: &Wire) -> Option<String> {
    let payload = wire.payload.as_deref().filter(|text| !text.is_empty())?;
    let Ok(bytes) = STANDARD.decode(payload) else {
        return Some("its payload is not base64".to_owned());
    };
    if wire.payload_type.contains(PROTOBUF_ERROR)
        && let Ok(error) = StreamBackupError::decode(&bytes[..])
    {
        return Some(format!("{} {}", error.error_code, error.error_message));
    }
    Some(String::from_utf8_lossy(&bytes).into_owned())
}

/// As Go prints it: no fraction, `Z` for UTC.
fn rfc3339(at: &ZonedDateTime) -> String {
    let text = at.strftime("%Y-%m-%dT%H:%M:%S%:z").to_string();
    match text.strip_suffix("+00:00") {
        Some(utc) => format!("{utc}Z"),
        None => text,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const BR_KEYS: &str = include_str!("../../../../tests/golden/br-pd-keys.txt");

    fn recorded() -> Vec<Vec<u8>> {
        let lines = BR_KEYS.lines();
        let puts = lines.filter(|line| line.starts_with("PUT") && line.contains("/pause/"));
        puts.map(|line| hex::decode(line.rsplit(' ').next().unwrap()).unwrap())
            .collect()
    }

    #[test]
    fn the_values_that_br_wrote_are_read_and_written_again_byte_for_byte() {
        assert_eq!(recorded().len(), 2);
        for bytes in recorded() {
            let pause = Pause::decode(&bytes);
            assert_eq!(pause.operation_hostname, "vm");
            assert_eq!(pause.operation_time, "2026-11-22T01:10:30Z");
            assert_eq!(pause.message, None);
            assert!(!pause.is_error());
            assert_eq!(pause.encode().unwrap(), bytes);
        }
    }

    #[test]
    fn a_message_survives_the_way_there_and_back() {
        let pause = Pause::by_us(Some("storage moves: \"s3\" é"));
        assert_eq!(Pause::decode(&pause.encode().unwrap()), pause);
        assert_eq!(pause.operation_pid, u64::from(std::process::id()));
        let text = String::from_utf8(pause.encode().unwrap()).unwrap();
        assert!(
            text.contains("\"payload_type\":\"text/plain;charset=UTF-8\""),
            "{text}"
        );
    }

    #[test]
    fn a_pause_because_of_a_failure_is_an_error_for_every_tool() {
        let pause = Pause::decode(&Pause::by_failure("lags by 48 h").encode().unwrap());
        assert!(pause.is_error());
        assert_eq!(pause.message.as_deref(), Some("lags by 48 h"));
        assert!(!Pause::by_us(None).is_error());
    }

    #[test]
    fn the_error_of_a_store_is_shown_as_text() {
        let error = StreamBackupError {
            error_code: "KV:LogBackup:Io".to_owned(),
            error_message: "[store = 1] disk".to_owned(),
            ..StreamBackupError::default()
        };
        let value = serde_json::json!({
            "severity": "ERROR",
            "operation_hostname": "tikv-0",
            "operation_pid": 7,
            "operation_time": "2026-11-22T01:10:30.123+08:00",
            "payload_type": "application/x-protobuf;messagetype=brpb.StreamBackupError",
            "payload": STANDARD.encode(error.encode_to_vec()),
        });
        let pause = Pause::decode(value.to_string().as_bytes());
        assert!(pause.is_error());
        assert_eq!(
            pause.message.as_deref(),
            Some("KV:LogBackup:Io [store = 1] disk")
        );
        assert_eq!(pause.cause(), PauseCause::TemporaryFailure);
        let with = |message: Option<&str>| Pause {
            message: message.map(str::to_owned),
            ..pause.clone()
        };
        let lag = Some("the checkpoint lags by 172800 s, the limit is reached");
        assert_eq!(with(lag).cause(), PauseCause::Lag);
        for other in [Some("PITR:Gap [store = 1] GC"), Some("disk swap"), None] {
            assert_eq!(with(other).cause(), PauseCause::Operator);
        }
        for mut manual in [pause.clone(), with(lag)] {
            manual.severity = "MANUAL".to_owned();
            assert_eq!(manual.cause(), PauseCause::Operator);
        }
        assert!(
            pause
                .one_line()
                .contains("tikv-0 (process 7) at 2026-11-22")
        );
    }

    #[test]
    fn an_empty_value_is_a_pause_and_one_that_cannot_be_read_says_so() {
        assert_eq!(Pause::decode(b"").message, None);
        assert_eq!(Pause::decode(b"").one_line(), "by unknown");
        for wrong in [&b"{"[..], b"[]", b"\xFF\xFE", b"{\"severity\":7}", b"null"] {
            let message = Pause::decode(wrong).message.unwrap();
            assert!(message.contains("cannot be read"), "{message}");
        }
        let payload = Pause::decode(b"{\"payload\":\"???\"}").message.unwrap();
        assert!(payload.contains("not base64"), "{payload}");
    }

    #[test]
    fn the_time_is_written_as_go_does() {
        let at: ZonedDateTime = "2026-11-22T09:10:30+08:00[+08:00]".parse().unwrap();
        assert_eq!(rfc3339(&at), "2026-11-22T09:10:30+08:00");
        assert_eq!(
            rfc3339(&at.with_time_zone(jiff::tz::TimeZone::UTC)),
            "2026-11-22T01:10:30Z"
        );
    }
}
