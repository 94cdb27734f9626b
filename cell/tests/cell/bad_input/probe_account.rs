//! Tests the access key with which the control plane probes a cell.

use super::{
    assert_error,
    client::{Client, TestRequest},
    cluster::Cluster,
    expect_ok,
};
use bulkhead_model::{AccountId, probe};

/// After the cell key was rotated, the probe account gets a new secret when the control plane next asks for it. A
/// rollout uses that secret at once, and would roll back the build of a node that rejects it.
pub async fn check_new_secret_is_accepted_at_once(cluster: &Cluster) {
    let list = || TestRequest::new("GET", "/sthree-probe-c1?list-type=2");
    cluster.probe_account_secret().await;
    let old_client = cluster.client_with_new_key(AccountId::PROBE, probe::ACCESS_KEY_ID).await;
    expect_ok(old_client.send(list()).await);

    let new_client = Client { secret: cluster.probe_account_secret().await, ..old_client.clone() };

    expect_ok(new_client.send(list()).await);
    assert_error(&old_client.send(list()).await, 403, "SignatureDoesNotMatch");
}
