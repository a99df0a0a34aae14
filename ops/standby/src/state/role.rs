//! The way from a standby to an ordinary cluster.

use pitr_format::Ts;
use pitr_reader::RequestedTime;
use serde::{Deserialize, Serialize};

use super::tso;

/// Only the change to `Committed` is irreversible.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Followers write.
    #[default]
    Following,
    /// A promotion to a given time is running or was interrupted. Followers wait, because they would pass that time.
    Requested(Request),
    /// That promotion has failed, and followers write again.
    Refused {
        /// The same command uses the same time again.
        request: Request,
        /// Until then, by the standby's clock.
        #[serde(with = "tso")]
        expires: Ts,
    },
    /// The data is final, and the cluster is being prepared for clients.
    Committed(Promotion),
    /// Clients may use the cluster.
    Promoted(Promotion),
}

/// The `--at` of a promotion.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Request {
    /// How it was given.
    pub form: RequestedTime,
    /// What it meant then.
    #[serde(with = "tso")]
    pub at: Ts,
}

/// What clients get.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Promotion {
    /// The point in time.
    #[serde(with = "tso")]
    pub at: Ts,
    /// How it was requested. Version `f2dccb1b` did not store that.
    pub form: Option<RequestedTime>,
    /// Why the data may be wrong.
    pub doubts: Vec<String>,
    /// What else a repeated command has to report.
    pub warnings: Vec<String>,
    /// The result of a planned switch.
    pub source: Option<SourceProof>,
}

/// The source has committed nothing to the keys of the log in `(idle_since, checked_until]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SourceProof {
    /// Not later than the promotion.
    #[serde(with = "tso")]
    pub idle_since: Ts,
    /// By the clock of the source.
    #[serde(with = "tso")]
    pub checked_until: Ts,
    /// The source has no other keys, and everything before that interval is proven to have arrived.
    pub is_complete: bool,
}

impl Role {
    /// Returns the promotion once it is irreversible.
    pub fn promotion(&self) -> Option<&Promotion> {
        match self {
            Role::Committed(promotion) | Role::Promoted(promotion) => Some(promotion),
            Role::Following | Role::Requested(_) | Role::Refused { .. } => None,
        }
    }
}
