//! Bucket quotas in the fleet simulation: a quota that is set before the first step must survive every move, failover,
//! restore and rewind. The quota of the bucket that the steps write to is too large to reject any write. A separate
//! bucket has a small quota, which must still be enforced.

use super::{Feature, Invariant, objects::unversioned_bucket};
use crate::fleet::{
    run::Fleet,
    steps::ACCOUNT_COUNT,
    tenant::{Reply, Request, xml_elements},
};
use async_trait::async_trait;

const LARGE_QUOTA_ELEMENT: &str = "<Bytes>1000000000000</Bytes>";
const SMALL_QUOTA_ELEMENT: &str = "<Bytes>10</Bytes>";
const OVERSIZED_BODY: &str = "more than ten bytes";
const CHECKED_QUOTAS_COUNTER: &str = "bucket quotas checked";
const ENFORCED_QUOTAS_COUNTER: &str = "bucket quotas enforced";

pub struct BucketQuotas;

#[async_trait(?Send)]
impl Feature for BucketQuotas {
    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_QUOTAS_COUNTER, ENFORCED_QUOTAS_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            set_quota(fleet, account, &unversioned_bucket(account), LARGE_QUOTA_ELEMENT).await;

            let bucket = small_bucket(account);
            let reply = fleet.send_with_retries(account, Request::new("PUT", &bucket)).await;
            assert!(reply.is_success(), "{bucket}: {reply}");
            set_quota(fleet, account, &bucket, SMALL_QUOTA_ELEMENT).await;
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            check_quota_is_kept(fleet, account).await;
            check_quota_is_enforced(fleet, account).await;
        }
    }
}

fn small_bucket(account: usize) -> String {
    format!("small-{account}")
}

fn quota_request(method: &str, bucket: &str) -> Request {
    Request::new(method, format!("{bucket}?bucket-quota="))
}

fn has_error_code(reply: &Reply, code: &str) -> bool {
    xml_elements(reply.text(), "Code").next() == Some(code)
}

async fn set_quota(fleet: &Fleet, account: usize, bucket: &str, quota_element: &str) {
    let attempt = async || {
        let document = format!("<QuotaConfiguration>{quota_element}</QuotaConfiguration>");
        let reply = fleet.send(account, quota_request("PUT", bucket).body(document)).await;
        reply.is_success().then_some(()).ok_or_else(|| reply.to_string())
    };
    fleet.eventually(attempt).await.expect("the cell accepts the quota");
}

async fn check_quota_is_kept(fleet: &Fleet, account: usize) {
    let bucket = unversioned_bucket(account);
    let reply = fleet.send_with_retries(account, quota_request("GET", &bucket)).await;
    // The audit of the objects decides whether the bucket may be missing.
    if has_error_code(&reply, "NoSuchBucket") {
        return;
    }

    fleet.increment_counter(CHECKED_QUOTAS_COUNTER.into());
    fleet.require(reply.text().contains(LARGE_QUOTA_ELEMENT), Invariant::WritesReadable, || {
        format!("bucket {bucket} does not report its quota: {reply}")
    });
}

async fn check_quota_is_enforced(fleet: &Fleet, account: usize) {
    let bucket = small_bucket(account);
    let request = Request::new("PUT", format!("{bucket}/oversized")).body(OVERSIZED_BODY);
    let reply = fleet.send_with_retries(account, request).await;
    // An interrupted purge may have deleted the bucket.
    if has_error_code(&reply, "NoSuchBucket") {
        return;
    }

    fleet.increment_counter(ENFORCED_QUOTAS_COUNTER.into());
    fleet.require(has_error_code(&reply, "QuotaExceeded"), Invariant::WritesReadable, || {
        format!("a write that exceeds the quota of bucket {bucket} gets {reply}")
    });
}
