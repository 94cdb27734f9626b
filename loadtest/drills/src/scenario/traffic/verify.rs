//! Verification after a round of a fault test: pauses the clients, and checks every key and every listing against the
//! clients' ledgers (the histories of their writes).

use super::{TrafficClients, list_and_check, signed_session};
use bulkhead_loadtest::{clock, limits::AVAILABILITY_TIMEOUT, load::VerifyReport};
use std::fmt;

/// Everything that the clients did and verified.
#[derive(Debug, Clone, Default)]
pub struct TrafficTotals {
    pub puts_acknowledged: u64,
    pub deletes_acknowledged: u64,
    pub writes_with_unknown_outcome: u64,
    pub writes_rejected: u64,
    pub reads_checked: u64,
    pub listings_checked: u64,
    pub verified: VerifyReport,
}

impl std::ops::AddAssign for TrafficTotals {
    fn add_assign(&mut self, other: Self) {
        self.puts_acknowledged += other.puts_acknowledged;
        self.deletes_acknowledged += other.deletes_acknowledged;
        self.writes_with_unknown_outcome += other.writes_with_unknown_outcome;
        self.writes_rejected += other.writes_rejected;
        self.reads_checked += other.reads_checked;
        self.listings_checked += other.listings_checked;
        self.verified.add(&other.verified);
    }
}

impl fmt::Display for TrafficTotals {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(
            f,
            "  acknowledged: {} puts, {} deletes; unknown: {}; refused or never sent: {}",
            self.puts_acknowledged, self.deletes_acknowledged, self.writes_with_unknown_outcome, self.writes_rejected
        )?;

        let Self { reads_checked, listings_checked, .. } = self;
        writeln!(f, "  checked under load: {reads_checked} reads, {listings_checked} listings; none stale, none lost")?;
        write!(f, "  verified at rest: {}", self.verified)
    }
}

impl TrafficClients {
    /// Verifies all keys, listings and earlier responses. All processes must be running, because a key that cannot be
    /// read counts as lost.
    pub async fn verify(&self) -> anyhow::Result<VerifyReport> {
        let _pause_guard = self.pause().await;
        self.check_no_violations()?;

        let mut report = VerifyReport::default();
        for keys in &self.keys {
            report.add(&keys.verify(signed_session).await?);
            anyhow::ensure!(report.wrong + report.unreadable == 0, "{}", report.failure_examples.join("\n"));

            // Use small pages, so that page boundaries are checked too.
            let mut session = signed_session(&keys.account);
            let list = async || list_and_check(keys, &mut session, Some(7)).await.require_ok("listing");
            clock::retry(AVAILABILITY_TIMEOUT, list).await?.map_err(anyhow::Error::msg)?;
        }

        self.totals.lock().verified.add(&report);
        Ok(report)
    }
}
