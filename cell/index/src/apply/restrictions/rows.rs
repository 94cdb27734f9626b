//! Finds the rows that grant access, send data or delete it.

use crate::{
    apply::draft::Draft,
    copy,
    keys::{
        accounts, buckets, credentials, identities,
        tags::{AccountTag, BucketTag, CredentialTag},
        within,
    },
    restrictions::{Item, ItemKind},
};
use bulkhead_model::AccountId;
use bulkhead_replica::{Family, StoreError};

/// Policies and groups come before the identities that inherit from them.
const OF_ACCOUNT: [(AccountTag, ItemKind); 9] = [
    (AccountTag::Policy, ItemKind::Policy),
    (AccountTag::Group, ItemKind::Group),
    (AccountTag::User, ItemKind::User),
    (AccountTag::Role, ItemKind::Role),
    (AccountTag::Provider, ItemKind::Provider),
    (AccountTag::NamedKey, ItemKind::KmsKey),
    (AccountTag::Alias, ItemKind::Alias),
    (AccountTag::Queue, ItemKind::Queue),
    (AccountTag::Topic, ItemKind::Topic),
];
const OF_BUCKET: [(BucketTag, ItemKind); 6] = [
    (BucketTag::Logging, ItemKind::Logging),
    (BucketTag::Tags, ItemKind::BucketTags),
    (BucketTag::Notifications, ItemKind::Notifications),
    (BucketTag::Access, ItemKind::BucketAccess),
    (BucketTag::Replication, ItemKind::Replication),
    (BucketTag::Lifecycle, ItemKind::Lifecycle),
];
/// The length of a tag and an account.
const ACCOUNT_PREFIX: usize = 9;

#[derive(Clone)]
pub(super) struct ItemRow {
    pub account: AccountId,
    pub item: Item,
    pub family: Family,
    pub key: Vec<u8>,
}

impl ItemRow {
    /// `None` for other kinds of rows.
    pub fn at(draft: &Draft<'_>, family: Family, key: &[u8]) -> Result<Option<Self>, StoreError> {
        let row = |account, item| Self { account, item, family, key: key.to_vec() };
        if family == accounts::FAMILY
            && let Some((_, kind)) = OF_ACCOUNT.iter().find(|(tag, _)| AccountTag::of(key) == Some(*tag))
        {
            return Ok(Some(row(account_of(key)?, Item::new(*kind, &key[ACCOUNT_PREFIX..]))));
        }
        if family == buckets::FAMILY
            && let Some((_, kind)) = OF_BUCKET.iter().find(|(tag, _)| BucketTag::of(key) == Some(*tag))
        {
            let state = draft.now_or_before(&buckets::state(buckets::id(&key[1..])?))?;
            return Ok(state.map(|state| row(state.owner, Item::new(*kind, state.name))));
        }
        if family == credentials::FAMILY && CredentialTag::of(key) == Some(CredentialTag::UserKey) {
            let credential = draft.now_or_before(&credentials::by_key(&credentials::access_key(&key[1..])?))?;
            return Ok(credential.map(|credential| row(credential.account, Item::new(ItemKind::AccessKey, &key[1..]))));
        }
        Ok(None)
    }

    /// `None` if the account no longer has the item's bucket.
    pub fn of(draft: &Draft<'_>, account: AccountId, item: Item) -> Result<Option<Self>, StoreError> {
        if let Some((tag, _)) = OF_ACCOUNT.iter().find(|(_, kind)| *kind == item.kind) {
            let key = [accounts::of_kind(*tag, account), item.name.clone()].concat();
            return Ok(Some(Self { account, item, family: accounts::FAMILY, key }));
        }
        if matches!(
            item.kind,
            ItemKind::KeyDeletion | ItemKind::LateRevocation | ItemKind::ForgottenDenials | ItemKind::NewerBackup
        ) {
            return Ok(None);
        }
        if item.kind == ItemKind::AccessKey {
            let key = identities::user_key(&credentials::access_key(&item.name)?).key;
            return Ok(Some(Self { account, item, family: credentials::FAMILY, key }));
        }

        let name = buckets::name(&item.name)?;
        let bucket = draft.get(&buckets::by_name(&name))?.filter(|bucket| bucket.owner == account);
        let tag = OF_BUCKET.iter().find(|(_, kind)| *kind == item.kind);
        let key = bucket.zip(tag).map(|(bucket, (tag, _))| buckets::setting(*tag, bucket.id, &name));
        Ok(key.map(|key| Self { account, item, family: buckets::FAMILY, key }))
    }

    /// Includes the settings that buckets do not have.
    pub fn all(draft: &Draft<'_>, account: AccountId) -> Result<Vec<Self>, StoreError> {
        let mut items = Vec::new();
        let mut cursor = draft.cursor(accounts::FAMILY);
        for (tag, kind) in OF_ACCOUNT {
            let prefix = accounts::of_kind(tag, account);
            cursor.seek(&prefix)?;
            while let Some((name, _)) = within(&*cursor, &prefix) {
                items.push(Item::new(kind, name));
                cursor.advance()?;
            }
        }
        for (name, _) in copy::buckets(draft.view(), account)? {
            items.extend(OF_BUCKET.map(|(_, kind)| Item::new(kind, &name)));
        }
        for key in copy::access_keys(draft.view(), account, &[], usize::MAX)? {
            items.push(Item::new(ItemKind::AccessKey, key.as_str()));
        }
        items.into_iter().filter_map(|item| Self::of(draft, account, item).transpose()).collect()
    }
}

/// The account in a key of the family `accounts`.
pub(super) fn account_of(key: &[u8]) -> Result<AccountId, StoreError> {
    accounts::account("a row of an account", key.get(1..ACCOUNT_PREFIX).unwrap_or_default())
}
