//! Calls between the nodes of one group: HTTP/1.1 with compact bodies that start with a format version.
//!
//! Every call except `/raft/identity` names the id and life of the node it is meant for, and any other node refuses it. So a reused address or an emptied
//! directory never lets a different node vote. Must not know what commands mean.

pub(crate) mod messages;
mod peers;
mod raft;
mod resume;
mod server;
pub(crate) mod wire;

pub(crate) use peers::{CallError, Peers};
pub(crate) use raft::Factory;
pub(crate) use server::{Served, router};
pub(crate) use wire::ProposeAnswer;

/// The header that names the node a call is meant for, and its life: see [`crate::identity`].
const TO: &str = "x-bulkhead-to-node";

/// The header with the id of the calling node.
const FROM: &str = "x-bulkhead-from-node";

/// The status that tells a node that it was [expelled](crate::expulsion).
const EXPELLED: http::StatusCode = http::StatusCode::GONE;

/// The status with which a node rejects a streamed checkpoint whose contents are damaged.
const DAMAGED_CHECKPOINT: http::StatusCode = http::StatusCode::UNPROCESSABLE_ENTITY;

/// The paths of the calls.
pub(crate) mod path {
    pub const IDENTITY: &str = "/raft/identity";
    pub const APPEND: &str = "/raft/append";
    pub const VOTE: &str = "/raft/vote";
    pub const PRE_VOTE: &str = "/raft/pre-vote";
    pub const SNAPSHOT: &str = "/raft/snapshot";
    pub const CHECKPOINT: &str = "/raft/checkpoint";
    pub const CONDITION: &str = "/raft/condition";
    pub const DIGESTS: &str = "/raft/digests";
    pub const STATE: &str = "/raft/state";
    pub const READ_INDEX: &str = "/raft/read-index";
    pub const HELD_VOTE: &str = "/raft/held-vote";
    pub const PROPOSE: &str = "/raft/propose";
    pub const LATENCY: &str = "/raft/pace";
    pub const REPORT: &str = "/raft/report";
    pub const TRANSFER_LEADER: &str = "/raft/transfer-leader";
}
