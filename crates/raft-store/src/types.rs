//! The crate's choice of openraft's type parameters. Everything else in the crate uses these aliases.
//!
//! Commands and outcomes are opaque bytes here.

use crate::slots::Slot;
use bulkhead_model::{Az, NodeId, api::cell::Member};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::{
    fmt,
    net::{Ipv4Addr, SocketAddr, SocketAddrV4, SocketAddrV6},
};

openraft::declare_raft_types!(
    /// openraft's type parameters, with commands as opaque bytes.
    pub(crate) TypeConfig:
        D = Command,
        R = Outcome,
        NodeId = u64,
        Node = Peer,
);

/// The openraft instance of one node.
pub(crate) type Raft = openraft::Raft<TypeConfig, crate::apply::StateMachineAdapter>;
pub(crate) type LogId = openraft::type_config::alias::LogIdOf<TypeConfig>;
pub(crate) type Vote = openraft::type_config::alias::VoteOf<TypeConfig>;
pub(crate) type Entry = openraft::type_config::alias::EntryOf<TypeConfig>;
pub(crate) type Payload = openraft::type_config::alias::PayloadOf<TypeConfig>;
pub(crate) type Membership = openraft::Membership<u64, Peer>;
pub(crate) type StoredMembership = openraft::type_config::alias::StoredMembershipOf<TypeConfig>;
pub(crate) type SnapshotMeta = openraft::type_config::alias::SnapshotMetaOf<TypeConfig>;

/// An encoded command, as proposed.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Command(pub Bytes);

/// The state machine's encoded response to a command.
#[derive(Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub(crate) struct Outcome(pub Bytes);

impl fmt::Debug for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        fmt::Display::fmt(self, f)
    }
}

impl fmt::Display for Command {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Command({} bytes)", self.0.len())
    }
}

impl fmt::Debug for Outcome {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Outcome({} bytes)", self.0.len())
    }
}

/// A member's address, AZ and incarnation. Part of the replicated membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPeer", into = "StoredPeer")]
pub(crate) struct Peer {
    pub addr: SocketAddr,
    pub az: Az,
    /// The random id of the node's data directory. It distinguishes the node from an earlier one with the same node id:
    /// see [`crate::identity`].
    pub incarnation: u64,
    /// The node's slot, its permanent position in the group. `None` for a node that is still joining, and for the
    /// voters of a group that stores no slots, whose slot numbers are their ids.
    pub slot: Option<Slot>,
}

/// The stored form of a [`Peer`]. `V4` and `V6` keep the encoding from before slots were introduced, in which the first
/// byte was the address family. A build that does not support slots fails to decode `WithSlot`, so it can never act on
/// a membership that it has misinterpreted.
#[derive(Serialize, Deserialize)]
enum StoredPeer {
    V4(SocketAddrV4, Az, u64),
    V6(SocketAddrV6, Az, u64),
    WithSlot(SocketAddr, Az, u64, Slot),
}

impl From<Peer> for StoredPeer {
    fn from(Peer { addr, az, incarnation, slot }: Peer) -> Self {
        match (addr, slot) {
            (SocketAddr::V4(addr), None) => Self::V4(addr, az, incarnation),
            (SocketAddr::V6(addr), None) => Self::V6(addr, az, incarnation),
            (addr, Some(slot)) => Self::WithSlot(addr, az, incarnation, slot),
        }
    }
}

impl From<StoredPeer> for Peer {
    fn from(stored: StoredPeer) -> Self {
        match stored {
            StoredPeer::V4(addr, az, incarnation) => Self { addr: addr.into(), az, incarnation, slot: None },
            StoredPeer::V6(addr, az, incarnation) => Self { addr: addr.into(), az, incarnation, slot: None },
            StoredPeer::WithSlot(addr, az, incarnation, slot) => Self { addr, az, incarnation, slot: Some(slot) },
        }
    }
}

impl Default for Peer {
    /// Returns a placeholder for openraft's conformance suite, which creates nodes but never contacts them.
    fn default() -> Self {
        let az = "nowhere".parse().expect("the AZ name is valid");
        Self { addr: (Ipv4Addr::UNSPECIFIED, 0).into(), az, incarnation: 0, slot: None }
    }
}

impl Peer {
    /// Creates a peer from a member and the incarnation of its data directory.
    pub fn from_member(member: &Member, incarnation: u64) -> Self {
        Self { addr: member.peer_address, az: member.az.clone(), incarnation, slot: None }
    }
}

/// Converts a peer to the public [`Member`] type.
pub(crate) fn to_member(id: u64, peer: &Peer) -> Member {
    Member { node: NodeId(id), az: peer.az.clone(), peer_address: peer.addr }
}

/// Returns the number of log entries up to and including `id`: 0 for `None`, 1 for the first entry. This crate calls
/// such a count a *position*. The position of an empty log is less than that of any entry.
pub(crate) fn position_after(id: Option<&LogId>) -> u64 {
    id.map_or(0, |id| id.index() + 1)
}
