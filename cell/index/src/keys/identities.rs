//! Users, groups, roles and managed policies, in the family `accounts`, and the access keys of users, in the family
//! `credentials`.
//!
//! | family | key | value |
//! |---|---|---|
//! | `accounts` | `05`, account | [`AccountConfigRevision`] |
//! | `accounts` | `06`, account, name in lower case | [`Identity`], a user |
//! | `accounts` | `07`, account, name in lower case | [`Identity`], a group |
//! | `accounts` | `08`, account, name in lower case | [`ManagedPolicy`] |
//! | `accounts` | `09`, account, name in lower case | [`Identity`], a role |
//! | `accounts` | `0a`, account, name | [`IdentityProvider`] |
//! | `credentials` | `03`, access key id | [`UserAccessKey`] |
//! | `credentials` | `04`, access key id | [`AccessKeyLastUse`] |

use super::{
    Row, accounts, credentials,
    row_types::{AccountRowType, CredentialRowType},
};
use crate::identity::{
    AccessKeyLastUse, AccountConfigRevision, Identity, IdentityKind, IdentityProvider, ManagedPolicy, UserAccessKey,
};
use bulkhead_model::{AccessKeyId, AccountId};

const CONFIG_REVISION: u8 = AccountRowType::Revision as u8;
const USER: u8 = AccountRowType::User as u8;
const GROUP: u8 = AccountRowType::Group as u8;
const POLICY: u8 = AccountRowType::Policy as u8;
const ROLE: u8 = AccountRowType::Role as u8;
const PROVIDER: u8 = AccountRowType::Provider as u8;
const USER_KEY: u8 = CredentialRowType::UserKey as u8;
const KEY_USE: u8 = CredentialRowType::KeyUse as u8;

pub fn config_revision(account: AccountId) -> Row<AccountConfigRevision> {
    Row::new(accounts::FAMILY, prefix(CONFIG_REVISION, account))
}

pub fn identity(account: AccountId, kind: IdentityKind, name: &str) -> Row<Identity> {
    Row::new(accounts::FAMILY, [kind_prefix(account, kind), name.to_ascii_lowercase().into_bytes()].concat())
}

/// Prefix of the keys of all users, groups or roles of an account.
pub fn kind_prefix(account: AccountId, kind: IdentityKind) -> Vec<u8> {
    let row_type = match kind {
        IdentityKind::User => USER,
        IdentityKind::Group => GROUP,
        IdentityKind::Role => ROLE,
    };
    prefix(row_type, account)
}

pub fn policy(account: AccountId, name: &str) -> Row<ManagedPolicy> {
    Row::new(accounts::FAMILY, [policy_prefix(account), name.to_ascii_lowercase().into_bytes()].concat())
}

/// Prefix of the keys of all managed policies of an account.
pub fn policy_prefix(account: AccountId) -> Vec<u8> {
    prefix(POLICY, account)
}

/// The row of an identity provider. Unlike other names, those of providers are case-sensitive.
pub fn provider(account: AccountId, name: &str) -> Row<IdentityProvider> {
    Row::new(accounts::FAMILY, [provider_prefix(account), name.as_bytes().to_vec()].concat())
}

/// Prefix of the keys of all identity providers of an account.
pub fn provider_prefix(account: AccountId) -> Vec<u8> {
    prefix(PROVIDER, account)
}

pub fn user_access_key(key: &AccessKeyId) -> Row<UserAccessKey> {
    Row::new(credentials::FAMILY, [&[USER_KEY], key.as_str().as_bytes()].concat())
}

/// The last use of an access key.
pub fn access_key_last_use(key: &AccessKeyId) -> Row<AccessKeyLastUse> {
    Row::new(credentials::FAMILY, [&[KEY_USE], key.as_str().as_bytes()].concat())
}

fn prefix(row_type: u8, account: AccountId) -> Vec<u8> {
    [&[row_type][..], &account.value().to_be_bytes()].concat()
}
