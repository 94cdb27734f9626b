//! The users, groups, roles and managed policies of an account, the access keys of users, and the changes to these and
//! to the account's other configuration. The records need cell format version 5, unless a later format is stated.

use super::{
    encryption::NamedKeyId,
    named_key::{KeyAlias, NamedKey},
    record::Credential,
    version::Tags,
};
use crate::{
    legacy::StoredUserKey,
    queue::{Queue, topic::Topic},
};
use bulkhead_model::{AccessKeyId, Timestamp, restrictions::Restriction};
use serde::{Deserialize, Serialize};

/// The number of changes to an account's configuration: its identities, policies, KMS keys, queues and topics. Each
/// change includes the revision that it is based on.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccountConfigRevision(pub u64);

/// A user, a group or a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// The name as it was created. Lookups are case-insensitive.
    pub name: String,
    /// A unique id that is never reused.
    pub id: String,
    /// Begins and ends with `/`.
    pub path: String,
    pub created_at: Timestamp,
    pub tags: Tags,
    /// The inline policies.
    pub inline_policies: Vec<InlinePolicy>,
    /// The names of the attached managed policies.
    pub attached_policies: Vec<String>,
    /// The names of a user's groups.
    pub groups: Vec<String>,
    /// Set for roles only.
    pub role: Option<Role>,
}

impl Identity {
    /// Creates an identity at the root path, without tags or permissions.
    pub fn new(name: String, id: String, created_at: Timestamp) -> Self {
        Self {
            name,
            id,
            path: "/".into(),
            created_at,
            tags: Tags::new(),
            inline_policies: Vec::new(),
            attached_policies: Vec::new(),
            groups: Vec::new(),
            role: None,
        }
    }
}

/// The fields that only roles have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The policy that determines who may assume the role, as the client sent it, but with the unique ids of its users
    /// and roles added by [`bulkhead_policy::add_principal_ids`]. It was valid when it was stored.
    pub trust_policy: String,
    pub description: Option<String>,
    /// How long a session may last.
    pub session_seconds_max: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct InlinePolicy {
    pub name: String,
    /// The policy as the client sent it. It was valid when it was stored.
    pub document: String,
}

/// A policy that several users, groups and roles can have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ManagedPolicy {
    pub name: String,
    pub id: String,
    pub path: String,
    pub description: Option<String>,
    pub tags: Tags,
    pub created_at: Timestamp,
    pub updated_at: Timestamp,
    /// In the order of their numbers.
    pub versions: Vec<PolicyVersion>,
    /// The number of the version that is in effect.
    pub default_version: u32,
    /// The highest version number so far.
    pub last_version_number: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyVersion {
    pub number: u32,
    pub document: String,
    pub created_at: Timestamp,
}

/// An access key of a user, or a custom key of the root user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(from = "StoredUserKey", into = "StoredUserKey")]
pub struct UserAccessKey {
    /// Empty for the root user.
    pub user: String,
    pub created_at: Timestamp,
    /// Requests signed with an inactive key are rejected.
    pub is_active: bool,
    /// Requests signed with the key are also rejected from this time on.
    pub expires_at: Option<Timestamp>,
    /// Set for a [custom key](bulkhead_model::api::custom_keys). Needs format 15.
    pub custom: Option<Box<CustomKeyDetails>>,
}

impl UserAccessKey {
    /// The name of the user who owns the key, or `None` for the root user.
    pub fn owner(&self) -> Option<&str> {
        Some(self.user.as_str()).filter(|user| !user.is_empty())
    }

    /// The id by which clients know the key that is stored under `stored_id`.
    pub fn public_id<'k>(&'k self, stored_id: &'k AccessKeyId) -> &'k AccessKeyId {
        self.custom.as_ref().map_or(stored_id, |custom| &custom.id)
    }
}

/// The fields that only custom keys have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CustomKeyDetails {
    /// The id with which clients sign requests.
    pub id: AccessKeyId,
    /// The policy that restricts the key. It was valid when it was stored.
    pub policy: Option<String>,
    pub name: Option<String>,
    pub description: Option<String>,
    /// Whether an operator created the key, as opposed to the tenant.
    pub is_from_operator: bool,
    /// Whether this record has replaced one with the same secret, so that revoking that one must also affect this one.
    pub has_inherited_secret: bool,
}

/// The last use of an access key, accurate to one hour. Needs format 6.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct AccessKeyLastUse {
    pub used_at: Timestamp,
    /// The region and the service that the request was signed for.
    pub region: String,
    pub service: String,
}

/// An identity provider (OpenID Connect) whose tokens an account accepts. Needs format 8.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityProvider {
    /// The provider's URL, as it appears in its tokens.
    pub issuer: String,
    /// The audiences of the tokens that are accepted.
    pub client_ids: Vec<String>,
    /// Stored only to be returned to clients. The TLS certificates of issuers are verified against the machine's CAs.
    pub thumbprints: Vec<String>,
    pub tags: Tags,
    pub created_at: Timestamp,
}

/// Whether an identity is a user, a group or a role.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityKind {
    User,
    Group,
    Role,
}

/// One of several changes to an account's configuration that are applied atomically. `None` deletes the item.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum AccountConfigChange {
    Identity {
        kind: IdentityKind,
        name: String,
        identity: Option<Identity>,
    },
    Policy {
        name: String,
        policy: Option<ManagedPolicy>,
    },
    AccessKey {
        key_id: AccessKeyId,
        value: Option<(Credential, UserAccessKey)>,
    },
    /// The name is the URL without `https://`. Needs format 8.
    Provider {
        name: String,
        provider: Option<IdentityProvider>,
    },
    /// Needs format 10.
    NamedKey {
        id: NamedKeyId,
        key: Option<NamedKey>,
    },
    /// Needs format 10.
    Alias {
        name: String,
        alias: Option<KeyAlias>,
    },
    /// Needs format 14.
    Queue {
        name: String,
        queue: Option<Queue>,
    },
    /// Needs format 14.
    Topic {
        name: String,
        topic: Option<Topic>,
    },
    /// Needs format 15.
    RevokeSession(AccessKeyId),
    /// Like `RevokeSession`, but also revokes the share links (presigned URLs) that the session has created.
    RevokeSessionAndShareLinks(AccessKeyId),
    /// Imposes restrictions that cannot be derived from the changed rows.
    AddRestrictions(Vec<Restriction>),
}
