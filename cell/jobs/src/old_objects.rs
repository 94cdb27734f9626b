//! The job that encrypts objects from before encryption, while the setting `cell.encrypt-old-objects` is on. Unlike those in [`crate`], it reads and
//! writes objects as calls do.
//!
//! The leader goes through all versions, bucket by bucket. Nothing is stored about the progress: a new leader begins again, and skips what is encrypted.

use crate::{Job, Progress, pace::at_rate};
use bulkhead_cell_index::{
    format,
    keys::{buckets, within},
    list::{From, Histories, Stored},
    record::{Bucket, Object},
    version::{Version, VersionId},
    view::IndexView,
};
use bulkhead_cell_limits::encryption::{
    OLD_BYTES_PER_SECOND, OLD_OBJECT_TRIES, OLD_OBJECTS_LOOK, OLD_OBJECTS_LOOKED_AT_MAX, OLD_OBJECTS_PAUSE,
};
use bulkhead_cell_ops::{NodeContext, OpError, encrypt_object};
use bulkhead_model::{settings::ENCRYPT_OLD_OBJECTS, text::count};
use bulkhead_replica::{Reader as _, StoreError};
use std::time::Duration;
use tokio::time::Instant;

pub struct EncryptOldObjects {
    cell: NodeContext,
    pass: Pass,
    /// When the last pass ended, and how many versions it left unencrypted.
    ended: Option<(Instant, u64)>,
    encrypted: u64,
    bytes: u64,
}

/// How far a pass is.
#[derive(Debug, Default)]
struct Pass {
    /// The name of the bucket whose turn it is, or of one before it.
    bucket: Vec<u8>,
    /// The last version of that bucket that was looked at.
    passed: Option<(String, VersionId)>,
    /// A version that is to be tried again, and its tries so far.
    again: Option<(Next, u32)>,
    failed: u64,
}

/// What a step has found.
#[derive(Debug)]
enum Next {
    Unencrypted(Box<Bucket>, String, Version),
    NothingYet,
    End,
}

impl Pass {
    /// Goes on to the next unencrypted version, or for [`OLD_OBJECTS_LOOKED_AT_MAX`] versions.
    fn next(&mut self, view: &IndexView) -> Result<Next, StoreError> {
        let mut cursor = view.reader().cursor(buckets::FAMILY);
        cursor.seek(&[&buckets::NAMES[..], &self.bucket].concat())?;
        let Some((name, bucket)) = within(&*cursor, &buckets::NAMES) else { return Ok(Next::End) };
        if name != self.bucket {
            self.bucket = name.to_vec();
            self.passed = None;
        }
        let bucket: Bucket = format::decode(bucket)?;
        // The cell that serves the account encrypts its objects.
        if view.is_withheld(bucket.owner)? {
            self.bucket.push(0);
            return Ok(Next::NothingYet);
        }
        let from = self.passed.as_ref().map_or(From::Prefix(""), |(key, version)| From::AfterVersion(key, *version));
        let mut versions = Histories::new(view.reader(), bucket.id, from)?;
        for _ in 0..OLD_OBJECTS_LOOKED_AT_MAX {
            let Some((key, _, stored)) = versions.entry() else {
                // The next name after this one.
                self.bucket.push(0);
                break;
            };
            let (version, is_unencrypted) = match stored {
                Stored::Current(object) | Stored::Old(_, object) => {
                    let object: Object = format::decode(object)?;
                    (object.version(), object.encryption.is_none())
                }
                Stored::Marker(version) => (version, false),
            };
            self.passed = Some((key.to_owned(), version.id));
            if is_unencrypted {
                return Ok(Next::Unencrypted(Box::new(bucket), key.to_owned(), version));
            }
            versions.advance()?;
        }
        Ok(Next::NothingYet)
    }
}

impl EncryptOldObjects {
    pub fn new(cell: NodeContext) -> Self {
        Self { cell, pass: Pass::default(), ended: None, encrypted: 0, bytes: 0 }
    }

    fn is_on(&self) -> bool {
        self.cell.settings.is_on(&ENCRYPT_OLD_OBJECTS, None, None) && self.cell.encrypts()
    }

    /// One step of a pass. Returns the pause after it; `None` when the pass has ended.
    ///
    /// # Errors
    /// When a version was not encrypted. After some tries the pass goes on behind it.
    pub async fn advance(&mut self) -> Result<Option<Duration>, OpError> {
        let (next, tries) = match self.pass.again.take() {
            Some(again) => again,
            None => (self.pass.next(&self.cell.index.local())?, 0),
        };
        match next {
            Next::Unencrypted(bucket, key, version) => {
                let done = Box::pin(encrypt_object::run(&self.cell, &bucket, &key, version.name())).await;
                if done.is_err() && tries + 1 < OLD_OBJECT_TRIES {
                    self.pass.again = Some((Next::Unencrypted(bucket, key, version), tries + 1));
                } else if done.is_err() {
                    self.pass.failed += 1;
                }
                let Some(bytes) = done? else { return Ok(Some(Duration::ZERO)) };
                self.encrypted = self.encrypted + 1;
                self.bytes = self.bytes + bytes;
                Ok(Some(at_rate(bytes, OLD_BYTES_PER_SECOND)))
            }
            Next::NothingYet => Ok(Some(Duration::ZERO)),
            Next::End => {
                self.ended = Some((self.cell.env.clock.now(), std::mem::take(&mut self.pass).failed));
                Ok(None)
            }
        }
    }
}

impl Job for EncryptOldObjects {
    const NAME: &'static str = "old objects";
    const YIELDS: bool = true;
    type Error = OpError;

    async fn step(&mut self) -> Result<Duration, OpError> {
        if !self.is_on() || !self.cell.index.replica().is_leader() {
            self.pass = Pass::default();
            self.ended = None;
            return Ok(OLD_OBJECTS_LOOK);
        }
        if self.ended.is_some_and(|(at, _)| self.cell.env.clock.now() < at + OLD_OBJECTS_PAUSE) {
            return Ok(OLD_OBJECTS_LOOK);
        }
        Ok(self.advance().await?.unwrap_or(OLD_OBJECTS_LOOK))
    }

    fn progress(&self) -> Progress {
        let doing = match self.ended {
            _ if !self.is_on() => {
                format!("off; enable with `bulkhead setting set {} true`", ENCRYPT_OLD_OBJECTS.name)
            }
            _ if !self.pass.bucket.is_empty() => {
                format!("bucket {}", String::from_utf8_lossy(&self.pass.bucket).trim_end_matches('\0'))
            }
            Some((_, 0)) => "the last pass left no object unencrypted".to_owned(),
            Some((_, failed)) => format!("the last pass could not encrypt {}", count(failed, "version")),
            None => String::new(),
        };
        Progress { doing, counts: vec![("encrypted", self.encrypted), ("bytes", self.bytes)] }
    }
}
