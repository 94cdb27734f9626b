//! The buckets that a listener of a whole account may listen to.
//!
//! The index has no events for the creation and deletion of buckets. They are derived here, by comparing the account's
//! buckets with those that the listener already knows.

use crate::{
    Caller, OpError,
    authorise::{Resource, authorise, authorise_in_account},
};
use bulkhead_cell_index::{
    account_scan,
    record::{Bucket, BucketId},
    unsent::is_hidden_bucket,
    view::IndexView,
};
use bulkhead_s3::Call;
use std::collections::BTreeMap;

/// An event of a bucket as a whole.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum BucketLifeEvent {
    Created,
    Removed,
}

impl BucketLifeEvent {
    /// MinIO's name, both in requests and in records.
    pub fn name(self) -> &'static str {
        match self {
            Self::Created => "s3:BucketCreated:*",
            Self::Removed => "s3:BucketRemoved:*",
        }
    }
}

/// An event and the name of its bucket.
pub(super) type BucketListChange = (BucketLifeEvent, String);

#[derive(Debug, Default)]
pub(super) struct KnownBuckets(BTreeMap<String, BucketId>);

impl KnownBuckets {
    /// Adds a bucket that the listener may listen to, and returns the events that the listener has not seen yet.
    pub(super) fn add(&mut self, name: &str, id: BucketId) -> Vec<BucketListChange> {
        let events = match self.0.insert(name.to_owned(), id) {
            None => vec![BucketLifeEvent::Created],
            Some(known_id) if known_id == id => Vec::new(),
            Some(_) => vec![BucketLifeEvent::Removed, BucketLifeEvent::Created],
        };
        events.into_iter().map(|event| (event, name.to_owned())).collect()
    }

    /// Compares the known buckets with those of the caller's account, which the cell must serve.
    ///
    /// # Errors
    /// Fails with [`OpError::AccessDenied`] if the caller may listen to no bucket.
    pub(super) fn update(&mut self, view: &IndexView, caller: &Caller) -> Result<Vec<BucketListChange>, OpError> {
        let mut changes = Vec::new();
        let mut deleted_buckets = self.0.clone();
        for (name, bucket) in account_scan::buckets(view.reader(), caller.account)? {
            deleted_buckets.remove(&name);
            if !is_hidden_bucket(&name)
                && is_allowed(view, caller, Call::ListenBucketNotification, &bucket, Resource::from(&name))?
            {
                changes.extend(self.add(&name, bucket.id));
            } else {
                self.0.remove(&name);
            }
        }

        for name in deleted_buckets.into_keys() {
            self.0.remove(&name);
            changes.push((BucketLifeEvent::Removed, name));
        }

        if self.0.is_empty() && changes.is_empty() {
            authorise_in_account(caller, Call::ListenBucketNotification.permission(), "arn:aws:s3:::*")?;
        }
        Ok(changes)
    }
}

/// Like [`authorise`], but a denial is not an error.
pub(super) fn is_allowed(
    view: &IndexView,
    caller: &Caller,
    call: Call,
    bucket: &Bucket,
    resource: Resource<'_>,
) -> Result<bool, OpError> {
    match authorise(view, caller, call, bucket, resource) {
        Ok(()) => Ok(true),
        Err(OpError::AccessDenied(_)) => Ok(false),
        Err(error) => Err(error),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bucket_is_announced_once_and_again_after_it_was_recreated() {
        let mut known_buckets = KnownBuckets::default();
        let mut add =
            |id| Vec::from_iter(known_buckets.add("photos", BucketId(id)).into_iter().map(|(event, _)| event));

        assert_eq!(add(1), [BucketLifeEvent::Created]);
        assert!(add(1).is_empty());
        assert_eq!(add(2), [BucketLifeEvent::Removed, BucketLifeEvent::Created]);
    }
}
