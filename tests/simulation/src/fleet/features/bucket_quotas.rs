//! Bucket quotas in the fleet simulation: a quota that is set before the first step must survive every move, failover,
//! restore and rewind. It is too large to reject any write.

use super::{Feature, Invariant, objects::unversioned_bucket};
use crate::fleet::{run::Fleet, steps::ACCOUNT_COUNT, tenant::Request};
use async_trait::async_trait;

const QUOTA_ELEMENT: &str = "<Bytes>1000000000000</Bytes>";
const CHECKED_QUOTAS_COUNTER: &str = "bucket quotas checked";

pub struct BucketQuotas;

fn quota_request(method: &str, account: usize) -> Request {
    Request::new(method, format!("{}?bucket-quota=", unversioned_bucket(account)))
}

#[async_trait(?Send)]
impl Feature for BucketQuotas {
    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[CHECKED_QUOTAS_COUNTER]
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            let set_quota = async || {
                let document = format!("<QuotaConfiguration>{QUOTA_ELEMENT}</QuotaConfiguration>");
                let reply = fleet.send(account, quota_request("PUT", account).body(document)).await;
                reply.is_success().then_some(()).ok_or_else(|| reply.to_string())
            };
            fleet.eventually(set_quota).await.expect("the cell accepts the quota");
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            let reply = fleet.send_with_retries(account, quota_request("GET", account)).await;
            // The audit of the objects decides whether the bucket may be missing.
            if reply.is_success() {
                fleet.increment_counter(CHECKED_QUOTAS_COUNTER.into());
                fleet.require(reply.text().contains(QUOTA_ELEMENT), Invariant::WritesReadable, || {
                    format!("bucket {} has lost its quota", unversioned_bucket(account))
                });
            }
        }
    }
}
