//! Verification after a round of a fault test: pauses the clients, and checks every key and every listing against the
//! clients' ledgers (the histories of their writes).

use super::{ErrorCounts, SharedState, TrafficClients, key_prefix, read_key, signed_session};
use crate::oracle::{OperationCounts, ReadResult};
use bulkhead_loadtest::{
    client::ListQuery,
    clock,
    limits::{AVAILABILITY_TIMEOUT, POLL_INTERVAL},
};
use futures::future::try_join_all;
use std::{collections::BTreeSet, fmt};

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

impl fmt::Display for VerifyStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { objects, bytes, absent_keys } = self;
        write!(f, "{objects} objects ({} MiB) equal byte for byte, {absent_keys} keys correctly absent", bytes >> 20)
    }
}

/// Everything that the clients did and verified.
#[derive(Debug, Default)]
pub struct TrafficTotals {
    pub operation_counts: OperationCounts,
    pub verify_stats: VerifyStats,
}

impl std::ops::AddAssign for TrafficTotals {
    fn add_assign(&mut self, other: Self) {
        self.operation_counts += other.operation_counts;
        self.verify_stats += other.verify_stats;
    }
}

impl fmt::Display for TrafficTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counts = &self.operation_counts;
        writeln!(
            f,
            "  acknowledged: {} puts, {} deletes; unknown: {}; refused or never sent: {}",
            counts.puts_acknowledged,
            counts.deletes_acknowledged,
            counts.writes_with_unknown_outcome,
            counts.writes_rejected
        )?;

        let OperationCounts { reads_checked, listings_checked, .. } = counts;
        writeln!(f, "  checked under load: {reads_checked} reads, {listings_checked} listings; none stale, none lost")?;
        write!(f, "  verified at rest: {}", self.verify_stats)
    }
}

impl TrafficClients {
    /// Verifies all keys, listings and earlier responses. All processes must be running, because a key that cannot be
    /// read counts as lost.
    pub async fn verify(&self) -> anyhow::Result<VerifyStats> {
        let _pause_guard = self.pause().await;
        self.check_no_violations()?;

        let mut total = VerifyStats::default();
        let verifications = (0..self.shared.ledgers.len()).map(|client| verify_client(&self.shared, client));
        for stats in try_join_all(verifications).await? {
            total += stats;
        }

        *self.verify_stats.lock() += total;
        Ok(total)
    }
}

async fn verify_client(shared: &SharedState, client_number: usize) -> anyhow::Result<VerifyStats> {
    let ledger = &shared.ledgers[client_number];
    let mut session = signed_session(&shared.account);
    let mut stats = VerifyStats::default();
    for key in ledger.keys() {
        let deadline = clock::now() + AVAILABILITY_TIMEOUT;
        let (observed, bytes) = loop {
            let read = read_key(&mut session, shared, ledger, &key, &ErrorCounts::default()).await;
            match read.map_err(anyhow::Error::msg)? {
                Some(read) => break read,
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

    // Use small pages, so that page boundaries are checked too.
    let prefix = key_prefix(client_number);
    let query = ListQuery { bucket: &shared.account.bucket, prefix: &prefix, max_keys: Some(7), delimiter: None };
    let list = async || {
        let in_flight_listing = ledger.begin_list();
        anyhow::Ok((in_flight_listing, session.list_all(&query).await.require_ok("listing")?))
    };

    let (in_flight_listing, listing) = clock::retry(AVAILABILITY_TIMEOUT, list).await?;
    let keys: BTreeSet<String> = listing.objects.into_iter().map(|object| object.key).collect();
    ledger.end_list(&in_flight_listing, &keys).map_err(anyhow::Error::msg)?;
    Ok(stats)
}
