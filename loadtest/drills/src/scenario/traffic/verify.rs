//! Verification after a round of a fault test: pauses the clients, and checks every key and every listing against the
//! clients' ledgers (the histories of their writes).

use super::{TrafficClients, TrafficProfile, key_prefix, read_key};
use crate::{
    limits::SCENARIO_REQUEST_TIMEOUT,
    oracle::{ReadResult, WriteLedger},
};
use bulkhead_loadtest::{
    client::{ListQuery, Outcome, PayloadSigning, S3Target, Session},
    clock,
    limits::{AVAILABILITY_TIMEOUT, POLL_INTERVAL},
};
use futures::future::try_join_all;
use std::{collections::BTreeSet, sync::Arc};

/// Totals of a verification.
#[derive(Debug, Default, Clone, Copy)]
pub struct VerifyStats {
    pub objects: u64,
    pub bytes: u64,
    /// The number of keys that were written at some point and are correctly absent.
    pub absent_keys: u64,
}

impl std::ops::AddAssign for VerifyStats {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.absent_keys += other.absent_keys;
    }
}

/// Verifies all keys and listings. All processes must be running, because a key that cannot be read counts as lost.
///
/// # Errors
/// Reports the first key that is wrong or cannot be read.
pub async fn verify_all_keys(
    traffic: &TrafficClients,
    target: &Arc<S3Target>,
    bucket: &str,
) -> anyhow::Result<VerifyStats> {
    let _pause_guard = traffic.pause().await;
    let verifications = traffic
        .ledgers()
        .iter()
        .enumerate()
        .map(|(client_number, ledger)| verify_client(client_number, ledger, target, bucket, traffic.profile()));

    let mut total = VerifyStats::default();
    for stats in try_join_all(verifications).await? {
        total += stats;
    }
    Ok(total)
}

async fn verify_client(
    client_number: usize,
    ledger: &WriteLedger,
    target: &Arc<S3Target>,
    bucket: &str,
    profile: TrafficProfile,
) -> anyhow::Result<VerifyStats> {
    let mut session = Session::new(target.clone(), PayloadSigning::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT);
    let mut stats = VerifyStats::default();
    for key in ledger.keys() {
        let deadline = clock::now() + AVAILABILITY_TIMEOUT;
        let (observed, bytes) = loop {
            let in_flight_read = ledger.begin_read(&key);
            match read_key(&mut session, bucket, &key, profile).await.map_err(anyhow::Error::msg)? {
                Some((observed, bytes)) => {
                    ledger.end_read(&key, &in_flight_read, observed).map_err(anyhow::Error::msg)?;
                    break (observed, bytes);
                }
                None => anyhow::ensure!(clock::now() < deadline, "{key} cannot be read"),
            }

            tokio::time::sleep(POLL_INTERVAL).await;
        };

        match observed {
            ReadResult::Absent => stats.absent_keys += 1,
            ReadResult::Version(_) | ReadResult::Present => stats.objects += 1,
        }
        stats.bytes += bytes;
    }

    verify_listing(client_number, ledger, &mut session, bucket).await?;
    Ok(stats)
}

async fn verify_listing(
    client_number: usize,
    ledger: &WriteLedger,
    session: &mut Session,
    bucket: &str,
) -> anyhow::Result<()> {
    let deadline = clock::now() + AVAILABILITY_TIMEOUT;
    let prefix = key_prefix(client_number);
    // Use small pages, so that page boundaries are checked too.
    let query = ListQuery { bucket, prefix: &prefix, max_keys: Some(7), ..Default::default() };
    loop {
        let in_flight_listing = ledger.begin_list();
        match session.list_all(&query).await {
            Outcome::Ok(listing) => {
                let keys: BTreeSet<String> = listing.objects.into_iter().map(|object| object.key).collect();
                return ledger.end_list(&in_flight_listing, &keys).map_err(anyhow::Error::msg);
            }
            other if clock::now() > deadline => return other.require_ok("listing").map(|_| ()),
            Outcome::Rejected(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => tokio::time::sleep(POLL_INTERVAL).await,
        }
    }
}
