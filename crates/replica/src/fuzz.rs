//! Fuzz targets: records of the log, heads of checkpoints, and messages between nodes.

use crate::{
    log::record::{LogKey, LogPayload, LogVote},
    network::{
        ProposeAnswer,
        messages::{AppendResponse, Candidacy},
        wire,
    },
    reports,
    snapshot::frames::{Head, PREFIX_BYTES},
    types::TypeConfig,
    version::Raise,
};
use bulkhead_fuzzing::Target;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest};
use raft_log::codeq::{Decode, Encode};
use serde::{Serialize, de::DeserializeOwned};

pub const TARGETS: [Target; 3] =
    [("checkpoint_heads", checkpoint_heads), ("log_records", log_records), ("node_messages", node_messages)];

/// Tries each kind of record.
fn log_records(input: &[u8]) {
    record::<LogKey>(input);
    record::<LogVote>(input);
    record::<LogPayload>(input);
    if let Ok(Some(raise)) = Raise::decode(input) {
        assert_eq!(Raise::decode(&raise.encode()).ok(), Some(Some(raise)));
    }
}

/// A value that was decoded is encoded to bytes that decode to the same.
fn record<T: Encode + Decode>(input: &[u8]) {
    let encode = |record: &T| {
        let mut bytes = Vec::new();
        record.encode(&mut bytes).expect("a vector takes everything");
        bytes
    };
    if let Ok(found) = T::decode(input) {
        let bytes = encode(&found);
        assert_eq!(encode(&T::decode(bytes.as_slice()).expect("encoded here")), bytes);
    }
}

/// Takes a head with its prefix.
fn checkpoint_heads(input: &[u8]) {
    let Some((prefix, head)) = input.split_first_chunk::<PREFIX_BYTES>() else { return };
    let _ = Head::length(*prefix);
    if let Ok(head) = Head::decode(head) {
        let bytes = head.encode().expect("it was decoded from as many bytes");
        assert_eq!(Head::decode(&bytes[PREFIX_BYTES..]).ok(), Some(head));
    }
}

/// Tries each kind of message.
fn node_messages(input: &[u8]) {
    message::<AppendEntriesRequest<TypeConfig>>(input);
    message::<AppendResponse>(input);
    message::<Candidacy>(input);
    message::<TransferLeaderRequest<TypeConfig>>(input);
    message::<SnapshotResponse<TypeConfig>>(input);
    message::<ProposeAnswer>(input);
    message::<reports::Parts>(input);
    message::<reports::Answer>(input);
}

fn message<T: Serialize + DeserializeOwned>(input: &[u8]) {
    if let Ok(found) = wire::decode::<T>(input) {
        let bytes = wire::encode(&found).expect("it was decoded");
        let again = wire::decode::<T>(&bytes).expect("encoded here");
        assert_eq!(wire::encode(&again).expect("it was decoded"), bytes);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn no_record_checkpoint_or_message_breaks_its_parser() {
        bulkhead_fuzzing::replay(&super::TARGETS);
    }
}
