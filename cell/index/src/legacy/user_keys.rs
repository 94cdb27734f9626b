//! The stored form of a user's access key. Unless it is a custom key, it is encoded exactly as in format 5.

use crate::identity::{CustomKeyDetails, UserAccessKey};
use bulkhead_model::Timestamp;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
pub(crate) struct StoredUserKey {
    user: String,
    created_at: Timestamp,
    is_active: bool,
    limits: KeyLimits,
}

/// Commands contain keys in a list, so no field can be appended to them. In format 5, the last field of a key is an
/// `Option<Timestamp>`. This enum encodes its first two variants in the same way, and adds a third for custom keys.
#[derive(Serialize, Deserialize)]
enum KeyLimits {
    None,
    ExpiresAt(Timestamp),
    Custom { expires_at: Option<Timestamp>, details: Box<CustomKeyDetails> },
}

impl From<UserAccessKey> for StoredUserKey {
    fn from(UserAccessKey { user, created_at, is_active, expires_at, custom }: UserAccessKey) -> Self {
        let limits = match custom {
            Some(details) => KeyLimits::Custom { expires_at, details },
            None => expires_at.map_or(KeyLimits::None, KeyLimits::ExpiresAt),
        };
        Self { user, created_at, is_active, limits }
    }
}

impl From<StoredUserKey> for UserAccessKey {
    fn from(StoredUserKey { user, created_at, is_active, limits }: StoredUserKey) -> Self {
        let (expires_at, custom) = match limits {
            KeyLimits::None => (None, None),
            KeyLimits::ExpiresAt(expires_at) => (Some(expires_at), None),
            KeyLimits::Custom { expires_at, details } => (expires_at, Some(details)),
        };
        Self { user, created_at, is_active, expires_at, custom }
    }
}
