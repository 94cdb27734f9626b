//! Fuzz targets: log records, checkpoint headers, and messages between nodes.

use crate::{
    format_version::RaiseFormatVersion,
    log::record::{LogPayload, StoredLogId, StoredVote},
    network::{
        ProposeResponse,
        messages::{AppendResponse, WireVoteRequest},
        wire,
    },
    snapshot::frames::{CheckpointHeader, PREFIX_BYTES},
    status_reports,
    types::TypeConfig,
};
use bulkhead_fuzzing::Target;
use openraft::raft::{AppendEntriesRequest, SnapshotResponse, TransferLeaderRequest};
use raft_log::codeq::{Decode, Encode};
use serde::{Serialize, de::DeserializeOwned};

pub const TARGETS: [Target; 3] = [
    ("checkpoint_heads", fuzz_checkpoint_header),
    ("log_records", fuzz_log_records),
    ("node_messages", fuzz_node_messages),
];

/// Decodes the input as each kind of log record.
fn fuzz_log_records(input: &[u8]) {
    check_record::<StoredLogId>(input);
    check_record::<StoredVote>(input);
    check_record::<LogPayload>(input);
    if let Ok(Some(raise_command)) = RaiseFormatVersion::decode(input) {
        assert_eq!(RaiseFormatVersion::decode(&raise_command.encode()).ok(), Some(Some(raise_command)));
    }
}

/// Checks that a decoded value survives another round trip through its encoding.
fn check_record<T: Encode + Decode>(input: &[u8]) {
    let encode = |record: &T| {
        let mut bytes = Vec::new();
        record.encode(&mut bytes).expect("writing to a Vec cannot fail");
        bytes
    };

    if let Ok(decoded) = T::decode(input) {
        let bytes = encode(&decoded);
        assert_eq!(encode(&T::decode(bytes.as_slice()).expect("an encoded record decodes")), bytes);
    }
}

/// Parses the input as a length prefix followed by a checkpoint header.
fn fuzz_checkpoint_header(input: &[u8]) {
    let Some((prefix, header)) = input.split_first_chunk::<PREFIX_BYTES>() else { return };
    let _ = CheckpointHeader::len_from_prefix(*prefix);
    if let Ok(header) = CheckpointHeader::decode(header) {
        let bytes = header.encode().expect("a decoded header can be encoded again");
        assert_eq!(CheckpointHeader::decode(&bytes[PREFIX_BYTES..]).ok(), Some(header));
    }
}

/// Decodes the input as each kind of message between nodes.
fn fuzz_node_messages(input: &[u8]) {
    check_message::<AppendEntriesRequest<TypeConfig>>(input);
    check_message::<AppendResponse>(input);
    check_message::<WireVoteRequest>(input);
    check_message::<TransferLeaderRequest<TypeConfig>>(input);
    check_message::<SnapshotResponse<TypeConfig>>(input);
    check_message::<ProposeResponse>(input);
    check_message::<status_reports::ExchangePayloads>(input);
    check_message::<status_reports::ReportResponse>(input);
}

fn check_message<T: Serialize + DeserializeOwned>(input: &[u8]) {
    if let Ok(decoded) = wire::decode::<T>(input) {
        let bytes = wire::encode(&decoded).expect("it was decoded");
        let decoded_again = wire::decode::<T>(&bytes).expect("an encoded message decodes");
        assert_eq!(wire::encode(&decoded_again).expect("it was decoded"), bytes);
    }
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_crash_parsers() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
