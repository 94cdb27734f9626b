//! Reads every key after a run, and checks that it has the acknowledged content.

use super::{account::LoadAccount, tracked_bucket::TrackedBucket};
use crate::{
    client::Session,
    clock,
    closed_loop::{join_tasks, spawn_for_each},
    limits::{AVAILABILITY_TIMEOUT, FILL_AND_VERIFY_CONNECTIONS, POLL_INTERVAL, REPORTED_VIOLATIONS_MAX},
};
use serde::{Deserialize, Serialize};
use std::{fmt, sync::Arc};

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

impl VerifyReport {
    /// Adds the results of other keys.
    pub fn add(&mut self, other: &Self) {
        self.keys += other.keys;
        self.bytes += other.bytes;
        self.absent += other.absent;
        self.with_unknown_writes += other.with_unknown_writes;
        self.unreadable += other.unreadable;
        self.wrong += other.wrong;
        self.failure_examples.extend_from_slice(&other.failure_examples);
        self.failure_examples.truncate(REPORTED_VIOLATIONS_MAX);
    }
}

impl fmt::Display for VerifyReport {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let objects = self.keys - self.absent - self.unreadable - self.wrong;
        let mib = self.bytes >> 20;
        write!(f, "{objects} objects ({mib} MiB) equal byte for byte, {} keys correctly absent", self.absent)
    }
}

impl TrackedBucket {
    /// Reads every key. No key may be written at the same time.
    ///
    /// # Errors
    /// Fails if a reader panics.
    pub async fn verify(self: &Arc<Self>, new_session: fn(&LoadAccount) -> Session) -> anyhow::Result<VerifyReport> {
        let new_reader = |_| (self.clone(), new_session(&self.account), VerifyReport::default());
        let readers = (0..FILL_AND_VERIFY_CONNECTIONS).map(new_reader).collect();
        let tasks = spawn_for_each(readers, 0..self.ledger.key_count(), |(keys, session, report), key_number| {
            Box::pin(keys.verify_key(session, key_number, report))
        });

        let mut total = VerifyReport { with_unknown_writes: self.ledger.uncertain_count(), ..VerifyReport::default() };
        for (_, _, report) in join_tasks(tasks).await? {
            total.add(&report);
        }
        Ok(total)
    }

    /// Reads one key, retrying after failed requests, and adds the result to the report.
    async fn verify_key(
        &self,
        session: &mut Session,
        key_number: u32,
        report: &mut VerifyReport,
    ) -> anyhow::Result<()> {
        let deadline = clock::now() + AVAILABILITY_TIMEOUT;
        let read = loop {
            let read = self.get(session, key_number).await.require_ok("reading");
            if read.is_ok() || clock::now() >= deadline {
                break read;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        report.keys += 1;
        match read {
            Ok(Ok(Some(bytes))) => report.bytes += bytes,
            Ok(Ok(None)) => report.absent += 1,
            Ok(Err(message)) => {
                report.wrong += 1;
                report.failure_examples.push(message);
            }
            Err(reason) => {
                report.unreadable += 1;
                report.failure_examples.push(format!("{}: {reason}", self.ledger.key_name(key_number)));
            }
        }

        report.failure_examples.truncate(REPORTED_VIOLATIONS_MAX);
        Ok(())
    }
}
