//! Users, groups, roles and managed policies of an account, and the access keys of users. All of it needs format 5.

use super::{
    encryption::NamedKeyId,
    named_key::{Alias, NamedKey},
    record::Credential,
    version::Tags,
};
use crate::queue::{Queue, topic::Topic};
use bulkhead_model::{AccessKeyId, Timestamp, restrictions::Subject};
use serde::{Deserialize, Serialize};

/// The number of changes of an account's identities. A change names the revision that it was made for.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Revision(pub u64);

/// A user, a group or a role.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    /// As it was created. Names are found in any case.
    pub name: String,
    /// Never given to another.
    pub id: String,
    /// Begins and ends with `/`.
    pub path: String,
    pub created: Timestamp,
    pub tags: Tags,
    /// Its own policies.
    pub policies: Vec<NamedPolicy>,
    /// The names of its managed policies.
    pub attached: Vec<String>,
    /// The names of a user's groups.
    pub groups: Vec<String>,
    /// Set for roles only.
    pub role: Option<Role>,
}

/// The fields that only roles have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Role {
    /// The policy that says who may assume the role, as the client sent it, but with unique ids ([`bulkhead_policy::with_ids`]). It was valid then.
    pub trust: String,
    pub description: Option<String>,
    /// How long a session may last.
    pub session_seconds_max: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct NamedPolicy {
    pub name: String,
    /// As the client sent it. It was valid then.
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
    pub created: Timestamp,
    pub updated: Timestamp,
    /// In the order of their numbers.
    pub versions: Vec<PolicyVersion>,
    /// The number of the version that counts.
    pub default: u32,
    /// The greatest number so far.
    pub last: u32,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PolicyVersion {
    pub number: u32,
    pub document: String,
    pub created: Timestamp,
}

/// An access key of a user.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct UserKey {
    pub user: String,
    pub created: Timestamp,
    /// Requests signed with an inactive key are refused.
    pub is_active: bool,
    /// From then on requests are refused too.
    pub expires: Option<Timestamp>,
}

/// The last use of an access key, to the hour. Needs format 6.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyUse {
    pub time: Timestamp,
    /// The region and the service that the request was signed for.
    pub region: String,
    pub service: String,
}

/// An identity provider (OpenID Connect) whose tokens count in an account. Needs format 8.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct IdentityProvider {
    /// Its URL, as its tokens name it.
    pub issuer: String,
    /// The audiences of tokens that count.
    pub clients: Vec<String>,
    /// Kept for clients only: certificates of issuers are checked with the CAs of the machine.
    pub thumbprints: Vec<String>,
    pub tags: Tags,
    pub created: Timestamp,
}

/// Which table an identity is in.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityKind {
    User,
    Group,
    Role,
}

/// One of the changes that are made together. `None` deletes.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum IdentityChange {
    Identity {
        kind: IdentityKind,
        name: String,
        identity: Option<Identity>,
    },
    Policy {
        name: String,
        policy: Option<ManagedPolicy>,
    },
    Key {
        key: AccessKeyId,
        value: Option<(Credential, UserKey)>,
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
        alias: Option<Alias>,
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
    /// Also revokes the share links that the session has created.
    RevokeSessionAndLinks(AccessKeyId),
    /// Imposes restrictions that the changed rows do not show.
    Restrict(Vec<Subject>),
}
