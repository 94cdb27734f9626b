//! Calls between the nodes of one Raft group: HTTP/1.1 with binary bodies that start with a format version.
//!
//! Every call except `/raft/identity` carries the id and incarnation (data directory id) of its target node, and any
//! other node rejects it. A node that reuses a member's address, or whose directory was emptied, therefore cannot vote
//! in that member's place. This module must treat commands as opaque.

pub(crate) mod messages;
mod peers;
mod raft;
mod resumable_transfer;
mod server;
pub(crate) mod wire;

pub(crate) use peers::{CallError, PeerRpc};
pub(crate) use raft::NetworkFactory;
pub(crate) use server::{PeerServer, router};
pub(crate) use wire::ProposeResponse;

/// The header with the node id and the incarnation (data directory id) of a call's target. See [`crate::identity`].
const TO_NODE_HEADER: &str = "x-bulkhead-to-node";

/// The header with the id of the calling node.
const FROM_NODE_HEADER: &str = "x-bulkhead-from-node";

/// The HTTP status that tells the calling node that it was [expelled](crate::expulsion).
const EXPELLED_STATUS: http::StatusCode = http::StatusCode::GONE;

/// The status with which a node rejects a streamed checkpoint whose contents are damaged.
const DAMAGED_CHECKPOINT_STATUS: http::StatusCode = http::StatusCode::UNPROCESSABLE_ENTITY;

/// The URL paths of the calls. Released builds use them, so they stay the same when a constant is renamed.
pub(crate) mod path {
    pub const IDENTITY: &str = "/raft/identity";
    pub const APPEND: &str = "/raft/append";
    pub const VOTE: &str = "/raft/vote";
    pub const PRE_VOTE: &str = "/raft/pre-vote";
    pub const STREAMED_CHECKPOINT: &str = "/raft/snapshot";
    pub const RESUMABLE_CHECKPOINT: &str = "/raft/checkpoint";
    pub const STATE_HEALTH: &str = "/raft/condition";
    pub const MUTATION_DIGESTS: &str = "/raft/digests";
    pub const DOWNLOAD_STATE: &str = "/raft/state";
    pub const MERGE: &str = "/raft/merge";
    pub const READ_INDEX: &str = "/raft/read-index";
    pub const CURRENT_VOTE: &str = "/raft/held-vote";
    pub const REQUEST_LEASES: &str = "/raft/request-leases";
    pub const REVOKE_LEASES: &str = "/raft/revoke-leases";
    pub const PROPOSE: &str = "/raft/propose";
    pub const LATENCY_PROBE: &str = "/raft/pace";
    pub const STATUS_REPORT: &str = "/raft/report";
    pub const TRANSFER_LEADER: &str = "/raft/transfer-leader";
}
