//! Where the access logs of a bucket go.

use super::keys::{self, within};
use bulkhead_replica::{Reader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// The logging configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Logging {
    /// A bucket of the same account.
    pub target: String,
    pub prefix: String,
    /// `None` if the client has named none, which means [`KeyFormat::Simple`].
    pub key_format: Option<KeyFormat>,
}

/// The form of the keys of log objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum KeyFormat {
    Simple,
    /// Below account, region, bucket and the day of the requests.
    ByEventTime,
    /// The same with the time of the delivery.
    ByDeliveryTime,
}

/// The names of all buckets that have a logging configuration.
pub fn logged_buckets(view: &dyn Reader) -> Result<HashSet<String>, StoreError> {
    let mut names = HashSet::new();
    let mut cursor = view.cursor(keys::buckets::FAMILY);
    cursor.seek(&keys::buckets::LOGGINGS)?;
    while let Some((rest, _)) = within(&*cursor, &keys::buckets::LOGGINGS) {
        names.extend(keys::buckets::state(keys::buckets::id(rest)?).get(view)?.map(|state| state.name));
        cursor.advance()?;
    }
    Ok(names)
}
