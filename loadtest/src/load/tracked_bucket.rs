//! Writes and reads keys whose versions are tracked, and checks every response against the [`WriteLedger`]. The
//! open-loop load and the clients of the fault drills both send their requests through this module.

use super::account::LoadAccount;
use crate::{
    client::{GetResponse, Outcome, PutRequest, Rejection, ResponseError, Session, WriteCondition, try_outcome},
    closed_loop::{join_tasks, spawn_for_each},
    limits::FILL_AND_VERIFY_CONNECTIONS,
    oracle::{InFlightRead, ReadResult, WriteId, WriteLedger, WriteOutcome},
    workload::ObjectContent,
};
use anyhow::Context as _;
use std::sync::Arc;

/// The outcome of a request. The error describes a response that a correct store cannot give.
pub type CheckedOutcome<T> = Outcome<Result<T, String>>;

/// Returns the content of a version of a key.
type ContentGenerator = Box<dyn Fn(&str, u64) -> ObjectContent + Send + Sync>;

/// Keys of a bucket, with the history of their writes.
pub struct TrackedBucket {
    pub account: LoadAccount,
    pub ledger: WriteLedger,
    pub content_for: ContentGenerator,
    /// Whether a request may fail only if the server is temporarily unable to serve it. Any other rejection, and a
    /// malformed response, is then a wrong response.
    pub allows_only_temporary_failures: bool,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadKind {
    Whole,
    /// A range that starts at this offset.
    From(u64),
    Head,
}

impl TrackedBucket {
    /// Writes all keys. Failed writes are retried.
    pub(super) async fn fill(self: &Arc<Self>) -> anyhow::Result<()> {
        let writers = (0..FILL_AND_VERIFY_CONNECTIONS).map(|_| (self.clone(), self.account.session())).collect();
        let tasks = spawn_for_each(writers, 0..self.ledger.key_count(), |(keys, session), key_number| {
            Box::pin(keys.fill_key(session, key_number))
        });
        join_tasks(tasks).await.map(drop)
    }

    async fn fill_key(&self, session: &mut Session, key_number: u32) -> anyhow::Result<()> {
        let write = self.ledger.begin_put(key_number).context("a key has two writers")?;
        let key = self.ledger.key_name(write.key_number);
        let content = (self.content_for)(&key, write.version);
        let outcome = session.ensure_object(&self.account.bucket, &key, write.version, content).await;
        outcome.require_ok(&format!("filling {key}"))?;
        self.ledger.end_write(write, WriteOutcome::Acknowledged);
        Ok(())
    }

    /// Writes the next version of this key or of the next free one, and returns the number of bytes written. Returns
    /// `None` if every key has a write in progress.
    pub async fn put(
        &self,
        session: &mut Session,
        preferred_key_number: u32,
        condition: WriteCondition,
    ) -> Option<CheckedOutcome<u64>> {
        let write = self.ledger.begin_put(preferred_key_number)?;
        let key = self.ledger.key_name(write.key_number);
        let content = (self.content_for)(&key, write.version);
        let requires_absent = condition == WriteCondition::IfAbsent;
        let put =
            PutRequest { bucket: &self.account.bucket, key: &key, content_version: write.version, content, condition };
        let outcome = session.put(&put).await;
        self.ledger.end_write(write, outcome.write_outcome());

        Some(match (outcome, write.previous_version) {
            // `If-None-Match: *` was rejected because the key exists, which is a correct response.
            (Outcome::Rejected(Rejection { status: 412, .. }), _) if requires_absent => Outcome::Ok(Ok(0)),
            (Outcome::Ok(_), Some(WriteId(previous))) if requires_absent => {
                Outcome::Ok(Err(format!("{key}: If-None-Match: * wrote over version {previous}")))
            }
            (outcome, _) => self.check_failure(&key, outcome.map(|_| Ok(content.len()))),
        })
    }

    /// Like [`Self::put`], for a delete, which transfers 0 bytes.
    pub async fn delete(&self, session: &mut Session, preferred_key_number: u32) -> Option<CheckedOutcome<u64>> {
        let write = self.ledger.begin_delete(preferred_key_number)?;
        let key = self.ledger.key_name(write.key_number);
        let outcome = session.delete(&self.account.bucket, &key).await;
        self.ledger.end_write(write, outcome.write_outcome());
        Some(self.check_failure(&key, outcome.map(|()| Ok(0))))
    }

    /// Reads a whole object. Returns its length, or `None` if the key is absent.
    pub async fn get(&self, session: &mut Session, key_number: u32) -> CheckedOutcome<Option<u64>> {
        let key = self.ledger.key_name(key_number);
        let read = self.ledger.begin_read(key_number);
        let outcome = session.get(&self.account.bucket, &key).await;
        self.check_failure(&key, self.check_read(key_number, &key, &read, ReadKind::Whole, outcome).await)
    }

    /// Reads a tenth of an object, from an offset that `random_bits` chooses.
    pub(super) async fn get_range(
        &self,
        session: &mut Session,
        key_number: u32,
        random_bits: u64,
    ) -> CheckedOutcome<Option<u64>> {
        let key = self.ledger.key_name(key_number);
        let read = self.ledger.begin_read(key_number);
        let Some(WriteId(version)) = read.likely_version() else { return self.get(session, key_number).await };
        let length = (self.content_for)(&key, version).len();
        let from = random_bits % length.max(1) * 9 / 10;
        let range = from..(from + length / 10 + 1).min(length.max(1));

        match session.get_range(&self.account.bucket, &key, range).await {
            // A shorter version has replaced the object since the range was chosen.
            Outcome::Rejected(Rejection { status: 416, .. }) if self.ledger.may_have_changed(key_number, &read) => {
                Outcome::Ok(Ok(None))
            }
            outcome => self.check_read(key_number, &key, &read, ReadKind::From(from), outcome).await,
        }
    }

    pub(super) async fn head(&self, session: &mut Session, key_number: u32) -> CheckedOutcome<Option<u64>> {
        let key = self.ledger.key_name(key_number);
        let read = self.ledger.begin_read(key_number);
        let outcome = session.head(&self.account.bucket, &key).await;
        self.check_read(key_number, &key, &read, ReadKind::Head, outcome).await
    }

    /// Checks that a response has the content of the version that it reports, and that the key may have that version.
    async fn check_read(
        &self,
        key_number: u32,
        key: &str,
        read: &InFlightRead,
        kind: ReadKind,
        outcome: Outcome<GetResponse>,
    ) -> CheckedOutcome<Option<u64>> {
        if let Outcome::Rejected(Rejection { status: 404, code, .. }) = &outcome
            && (code == "NoSuchKey" || !self.allows_only_temporary_failures)
        {
            return Outcome::Ok(self.ledger.end_read(key_number, read, ReadResult::Absent).map(|()| None));
        }

        let response = try_outcome!(outcome);
        let length = response.length;
        let version = response.content_version.unwrap_or(0);
        let content = (self.content_for)(key, version);
        let verified_bytes = match kind {
            ReadKind::Whole => try_outcome!(response.verify(content, 0).await),
            ReadKind::From(offset) => try_outcome!(response.verify(content, offset).await),
            ReadKind::Head => Ok(0),
        };

        let result = ReadResult::Version(WriteId(version));
        Outcome::Ok(match verified_bytes {
            Err(mismatch) => Err(format!("{key} version {version}: {mismatch}")),
            Ok(bytes) if kind == ReadKind::Whole && bytes != content.len() => {
                Err(format!("{key} version {version} has {length} bytes"))
            }
            Ok(_) if kind == ReadKind::Head && length != content.len() => {
                Err(format!("{key} version {version} is said to have {length} bytes"))
            }
            Ok(bytes) => self.ledger.end_read(key_number, read, result).map(|()| Some(bytes)),
        })
    }

    /// Turns a failure that [`Self::allows_only_temporary_failures`] forbids into a wrong response.
    pub fn check_failure<T>(&self, key: &str, outcome: CheckedOutcome<T>) -> CheckedOutcome<T> {
        match outcome {
            outcome if !self.allows_only_temporary_failures => outcome,
            Outcome::Rejected(rejection) if !matches!(rejection.status, 408 | 429 | 500..) => {
                Outcome::Ok(Err(format!("{key}: a valid request was refused with {rejection}")))
            }
            Outcome::Unknown(ResponseError::Malformed(reason)) => Outcome::Ok(Err(format!("{key}: {reason}"))),
            outcome => outcome,
        }
    }
}
