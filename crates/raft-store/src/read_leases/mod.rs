//! Read leases, with which a node serves linearizable reads without asking the leader.
//!
//! The state machine divides its state into *scopes*, and says which scope a command changes. A node that often reads a
//! scope asks the leader for a lease on it. The lease promises that the log has no command for that scope beyond a
//! given position.
//!
//! Invariant: a leader appends a command only after every lease on its scope was revoked or has expired. A new leader
//! does not know the earlier leases, so it assumes that every member has a lease on everything.
//!
//! A node counts its lease from before it asked, and the leader confirms its leadership after that. A lease is
//! therefore older than any later leader. The only assumption about clocks is that a holder's clock advances by
//! [`READ_LEASE_DURATION`](crate::limits::READ_LEASE_DURATION) before the leader's advances by
//! [`READ_LEASE_WAIT`](crate::limits::READ_LEASE_WAIT).

mod holder;
mod leader;

pub(crate) use holder::{HeldLeases, renew_leases};
pub(crate) use leader::GrantedLeases;

use crate::{network::CallError, read_index::FollowerVote, types::TypeConfig};
use openraft::errors::Fatal;
use serde::{Deserialize, Serialize};

/// A part of the state that can be leased by itself. Where it is optional, `None` stands for the whole state.
pub type ReadScope = u64;

/// Why leases were not granted or revoked.
#[derive(Debug, thiserror::Error)]
pub(crate) enum LeaseError {
    #[error("this node is not the leader")]
    NotLeader,
    #[error("no leader is known")]
    NoLeader,
    #[error("the leadership was not confirmed: {0}")]
    LeadershipUnconfirmed(String),
    #[error("node {leader}: {source}")]
    Call { leader: u64, source: CallError },
    #[error("read leases were not revoked within the deadline")]
    RevocationTimedOut,
    #[error("consensus has stopped: {0}")]
    Stopped(#[from] Box<Fatal<TypeConfig>>),
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct LeaseRequest {
    holder: FollowerVote,
    scopes: Vec<ReadScope>,
}

#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct LeaseResponse {
    scopes: Vec<ReadScope>,
    /// The number of log entries that the holder must have applied to use the leases.
    position: u64,
}
