//! The clients against a correct store, and against stores with one defect each.

use super::{Sizes, Traffic, verify};
use crate::fake::{Defect, Fake};
use bulkhead_loadtest::clock;
use std::time::Duration;

/// Runs the clients for a while, then the verification. Returns the first problem.
async fn chaos(sin: Defect) -> anyhow::Result<()> {
    let fake = Fake::start(sin).await;
    let traffic = Traffic::start(&fake.target, "bucket", 3, 7, Sizes::Wide);
    clock::wait_until(Duration::from_secs(10), async || traffic.acks.since_mark() > 300 || traffic.check().is_err())
        .await;
    traffic.check()?;
    let verified = verify::all(&traffic, &fake.target, "bucket").await?;
    assert!(verified.objects > 10 && verified.bytes > 0, "{verified:?}");
    traffic.stop().await.map(|_| ())
}

#[tokio::test]
async fn a_correct_store_passes() {
    chaos(Defect::None).await.expect("a correct store");
}

#[tokio::test]
async fn every_broken_promise_is_found() {
    for sin in [Defect::Forget, Defect::Stale, Defect::Corrupt, Defect::Unlist] {
        let found = chaos(sin).await;
        assert!(found.is_err(), "{sin:?} was not found");
    }
}
