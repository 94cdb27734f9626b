//! The encoding of request and response bodies between peers: one version byte, followed by the message in postcard
//! format.

use crate::record::BodyError;
use bytes::Bytes;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::convert::Infallible;

/// The protocol version. A node rejects any other version with an explicit error, and the caller retries later. Nodes
/// are upgraded one at a time, so a version mismatch must be distinguishable from a lost message.
const VERSION: u8 = 1;

/// The reason why a body could not be encoded or decoded.
#[derive(Debug, thiserror::Error)]
pub(crate) enum WireError {
    #[error("the message does not encode: {0}")]
    Encode(#[from] postcard::SerializerError<Infallible, Infallible>),
    #[error("the body does not decode: {0:?}")]
    Decode(#[from] BodyError),
    #[error("the body is version {0}, not {VERSION}")]
    UnsupportedVersion(u8),
    #[error("the body is empty")]
    Empty,
}

/// A leader's response to a forwarded proposal.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) enum ProposeResponse {
    Outcome(Bytes),
    NotExecuted(String),
    OutcomeUnknown(String),
}

pub(crate) fn encode(message: &impl Serialize) -> Result<Bytes, WireError> {
    Ok(postcard::serialize_with_flavor(message, vec![VERSION])?.into())
}

pub(crate) fn decode<T: DeserializeOwned>(bytes: &[u8]) -> Result<T, WireError> {
    match bytes.split_first() {
        Some((&VERSION, message)) => Ok(postcard::from_bytes(message)?),
        Some((&version, _)) => Err(WireError::UnsupportedVersion(version)),
        None => Err(WireError::Empty),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::{Command, Entry, LogId, Membership, Peer, TypeConfig, Vote};
    use openraft::{
        EntryPayload, StoredMembership,
        entry::RaftEntry,
        impls::leader_id_adv::LeaderId,
        raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest},
    };
    use std::collections::{BTreeMap, BTreeSet};

    fn log_id(index: u64) -> LogId {
        LogId::new(LeaderId { term: 2, node_id: 3 }, index)
    }

    fn round_trip<T: Serialize + DeserializeOwned>(message: &T) -> T {
        decode(&encode(message).expect("encodes")).expect("decodes")
    }

    #[test]
    fn consensus_messages_round_trip() {
        let nodes = BTreeMap::from([(1, Peer::default()), (2, Peer::default())]);
        let membership = Membership::new(vec![BTreeSet::from([1, 2])], nodes).expect("the membership is valid");
        let append = AppendEntriesRequest::<TypeConfig> {
            vote: Vote::new_committed(2, 3),
            prev_log_id: Some(log_id(6)),
            leader_commit: None,
            entries: vec![
                Entry::new(log_id(7), EntryPayload::Blank),
                Entry::new(log_id(8), EntryPayload::Normal(Command(vec![1; 4096].into()))),
                Entry::new(log_id(9), EntryPayload::Membership(membership.clone())),
            ],
        };

        assert_eq!(format!("{:?}", round_trip(&append)), format!("{append:?}"));
        assert_eq!(round_trip(&append).entries, append.entries);
        let transfer = TransferLeaderRequest::<TypeConfig>::new(Vote::new_committed(2, 3), 1, Some(log_id(9)));
        assert_eq!(round_trip(&transfer), transfer);

        let snapshot_response = SnapshotResponse::<TypeConfig>::new(Vote::new(4, 1));
        assert_eq!(round_trip(&snapshot_response), snapshot_response);
        let stored = StoredMembership::new(Some(log_id(9)), membership);
        assert_eq!(round_trip(&stored), stored);

        let response = ProposeResponse::Outcome(Bytes::from_static(b"done"));
        assert_eq!(round_trip(&response), response);
    }

    #[test]
    fn unknown_version_is_rejected() {
        assert!(matches!(decode::<u64>(&[2, 0]), Err(WireError::UnsupportedVersion(2))));
        assert!(matches!(decode::<u64>(&[]), Err(WireError::Empty)));
    }
}
