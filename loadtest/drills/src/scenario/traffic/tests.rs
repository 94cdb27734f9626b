//! Tests the traffic clients against a correct store, and against stores with one defect each.

use super::{TrafficClients, TrafficProfile};
use crate::fake_store::{Defect, FakeStore};
use bulkhead_loadtest::clock;
use std::time::Duration;

/// Runs the clients for a while, then the verification. Returns the first problem.
async fn run_and_verify(defect: Defect) -> anyhow::Result<()> {
    let store = FakeStore::start(defect).await;
    let traffic = TrafficClients::start(&store.account(), 3, 7, TrafficProfile::WideSizeRange);
    clock::wait_until(Duration::from_secs(10), async || {
        traffic.write_acks.count_since_reset() > 300 || traffic.check_no_violations().is_err()
    })
    .await;

    traffic.check_no_violations()?;
    let verify_stats = traffic.verify().await?;
    assert!(verify_stats.keys - verify_stats.absent > 10 && verify_stats.bytes > 0, "{verify_stats:?}");
    traffic.stop().await.map(|_| ())
}

#[tokio::test]
async fn correct_store_passes() {
    run_and_verify(Defect::None).await.expect("a correct store");
}

#[tokio::test]
async fn every_store_defect_is_detected() {
    for defect in [Defect::LoseWrite, Defect::StaleRead, Defect::CorruptRead, Defect::OmitFromListing] {
        let result = run_and_verify(defect).await;
        assert!(result.is_err(), "{defect:?} was not found");
    }
}
