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
pub(crate) type Raft = openraft::Raft<TypeConfig, crate::apply::StateMachine>;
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

/// The state machine's encoded answer to a command.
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

/// A member's address, AZ and life. Part of the replicated membership.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredPeer", into = "StoredPeer")]
pub(crate) struct Peer {
    pub addr: SocketAddr,
    pub az: Az,
    /// The random number of the node's data directory. Tells it from an earlier node with the same id: see [`crate::identity`].
    pub life: u64,
    /// `None` for a node that is still joining, and for a voter whose slot is its own id.
    pub slot: Option<Slot>,
}

/// The stored form of a [`Peer`]. The first two variants have the bytes of format 1, where the tag was that of the
/// address. A build without slots cannot decode the third, so it can never act on a membership that it misunderstands.
#[derive(Serialize, Deserialize)]
enum StoredPeer {
    V4(SocketAddrV4, Az, u64),
    V6(SocketAddrV6, Az, u64),
    WithSlot(SocketAddr, Az, u64, Slot),
}

impl From<Peer> for StoredPeer {
    fn from(Peer { addr, az, life, slot }: Peer) -> Self {
        match (addr, slot) {
            (SocketAddr::V4(addr), None) => Self::V4(addr, az, life),
            (SocketAddr::V6(addr), None) => Self::V6(addr, az, life),
            (addr, Some(slot)) => Self::WithSlot(addr, az, life, slot),
        }
    }
}

impl From<StoredPeer> for Peer {
    fn from(stored: StoredPeer) -> Self {
        match stored {
            StoredPeer::V4(addr, az, life) => Self { addr: addr.into(), az, life, slot: None },
            StoredPeer::V6(addr, az, life) => Self { addr: addr.into(), az, life, slot: None },
            StoredPeer::WithSlot(addr, az, life, slot) => Self { addr, az, life, slot: Some(slot) },
        }
    }
}

impl Default for Peer {
    /// A placeholder: openraft's conformance suite makes nodes that are never called.
    fn default() -> Self {
        let az = "nowhere".parse().expect("a lower-case word is an AZ");
        Self { addr: (Ipv4Addr::UNSPECIFIED, 0).into(), az, life: 0, slot: None }
    }
}

impl Peer {
    /// A member with the life of its data directory.
    pub fn of(member: &Member, life: u64) -> Self {
        Self { addr: member.peer, az: member.az.clone(), life, slot: None }
    }
}

/// The member in the form that other crates use.
pub(crate) fn member(id: u64, peer: &Peer) -> Member {
    Member { node: NodeId(id), az: peer.az.clone(), peer: peer.addr }
}

/// The number of log entries up to and including `id`: 0 for `None`, 1 for the first entry. So an empty log compares below every entry.
pub(crate) fn position(id: Option<&LogId>) -> u64 {
    id.map_or(0, |id| id.index() + 1)
}
