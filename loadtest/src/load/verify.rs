//! Reads every key after a run, and checks that it has the acknowledged content.

use super::{
    engine::{AccountState, LoadEngine},
    keys::KeyTracker,
};
use crate::{
    client::{PayloadSigning, Session},
    clock,
    closed_loop::{join_tasks, spawn_for_each},
    limits::{AVAILABILITY_TIMEOUT, FILL_AND_VERIFY_CONNECTIONS, POLL_INTERVAL, REPORTED_VIOLATIONS_MAX},
};
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::sync::Arc;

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
            let new_reader = |_| Reader {
                account: account.clone(),
                session: Session::new(account.target.clone(), PayloadSigning::Unsigned),
                report: report.clone(),
            };
            let readers: Vec<Reader> = (0..FILL_AND_VERIFY_CONNECTIONS).map(new_reader).collect();
            let key_numbers = 0..account.keys.count();
            let tasks = spawn_for_each(readers, key_numbers, |reader, key_number| Box::pin(reader.read(key_number)));
            join_tasks(tasks).await?;
        }

        let mut report = report.lock().clone();
        report.with_unknown_writes = self.accounts().iter().map(|account| account.keys.uncertain_count()).sum();
        Ok(report)
    }
}

struct Reader {
    account: Arc<AccountState>,
    session: Session,
    report: Arc<Mutex<VerifyReport>>,
}

impl Reader {
    /// Reads one key, retrying after failed requests, and adds the result to the report.
    async fn read(&mut self, key_number: u32) -> anyhow::Result<()> {
        let deadline = clock::now() + AVAILABILITY_TIMEOUT;
        let read = loop {
            let read = self.account.get(&mut self.session, key_number).await.require_ok("reading");
            if read.is_ok() || clock::now() >= deadline {
                break read;
            }
            tokio::time::sleep(POLL_INTERVAL).await;
        };

        let mut report = self.report.lock();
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
                report.failure_examples.push(format!("{}: {reason}", KeyTracker::key_name(key_number)));
            }
        }

        report.failure_examples.truncate(REPORTED_VIOLATIONS_MAX);
        Ok(())
    }
}
