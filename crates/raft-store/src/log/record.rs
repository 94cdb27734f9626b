//! The encoding of log records: ids, votes and payloads. This crate defines the layouts, so that an upgrade of openraft
//! cannot change the bytes on disk. A payload starts with its format version.
//!
//! Integers are big-endian. This module must not depend on files or on openraft's traits.

use crate::{
    limits::RAFT_ENTRY_BYTES_MAX,
    types::{Command, LogId, Membership, Payload, Vote},
};
use openraft::{EntryPayload, impls::leader_id_adv::LeaderId};
use raft_log::codeq::{Decode, Encode};
use std::io::{self, Read, Write};

/// The version of [`LogPayload`] that is written.
const PAYLOAD_V1: u8 = 1;
const KIND_BLANK: u8 = 0;
const KIND_COMMAND: u8 = 1;
const KIND_MEMBERSHIP: u8 = 2;
/// A longer payload is never written, so a greater length indicates corruption.
const PAYLOAD_BYTES_MAX: usize = RAFT_ENTRY_BYTES_MAX * 2;

/// A log id, encoded in 24 bytes: term, leader id and index.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct StoredLogId(pub LogId);

impl Encode for StoredLogId {
    fn encode<W: Write>(&self, mut writer: W) -> Result<usize, io::Error> {
        let leader = self.0.committed_leader_id();
        encode_numbers(&mut writer, [leader.term, leader.node_id, self.0.index()])
    }
}

impl Decode for StoredLogId {
    fn decode<R: Read>(mut reader: R) -> Result<Self, io::Error> {
        let [term, node_id, index] = decode_numbers(&mut reader)?;
        Ok(Self(LogId::new(LeaderId { term, node_id }, index)))
    }
}

/// A vote, encoded in 17 bytes: term, candidate id and whether a majority granted the vote.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd)]
pub(crate) struct StoredVote(pub Vote);

impl Encode for StoredVote {
    fn encode<W: Write>(&self, mut writer: W) -> Result<usize, io::Error> {
        let written_bytes = encode_numbers(&mut writer, [self.0.leader_id.term, self.0.leader_id.node_id])?;
        Ok(written_bytes + u8::from(self.0.committed).encode(&mut writer)?)
    }
}

impl Decode for StoredVote {
    fn decode<R: Read>(mut reader: R) -> Result<Self, io::Error> {
        let [term, node_id] = decode_numbers(&mut reader)?;
        let committed = match u8::decode(&mut reader)? {
            0 => false,
            1 => true,
            other => return Err(invalid_data(format!("{other} is neither a granted nor an open vote"))),
        };
        Ok(Self(Vote { leader_id: LeaderId { term, node_id }, committed }))
    }
}

/// An entry's payload, encoded as version, kind, body length (u32) and body.
#[derive(Debug, Clone)]
pub(crate) struct LogPayload(pub Payload);

impl LogPayload {
    /// Returns the approximate size in memory, in bytes.
    pub fn size(&self) -> usize {
        payload_bytes(&self.0)
    }
}

/// Returns the approximate size of a payload in memory and on the wire, in bytes.
pub(crate) fn payload_bytes(payload: &Payload) -> usize {
    const OVERHEAD_BYTES: usize = 64;
    OVERHEAD_BYTES
        + match payload {
            EntryPayload::Blank => 0,
            EntryPayload::Normal(command) => command.0.len(),
            EntryPayload::Membership(_) => 256,
        }
}

impl Encode for LogPayload {
    fn encode<W: Write>(&self, mut writer: W) -> Result<usize, io::Error> {
        match &self.0 {
            EntryPayload::Blank => encode_body(&mut writer, KIND_BLANK, &[]),
            EntryPayload::Normal(command) => encode_body(&mut writer, KIND_COMMAND, &command.0),
            EntryPayload::Membership(membership) => {
                let body = postcard::to_vec(membership).map_err(io::Error::other)?;
                encode_body(&mut writer, KIND_MEMBERSHIP, &body)
            }
        }
    }
}

impl Decode for LogPayload {
    fn decode<R: Read>(mut reader: R) -> Result<Self, io::Error> {
        let mut header = [0; 2];
        reader.read_exact(&mut header)?;
        let [version, kind] = header;
        if version != PAYLOAD_V1 {
            return Err(invalid_data(format!("payload version {version} is not supported")));
        }

        let length = usize::try_from(u32::decode(&mut reader)?).map_err(io::Error::other)?;
        if length > PAYLOAD_BYTES_MAX {
            return Err(invalid_data(format!("a payload of {length} bytes, more than {PAYLOAD_BYTES_MAX}")));
        }

        let mut body = vec![0; length];
        reader.read_exact(&mut body)?;
        let payload = match kind {
            KIND_BLANK => EntryPayload::Blank,
            KIND_COMMAND => EntryPayload::Normal(Command(body.into())),
            KIND_MEMBERSHIP => EntryPayload::Membership(decode_membership(&body)?),
            other => return Err(invalid_data(format!("payload kind {other} is not supported"))),
        };

        Ok(Self(payload))
    }
}

fn decode_membership(body: &[u8]) -> Result<Membership, io::Error> {
    postcard::from_bytes(body).map_err(|error| invalid_data(format!("a membership does not decode: {error:?}")))
}

fn encode_body<W: Write>(writer: &mut W, kind: u8, body: &[u8]) -> Result<usize, io::Error> {
    let length = u32::try_from(body.len()).map_err(io::Error::other)?;
    writer.write_all(&[PAYLOAD_V1, kind])?;
    writer.write_all(&length.to_be_bytes())?;
    writer.write_all(body)?;
    Ok(2 + 4 + body.len())
}

fn encode_numbers<W: Write, const N: usize>(writer: &mut W, numbers: [u64; N]) -> Result<usize, io::Error> {
    for number in numbers {
        writer.write_all(&number.to_be_bytes())?;
    }
    Ok(N * 8)
}

fn decode_numbers<R: Read, const N: usize>(reader: &mut R) -> Result<[u64; N], io::Error> {
    let mut numbers = [0; N];
    for number in &mut numbers {
        let mut bytes = [0; 8];
        reader.read_exact(&mut bytes)?;
        *number = u64::from_be_bytes(bytes);
    }
    Ok(numbers)
}

fn invalid_data(message: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::Peer;
    use std::collections::{BTreeMap, BTreeSet};

    fn encode(value: &impl Encode) -> Vec<u8> {
        let mut out = Vec::new();
        let written_bytes = value.encode(&mut out).expect("writing to a Vec cannot fail");
        assert_eq!(written_bytes, out.len());
        out
    }

    fn log_id() -> LogId {
        LogId::new(LeaderId { term: 2, node_id: 3 }, 4)
    }

    #[test]
    fn version_one_encoding_is_stable() {
        let encoded_log_id = encode(&StoredLogId(log_id()));
        assert_eq!(encoded_log_id, [0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 0, 0, 0, 0, 0, 0, 0, 4]);
        let vote = encode(&StoredVote(Vote { leader_id: LeaderId { term: 2, node_id: 3 }, committed: true }));
        assert_eq!(vote, [0, 0, 0, 0, 0, 0, 0, 2, 0, 0, 0, 0, 0, 0, 0, 3, 1]);
        assert_eq!(encode(&LogPayload(EntryPayload::Blank)), [1, 0, 0, 0, 0, 0]);

        let command = LogPayload(EntryPayload::Normal(Command(b"hi".as_slice().into())));
        assert_eq!(encode(&command), [1, 1, 0, 0, 0, 2, b'h', b'i']);
        let peer = Peer {
            addr: "127.0.0.1:9103".parse().expect("an address"),
            az: "az-a".parse().expect("an AZ"),
            incarnation: 300,
            slot: None,
        };

        let membership =
            Membership::new(vec![BTreeSet::from([1])], BTreeMap::from([(1, peer)])).expect("a group of one");
        let golden = hex("0102000000130101010101007f0000018f4704617a2d61ac02");
        assert_eq!(encode(&LogPayload(EntryPayload::Membership(membership.clone()))), golden);

        let decoded = LogPayload::decode(golden.as_slice()).expect("version 1 decodes");
        assert_eq!(decoded.0, EntryPayload::Membership(membership));
    }

    #[test]
    fn unknown_or_truncated_payload_is_rejected() {
        for (case, malformed) in [
            ("version", vec![9, 0, 0, 0, 0, 0]),
            ("kind", vec![1, 9, 0, 0, 0, 0]),
            ("length", vec![1, 1, 255, 0, 0, 0]),
            ("cut off", vec![1, 1, 0, 0, 0, 3, 1]),
        ] {
            assert!(LogPayload::decode(malformed.as_slice()).is_err(), "{case} was accepted");
        }
    }

    #[test]
    fn records_round_trip() {
        assert_eq!(
            StoredLogId::decode(encode(&StoredLogId(log_id())).as_slice()).expect("a log id"),
            StoredLogId(log_id())
        );
        let vote = StoredVote(Vote { leader_id: LeaderId { term: 9, node_id: 1 }, committed: false });
        assert_eq!(StoredVote::decode(encode(&vote).as_slice()).expect("a vote"), vote);
        let payload = LogPayload(EntryPayload::Normal(Command(vec![7; 4096].into())));
        assert_eq!(LogPayload::decode(encode(&payload).as_slice()).expect("a payload").0, payload.0);
    }

    fn hex(text: &str) -> Vec<u8> {
        (0..text.len()).step_by(2).map(|i| u8::from_str_radix(&text[i..i + 2], 16).expect("hex")).collect()
    }
}
