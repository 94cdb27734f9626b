//! Records when a bucket enabled a safeguard: a setting that rejects or protects writes, such as versioning or a public
//! access block. After a failover, a cell may learn of a safeguard late, when it has already accepted writes without
//! it.
//!
//! Each epoch (a period in which one cell serves the account) has its own entry, so that repeating the change in the
//! new cell does not hide the original change.

use crate::{access::BucketAccess, record::Bucket, version::Versioning};
use bulkhead_model::{
    Epoch, Timestamp,
    restrictions::{Restriction, Restrictions},
};

#[derive(Clone, Copy, PartialEq, Eq)]
pub enum BucketSafeguard {
    Versioning,
    DefaultRetention,
    BlockCustomerKeys,
    BlockPublicAcls,
    BlockPublicPolicy,
}

impl BucketSafeguard {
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
            Self::DefaultRetention => bucket.mode.object_lock.is_some_and(|lock| lock.default_retention.is_some()),
            Self::BlockCustomerKeys => !bucket.encryption.allows_customer_keys,
            Self::BlockPublicAcls => access.public_access_block.is_some_and(|block| block.block_public_acls),
            Self::BlockPublicPolicy => access.public_access_block.is_some_and(|block| block.block_public_policy),
        }
    }

    pub(crate) fn record_setting(
        self,
        restrictions: &mut Restrictions,
        bucket: &str,
        is_on: bool,
        epoch: Epoch,
        now: Timestamp,
    ) {
        let scope = format!("{}{bucket}:on", self.scope_prefix());
        if is_on {
            restrictions.impose(Restriction::Denial { scope, description: epoch.0.to_string() }, now);
        } else {
            let imposed_restrictions = Vec::from_iter(
                restrictions.imposed().filter(|restriction| restriction.scope() == Some(&scope)).cloned(),
            );
            imposed_restrictions.into_iter().for_each(|restriction| restrictions.lift(restriction));
        }
    }

    /// Returns the buckets for which the restriction entries record that this safeguard is on, each with the time at
    /// which it was enabled.
    pub(crate) fn enabled_buckets(self, entries: &Restrictions) -> impl Iterator<Item = (&str, Timestamp)> {
        let active_entries = entries.entries().filter(|(_, entry)| !entry.is_lifted);
        active_entries.filter_map(move |(restriction, entry)| {
            Some((restriction.scope()?.strip_prefix(self.scope_prefix())?.strip_suffix(":on")?, entry.imposed_at))
        })
    }

    /// Whether some cell had enabled the safeguard for this bucket by `time`, and has not disabled it since.
    pub fn was_enabled_at(self, restrictions: &Restrictions, bucket: &str, time: Timestamp) -> bool {
        self.enabled_buckets(restrictions).any(|(name, since)| name == bucket && since <= time)
    }

    fn scope_prefix(self) -> &'static str {
        match self {
            Self::Versioning => "guard versioning ",
            Self::DefaultRetention => "guard retention ",
            Self::BlockCustomerKeys => "guard SSE-C ",
            Self::BlockPublicAcls => "guard ACLs ",
            Self::BlockPublicPolicy => "guard policy ",
        }
    }
}

/// Returns `late_restrictions`, the entries that arrived after the cell had started to serve the account, with
/// additional public access blocks. The cell served the account without these entries until `served_until`. If a bucket
/// should have rejected new public ACLs or policies before that time, it may have accepted some, so all of its existing
/// public ACLs or policies are blocked too.
pub(crate) fn with_wider_public_access_blocks(
    late_restrictions: &Restrictions,
    served_until: Timestamp,
) -> Restrictions {
    let mut widened = late_restrictions.clone();
    for (safeguard, blocked_kind) in
        [(BucketSafeguard::BlockPublicAcls, "acls"), (BucketSafeguard::BlockPublicPolicy, "policies")]
    {
        for (bucket, since) in safeguard.enabled_buckets(late_restrictions).filter(|(_, since)| *since < served_until) {
            widened.impose(
                Restriction::Denial {
                    scope: format!("bucket {bucket} public {blocked_kind}"),
                    description: String::new(),
                },
                since,
            );
        }
    }

    widened
}
