//! The row types of the column families `accounts`, `credentials` and `buckets`. Each key in these families starts with
//! a one-byte tag that identifies its row type. These tags are unrelated to S3 tags.
//!
//! Each row type is declared as `Name = tag: category, move format, rewind rule, restricted item`. The methods with
//! these names explain the columns. All of them affect what replicas write, so those of a released type never change.

use crate::restrictions::ConfigItemKind::{
    self, AccessKey, BucketAccess, BucketTags, Group, IdentityProvider, KeyAlias, KmsKey, Lifecycle, Logging,
    Notifications, Policy, Queue, Replication, Role, Topic, User,
};

/// Determines whether rows move with their account to another cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RowCategory {
    /// The tenant's data and settings. These rows are copied in a move, and are included in the checksums that verify
    /// it.
    Tenant,
    /// Metered usage. These rows are copied in a move, but each cell deletes old ones on its own schedule.
    Usage,
    /// Queued messages. These rows are copied in a move. There can be millions of them, so the state machine updates
    /// their checksum incrementally.
    Messages,
    /// The rows are local to the cell and do not move. They include counters, indexes of other rows and reports.
    CellLocal,
}

/// What a rewind does with the rows of a type.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RewindRule {
    /// The rows get their earlier values again.
    Restored,
    /// A bucket that still exists keeps its setting, and a recreated bucket gets its earlier one. Only for the rows of
    /// buckets.
    RestoredIfDeleted,
    /// The rows keep their current values.
    Kept,
}

macro_rules! row_types {
    ($(#[$doc:meta])* $name:ident { $($kind:ident = $tag:literal: $category:ident, $format:literal, $rewind:ident, $item:expr;)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum $name { $($kind = $tag),+ }

        impl $name {
            /// All row types, in the order of their tags.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// The kind of the row with this key.
            pub fn of(key: &[u8]) -> Option<Self> {
                match key.first()? { $($tag => Some(Self::$kind),)+ _ => None }
            }

            /// Whether moves, standbys and backups copy these rows.
            pub fn category(self) -> RowCategory {
                match self { $(Self::$kind => RowCategory::$category),+ }
            }

            /// The lowest data format of a command that imports or deletes such a row in a move: 15 for the types
            /// of release 0.1.0. A later type needs the format that adds it, because a build rejects row types that it
            /// does not know.
            pub fn move_format(self) -> u8 {
                match self { $(Self::$kind => $format),+ }
            }

            pub fn rewind_rule(self) -> RewindRule {
                match self { $(Self::$kind => RewindRule::$rewind),+ }
            }

            /// The kind of configuration item that these rows store, if restrictions apply to them. That is needed if
            /// a row can grant access, send data or delete data, so that a recovery does not undo its removal.
            pub fn restricted_item(self) -> Option<ConfigItemKind> {
                match self { $(Self::$kind => $item),+ }
            }
        }
    };
}

row_types! {
    /// The kinds of rows in the family `accounts`. The account's id follows the tag. `Paused` and `Withdrawn` rows hold
    /// configuration that a restriction has suspended or removed. `Deliveries` rows hold a `ReplicationSummary`.
    ///
    /// A rewind never restores a deleted named key or access key.
    AccountRowType {
        Record = 1: Tenant, 15, Kept, None;
        Totals = 2: CellLocal, 15, Kept, None;
        Limits = 3: Tenant, 15, Kept, None;
        Settings = 4: Tenant, 15, Kept, None;
        Revision = 5: Tenant, 15, Kept, None;
        User = 6: Tenant, 15, Restored, Some(User);
        Group = 7: Tenant, 15, Restored, Some(Group);
        Policy = 8: Tenant, 15, Restored, Some(Policy);
        Role = 9: Tenant, 15, Restored, Some(Role);
        Provider = 10: Tenant, 15, Restored, Some(IdentityProvider);
        MeteredHour = 11: Usage, 15, Kept, None;
        MeteredBucket = 12: Usage, 15, Kept, None;
        MeteredTraffic = 13: Usage, 15, Kept, None;
        AccountKey = 14: Tenant, 15, Kept, None;
        NamedKey = 15: Tenant, 15, Kept, Some(KmsKey);
        Alias = 16: Tenant, 15, Kept, Some(KeyAlias);
        Secret = 17: Tenant, 15, Kept, None;
        UndoDays = 18: Tenant, 15, Kept, None;
        KeyRegion = 19: Tenant, 15, Kept, None;
        Queue = 20: Tenant, 15, Kept, Some(Queue);
        Topic = 21: Tenant, 15, Kept, Some(Topic);
        QueueActivity = 22: Tenant, 15, Kept, None;
        Listeners = 23: Tenant, 15, Kept, None;
        Backlog = 24: CellLocal, 15, Kept, None;
        MessageTotals = 25: CellLocal, 15, Kept, None;
        Message = 26: Messages, 15, Kept, None;
        Schedule = 27: CellLocal, 15, Kept, None;
        Restriction = 28: Tenant, 15, Kept, None;
        Paused = 29: Tenant, 15, Kept, None;
        Withdrawn = 30: Tenant, 15, Kept, None;
        Deliveries = 31: Tenant, 15, Kept, None;
        BucketHistory = 32: Tenant, 16, Kept, None;
    }
}

impl AccountRowType {
    /// Whether rows of this type belong to queues or topics.
    pub fn is_queue_row(self) -> bool {
        (Self::Queue as u8..=Self::Schedule as u8).contains(&(self as u8))
    }
}

row_types! {
    /// The kinds of rows in the family `credentials`. In rows of the category `Tenant`, the access key id follows the
    /// tag.
    CredentialRowType {
        Credential = 1: Tenant, 15, Kept, None;
        ByAccount = 2: CellLocal, 15, Kept, None;
        UserKey = 3: Tenant, 15, Kept, Some(AccessKey);
        KeyUse = 4: Tenant, 15, Kept, None;
        ByPublicId = 5: CellLocal, 15, Kept, None;
    }
}

row_types! {
    /// The kinds of rows in the family `buckets`. In rows of the category `Tenant`, the bucket id follows the tag,
    /// except that `ByName` is followed by the name.
    ///
    /// A rewind keeps the replication and notification rules of an existing bucket, because their destinations rely on
    /// them. It keeps the quota too, like that of the account.
    BucketRowType {
        ByName = 1: Tenant, 15, Restored, None;
        ByOwner = 2: CellLocal, 15, Kept, None;
        State = 3: CellLocal, 15, Kept, None;
        Fence = 4: CellLocal, 15, Kept, None;
        Tags = 5: Tenant, 15, Restored, Some(BucketTags);
        Lifecycle = 6: Tenant, 15, Restored, Some(Lifecycle);
        Report = 7: CellLocal, 15, Kept, None;
        Access = 8: Tenant, 15, Restored, Some(BucketAccess);
        Cors = 9: Tenant, 15, Restored, None;
        Website = 10: Tenant, 15, Restored, None;
        Digest = 11: CellLocal, 15, Kept, None;
        Logging = 12: Tenant, 15, Restored, Some(Logging);
        Replication = 13: Tenant, 15, RestoredIfDeleted, Some(Replication);
        Notifications = 14: Tenant, 15, RestoredIfDeleted, Some(Notifications);
        Deduplication = 15: Tenant, 15, Restored, None;
        Quota = 16: Tenant, 15, RestoredIfDeleted, None;
        Import = 17: Tenant, 15, Kept, None;
        Options = 18: Tenant, 16, Restored, None;
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn rewind_rules_are_among_those_that_rewinds_implement() {
        for row_type in AccountRowType::ALL {
            let is_restored_identity =
                row_type.rewind_rule() == RewindRule::Restored && row_type.category() == RowCategory::Tenant;
            assert!(is_restored_identity || row_type.rewind_rule() == RewindRule::Kept, "{row_type:?}");
        }
        for row_type in BucketRowType::ALL.iter().filter(|row_type| row_type.category() != RowCategory::Tenant) {
            assert_eq!(row_type.rewind_rule(), RewindRule::Kept, "{row_type:?}");
        }
        for row_type in CredentialRowType::ALL {
            assert_eq!(row_type.rewind_rule(), RewindRule::Kept, "{row_type:?}");
        }
    }
}
