//! The wire format of a checkpoint: a header that lists the files, then each file and its checksum.
//!
//! ```text
//! version (1) | header length (4) | header | file bytes | CRC-64/NVME of the file (8) | file bytes | ...
//! ```
//! This stream carries small checkpoints. Others are sent as
//! [`TransferCall`]s.

use crate::{
    limits::{CHECKPOINT_BLOCK_BYTES, CHECKPOINT_FILES_MAX, CHECKPOINT_HEADER_BYTES_MAX},
    store::AppliedState,
    types::Vote,
};
use bytes::Bytes;
use crc_fast::{CrcAlgorithm, Digest};
use serde::{Deserialize, Serialize};
use std::{
    collections::BTreeMap,
    fs::File,
    io::{self, BufRead as _, BufReader},
    path::Path,
};

/// The format version of a streamed checkpoint, which is its first byte.
pub(super) const STREAM_VERSION: u8 = 1;
/// The size of the stream's prefix: the version byte and the header length.
pub(crate) const PREFIX_BYTES: usize = 5;

/// Describes a checkpoint. The files follow in this order.
#[derive(Debug, Clone, PartialEq, Serialize, Deserialize)]
pub(crate) struct CheckpointHeader {
    pub vote: Vote,
    pub applied_state: AppliedState,
    /// Name and length of each file.
    pub files: Vec<(String, u64)>,
}

/// One request of a resumable checkpoint transfer. On the wire it is preceded by the sender's Raft vote. It is safe to
/// retry.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) enum TransferCall {
    /// Does nothing. Only release 0.1.0 sends it, so release 0.3.0 keeps only the variant's number.
    CheckSupport,
    Begin(Box<CheckpointHeader>),
    /// Asks whether the receiver has the whole file. If the file is complete but its checksum differs, the receiver
    /// deletes it.
    Verify {
        name: String,
        checksum: u64,
    },
    /// Appends bytes to a file, provided that the file's current length is `offset`.
    Append {
        name: String,
        offset: u64,
        bytes: Bytes,
    },
    /// Installs the checkpoint, provided that the receiver has verified exactly the files in `checksums`.
    Install {
        position: u64,
        checksums: BTreeMap<String, u64>,
    },
}

/// The response to a [`TransferCall`].
#[derive(Debug, PartialEq, Serialize, Deserialize)]
pub(crate) enum TransferReply {
    Ok,
    /// The receiver has this many bytes of the file.
    ReceivedBytes(u64),
    /// The receiver has no transfer in progress, usually because it has restarted. The sender must send `Begin` again.
    /// Files that were already received are kept.
    NotBegun,
    /// The receiver has passed the checkpoint to Raft, and returns its vote. A vote above the sender's means that the
    /// checkpoint was rejected.
    Finished(Vote),
    /// The files have arrived unchanged, but their contents are damaged. The receiver has deleted them.
    Damaged,
}

impl CheckpointHeader {
    /// Encodes the header with its prefix.
    pub fn encode(&self) -> io::Result<Bytes> {
        let header = postcard::to_vec(self).map_err(io::Error::other)?;
        let length = u32::try_from(header.len()).map_err(io::Error::other)?;
        let mut out = vec![STREAM_VERSION];
        out.extend_from_slice(&length.to_be_bytes());
        out.extend_from_slice(&header);
        Ok(out.into())
    }

    /// Returns the length of the header that follows this prefix.
    pub fn len_from_prefix(prefix: [u8; PREFIX_BYTES]) -> io::Result<usize> {
        let [version, length @ ..] = prefix;
        let length = usize::try_from(u32::from_be_bytes(length)).map_err(io::Error::other)?;
        if version != STREAM_VERSION {
            return Err(invalid_data(format!("checkpoint stream version {version} is not supported")));
        }
        if length > CHECKPOINT_HEADER_BYTES_MAX {
            return Err(invalid_data(format!("a head of {length} bytes, more than {CHECKPOINT_HEADER_BYTES_MAX}")));
        }
        Ok(length)
    }

    /// Decodes and checks a header.
    pub fn decode(bytes: &[u8]) -> io::Result<Self> {
        let header: Self = postcard::from_bytes(bytes)
            .map_err(|error| io::Error::other(format!("a snapshot header does not decode: {error:?}")))?;
        header.validate_file_list().map(|()| header)
    }

    /// Rejects a header that lists too many files, or a file name that would refer to a path outside the directory.
    pub fn validate_file_list(&self) -> io::Result<()> {
        if self.files.len() > CHECKPOINT_FILES_MAX {
            return Err(invalid_data(format!("{} files, more than {CHECKPOINT_FILES_MAX}", self.files.len())));
        }
        match self.files.iter().find(|(name, _)| !is_plain_file_name(name)) {
            Some((name, _)) => Err(invalid_data(format!("{name:?} is not a plain file name"))),
            None => Ok(()),
        }
    }
}

/// Creates the hasher for a file's checksum.
pub(super) fn new_hasher() -> Digest {
    Digest::new(CrcAlgorithm::Crc64Nvme)
}

/// Reads a file and returns its checksum.
pub(crate) fn file_checksum(path: &Path) -> io::Result<u64> {
    let mut file = BufReader::with_capacity(CHECKPOINT_BLOCK_BYTES, File::open(path)?);
    let mut hasher = new_hasher();
    while !file.fill_buf()?.is_empty() {
        hasher.update(file.buffer());
        file.consume(file.buffer().len());
    }
    Ok(hasher.finalize())
}

fn is_plain_file_name(name: &str) -> bool {
    (1..=255).contains(&name.len())
        && !name.starts_with('.')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'.' | b'-' | b'_'))
}

pub(super) fn invalid_data(reason: String) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn header(name: &str) -> CheckpointHeader {
        CheckpointHeader {
            vote: Vote::new(1, 2),
            applied_state: AppliedState::default(),
            files: vec![(name.into(), 3)],
        }
    }

    #[test]
    fn header_round_trips() {
        let bytes = header("000012.sst").encode().expect("the header encodes");
        let prefix = bytes[..PREFIX_BYTES].try_into().expect("five bytes");
        assert_eq!(CheckpointHeader::len_from_prefix(prefix).expect("the prefix is valid"), bytes.len() - PREFIX_BYTES);
        assert_eq!(
            CheckpointHeader::decode(&bytes[PREFIX_BYTES..]).expect("the header is valid"),
            header("000012.sst")
        );
    }

    #[test]
    fn file_name_outside_the_directory_is_rejected() {
        for name in ["", ".", "..", "a/b", "../META", "/etc/passwd", ".hidden"] {
            let bytes = header(name).encode().expect("the header encodes");
            assert!(CheckpointHeader::decode(&bytes[PREFIX_BYTES..]).is_err(), "{name:?} was accepted");
        }
    }
}
