//! Hashes a body as it arrives: always MD5 (the ETag), and what else the client asks for. Compares the results once the body has ended.

use super::{
    OpError,
    body::{BodyError, ChecksumValue, Stated, StatedChecksum},
    error::Digest,
    md5_pool::Md5Pool,
};
use bulkhead_cell_index::{
    hasher::Hasher,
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
pub struct Digested {
    pub etag: Etag,
    pub sha256: Option<[u8; 32]>,
    pub checksum: Option<Checksum>,
}

/// The running hashes of one body. Large pieces are hashed in the background, because a megabyte takes more than a millisecond of MD5.
pub struct Hashing<'a> {
    pool: &'a Md5Pool,
    state: State,
    /// The requested checksum, if it is a CRC. A CRC costs about as much as a copy, so it needs no other thread.
    crc: Option<Box<(ChecksumAlgorithm, Hasher)>>,
}

enum State {
    Idle(Md5, Option<Box<Requested>>),
    Busy(oneshot::Receiver<Md5>, Option<JoinHandle<Box<Requested>>>),
}

/// The other requested hashes. Some are slow, so they stay out of the pool, where other bodies would wait for them.
struct Requested {
    sha256: Option<sha2::Sha256>,
    checksum: Option<(ChecksumAlgorithm, Hasher)>,
}

impl Requested {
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
            // Yields between steps, so that on busy cores a small request does not wait for a whole chunk.
            for step in bytes.chunks(HASH_STEP_BYTES) {
                self.update(step);
                std::thread::yield_now();
            }
            self
        })
    }
}

impl<'a> Hashing<'a> {
    /// Starts MD5, the checksum `algorithm` and, if `sha256` is set, SHA-256.
    pub fn new(pool: &'a Md5Pool, algorithm: Option<ChecksumAlgorithm>, sha256: bool) -> Self {
        let mut checksum = algorithm.map(|algorithm| (algorithm, Hasher::new(algorithm)));
        let crc = checksum.take_if(|(_, hasher)| matches!(hasher, Hasher::Crc(..))).map(Box::new);
        let requested = (sha256 || checksum.is_some())
            .then(|| Box::new(Requested { sha256: sha256.then(sha2::Sha256::new), checksum }));
        Self { pool, state: State::Idle(Md5::default(), requested), crc }
    }

    /// Adds bytes, once the previous ones are hashed.
    ///
    /// # Errors
    /// When the process is shutting down.
    pub async fn add(self, bytes: Bytes) -> Result<Self, OpError> {
        let Self { pool, state, mut crc } = self;
        if let Some((_, hasher)) = crc.as_deref_mut() {
            hasher.update(&bytes);
        }
        let (mut md5, mut requested) = state.idle().await?;
        if bytes.len() <= pool.inline_bytes_max {
            md5.update(&bytes);
            requested.iter_mut().for_each(|requested| requested.update(&bytes));
            return Ok(Self { pool, state: State::Idle(md5, requested), crc });
        }
        let requested = requested.map(|requested| requested.update_in_background(bytes.clone()));
        Ok(Self { pool, state: State::Busy(pool.add(md5, bytes), requested), crc })
    }

    /// The hashes of all bytes added.
    ///
    /// # Errors
    /// When the process is shutting down.
    pub async fn finish(self) -> Result<Digested, OpError> {
        let (md5, requested) = self.state.idle().await?;
        let (sha256, checksum) = requested.map_or((None, None), |requested| (requested.sha256, requested.checksum));
        Ok(Digested {
            etag: Etag { md5: md5.finish(), parts: None },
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
    async fn idle(self) -> Result<(Md5, Option<Box<Requested>>), OpError> {
        match self {
            Self::Idle(md5, requested) => Ok((md5, requested)),
            Self::Busy(md5, None) => Ok((md5.await.map_err(not_hashed)?, None)),
            Self::Busy(md5, Some(requested)) => {
                Ok((md5.await.map_err(not_hashed)?, Some(requested.await.map_err(not_hashed)?)))
            }
        }
    }
}

fn not_hashed(why: impl std::fmt::Display) -> OpError {
    OpError::NotExecuted(format!("the body was not hashed: {why}"))
}

/// Compares the digests that the client stated with those of the bytes received.
///
/// # Errors
/// [`OpError::BadDigest`] names the first that differs; [`BodyError::Malformed`] when a trailer lacks the checksum it announced.
pub fn compare(stated: Stated, digested: &Digested) -> Result<(), OpError> {
    if stated.md5.is_some_and(|md5| md5 != digested.etag.md5) {
        return Err(OpError::BadDigest(Digest::ContentMd5));
    }
    if stated.sha256.is_some() && stated.sha256 != digested.sha256 {
        return Err(OpError::BadDigest(Digest::ContentSha256));
    }
    let Some(StatedChecksum { algorithm, value }) = stated.checksum else { return Ok(()) };
    let value = match value {
        ChecksumValue::Unstated => return Ok(()),
        ChecksumValue::Header(value) => value,
        ChecksumValue::Trailer(read) => {
            read().ok_or_else(|| BodyError::Malformed("the declared checksum is missing from the trailer".into()))?
        }
    };
    let computed = digested.checksum.as_ref();
    if computed.is_some_and(|computed| computed.algorithm == algorithm && computed.value == value) {
        Ok(())
    } else {
        Err(OpError::BadDigest(Digest::Checksum(algorithm)))
    }
}
