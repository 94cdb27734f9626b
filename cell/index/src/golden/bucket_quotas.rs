//! Golden tests for the quotas of buckets, which format 15 adds.

use super::GoldenLines;
use crate::{
    command::{BucketChange, CapacityDimension, Command, CommandEnvelope, Outcome, Rejection},
    keys,
    record::{BucketId, BucketQuotaRecord},
};
use bulkhead_model::{Timestamp, api::usage::BucketQuota};

#[test]
fn bucket_quota_matches_golden_bytes() {
    let bucket = BucketId(1);
    let quota = BucketQuota { bytes: Some(1), objects: None };
    let envelope =
        CommandEnvelope::new(Timestamp(3), Command::ChangeBucket { bucket, change: BucketChange::Quota(quota) });
    let rejection = Rejection::BucketQuotaExceeded { dimension: CapacityDimension::Bytes, used: 1, max: 2 };

    let mut lines = GoldenLines(Vec::new());
    lines.add("Record", &BucketQuotaRecord(quota));
    lines.add("Command", &envelope);
    lines.add("Outcome", &Outcome::Err(rejection));

    assert_eq!(lines.0, ["Record 0f010100", "Command 0f030000170112010100", "Outcome 0f012e000102"]);
    assert_eq!(hex::encode(keys::buckets::quota(bucket).key), "100000000000000001");
}
