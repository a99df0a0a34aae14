//! The fields that version `f2dccb1b` has instead of `role` and `data`.
//!
//! They are still written, so that its followers and commands keep working during an upgrade. It drops the new fields when it writes, and
//! they are then derived again.

use pitr_format::Ts;
use pitr_timeline::RequestedTime;
use serde::{Deserialize, Serialize};
use serde_json::{Map, Value, from_value, to_value};

use super::{
    Cause, Content, Cursor, Data, Position, Promotion, Request, Role, SourceProof, State, Step,
    StepKind, Unproven,
};

const RELEASED_VERSION: u32 = 1;
/// Some versions have later timestamps than in the source. The released program would write below them, so it must refuse the state.
const SHIFTED_VERSION: u32 = 2;

#[derive(Serialize, Deserialize)]
struct Fields {
    version: u32,
    position: Option<OldPosition>,
    step: Option<OldStep>,
    stale: Option<Stale>,
    client: Option<String>,
    difference: Option<String>,
    promotion: Option<OldPromotion>,
}

#[derive(Serialize, Deserialize)]
struct OldPosition {
    at: u64,
    since: u64,
    take_overs: u64,
    unproven: Option<(u64, String)>,
}

#[derive(Serialize, Deserialize)]
struct OldStep {
    kind: OldKind,
    to: u64,
    take_overs: u64,
}

#[derive(Serialize, Deserialize)]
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
#[derive(Serialize, Deserialize)]
struct Stale {
    reason: String,
    after: u64,
}

#[derive(Serialize, Deserialize)]
struct OldPromotion {
    at: u64,
    is_rewound: bool,
    doubts: Vec<String>,
    unproven: Option<String>,
    source_idle_since: Option<u64>,
    is_finished: bool,
}

pub(super) fn encode(state: &State) -> serde_json::Result<Vec<u8>> {
    let mut document: Map<_, _> = from_value(to_value(state)?)?;
    document.append(&mut from_value(to_value(Fields::of(state))?)?);
    serde_json::to_vec(&document)
}

/// `now` is the time of the standby's PD.
pub(super) fn decode(stored: &[u8], now: Ts) -> Option<State> {
    let mut document: Map<String, Value> = serde_json::from_slice(stored).ok()?;
    let fields = Fields::deserialize(&document).ok()?;
    match (fields.version, document.contains_key("data")) {
        (RELEASED_VERSION | SHIFTED_VERSION, true) => return State::deserialize(document).ok(),
        (RELEASED_VERSION, false) => {}
        _ => return None,
    }
    let (role, data) = fields.migrate(now);
    document.insert("role".to_owned(), to_value(role).ok()?);
    document.insert("data".to_owned(), to_value(data).ok()?);
    let mut state = State::deserialize(document).ok()?;
    // Its counters can miss a client, whose versions now lie among those of the log.
    state.unwatched_until = state.unwatched_until.max(state.at().map(Ts::get));
    Some(state)
}

impl Fields {
    fn of(State { role, data, .. }: &State) -> Self {
        let mut positions = data
            .position()
            .into_iter()
            .chain(data.step().map(|step| &step.to));
        let is_shifted =
            role.promotion().is_none() && positions.any(|position| position.read_at != position.at);
        let mut stale = data.stale().map(|doubt| doubt.reason.clone());
        let step = data.step().map(|Step { kind, to }| OldStep {
            kind: match kind.clone() {
                StepKind::Load => OldKind::Load,
                StepKind::Changes => OldKind::Changes,
                StepKind::Reload { reason, cursor } => OldKind::Reload {
                    reason,
                    since: to.since.get(),
                    cursor,
                },
                StepKind::Undo(_) | StepKind::Abandoned => {
                    stale.get_or_insert_with(|| "a step was abandoned".to_owned());
                    OldKind::Changes
                }
            },
            to: to.at.get(),
            take_overs: to.take_overs,
        });
        let after = data
            .doubts
            .iter()
            .map(|doubt| doubt.after)
            .fold(data.written_until, Ts::max)
            .get();
        Fields {
            version: if is_shifted {
                SHIFTED_VERSION
            } else {
                RELEASED_VERSION
            },
            position: data.position().map(|position| OldPosition {
                at: position.at.get(),
                since: position.since.get(),
                take_overs: position.take_overs,
                unproven: position
                    .unproven
                    .clone()
                    .map(|unproven| (unproven.until.get(), unproven.reason)),
            }),
            step,
            stale: stale.map(|reason| Stale { reason, after }),
            client: data.doubt(Cause::Client).map(str::to_owned),
            difference: data.doubt(Cause::Difference).map(str::to_owned),
            promotion: role.promotion().map(|promotion| OldPromotion {
                at: promotion.at.get(),
                is_rewound: false,
                doubts: promotion.doubts.clone(),
                unproven: data
                    .position()
                    .and_then(|position| Some(position.unproven.clone()?.reason)),
                source_idle_since: promotion
                    .source
                    .filter(|proof| proof.is_complete)
                    .map(|proof| proof.idle_since.get()),
                is_finished: matches!(role, Role::Promoted(_)),
            }),
        }
    }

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
