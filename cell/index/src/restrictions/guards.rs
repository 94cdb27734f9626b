//! Records when a bucket began to refuse or protect writes. A cell that learns of this late has accepted writes
//! without the guard.
//!
//! Each epoch has its own entry, so that repeating the change does not hide an unsent one.

use crate::{access::BucketAccess, record::Bucket, version::Versioning};
use bulkhead_model::{
    Epoch, Timestamp,
    restrictions::{Restrictions, Subject},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Guard {
    Versioning,
    DefaultRetention,
    BlockCustomerKeys,
    BlockPublicAcls,
    BlockPublicPolicy,
}

impl Guard {
    pub(crate) const ALL: [Self; 5] = [
        Self::Versioning,
        Self::DefaultRetention,
        Self::BlockCustomerKeys,
        Self::BlockPublicAcls,
        Self::BlockPublicPolicy,
    ];

    pub(crate) fn is_on(self, bucket: &Bucket, access: &BucketAccess) -> bool {
        match self {
            Self::Versioning => bucket.mode.versioning == Versioning::Enabled,
            Self::DefaultRetention => bucket.mode.object_lock.is_some_and(|lock| lock.default.is_some()),
            Self::BlockCustomerKeys => !bucket.encryption.allows_customer_keys,
            Self::BlockPublicAcls => access.block.is_some_and(|block| block.new_acls),
            Self::BlockPublicPolicy => access.block.is_some_and(|block| block.new_policies),
        }
    }

    pub(crate) fn set(self, record: &mut Restrictions, bucket: &str, is_on: bool, epoch: Epoch, now: Timestamp) {
        let scope = format!("{}{bucket}:on", self.prefix());
        if is_on {
            record.impose(Subject::Denial { scope, what: epoch.0.to_string() }, now);
        } else {
            let known = Vec::from_iter(record.imposed().filter(|subject| subject.scope() == Some(&scope)).cloned());
            known.into_iter().for_each(|subject| record.lift(subject));
        }
    }

    /// The buckets in which the entries switch this guard on, and when they do.
    pub(crate) fn buckets(self, entries: &Restrictions) -> impl Iterator<Item = (&str, Timestamp)> {
        let in_force = entries.entries().filter(|(_, entry)| !entry.is_lifted);
        in_force.filter_map(move |(subject, entry)| {
            Some((subject.scope()?.strip_prefix(self.prefix())?.strip_suffix(":on")?, entry.imposed))
        })
    }

    /// Whether the guard was switched on in any cell by the time `at`, and has stayed on there.
    pub fn was_on(self, all: &Restrictions, bucket: &str, at: Timestamp) -> bool {
        self.buckets(all).any(|(name, since)| name == bucket && since <= at)
    }

    fn prefix(self) -> &'static str {
        match self {
            Self::Versioning => "guard versioning ",
            Self::DefaultRetention => "guard retention ",
            Self::BlockCustomerKeys => "guard SSE-C ",
            Self::BlockPublicAcls => "guard ACLs ",
            Self::BlockPublicPolicy => "guard policy ",
        }
    }
}

/// If the `missing` entries block new public ACLs or policies, adds blocks of the existing ones. This applies to guards
/// from before `served_until`, the time until which the bucket has accepted requests without them.
pub(crate) fn with_wider_blocks(missing: &Restrictions, served_until: Timestamp) -> Restrictions {
    let mut all = missing.clone();
    for (guard, block) in [(Guard::BlockPublicAcls, "acls"), (Guard::BlockPublicPolicy, "policies")] {
        for (bucket, since) in guard.buckets(missing).filter(|(_, since)| *since < served_until) {
            all.impose(
                Subject::Denial { scope: format!("bucket {bucket} public {block}"), what: String::new() },
                since,
            );
        }
    }
    all
}
