//! Maps between an account's configuration items and the index rows that store them. It covers the items that grant
//! access, send data or delete data.

use crate::{
    account_scan,
    apply::transaction::Transaction,
    keys::{
        accounts, buckets, credentials, entry_with_prefix, identities,
        row_types::{AccountRowType, BucketRowType, CredentialRowType},
    },
    restrictions::{ConfigItem, ConfigItemKind},
};
use bulkhead_model::AccountId;
use bulkhead_raft_store::{StateColumnFamily, StoreError};

/// Policies and groups are listed first, because they must be processed before the users and roles that inherit from
/// them.
const ACCOUNT_ITEM_ROW_TYPES: [(AccountRowType, ConfigItemKind); 9] = [
    (AccountRowType::Policy, ConfigItemKind::Policy),
    (AccountRowType::Group, ConfigItemKind::Group),
    (AccountRowType::User, ConfigItemKind::User),
    (AccountRowType::Role, ConfigItemKind::Role),
    (AccountRowType::Provider, ConfigItemKind::IdentityProvider),
    (AccountRowType::NamedKey, ConfigItemKind::KmsKey),
    (AccountRowType::Alias, ConfigItemKind::KeyAlias),
    (AccountRowType::Queue, ConfigItemKind::Queue),
    (AccountRowType::Topic, ConfigItemKind::Topic),
];
const BUCKET_ITEM_ROW_TYPES: [(BucketRowType, ConfigItemKind); 6] = [
    (BucketRowType::Logging, ConfigItemKind::Logging),
    (BucketRowType::Tags, ConfigItemKind::BucketTags),
    (BucketRowType::Notifications, ConfigItemKind::Notifications),
    (BucketRowType::Access, ConfigItemKind::BucketAccess),
    (BucketRowType::Replication, ConfigItemKind::Replication),
    (BucketRowType::Lifecycle, ConfigItemKind::Lifecycle),
];
/// The length of the one-byte row type and the account id at the start of a key.
const ACCOUNT_PREFIX_LEN: usize = 9;

#[derive(Clone)]
pub(super) struct ConfigItemRow {
    pub account: AccountId,
    pub item: ConfigItem,
    pub family: StateColumnFamily,
    pub key: Vec<u8>,
}

impl ConfigItemRow {
    /// Identifies the item that a row stores. Returns `None` for other kinds of rows.
    pub fn from_key(
        transaction: &Transaction<'_>,
        family: StateColumnFamily,
        key: &[u8],
    ) -> Result<Option<Self>, StoreError> {
        let row = |account, item| Self { account, item, family, key: key.to_vec() };
        if family == accounts::FAMILY
            && let Some((_, kind)) =
                ACCOUNT_ITEM_ROW_TYPES.iter().find(|(row_type, _)| AccountRowType::of(key) == Some(*row_type))
        {
            return Ok(Some(row(parse_account(key)?, ConfigItem::new(*kind, &key[ACCOUNT_PREFIX_LEN..]))));
        }

        if family == buckets::FAMILY
            && let Some((_, kind)) =
                BUCKET_ITEM_ROW_TYPES.iter().find(|(row_type, _)| BucketRowType::of(key) == Some(*row_type))
        {
            let state = transaction.get_or_previous(&buckets::state(buckets::parse_id(&key[1..])?))?;
            return Ok(state.map(|state| row(state.owner, ConfigItem::new(*kind, state.name))));
        }

        if family == credentials::FAMILY && CredentialRowType::of(key) == Some(CredentialRowType::UserKey) {
            let credential =
                transaction.get_or_previous(&credentials::by_access_key(&credentials::parse_access_key(&key[1..])?))?;
            return Ok(credential
                .map(|credential| row(credential.account, ConfigItem::new(ConfigItemKind::AccessKey, &key[1..]))));
        }

        Ok(None)
    }

    /// Locates the row of an item. Returns `None` if the item has no row, or the account no longer has the item's
    /// bucket.
    pub fn for_item(
        transaction: &Transaction<'_>,
        account: AccountId,
        item: ConfigItem,
    ) -> Result<Option<Self>, StoreError> {
        if let Some((row_type, _)) = ACCOUNT_ITEM_ROW_TYPES.iter().find(|(_, kind)| *kind == item.kind) {
            let key = [accounts::row_type_prefix(*row_type, account), item.name.clone()].concat();
            return Ok(Some(Self { account, item, family: accounts::FAMILY, key }));
        }

        if matches!(
            item.kind,
            ConfigItemKind::KeyDeletion
                | ConfigItemKind::LateRevocation
                | ConfigItemKind::DroppedDenyStatements
                | ConfigItemKind::NewerBackup
        ) {
            return Ok(None);
        }

        if item.kind == ConfigItemKind::AccessKey {
            let key = identities::user_access_key(&credentials::parse_access_key(&item.name)?).key;
            return Ok(Some(Self { account, item, family: credentials::FAMILY, key }));
        }

        let name = buckets::parse_name(&item.name)?;
        let bucket = transaction.get(&buckets::by_name(&name))?.filter(|bucket| bucket.owner == account);
        let row_type = BUCKET_ITEM_ROW_TYPES.iter().find(|(_, kind)| *kind == item.kind);
        let key = bucket.zip(row_type).map(|(bucket, (row_type, _))| buckets::setting_key(*row_type, bucket.id, &name));
        Ok(key.map(|key| Self { account, item, family: buckets::FAMILY, key }))
    }

    /// Returns the rows of all items of an account, including bucket settings that are not set.
    pub fn list_for_account(transaction: &Transaction<'_>, account: AccountId) -> Result<Vec<Self>, StoreError> {
        let mut items = Vec::new();
        let mut cursor = transaction.cursor(accounts::FAMILY);
        for (row_type, kind) in ACCOUNT_ITEM_ROW_TYPES {
            let prefix = accounts::row_type_prefix(row_type, account);
            cursor.seek(&prefix)?;
            while let Some((name, _)) = entry_with_prefix(&*cursor, &prefix) {
                items.push(ConfigItem::new(kind, name));
                cursor.advance()?;
            }
        }

        for (name, _) in account_scan::buckets(transaction.view_before_command(), account)? {
            items.extend(BUCKET_ITEM_ROW_TYPES.map(|(_, kind)| ConfigItem::new(kind, &name)));
        }
        for key in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
            items.push(ConfigItem::new(ConfigItemKind::AccessKey, key.as_str()));
        }
        items.into_iter().filter_map(|item| Self::for_item(transaction, account, item).transpose()).collect()
    }
}

/// Returns the account id in a key of the column family `accounts`.
pub(super) fn parse_account(key: &[u8]) -> Result<AccountId, StoreError> {
    accounts::parse_account("a row of an account", key.get(1..ACCOUNT_PREFIX_LEN).unwrap_or_default())
}
