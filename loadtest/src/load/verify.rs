//! Reads every key after a run, and checks that it has the acknowledged content.

use super::{
    engine::{AccountState, LoadEngine},
    keys::{KeyStatus, KeyTracker},
};
use crate::{
    client::{Outcome, PayloadSigning, Rejection, Session},
    clock,
    limits::{AVAILABILITY_TIMEOUT, FILL_AND_VERIFY_CONNECTIONS, POLL_INTERVAL, REPORTED_VIOLATIONS_MAX},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};
use tokio::task::JoinSet;

/// The result of reading all keys after a run.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct VerifyReport {
    pub keys: u64,
    pub bytes: u64,
    /// The number of keys that had no object and were not expected to have one.
    pub absent: u64,
    /// Keys with a write of unknown outcome, for which several states are correct.
    #[serde(rename = "doubtful")]
    pub with_unknown_writes: u64,
    /// Keys that could not be read within [`AVAILABILITY_TIMEOUT`].
    pub unreadable: u64,
    /// The number of keys whose object had the wrong content or version, or was missing although it must exist.
    pub wrong: u64,
    /// Descriptions of the first unreadable and wrong keys.
    #[serde(rename = "examples")]
    pub failure_examples: Vec<String>,
}

impl LoadEngine {
    /// Reads every key of every account. No key may be written at the same time.
    ///
    /// # Errors
    /// Fails if a reader panics.
    pub async fn verify(&self) -> anyhow::Result<VerifyReport> {
        let report = Arc::new(Mutex::new(VerifyReport::default()));
        for account in self.accounts() {
            let next_key_number = Arc::new(AtomicU32::new(0));
            let mut readers = JoinSet::new();
            for _ in 0..FILL_AND_VERIFY_CONNECTIONS {
                readers.spawn(read_all(account.clone(), next_key_number.clone(), report.clone()));
            }
            while let Some(join_result) = readers.join_next().await {
                join_result?;
            }
        }

        let mut report = report.lock().clone();
        report.with_unknown_writes = self.accounts().iter().map(|account| account.keys.uncertain_count()).sum();
        Ok(report)
    }
}

async fn read_all(account: Arc<AccountState>, next_key_number: Arc<AtomicU32>, report: Arc<Mutex<VerifyReport>>) {
    let mut session = Session::new(account.target.clone(), PayloadSigning::Unsigned);
    loop {
        let key_number = next_key_number.fetch_add(1, Ordering::Relaxed);
        if key_number >= account.keys.count() {
            return;
        }

        let read = read(&account, &mut session, key_number).await;
        let mut report = report.lock();
        report.keys += 1;

        let example = match read {
            ReadResult::Intact(bytes) => {
                report.bytes += bytes;
                None
            }
            ReadResult::Absent => {
                report.absent += 1;
                None
            }
            ReadResult::Wrong(message) => {
                report.wrong += 1;
                Some(message)
            }
            ReadResult::Unreadable(reason) => {
                report.unreadable += 1;
                Some(format!("{}: {reason}", KeyTracker::key_name(key_number)))
            }
        };

        if report.failure_examples.len() < REPORTED_VIOLATIONS_MAX {
            report.failure_examples.extend(example);
        }
    }
}

enum ReadResult {
    Intact(u64),
    Absent,
    Wrong(String),
    Unreadable(String),
}

async fn read(account: &AccountState, session: &mut Session, key_number: u32) -> ReadResult {
    let key_name = KeyTracker::key_name(key_number);
    let deadline = clock::now() + AVAILABILITY_TIMEOUT;
    loop {
        let expected = account.keys.begin_read(key_number);
        let reason = match session.get(&account.bucket, &key_name).await {
            Outcome::Ok(get_response) => {
                let version = get_response.content_version.unwrap_or(0);
                let content = account.group.sizes.content_for(&key_name, version);
                match get_response.verify(content, 0).await {
                    Outcome::Ok(Ok(bytes)) if bytes == content.len() => {
                        let check_result = account.keys.end_read(key_number, &expected, KeyStatus::Version(version));
                        return check_result.map_or_else(ReadResult::Wrong, |()| ReadResult::Intact(bytes));
                    }
                    Outcome::Ok(Ok(bytes)) => {
                        return ReadResult::Wrong(format!("{key_name} version {version} has {bytes} bytes"));
                    }
                    Outcome::Ok(Err(mismatch)) => {
                        return ReadResult::Wrong(format!("{key_name} version {version}: {mismatch}"));
                    }
                    other => other.require_ok("reading").err().map(|error| error.to_string()),
                }
            }
            Outcome::Rejected(Rejection { status: 404, .. }) => {
                let check_result = account.keys.end_read(key_number, &expected, KeyStatus::Absent);
                return check_result.map_or_else(ReadResult::Wrong, |()| ReadResult::Absent);
            }
            other => other.require_ok("reading").err().map(|error| error.to_string()),
        };

        if clock::now() >= deadline {
            return ReadResult::Unreadable(reason.unwrap_or_default());
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}
