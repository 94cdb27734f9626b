//! Hashes a request body as it arrives: always with MD5 (for the ETag), and with any other algorithms that the client
//! requests. When the body is complete, the results are compared with the digests that the client declared.

use super::{
    OpError,
    body::{BodyError, DeclaredChecksum, DeclaredDigests, ExpectedChecksum},
    error::DigestKind,
    md5_pool::Md5Pool,
};
use bulkhead_cell_index::{
    checksum_hasher::ChecksumHasher,
    record::{Checksum, ChecksumAlgorithm, ChecksumKind, Etag},
};
use bulkhead_cell_limits::HASH_STEP_BYTES;
use bulkhead_md5::Md5;
use bytes::Bytes;
use sha2::Digest as _;
use tokio::{
    sync::oneshot,
    task::{JoinHandle, spawn_blocking},
};

/// The final hashes of one body.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BodyDigests {
    pub etag: Etag,
    pub sha256: Option<[u8; 32]>,
    pub checksum: Option<Checksum>,
}

/// The running hashes of one body. Large buffers are hashed in the background, because MD5 takes more than a
/// millisecond per megabyte and would block the async thread.
pub struct BodyHasher<'a> {
    md5_pool: &'a Md5Pool,
    state: State,
    /// The requested checksum, if it is a CRC. A CRC is about as fast as copying the bytes, so it is computed on the
    /// calling thread.
    crc: Option<Box<(ChecksumAlgorithm, ChecksumHasher)>>,
}

enum State {
    Idle(Md5, Option<Box<ExtraHashers>>),
    Busy(oneshot::Receiver<Md5>, Option<JoinHandle<Box<ExtraHashers>>>),
}

/// The requested hashes other than MD5 and CRCs. They do not run in the MD5 thread pool, because some are slow and
/// would delay other bodies there.
struct ExtraHashers {
    sha256: Option<sha2::Sha256>,
    checksum: Option<(ChecksumAlgorithm, ChecksumHasher)>,
}

impl ExtraHashers {
    fn update(&mut self, bytes: &[u8]) {
        if let Some(sha256) = &mut self.sha256 {
            sha256.update(bytes);
        }
        if let Some((_, checksum)) = &mut self.checksum {
            checksum.update(bytes);
        }
    }

    fn update_in_background(mut self: Box<Self>, bytes: Bytes) -> JoinHandle<Box<Self>> {
        spawn_blocking(move || {
            // Yield the CPU after each block, so that on busy cores a small request does not have to wait until a whole
            // chunk is hashed.
            for block in bytes.chunks(HASH_STEP_BYTES) {
                self.update(block);
                std::thread::yield_now();
            }
            self
        })
    }
}

impl<'a> BodyHasher<'a> {
    /// Starts MD5, the checksum `algorithm` and, if `needs_sha256` is set, SHA-256.
    pub fn new(md5_pool: &'a Md5Pool, algorithm: Option<ChecksumAlgorithm>, needs_sha256: bool) -> Self {
        let mut checksum = algorithm.map(|algorithm| (algorithm, ChecksumHasher::new(algorithm)));
        let crc = checksum.take_if(|(_, hasher)| matches!(hasher, ChecksumHasher::Crc(..))).map(Box::new);
        let extra_hashers = (needs_sha256 || checksum.is_some())
            .then(|| Box::new(ExtraHashers { sha256: needs_sha256.then(sha2::Sha256::new), checksum }));
        Self { md5_pool, state: State::Idle(Md5::default(), extra_hashers), crc }
    }

    /// Adds bytes after waiting for the previous bytes to be hashed.
    ///
    /// # Errors
    /// Fails if the process is shutting down.
    pub async fn update(self, bytes: Bytes) -> Result<Self, OpError> {
        let Self { md5_pool, state, mut crc } = self;
        if let Some((_, hasher)) = crc.as_deref_mut() {
            hasher.update(&bytes);
        }

        let (mut md5, mut extra_hashers) = state.wait_until_idle().await?;
        if bytes.len() <= md5_pool.unpooled_bytes_max {
            md5.update(&bytes);
            extra_hashers.iter_mut().for_each(|extra_hashers| extra_hashers.update(&bytes));
            return Ok(Self { md5_pool, state: State::Idle(md5, extra_hashers), crc });
        }

        let extra_hashers = extra_hashers.map(|extra_hashers| extra_hashers.update_in_background(bytes.clone()));
        Ok(Self { md5_pool, state: State::Busy(md5_pool.submit_update(md5, bytes), extra_hashers), crc })
    }

    /// Returns the hashes of all added bytes.
    ///
    /// # Errors
    /// Fails if the process is shutting down.
    pub async fn finish(self) -> Result<BodyDigests, OpError> {
        let (md5, extra_hashers) = self.state.wait_until_idle().await?;
        let (sha256, checksum) =
            extra_hashers.map_or((None, None), |extra_hashers| (extra_hashers.sha256, extra_hashers.checksum));
        Ok(BodyDigests {
            etag: Etag { md5: md5.finish(), part_count: None },
            sha256: sha256.map(|sha256| sha256.finalize().into()),
            checksum: checksum.or(self.crc.map(|crc| *crc)).map(|(algorithm, hasher)| Checksum {
                algorithm,
                kind: ChecksumKind::FullObject,
                value: hasher.finish(),
            }),
        })
    }
}

impl State {
    async fn wait_until_idle(self) -> Result<(Md5, Option<Box<ExtraHashers>>), OpError> {
        match self {
            Self::Idle(md5, extra_hashers) => Ok((md5, extra_hashers)),
            Self::Busy(md5, None) => Ok((md5.await.map_err(hashing_error)?, None)),
            Self::Busy(md5, Some(extra_hashers)) => {
                Ok((md5.await.map_err(hashing_error)?, Some(extra_hashers.await.map_err(hashing_error)?)))
            }
        }
    }
}

fn hashing_error(reason: impl std::fmt::Display) -> OpError {
    OpError::NotExecuted(format!("the body was not hashed: {reason}"))
}

/// Compares the digests that the client declared with those of the received bytes.
///
/// # Errors
/// Returns [`OpError::BadDigest`] for the first digest that differs, and [`BodyError::Malformed`] if a declared
/// checksum is missing from the trailer.
pub fn verify_declared(declared: DeclaredDigests, digests: &BodyDigests) -> Result<(), OpError> {
    if declared.md5.is_some_and(|md5| md5 != digests.etag.md5) {
        return Err(OpError::BadDigest(DigestKind::ContentMd5));
    }
    if declared.sha256.is_some() && declared.sha256 != digests.sha256 {
        return Err(OpError::BadDigest(DigestKind::ContentSha256));
    }

    let Some(DeclaredChecksum { algorithm, expected }) = declared.checksum else { return Ok(()) };
    let expected_value = match expected {
        ExpectedChecksum::Undeclared => return Ok(()),
        ExpectedChecksum::Header(value) => value,
        ExpectedChecksum::Trailer(read_trailer) => read_trailer()
            .ok_or_else(|| BodyError::Malformed("the declared checksum is missing from the trailer".into()))?,
    };

    let computed = digests.checksum.as_ref();
    if computed.is_some_and(|computed| computed.algorithm == algorithm && computed.value == expected_value) {
        Ok(())
    } else {
        Err(OpError::BadDigest(DigestKind::Checksum(algorithm)))
    }
}
