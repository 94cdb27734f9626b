//! The account that the control plane uses to send probes (synthetic requests) to a cell. Every cell has a probe
//! account with the same account id and key id, but a different secret.
//!
//! The account is not in the routing table, because a router finds the cell from the name of the probe's bucket. It
//! does not count against the cell's capacity.

use crate::{AccessKeyId, CellId, Epoch};

/// The probe account's access key id. It cannot collide with a tenant's key id, which never contains a 0.
pub const ACCESS_KEY_ID: &str = "BKPROBE0000000000000";
/// The probe account's epoch is constant, because the account never moves.
pub const EPOCH: Epoch = Epoch(1);
/// S3 reserves names that begin with `sthree-`, so no tenant's bucket has this prefix.
const BUCKET_PREFIX: &str = "sthree-probe-";

pub fn access_key_id() -> AccessKeyId {
    ACCESS_KEY_ID.parse().expect("the key id has 20 uppercase letters and digits")
}

pub fn bucket_name(cell: &CellId) -> String {
    format!("{BUCKET_PREFIX}{cell}")
}

/// The cell whose probes use this bucket.
pub fn cell_for_bucket(bucket: &str) -> Option<CellId> {
    bucket.strip_prefix(BUCKET_PREFIX)?.parse().ok()
}
