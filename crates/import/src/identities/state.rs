//! The imported identities of an account, as they are or as they should be.

use bulkhead_model::{
    AccessKeyId,
    api::{
        custom_keys::{CustomKey, SetKey},
        import::key_mark,
    },
};
use md5::{Digest as _, Md5};
use std::collections::{BTreeMap, BTreeSet};

#[derive(Debug, Clone, Default, PartialEq)]
pub struct State {
    /// The documents of managed policies, by name.
    pub policies: BTreeMap<String, String>,
    pub groups: BTreeMap<String, Identity>,
    pub users: BTreeMap<String, Identity>,
    pub keys: BTreeMap<AccessKeyId, Key>,
    /// The users who are denied everything because a pass has begun to change their access.
    pub suspended_users: BTreeSet<String>,
    /// The [subjects](Kind::subject) of the disabled users and groups that a pass was not the last to disable.
    pub disabled_by_hand: BTreeSet<String>,
}

impl State {
    pub fn identities(&self, kind: Kind) -> &BTreeMap<String, Identity> {
        match kind {
            Kind::User => &self.users,
            Kind::Group => &self.groups,
        }
    }

    pub fn identities_mut(&mut self, kind: Kind) -> &mut BTreeMap<String, Identity> {
        match kind {
            Kind::User => &mut self.users,
            Kind::Group => &mut self.groups,
        }
    }
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Kind {
    User,
    Group,
}

impl Kind {
    /// The word in the names of IAM's actions and parameters.
    pub fn word(self) -> &'static str {
        match self {
            Self::User => "User",
            Self::Group => "Group",
        }
    }

    pub fn subject(self, name: &str) -> String {
        format!("{} {name}", self.word().to_ascii_lowercase())
    }
}

/// A user or a group.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Identity {
    pub policies: BTreeSet<String>,
    pub groups: BTreeSet<String>,
    /// Whether an inline policy denies everything. As in MinIO, a disabled group stops all requests of its members.
    pub is_disabled: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Key {
    /// Without a secret, the key keeps the one that it has.
    pub request: SetKey,
    pub is_disabled: bool,
}

/// How the entities from one source are recognised.
pub struct Marks {
    pub path: String,
    /// The end of a key's description.
    pub key_suffix: String,
}

impl Marks {
    /// These marks are stored, so they must not change.
    pub fn new(source_name: &str) -> Self {
        let hash = short_hash(source_name);
        Self { path: format!("/imported/{hash}/"), key_suffix: key_mark(&hash) }
    }

    pub fn owns_key(&self, key: &CustomKey) -> bool {
        key.description.as_ref().is_some_and(|description| description.ends_with(&self.key_suffix))
    }
}

pub fn short_hash(text: &str) -> String {
    hex::encode(&Md5::digest(text)[..4])
}
