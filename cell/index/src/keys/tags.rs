//! The kinds of rows in the three families that have many: each key begins with the tag of its kind.
//!
//! This is the list of what belongs to a tenant. A new kind does not compile until it says whether it moves with its account.

/// Whether rows go along when their account moves to another cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Belongs {
    /// The rows move, and the digests that decide a move cover them.
    ToTenant,
    /// The rows move, but each cell deletes old ones when it likes.
    ToUsage,
    /// The rows move. There can be millions, so `apply` maintains their digest.
    ToMessages,
    /// Each cell has its own: counters, indexes of other rows, reports.
    ToCell,
}

macro_rules! tags {
    ($(#[$doc:meta])* $name:ident { $($kind:ident = $tag:literal: $belongs:ident,)+ }) => {
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        #[repr(u8)]
        pub enum $name { $($kind = $tag),+ }

        impl $name {
            /// In the order of their tags.
            pub const ALL: &[Self] = &[$(Self::$kind),+];

            /// The kind of the row with this key.
            pub fn of(key: &[u8]) -> Option<Self> {
                match key.first()? { $($tag => Some(Self::$kind),)+ _ => None }
            }

            pub fn belongs(self) -> Belongs {
                match self { $(Self::$kind => Belongs::$belongs),+ }
            }
        }
    };
}

tags! {
    /// In the family `accounts`. The account's id follows the tag.
    AccountTag {
        Record = 1: ToTenant,
        Totals = 2: ToCell,
        Limits = 3: ToTenant,
        Settings = 4: ToTenant,
        Revision = 5: ToTenant,
        User = 6: ToTenant,
        Group = 7: ToTenant,
        Policy = 8: ToTenant,
        Role = 9: ToTenant,
        Provider = 10: ToTenant,
        MeteredHour = 11: ToUsage,
        MeteredBucket = 12: ToUsage,
        MeteredTraffic = 13: ToUsage,
        AccountKey = 14: ToTenant,
        NamedKey = 15: ToTenant,
        Alias = 16: ToTenant,
        Secret = 17: ToTenant,
        UndoDays = 18: ToTenant,
        KeyRegion = 19: ToTenant,
        Queue = 20: ToTenant,
        Topic = 21: ToTenant,
        QueueActivity = 22: ToTenant,
        Listeners = 23: ToTenant,
        Backlog = 24: ToCell,
        MessageTotals = 25: ToCell,
        Message = 26: ToMessages,
        Schedule = 27: ToCell,
        Restriction = 28: ToTenant,
        Paused = 29: ToTenant,
        Withdrawn = 30: ToTenant,
        Deliveries = 31: ToTenant,
    }
}

impl AccountTag {
    /// Whether the rows concern queues or topics. Builds before format 14 do not know these tags.
    pub fn is_of_queues(self) -> bool {
        (Self::Queue as u8..=Self::Schedule as u8).contains(&(self as u8))
    }
}

tags! {
    /// In the family `credentials`. An access key's id follows the tags of the tenant's rows.
    CredentialTag {
        Credential = 1: ToTenant,
        ByAccount = 2: ToCell,
        UserKey = 3: ToTenant,
        KeyUse = 4: ToTenant,
    }
}

tags! {
    /// In the family `buckets`. A bucket's id follows the tags of the tenant's rows, except for the name after `ByName`.
    BucketTag {
        ByName = 1: ToTenant,
        ByOwner = 2: ToCell,
        State = 3: ToCell,
        Fence = 4: ToCell,
        Tags = 5: ToTenant,
        Lifecycle = 6: ToTenant,
        Report = 7: ToCell,
        Access = 8: ToTenant,
        Cors = 9: ToTenant,
        Website = 10: ToTenant,
        Digest = 11: ToCell,
        Logging = 12: ToTenant,
        Replication = 13: ToTenant,
        Notifications = 14: ToTenant,
        Deduplication = 15: ToTenant,
    }
}
