//! Reads every key after a run, and checks that it has the acknowledged content.

use super::{
    engine::{LoadEngine, Tenant},
    keys::{KeyStatus, KeyTracker},
};
use crate::{
    client::{Outcome, PayloadSigning, Rejection, Session},
    clock,
    limits::{AVAILABILITY_TIMEOUT, FILL_CONNECTIONS, POLL_INTERVAL, VIOLATIONS_MAX},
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
    /// Keys without an object, as expected.
    pub absent: u64,
    /// Keys with a write of unknown outcome, for which several states are correct.
    #[serde(rename = "doubtful")]
    pub uncertain: u64,
    /// Keys that could not be read within [`AVAILABILITY_TIMEOUT`].
    pub unreadable: u64,
    /// Keys with a wrong object, or without one that must exist.
    pub wrong: u64,
    /// Descriptions of the first unreadable and wrong keys.
    pub examples: Vec<String>,
}

impl LoadEngine {
    /// Reads every key of every account. No key may be written at the same time.
    ///
    /// # Errors
    /// Fails if a reader panics.
    pub async fn verify(&self) -> anyhow::Result<VerifyReport> {
        let report = Arc::new(Mutex::new(VerifyReport::default()));
        for tenant in self.tenants() {
            let next_key = Arc::new(AtomicU32::new(0));
            let mut readers = JoinSet::new();
            for _ in 0..FILL_CONNECTIONS {
                readers.spawn(read_all(tenant.clone(), next_key.clone(), report.clone()));
            }
            while let Some(join_result) = readers.join_next().await {
                join_result?;
            }
        }

        let mut report = report.lock().clone();
        report.uncertain = self.tenants().iter().map(|tenant| tenant.keys.uncertain_count()).sum();
        Ok(report)
    }
}

async fn read_all(tenant: Arc<Tenant>, next_key: Arc<AtomicU32>, report: Arc<Mutex<VerifyReport>>) {
    let mut session = Session::new(tenant.target.clone(), PayloadSigning::Unsigned);
    loop {
        let key = next_key.fetch_add(1, Ordering::Relaxed);
        if key >= tenant.keys.count() {
            return;
        }

        let read = read(&tenant, &mut session, key).await;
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
                Some(format!("{}: {reason}", KeyTracker::name(key)))
            }
        };

        if report.examples.len() < VIOLATIONS_MAX {
            report.examples.extend(example);
        }
    }
}

enum ReadResult {
    Intact(u64),
    Absent,
    Wrong(String),
    Unreadable(String),
}

async fn read(tenant: &Tenant, session: &mut Session, key: u32) -> ReadResult {
    let name = KeyTracker::name(key);
    let deadline = clock::now() + AVAILABILITY_TIMEOUT;
    loop {
        let snapshot = tenant.keys.begin_read(key);
        let reason = match session.get(&tenant.bucket, &name).await {
            Outcome::Ok(download) => {
                let version = download.version.unwrap_or(0);
                let content = tenant.group.sizes.content_for(&name, version);
                match download.verify(content, 0).await {
                    Outcome::Ok(Ok(bytes)) if bytes == content.len() => {
                        let check_result = tenant.keys.end_read(key, &snapshot, KeyStatus::Version(version));
                        return check_result.map_or_else(ReadResult::Wrong, |()| ReadResult::Intact(bytes));
                    }
                    Outcome::Ok(Ok(bytes)) => {
                        return ReadResult::Wrong(format!("{name} version {version} has {bytes} bytes"));
                    }
                    Outcome::Ok(Err(mismatch)) => {
                        return ReadResult::Wrong(format!("{name} version {version}: {mismatch}"));
                    }
                    other => other.require_ok("reading").err().map(|error| error.to_string()),
                }
            }
            Outcome::Rejected(Rejection { status: 404, .. }) => {
                let check_result = tenant.keys.end_read(key, &snapshot, KeyStatus::Absent);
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
