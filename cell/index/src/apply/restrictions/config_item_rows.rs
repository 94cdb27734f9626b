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

/// The order in which the items of an account or a bucket are processed. Any other kind comes last. Policies and groups
/// must be processed before the users and roles that inherit from them.
const PROCESSING_ORDER: [ConfigItemKind; 8] = [
    ConfigItemKind::Policy,
    ConfigItemKind::Group,
    ConfigItemKind::Logging,
    ConfigItemKind::BucketTags,
    ConfigItemKind::Notifications,
    ConfigItemKind::BucketAccess,
    ConfigItemKind::Replication,
    ConfigItemKind::Lifecycle,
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
            && let Some(kind) = AccountRowType::of(key).and_then(AccountRowType::restricted_item)
        {
            return Ok(Some(row(parse_account(key)?, ConfigItem::new(kind, &key[ACCOUNT_PREFIX_LEN..]))));
        }

        if family == buckets::FAMILY
            && let Some(kind) = BucketRowType::of(key).and_then(BucketRowType::restricted_item)
        {
            let state = transaction.get_or_previous(&buckets::state(buckets::parse_id(&key[1..])?))?;
            return Ok(state.map(|state| row(state.owner, ConfigItem::new(kind, state.name))));
        }

        if family == credentials::FAMILY
            && let Some(kind) = CredentialRowType::of(key).and_then(CredentialRowType::restricted_item)
        {
            let credential =
                transaction.get_or_previous(&credentials::by_access_key(&credentials::parse_access_key(&key[1..])?))?;
            return Ok(credential.map(|credential| row(credential.account, ConfigItem::new(kind, &key[1..]))));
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
        if let Some(row_type) =
            AccountRowType::ALL.iter().find(|row_type| row_type.restricted_item() == Some(item.kind))
        {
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
        let row_type = BucketRowType::ALL.iter().find(|row_type| row_type.restricted_item() == Some(item.kind));
        let key = bucket.zip(row_type).map(|(bucket, row_type)| buckets::setting_key(*row_type, bucket.id, &name));
        Ok(key.map(|key| Self { account, item, family: buckets::FAMILY, key }))
    }

    /// Returns the rows of all items of an account, including bucket settings that are not set.
    pub fn list_for_account(transaction: &Transaction<'_>, account: AccountId) -> Result<Vec<Self>, StoreError> {
        let mut items = Vec::new();
        let mut cursor = transaction.cursor(accounts::FAMILY);
        for (row_type, kind) in item_row_types(AccountRowType::ALL, AccountRowType::restricted_item) {
            let prefix = accounts::row_type_prefix(row_type, account);
            cursor.seek(&prefix)?;
            while let Some((name, _)) = entry_with_prefix(&*cursor, &prefix) {
                items.push(ConfigItem::new(kind, name));
                cursor.advance()?;
            }
        }

        let bucket_row_types = item_row_types(BucketRowType::ALL, BucketRowType::restricted_item);
        for (name, _) in account_scan::buckets(transaction.view_before_command(), account)? {
            items.extend(bucket_row_types.iter().map(|(_, kind)| ConfigItem::new(*kind, &name)));
        }
        for key in account_scan::access_key_ids(transaction.view_before_command(), account, &[], usize::MAX)? {
            items.push(ConfigItem::new(ConfigItemKind::AccessKey, key.as_str()));
        }
        items.into_iter().filter_map(|item| Self::for_item(transaction, account, item).transpose()).collect()
    }
}

/// Returns the row types that store items, each with the kind of its items, in the [`PROCESSING_ORDER`].
fn item_row_types<T: Copy>(row_types: &[T], item_kind: fn(T) -> Option<ConfigItemKind>) -> Vec<(T, ConfigItemKind)> {
    let mut items: Vec<_> = row_types.iter().filter_map(|row_type| Some((*row_type, item_kind(*row_type)?))).collect();
    items.sort_by_key(|(_, kind)| PROCESSING_ORDER.iter().position(|listed| listed == kind).unwrap_or(usize::MAX));
    items
}

/// Returns the account id in a key of the column family `accounts`.
pub(super) fn parse_account(key: &[u8]) -> Result<AccountId, StoreError> {
    accounts::parse_account("a row of an account", key.get(1..ACCOUNT_PREFIX_LEN).unwrap_or_default())
}
