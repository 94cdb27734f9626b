//! Verification after a round: reads and compares every key and every listing while no client writes.

use super::{Sizes, Traffic, prefix, read_key};
use crate::{
    limits::SCENARIO_REQUEST_TIMEOUT,
    oracle::{Ledger, ReadResult},
};
use bulkhead_loadtest::{
    client::{ListQuery, Outcome, PayloadHash, Session, Target},
    clock,
    limits::{POLL_INTERVAL, VERIFY_TIMEOUT},
};
use futures::future::try_join_all;
use std::{collections::BTreeSet, sync::Arc};

/// Totals of a verification.
#[derive(Debug, Default, Clone, Copy)]
pub struct VerifyStats {
    pub objects: u64,
    pub bytes: u64,
    /// The number of keys that were written at some point and are correctly absent.
    pub absent: u64,
}

impl std::ops::AddAssign for VerifyStats {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.absent += other.absent;
    }
}

/// Verifies all keys and listings. All processes must be running, because a key that cannot be read counts as lost.
///
/// # Errors
/// Reports the first key that is wrong or cannot be read.
pub async fn all_keys(traffic: &Traffic, target: &Arc<Target>, bucket: &str) -> anyhow::Result<VerifyStats> {
    let _pause_guard = traffic.pause().await;
    let verifications = traffic
        .ledgers()
        .iter()
        .enumerate()
        .map(|(number, ledger)| verify_client(number, ledger, target, bucket, traffic.sizes()));

    let mut total = VerifyStats::default();
    for stats in try_join_all(verifications).await? {
        total += stats;
    }
    Ok(total)
}

async fn verify_client(
    number: usize,
    ledger: &Ledger,
    target: &Arc<Target>,
    bucket: &str,
    sizes: Sizes,
) -> anyhow::Result<VerifyStats> {
    let mut session = Session::new(target.clone(), PayloadHash::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT);
    let mut stats = VerifyStats::default();
    for key in ledger.keys() {
        let deadline = clock::now() + VERIFY_TIMEOUT;
        let (observed, bytes) = loop {
            let pending_read = ledger.begin_read(&key);
            match read_key(&mut session, bucket, &key, sizes).await.map_err(anyhow::Error::msg)? {
                Some((observed, bytes)) => {
                    ledger.end_read(&key, &pending_read, observed).map_err(anyhow::Error::msg)?;
                    break (observed, bytes);
                }
                None => anyhow::ensure!(clock::now() < deadline, "{key} cannot be read"),
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        };

        match observed {
            ReadResult::Absent => stats.absent += 1,
            ReadResult::Version(_) | ReadResult::Present => stats.objects += 1,
        }
        stats.bytes += bytes;
    }

    verify_listing(number, ledger, &mut session, bucket).await?;
    Ok(stats)
}

async fn verify_listing(number: usize, ledger: &Ledger, session: &mut Session, bucket: &str) -> anyhow::Result<()> {
    let deadline = clock::now() + VERIFY_TIMEOUT;
    let prefix = prefix(number);
    // Use small pages, so that page boundaries are checked too.
    let query = ListQuery { bucket, prefix: &prefix, max_keys: Some(7), ..Default::default() };
    loop {
        let pending_list = ledger.begin_list();
        match session.list(&query).await {
            Outcome::Ok(listing) => {
                let keys: BTreeSet<String> = listing.objects.into_iter().map(|object| object.key).collect();
                return ledger.end_list(&pending_list, &keys).map_err(anyhow::Error::msg);
            }
            other if clock::now() > deadline => return other.required("listing").map(|_| ()),
            Outcome::Rejected(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
