//! Encrypts objects that were written before encryption was enabled. Runs while the setting `cell.encrypt-old-objects`
//! is on. Unlike the jobs that work directly on the index, this job reads and writes objects as S3 requests do.
//!
//! The leader scans all versions, bucket by bucket. The progress is not stored: a new leader starts again, and skips
//! the versions that are already encrypted.

use crate::{Job, JobProgress, throttling::duration_at_rate};
use bulkhead_cell_index::{
    format,
    keys::{buckets, entry_with_prefix},
    list::{EncodedVersion, StartPosition, VersionCursor},
    record::{Bucket, Object},
    version::{Version, VersionId},
    view::IndexView,
};
use bulkhead_cell_limits::encryption::{
    OLD_OBJECT_ATTEMPTS, OLD_OBJECT_BYTES_PER_SECOND, OLD_OBJECTS_PASS_PAUSE, OLD_OBJECTS_PER_STEP_MAX,
    OLD_OBJECTS_POLL_INTERVAL,
};
use bulkhead_cell_ops::{NodeContext, OpError, encrypt_object};
use bulkhead_model::{settings::ENCRYPT_EXISTING_OBJECTS, text::format_count};
use bulkhead_raft_store::{StateReader as _, StoreError};
use std::time::Duration;
use tokio::time::Instant;

pub struct ExistingObjectEncryption {
    node: NodeContext,
    pass: EncryptionPass,
    /// When the last pass ended, and how many versions it left unencrypted.
    last_pass: Option<(Instant, u64)>,
    encrypted_versions: u64,
    encrypted_bytes: u64,
}

/// The progress of one pass over all buckets.
#[derive(Debug, Default)]
struct EncryptionPass {
    /// The name of the bucket being scanned. Between buckets, the scan continues at the first name that is not less
    /// than this.
    bucket_name: Vec<u8>,
    /// The last version of the current bucket that was examined.
    last_examined: Option<(String, VersionId)>,
    /// A version to retry, and the number of attempts so far.
    retry: Option<(ScanStepResult, u32)>,
    failed_versions: u64,
}

/// The result of one step of the scan.
#[derive(Debug)]
enum ScanStepResult {
    Unencrypted(Box<Bucket>, String, Version),
    NothingFoundYet,
    End,
}

impl EncryptionPass {
    /// Advances to the next unencrypted version, examining at most [`OLD_OBJECTS_PER_STEP_MAX`] versions.
    fn scan_next(&mut self, view: &IndexView) -> Result<ScanStepResult, StoreError> {
        let mut cursor = view.reader().cursor(buckets::FAMILY);
        cursor.seek(&[&buckets::NAME_PREFIX[..], &self.bucket_name].concat())?;
        let Some((name, bucket)) = entry_with_prefix(&*cursor, &buckets::NAME_PREFIX) else {
            return Ok(ScanStepResult::End);
        };
        if name != self.bucket_name {
            self.bucket_name = name.to_vec();
            self.last_examined = None;
        }

        let bucket: Bucket = format::decode(bucket)?;
        // Skip the buckets of an account that this cell does not serve. The cell that serves the account encrypts them.
        if view.is_fenced_or_copy(bucket.owner)? {
            self.bucket_name.push(0);
            return Ok(ScanStepResult::NothingFoundYet);
        }

        let start_position = self
            .last_examined
            .as_ref()
            .map_or(StartPosition::Prefix(""), |(key, version)| StartPosition::AfterVersion(key, *version));

        let mut versions = VersionCursor::new(view.reader(), bucket.id, start_position)?;
        for _ in 0..OLD_OBJECTS_PER_STEP_MAX {
            let Some((key, _, encoded_version)) = versions.entry() else {
                // Appending a zero byte gives the first name after this one.
                self.bucket_name.push(0);
                break;
            };

            let (version, is_unencrypted) = match encoded_version {
                EncodedVersion::Current(object) | EncodedVersion::Noncurrent(_, object) => {
                    let object: Object = format::decode(object)?;
                    (object.version(), object.encryption.is_none())
                }
                EncodedVersion::DeleteMarker(version) => (version, false),
            };

            self.last_examined = Some((key.to_owned(), version.id));
            if is_unencrypted {
                return Ok(ScanStepResult::Unencrypted(Box::new(bucket), key.to_owned(), version));
            }
            versions.advance()?;
        }

        Ok(ScanStepResult::NothingFoundYet)
    }
}

impl ExistingObjectEncryption {
    pub fn new(node: NodeContext) -> Self {
        Self { node, pass: EncryptionPass::default(), last_pass: None, encrypted_versions: 0, encrypted_bytes: 0 }
    }

    fn is_enabled(&self) -> bool {
        self.node.settings.is_on(&ENCRYPT_EXISTING_OBJECTS, None, None)
    }

    /// Runs one step of a pass. Returns the pause after it, or `None` when the pass has finished.
    ///
    /// # Errors
    /// Fails if a version could not be encrypted. After several attempts, the pass skips that version.
    pub async fn advance(&mut self) -> Result<Option<Duration>, OpError> {
        let (scan_result, attempts) = match self.pass.retry.take() {
            Some(retry) => retry,
            None => (self.pass.scan_next(&self.node.index.local_view())?, 0),
        };

        match scan_result {
            ScanStepResult::Unencrypted(bucket, key, version) => {
                let result =
                    Box::pin(encrypt_object::run(&self.node, &bucket, &key, version.client_version_id())).await;
                if result.is_err() && attempts + 1 < OLD_OBJECT_ATTEMPTS {
                    self.pass.retry = Some((ScanStepResult::Unencrypted(bucket, key, version), attempts + 1));
                } else if result.is_err() {
                    self.pass.failed_versions += 1;
                }

                let Some(bytes) = result? else { return Ok(Some(Duration::ZERO)) };
                self.encrypted_versions += 1;
                self.encrypted_bytes += bytes;
                Ok(Some(duration_at_rate(bytes, OLD_OBJECT_BYTES_PER_SECOND)))
            }
            ScanStepResult::NothingFoundYet => Ok(Some(Duration::ZERO)),
            ScanStepResult::End => {
                self.last_pass = Some((self.node.env.clock.now(), std::mem::take(&mut self.pass).failed_versions));
                Ok(None)
            }
        }
    }
}

impl Job for ExistingObjectEncryption {
    const NAME: &'static str = "old objects";
    const YIELDS_TO_TRAFFIC: bool = true;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        if !self.is_enabled() || !self.node.index.replica().is_leader() {
            self.pass = EncryptionPass::default();
            self.last_pass = None;
            return Ok(OLD_OBJECTS_POLL_INTERVAL);
        }

        if self.last_pass.is_some_and(|(ended_at, _)| self.node.env.clock.now() < ended_at + OLD_OBJECTS_PASS_PAUSE) {
            return Ok(OLD_OBJECTS_POLL_INTERVAL);
        }
        Ok(self.advance().await?.unwrap_or(OLD_OBJECTS_POLL_INTERVAL))
    }

    fn progress(&self) -> JobProgress {
        let activity = match self.last_pass {
            _ if !self.is_enabled() => {
                format!("off; enable with `bulkhead setting set {} true`", ENCRYPT_EXISTING_OBJECTS.name)
            }
            _ if !self.pass.bucket_name.is_empty() => {
                format!("bucket {}", String::from_utf8_lossy(&self.pass.bucket_name).trim_end_matches('\0'))
            }
            Some((_, 0)) => "the last pass left no object unencrypted".to_owned(),
            Some((_, failed)) => format!("the last pass could not encrypt {}", format_count(failed, "version")),
            None => String::new(),
        };

        JobProgress { activity, counts: vec![("encrypted", self.encrypted_versions), ("bytes", self.encrypted_bytes)] }
    }
}
