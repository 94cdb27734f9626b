//! Keeps the bytes of an unfinished chunk in a temporary file, so that a slow upload needs no memory for them.
//!
//! Each file is encrypted with a random key that is never stored, which also reveals any damage when the file is read.
//! Nothing is synced, because no upload survives its process. A file is open only during a read or a write, so waiting
//! uploads hold no descriptors. All files together take at most half of the disk's free space beyond its reserve.

use super::{
    OpError,
    encryption::{
        DecryptionError, Secret,
        blocks::{BlobCipher, ChunkPosition},
    },
};
use bulkhead_cell_index::encryption::encrypted_size;
use bulkhead_cell_limits::{SPOOL_OPERATIONS_MAX, SPOOL_WRITE_BYTES_MIN};
use bulkhead_model::rejection::Reason;
use bulkhead_service::{Env, env::Clock};
use bytes::Bytes;
use std::{
    fs::{self, File},
    io::{self, ErrorKind, Read as _, Write as _},
    path::{Path, PathBuf},
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tempfile::{NamedTempFile, TempPath};
use tokio::sync::Semaphore;

/// The name of the spool in a node's data directory.
const DIR_NAME: &str = "spool";

/// A directory of temporary files. Cheap to clone.
#[derive(Clone)]
pub struct Spool(Arc<Shared>);

struct Shared {
    dir: PathBuf,
    /// The bytes that must stay free on the disk, for the index.
    reserve_bytes: u64,
    env: Env,
    operation_permits: Semaphore,
    /// The plaintext bytes in all files.
    used_bytes: AtomicU64,
}

#[derive(Debug, thiserror::Error)]
enum SpoolError {
    #[error("the spool has taken its share of the disk")]
    Full,
    #[error("a file of the spool is damaged")]
    Damaged(#[from] DecryptionError),
    #[error("the spool cannot be used: {0}")]
    Io(#[from] io::Error),
}

impl Spool {
    /// Uses `dir`, which is created when it is first needed, and is on a disk without a reserve.
    pub fn new(dir: PathBuf, env: Env) -> Self {
        Self::with_reserve(dir, 0, env)
    }

    fn with_reserve(dir: PathBuf, reserve_bytes: u64, env: Env) -> Self {
        let operation_permits = Semaphore::new(SPOOL_OPERATIONS_MAX);
        Self(Arc::new(Shared { dir, reserve_bytes, env, operation_permits, used_bytes: AtomicU64::new(0) }))
    }

    /// Opens the spool of the node that has locked `data_dir`, and deletes the files that a crash has left.
    pub fn open(data_dir: &Path, reserve_bytes: u64, env: Env) -> Self {
        let dir = data_dir.join(DIR_NAME);
        if let Err(error) = fs::remove_dir_all(&dir)
            && error.kind() != ErrorKind::NotFound
        {
            tracing::warn!(dir = %dir.display(), %error, "could not delete the files of unfinished uploads");
        }
        Self::with_reserve(dir, reserve_bytes, env)
    }

    /// The bytes in all files.
    pub fn used_bytes(&self) -> u64 {
        self.0.used_bytes.load(Ordering::Relaxed)
    }

    pub(super) fn clock(&self) -> &Clock {
        &self.0.env.clock
    }

    /// Moves `bytes` into the spool.
    ///
    /// # Errors
    /// Fails like [`SpooledBytes::append`].
    pub(super) async fn store(&self, bytes: Vec<u8>) -> Result<SpooledBytes, OpError> {
        let mut spooled = SpooledBytes { spool: self.clone(), file: None, unwritten: Vec::new() };
        spooled.append(bytes.into()).await?;
        Ok(spooled)
    }

    async fn run<T: Send + 'static>(
        &self,
        operation: impl FnOnce() -> Result<T, SpoolError> + Send + 'static,
    ) -> Result<T, OpError> {
        let _permit = self.0.operation_permits.acquire().await.expect("the semaphore is never closed");
        let result = self.0.env.tasks.run_blocking_work(operation).await;
        result.map_err(|error| OpError::NotExecuted(error.to_string()))?.map_err(|error| match error {
            SpoolError::Full => OpError::SlowDown(Reason::BodyMemoryExhausted),
            SpoolError::Damaged(_) | SpoolError::Io(_) => OpError::NotExecuted(error.to_string()),
        })
    }
}

/// Bytes in the spool. Dropping them deletes their file.
pub(super) struct SpooledBytes {
    spool: Spool,
    file: Option<Box<SpoolFile>>,
    /// The last bytes, which are fewer than [`SPOOL_WRITE_BYTES_MIN`].
    unwritten: Vec<u8>,
}

impl SpooledBytes {
    pub fn len(&self) -> usize {
        self.file.as_ref().map_or(0, |file| file.len as usize) + self.unwritten.len()
    }

    /// Adds bytes at the end. After an error, the value must be dropped.
    ///
    /// # Errors
    /// Returns [`OpError::SlowDown`] if the spool is full, and [`OpError::NotExecuted`] if the file cannot be written.
    pub async fn append(&mut self, bytes: Bytes) -> Result<(), OpError> {
        if self.unwritten.len() + bytes.len() < SPOOL_WRITE_BYTES_MIN {
            self.unwritten.extend_from_slice(&bytes);
            return Ok(());
        }

        let unwritten = std::mem::take(&mut self.unwritten);
        let file = self.file.take();
        let spool = self.spool.clone();
        let write = move || {
            let mut file = file.map_or_else(|| SpoolFile::create(spool), Ok)?;
            file.append(&if unwritten.is_empty() { bytes } else { [&unwritten[..], &bytes[..]].concat().into() })?;
            Ok(file)
        };

        self.file = Some(self.spool.run(write).await?);
        Ok(())
    }

    /// Moves the bytes back into memory.
    ///
    /// # Errors
    /// Returns [`OpError::NotExecuted`] if the file is unreadable or damaged.
    pub async fn into_vec(self) -> Result<Vec<u8>, OpError> {
        let len = self.len();
        let Some(file) = self.file else { return Ok(self.unwritten) };
        let buffer = Vec::with_capacity(len);
        let mut bytes = self.spool.run(move || file.read_into(buffer)).await?;
        bytes.extend_from_slice(&self.unwritten);
        Ok(bytes)
    }
}

/// A sequence of records. Each is encrypted like the chunk with the same number in a blob.
struct SpoolFile {
    spool: Spool,
    path: TempPath,
    cipher: BlobCipher,
    record_lens: Vec<u32>,
    len: u64,
}

impl SpoolFile {
    fn create(spool: Spool) -> Result<Box<Self>, SpoolError> {
        if let Err(error) = fs::create_dir(&spool.0.dir)
            && error.kind() != ErrorKind::AlreadyExists
        {
            return Err(error.into());
        }

        let path = NamedTempFile::new_in(&spool.0.dir)?.into_temp_path();
        let cipher = BlobCipher::new(&Secret::random(&spool.0.env.rng), 0.into());
        Ok(Box::new(Self { spool, path, cipher, record_lens: Vec::new(), len: 0 }))
    }

    fn append(&mut self, bytes: &[u8]) -> Result<(), SpoolError> {
        let index = u32::try_from(self.record_lens.len()).expect("a chunk has few records");
        let len = u32::try_from(bytes.len()).expect("a chunk's length fits in a u32");
        self.record_lens.push(len);
        self.len += u64::from(len);
        let used_bytes = self.spool.0.used_bytes.fetch_add(len.into(), Ordering::Relaxed) + u64::from(len);

        let mut file = File::options().append(true).open(&self.path)?;
        let stat = rustix::fs::fstatvfs(&file).map_err(io::Error::from)?;
        if used_bytes > stat.f_bavail.saturating_mul(stat.f_frsize).saturating_sub(self.spool.0.reserve_bytes) {
            return Err(SpoolError::Full);
        }
        Ok(file.write_all(&self.cipher.encrypt(ChunkPosition { index, len, is_last: false }, bytes))?)
    }

    fn read_into(&self, mut buffer: Vec<u8>) -> Result<Vec<u8>, SpoolError> {
        let mut file = File::open(&self.path)?;
        for (index, &len) in (0..).zip(&self.record_lens) {
            let mut record = vec![0; encrypted_size(len) as usize];
            file.read_exact(&mut record)?;
            let position = ChunkPosition { index, len, is_last: false };
            buffer.extend_from_slice(&self.cipher.decrypt(position, &(0..len), record.into())?);
        }
        Ok(buffer)
    }
}

impl Drop for SpoolFile {
    fn drop(&mut self) {
        self.spool.0.used_bytes.fetch_sub(self.len, Ordering::Relaxed);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TEXT: &[u8] = b"what a tenant has uploaded";

    fn files(data_dir: &Path) -> Vec<PathBuf> {
        let entries = fs::read_dir(data_dir.join(DIR_NAME)).into_iter().flatten();
        entries.map(|entry| entry.expect("the directory is readable").path()).collect()
    }

    #[tokio::test]
    async fn bytes_are_encrypted_on_disk_and_leave_nothing_behind() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = Spool::open(dir.path(), 0, Env::for_tests(1));
        let mut expected = Vec::new();
        let mut spooled = spool.store(Vec::new()).await.expect("stored");
        for count in [1, 100, 5_000, 700, 3] {
            expected.extend(TEXT.repeat(count));
            spooled.append(TEXT.repeat(count).into()).await.expect("stored");
            assert!(spooled.unwritten.len() < SPOOL_WRITE_BYTES_MIN);
        }

        let on_disk = fs::read(&files(dir.path())[0]).expect("the file is readable");
        assert!(!on_disk.windows(TEXT.len()).any(|window| window == TEXT));
        assert_eq!(spooled.into_vec().await.expect("the file is intact"), expected);

        drop(spool.store(TEXT.repeat(1_000)).await.expect("stored"));
        assert_eq!((files(dir.path()).len(), spool.0.used_bytes.load(Ordering::Relaxed)), (0, 0));
    }

    #[tokio::test]
    async fn damaged_file_is_not_returned() {
        let dir = tempfile::tempdir().expect("a directory");
        let spooled = Spool::open(dir.path(), 0, Env::for_tests(1)).store(TEXT.repeat(1_000)).await.expect("stored");
        let path = &files(dir.path())[0];
        let mut on_disk = fs::read(path).expect("the file is readable");
        on_disk[100] ^= 1;
        fs::write(path, on_disk).expect("the file is writable");
        assert!(matches!(spooled.into_vec().await, Err(OpError::NotExecuted(_))));
    }

    #[tokio::test]
    async fn spool_that_is_larger_than_the_free_space_does_not_grow() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = Spool::open(dir.path(), 0, Env::for_tests(1));
        spool.0.used_bytes.store(u64::MAX / 2, Ordering::Relaxed);
        assert!(matches!(spool.store(TEXT.repeat(1_000)).await, Err(OpError::SlowDown(_))));
        assert!(files(dir.path()).is_empty());
    }

    #[tokio::test]
    async fn spool_does_not_use_the_reserve() {
        let dir = tempfile::tempdir().expect("a directory");
        let spool = Spool::open(dir.path(), u64::MAX, Env::for_tests(1));
        assert!(matches!(spool.store(TEXT.repeat(1_000)).await, Err(OpError::SlowDown(_))));
    }

    #[tokio::test]
    async fn files_of_an_earlier_process_are_deleted() {
        let dir = tempfile::tempdir().expect("a directory");
        let _spooled = Spool::open(dir.path(), 0, Env::for_tests(1)).store(TEXT.repeat(1_000)).await.expect("stored");
        assert_eq!(files(dir.path()).len(), 1);
        Spool::open(dir.path(), 0, Env::for_tests(2));
        assert!(files(dir.path()).is_empty());
    }
}
