//! The stored form of the state, and the reader of its earlier versions.

use pitr_format::Ts;
use pitr_reader::RequestedTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, to_value};

use super::{
    Cause, Content, Cursor, Data, Position, Promotion, Request, Role, SourceProof, State, Step,
    StepKind, Unproven,
};

/// Versions 1 and 2 also have the [`Fields`], which are all that 0.2.0b stored.
const VERSION: u64 = 3;

#[derive(Serialize)]
struct Stored<'a> {
    version: u64,
    #[serde(flatten)]
    state: &'a State,
}

#[derive(Deserialize)]
struct Fields {
    position: Option<OldPosition>,
    step: Option<OldStep>,
    stale: Option<Stale>,
    client: Option<String>,
    difference: Option<String>,
    promotion: Option<OldPromotion>,
}

#[derive(Deserialize)]
struct OldPosition {
    at: u64,
    since: u64,
    take_overs: u64,
    unproven: Option<(u64, String)>,
}

#[derive(Deserialize)]
struct OldStep {
    kind: OldKind,
    to: u64,
    take_overs: u64,
}

#[derive(Deserialize)]
#[serde(rename_all = "snake_case")]
enum OldKind {
    Load,
    Changes,
    Reload {
        reason: String,
        since: u64,
        cursor: Cursor,
    },
}

/// Only a reload to a later time than `after` may continue.
#[derive(Deserialize)]
struct Stale {
    reason: String,
    after: u64,
}

#[derive(Deserialize)]
struct OldPromotion {
    at: u64,
    is_rewound: bool,
    doubts: Vec<String>,
    unproven: Option<String>,
    source_idle_since: Option<u64>,
    is_finished: bool,
}

pub(super) fn encode(state: &State) -> serde_json::Result<Vec<u8>> {
    let version = VERSION;
    serde_json::to_vec(&Stored { version, state })
}

/// `now` is the time of the standby's PD.
pub(super) fn decode(stored: &[u8], now: Ts) -> Option<State> {
    let mut document: Map<String, Value> = serde_json::from_slice(stored).ok()?;
    match (
        document.get("version")?.as_u64()?,
        document.contains_key("data"),
    ) {
        (1..=VERSION, true) => return State::deserialize(document).ok(),
        (1, false) => {}
        _ => return None,
    }

    let fields = Fields::deserialize(&document).ok()?;
    let (role, data) = fields.migrate(now);
    document.insert("role".to_owned(), to_value(role).ok()?);
    document.insert("data".to_owned(), to_value(data).ok()?);
    let mut state = State::deserialize(document).ok()?;
    // Its counters can miss a client, whose versions now lie among those of the log.
    state.unwatched_until = state.unwatched_until.max(state.at().map(Ts::get));
    Some(state)
}

impl Fields {
    fn migrate(self, now: Ts) -> (Role, Data) {
        let position_at = |at, since, take_overs| Position {
            at: Ts::new(at),
            read_at: Ts::new(at),
            since: Ts::new(since),
            take_overs,
            ..Position::default()
        };
        let mut data = Data::default();
        if let Some(old) = self.position {
            let unproven = old.unproven.map(|(until, reason)| Unproven {
                after: Ts::new(old.since),
                until: Ts::new(until),
                reason,
            });
            data.content = Content::At(Position {
                unproven,
                ..position_at(old.at, old.since, old.take_overs)
            });
            data.written_until = Ts::new(old.at);
        }
        if let Some(old) = self.step {
            let (kind, since) = match old.kind {
                _ if self
                    .stale
                    .as_ref()
                    .is_some_and(|stale| stale.after >= old.to) =>
                {
                    (StepKind::Abandoned, 0)
                }
                OldKind::Load => (StepKind::Load, 0),
                OldKind::Changes => (StepKind::Changes, 0),
                OldKind::Reload {
                    reason,
                    since,
                    cursor,
                } => (StepKind::Reload { reason, cursor }, since),
            };
            data.begin(Step {
                kind,
                to: position_at(old.to, since, old.take_overs),
            });
        }
        if let Some(Stale { reason, after }) = self.stale {
            // After `standby reload`, this is the time up to which clients have written.
            data.written_until = data.written_until.max(Ts::new(after));
            data.add_doubt(Cause::Bypass, reason, Ts::new(after));
        }
        for (cause, reason) in [
            (Cause::Client, self.client),
            (Cause::Difference, self.difference),
        ] {
            if let Some(reason) = reason {
                data.add_doubt(cause, reason, Ts::ZERO);
            }
        }
        let role = match self.promotion {
            None => Role::Following,
            Some(old) if old.is_rewound && !old.is_finished => {
                // It did not record the timestamps of its corrections.
                data.begin(Step {
                    kind: StepKind::Abandoned,
                    to: Position {
                        read_at: now,
                        ..position_at(old.at, 0, 0)
                    },
                });
                Role::Requested(Request {
                    form: RequestedTime::Absolute,
                    at: Ts::new(old.at),
                })
            }
            Some(old) => old.into_role(),
        };
        data.checked_until = data.written_until;
        (role, data)
    }
}

impl OldPromotion {
    fn into_role(self) -> Role {
        let at = Ts::new(self.at);
        let source = self.source_idle_since.map(|since| SourceProof {
            idle_since: Ts::new(since),
            checked_until: at,
            is_complete: self.unproven.is_none(),
        });
        let promotion = Promotion {
            form: None,
            at,
            doubts: self.doubts,
            warnings: self.unproven.into_iter().collect(),
            source,
        };
        if self.is_finished {
            Role::Promoted(promotion)
        } else {
            Role::Committed(promotion)
        }
    }
}
