//! The server access logging configuration of a bucket, which specifies where its access logs are delivered.

use super::keys::{self, entry_with_prefix};
use bulkhead_raft_store::{StateReader, StoreError};
use serde::{Deserialize, Serialize};
use std::collections::HashSet;

/// The logging configuration of a bucket.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct LoggingConfig {
    /// The bucket that receives the logs. It belongs to the same account.
    #[serde(rename = "target")]
    pub target_bucket: String,
    pub prefix: String,
    /// `None` if the client has not specified a format, which means [`LogKeyFormat::Simple`].
    pub key_format: Option<LogKeyFormat>,
}

/// The form of the keys of log objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub enum LogKeyFormat {
    Simple,
    /// Keys are partitioned by account, region, bucket and the day of the requests.
    ByEventTime,
    /// Like `ByEventTime`, but with the time of delivery.
    ByDeliveryTime,
}

/// The names of all buckets that have a logging configuration.
pub fn buckets_with_access_logging(view: &dyn StateReader) -> Result<HashSet<String>, StoreError> {
    let mut names = HashSet::new();
    let mut cursor = view.cursor(keys::buckets::FAMILY);
    cursor.seek(&keys::buckets::LOGGING_PREFIX)?;
    while let Some((rest, _)) = entry_with_prefix(&*cursor, &keys::buckets::LOGGING_PREFIX) {
        names.extend(keys::buckets::state(keys::buckets::parse_id(rest)?).get(view)?.map(|state| state.name));
        cursor.advance()?;
    }
    Ok(names)
}
