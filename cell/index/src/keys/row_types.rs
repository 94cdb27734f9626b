//! The row types of the column families `accounts`, `credentials` and `buckets`. Each key in these families starts with
//! a one-byte tag that identifies its row type. These tags are unrelated to S3 tags.
//!
//! Each row type must declare a [`RowCategory`], which determines whether its rows are copied when an account moves to
//! another cell. The method `category` returns it.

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

macro_rules! row_types {
    ($(#[$doc:meta])* $name:ident { $($kind:ident = $tag:literal: $category:ident,)+ }) => {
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

            pub fn category(self) -> RowCategory {
                match self { $(Self::$kind => RowCategory::$category),+ }
            }
        }
    };
}

row_types! {
    /// The kinds of rows in the family `accounts`. The account's id follows the tag. `Paused` and `Withdrawn` rows hold
    /// configuration that a restriction has suspended or removed. `Deliveries` rows hold a `ReplicationSummary`.
    AccountRowType {
        Record = 1: Tenant,
        Totals = 2: CellLocal,
        Limits = 3: Tenant,
        Settings = 4: Tenant,
        Revision = 5: Tenant,
        User = 6: Tenant,
        Group = 7: Tenant,
        Policy = 8: Tenant,
        Role = 9: Tenant,
        Provider = 10: Tenant,
        MeteredHour = 11: Usage,
        MeteredBucket = 12: Usage,
        MeteredTraffic = 13: Usage,
        AccountKey = 14: Tenant,
        NamedKey = 15: Tenant,
        Alias = 16: Tenant,
        Secret = 17: Tenant,
        UndoDays = 18: Tenant,
        KeyRegion = 19: Tenant,
        Queue = 20: Tenant,
        Topic = 21: Tenant,
        QueueActivity = 22: Tenant,
        Listeners = 23: Tenant,
        Backlog = 24: CellLocal,
        MessageTotals = 25: CellLocal,
        Message = 26: Messages,
        Schedule = 27: CellLocal,
        Restriction = 28: Tenant,
        Paused = 29: Tenant,
        Withdrawn = 30: Tenant,
        Deliveries = 31: Tenant,
        BucketHistory = 32: Tenant,
    }
}

impl AccountRowType {
    /// Whether rows of this type belong to queues or topics. Builds that cannot read data format 14 do not recognize
    /// these types.
    pub fn is_queue_row(self) -> bool {
        (Self::Queue as u8..=Self::Schedule as u8).contains(&(self as u8))
    }
}

row_types! {
    /// The kinds of rows in the family `credentials`. In rows of the category `Tenant`, the access key id follows the
    /// tag.
    CredentialRowType {
        Credential = 1: Tenant,
        ByAccount = 2: CellLocal,
        UserKey = 3: Tenant,
        KeyUse = 4: Tenant,
        ByPublicId = 5: CellLocal,
    }
}

row_types! {
    /// The kinds of rows in the family `buckets`. In rows of the category `Tenant`, the bucket id follows the tag,
    /// except that `ByName` is followed by the name.
    BucketRowType {
        ByName = 1: Tenant,
        ByOwner = 2: CellLocal,
        State = 3: CellLocal,
        Fence = 4: CellLocal,
        Tags = 5: Tenant,
        Lifecycle = 6: Tenant,
        Report = 7: CellLocal,
        Access = 8: Tenant,
        Cors = 9: Tenant,
        Website = 10: Tenant,
        Digest = 11: CellLocal,
        Logging = 12: Tenant,
        Replication = 13: Tenant,
        Notifications = 14: Tenant,
        Deduplication = 15: Tenant,
        Quota = 16: Tenant,
        Import = 17: Tenant,
    }
}
