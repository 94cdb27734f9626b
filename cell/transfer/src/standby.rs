//! Handles the transfer calls that are needed mainly for standbys and failovers. A standby is a continuously updated
//! copy of an account in another region.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    account_scan,
    command::{Command, Rejection},
    feed::{self, FeedCommand, FeedEntry, FeedPage, RowChange},
    format, inventory,
    keys::{
        self, accounts, buckets, credentials, objects,
        owner::{RowOwner, owner_from_key},
        parts, queues,
        row_types::{AccountRowType, BucketRowType, CredentialRowType, RowCategory},
        uploads,
        versions::{self, VersionRowKind},
    },
    move_state::{self, BucketPage, CopyPosition, ImportPage, MoveCommand},
    queue::MessagePlacement,
    record::Object,
    unsent::is_hidden_bucket,
    version::{ClientVersionId, DeleteMarker, Version, VersionId, VersionName},
};
use bulkhead_cell_limits::moves::{PAGE_FEED_BYTES, UNSENT_WRITES_PER_CALL};
use bulkhead_cell_ops::{encryption::Secret, range::chunk_id, version_id};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch,
    api::control_plane::{Quota, UnsentChange},
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::{
    AccountPresence, backup,
    call::{self, AccountInventory, AccountStatus, Chunk, CopyLag, PresenceCommandParams, UnsentChanges},
};

impl TransferService {
    pub(super) async fn record_key_region(&self, account: AccountId) -> Result<(), TransferError> {
        self.execute(Command::Move(MoveCommand::RecordKmsKeyRegion { account, region: self.node.region.to_string() }))
            .await
    }

    pub(super) async fn add_permanent_feed_consumer(
        &self,
        account: AccountId,
        feed_consumer: String,
    ) -> Result<(), TransferError> {
        self.record_key_region(account).await?;
        self.ensure_account_key(account).await?;
        if feed_consumer.starts_with(backup::FEED_CONSUMER_PREFIX) {
            let (feed, _) =
                self.run_linearizable_read(move |view| Ok(keys::feeds::feed(account).get(view.reader())?)).await?;
            let names = feed.into_iter().flat_map(|feed| feed.consumers).map(|existing| existing.name);
            let earlier_backup_consumers: Vec<_> =
                names.filter(|name| name.starts_with(backup::FEED_CONSUMER_PREFIX) && *name != feed_consumer).collect();

            // Add the new feed consumer before removing the earlier ones. Bucket digests are maintained only while the
            // feed has a consumer.
            self.execute(Command::Move(MoveCommand::AddPermanentFeedConsumer { account, feed_consumer })).await?;
            for feed_consumer in earlier_backup_consumers {
                self.execute(Command::Feed(FeedCommand::RemoveConsumer { account, consumer: feed_consumer })).await?;
            }
            return Ok(());
        }

        self.execute(Command::Move(MoveCommand::AddPermanentFeedConsumer { account, feed_consumer })).await
    }

    /// Creates the account key, if there is none yet, before the account is copied. Otherwise the source and target
    /// cells could create different keys, and an SSE-C object that had not reached the standby could not be saved after
    /// a failover.
    pub(super) async fn ensure_account_key(&self, account: AccountId) -> Result<(), TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        if view.account_epoch(account)?.is_some() && view.account_key(account)?.is_none() {
            self.get_or_init_account_key(account, &Secret::random(&self.node.env.rng)).await?;
        }
        Ok(())
    }

    pub(super) async fn change_standby_source(
        &self,
        account: AccountId,
        expected_import_step: u64,
        parameters: PresenceCommandParams,
    ) -> Result<AccountStatus, TransferError> {
        let PresenceCommandParams { feed_consumer, first_feed_entry_as_owner: first_served_feed_entry, .. } =
            parameters;
        self.execute_and_get_status(
            account,
            MoveCommand::ChangeStandbySource { account, expected_import_step, feed_consumer, first_served_feed_entry },
        )
        .await
    }

    pub(super) async fn start_import_session(
        &self,
        account: AccountId,
        copy_start_epoch: Epoch,
    ) -> Result<AccountStatus, TransferError> {
        self.execute_and_get_status(account, MoveCommand::StartImportSession { account, copy_start_epoch }).await
    }

    pub(super) async fn copy_lag(&self, account: AccountId, position: &[u8]) -> Result<CopyLag, TransferError> {
        let next_entry = call::decode::<CopyPosition>(position)?.feed_position.map(|(entry, _)| entry);
        let compute_lag = move |view: &dyn StateReader| {
            let feed_end = feed::next_entry_number(view, account)?.ok_or(TransferError::TooFarBehindFeed)?;
            let next_entry = next_entry.unwrap_or(feed_end);
            let FeedPage::Entries(entries) = feed::read_page(view, account, next_entry, 0)? else {
                return Err(TransferError::TooFarBehindFeed);
            };
            Ok(CopyLag {
                changes: feed_end - next_entry,
                oldest_change_at: entries.first().map(|(_, entry)| entry.time),
            })
        };

        Ok(self.run_linearizable_read(move |view| compute_lag(view.reader())).await?.0)
    }

    pub(super) async fn write_and_read_canary(&self, account: AccountId, chunk: Chunk) -> Result<Chunk, TransferError> {
        let lease = self.node.index.lease_blob_id(self.deadline()).await?;
        let len = u32::try_from(chunk.bytes.len()).unwrap_or(u32::MAX);
        self.node.chunks.put(chunk_id(lease.blob(), 0), account, chunk.bytes, self.node.chunk_deadline()).await?;
        self.read_chunk(lease.blob().into(), 0, len).await
    }

    pub(super) async fn account_inventory(&self, account: AccountId) -> Result<AccountInventory, TransferError> {
        let read_inventory = move |view: &dyn StateReader| {
            let record = accounts::record(account).get(view)?.ok_or(Rejection::NoSuchAccount)?;
            let buckets = account_scan::buckets(view, account)?.into_iter().filter(|(name, _)| !is_hidden_bucket(name));
            let buckets = buckets.map(|(name, bucket)| (name, bucket.claim_id)).collect();
            Ok(AccountInventory {
                account: inventory::describe_account(view, &Quota::default(), account, record)?,
                buckets,
            })
        };
        Ok(self.run_linearizable_read(move |view| read_inventory(view.reader())).await?.0)
    }

    /// Deletes the given buckets and access keys from this cell's copy of an account, by importing a page (a batch of
    /// index rows) of deletions. The copy's position in the source's change feed does not change.
    pub(super) async fn delete_from_copy(
        &self,
        account: AccountId,
        buckets: Vec<String>,
        keys: &[AccessKeyId],
    ) -> Result<AccountStatus, TransferError> {
        let (move_state, _) =
            self.run_linearizable_read(move |view| Ok(move_state::load(view.reader(), account)?)).await?;
        let AccountPresence::Copy { start_epoch: copy_start_epoch } = move_state.presence else {
            return self.status(account).await;
        };
        let deletion_row =
            |key: Vec<u8>| RowChange { family_index: credentials::FAMILY.index, key: key.into(), value: None };
        let page = ImportPage {
            position: move_state.position,
            metered_since: move_state.metered_since.unwrap_or_default(),
            rows: keys.iter().flat_map(credentials::row_keys).map(deletion_row).collect(),
            buckets: buckets
                .into_iter()
                .map(|name| BucketPage { name, bucket_metadata: None, rows: Vec::new() })
                .collect(),
            ..ImportPage::default()
        };

        self.execute_and_get_status(
            account,
            MoveCommand::Import {
                account,
                copy_start_epoch,
                import_step: move_state.import_step + 1,
                page: Box::new(page),
            },
        )
        .await
    }

    pub(super) async fn list_unsent_changes(
        &self,
        account: AccountId,
        position: &[u8],
    ) -> Result<UnsentChanges, TransferError> {
        let from = call::decode(position)?;
        Ok(self.run_linearizable_read(move |view| unsent_changes(view.reader(), account, from)).await?.0)
    }
}

/// Returns the next changes in the account's change feed that a copy at position `from` is missing.
pub fn unsent_changes(
    view: &dyn StateReader,
    account: AccountId,
    from: CopyPosition,
) -> Result<UnsentChanges, TransferError> {
    let (mut next_entry, mut processed_row_count) = from.feed_position.ok_or(TransferError::TooFarBehindFeed)?;
    let FeedPage::Entries(entries) = feed::read_page(view, account, next_entry, PAGE_FEED_BYTES)? else {
        return Err(TransferError::TooFarBehindFeed);
    };
    let mut changes = Vec::new();

    'entries: for (entry_number, entry) in &entries {
        for row in entry.rows.iter().skip(processed_row_count as usize) {
            if changes.len() >= UNSENT_WRITES_PER_CALL {
                break 'entries;
            }
            if !entry.is_storage_maintenance
                || account_scan::is_queue_message_row(keys::family_by_index(row.family_index)?, &row.key)
            {
                changes.extend(describe_change(view, entry, row)?);
            }
            processed_row_count += 1;
        }

        next_entry = entry_number + 1;
        processed_row_count = 0;
    }

    let next = (!entries.is_empty())
        .then(|| call::encode(&CopyPosition { feed_position: Some((next_entry, processed_row_count)), ..from }));
    Ok(UnsentChanges { changes, next })
}

/// Describes a changed row in terms that a tenant understands. Returns `None` for internal rows, and for rows whose
/// change is already described by another row.
fn describe_change(
    view: &dyn StateReader,
    entry: &FeedEntry,
    row: &RowChange,
) -> Result<Option<UnsentChange>, StoreError> {
    let family = keys::family_by_index(row.family_index)?;
    let action = if row.value.is_some() { "written" } else { "deleted" };
    let mut bucket = None;
    let mut version = None;
    let (description, name) = match owner_from_key(family, &row.key)? {
        RowOwner::Cell => return Ok(None),
        RowOwner::Account(_) if account_scan::is_queue_message_row(family, &row.key) => {
            return describe_message(view, entry, row).map(Some);
        }
        RowOwner::Account(_) => {
            match AccountRowType::of(&row.key).filter(|row_type| row_type.category() == RowCategory::Tenant) {
                None | Some(AccountRowType::Record | AccountRowType::Revision) => return Ok(None),
                Some(
                    row_type @ (AccountRowType::User
                    | AccountRowType::Group
                    | AccountRowType::Policy
                    | AccountRowType::Role
                    | AccountRowType::Provider
                    | AccountRowType::Queue
                    | AccountRowType::Topic),
                ) => (format!("{row_type:?}").to_lowercase(), Some(accounts::parse_key_with_name(&row.key)?.1)),
                Some(AccountRowType::NamedKey | AccountRowType::Alias | AccountRowType::AccountKey) => {
                    ("encryption key".into(), None)
                }
                Some(AccountRowType::QueueActivity) => {
                    ("queue status".into(), Some(accounts::parse_key_with_name(&row.key)?.1))
                }
                Some(_) => ("account setting".into(), None),
            }
        }
        RowOwner::AccessKey(_) if CredentialRowType::of(&row.key) == Some(CredentialRowType::KeyUse) => {
            return Ok(None);
        }
        RowOwner::AccessKey(key) => ("access key".into(), Some(key.to_string())),
        RowOwner::BucketByName(name) => {
            bucket = Some(name);
            ("bucket".into(), None)
        }
        RowOwner::Bucket(id) => {
            bucket = buckets::state(id).get(view)?.map(|state| state.name);
            let Some((description, name, client_version_id)) = describe_bucket_row(entry, row)? else {
                return Ok(None);
            };
            version = client_version_id.map(version_id::format);
            (description, name)
        }
    };

    Ok(Some(UnsentChange { at: entry.time, description: format!("{description} {action}"), bucket, name, version }))
}

/// Describes a change to a queue message. Includes the queue's name, and the message's id unless the message has since
/// been deleted.
///
/// Receiving and deleting a message are reported too, because an empty list of unsent changes is taken to mean that the
/// cell and its standby are identical.
fn describe_message(view: &dyn StateReader, entry: &FeedEntry, row: &RowChange) -> Result<UnsentChange, StoreError> {
    let (account, message_number) = queues::parse_numbered_key(&row.key)?;
    let (description, backlog) = match row.value.as_deref().map(format::decode).transpose()? {
        None => ("message deleted", None),
        Some(MessagePlacement { queue, is_received, .. }) => (
            if is_received { "message received" } else { "message written" },
            queues::backlog(account, queue).get(view)?,
        ),
    };

    let name = backlog.and_then(|backlog| backlog.queue_name);
    let message_id = queues::message(account, message_number).get(view)?.map(|message| message.id.to_string());
    Ok(UnsentChange { at: entry.time, description: description.into(), bucket: None, name, version: message_id })
}

/// The kind of a bucket's row, its object key (or the name of the bucket setting), and its version id.
type BucketRowDescription = (String, Option<String>, Option<ClientVersionId>);

fn displayed_id(id: VersionId, name: Option<VersionName>) -> ClientVersionId {
    Version { id, name: name.filter(|name| name.is_foreign()).unwrap_or_default() }.client_version_id()
}

fn describe_bucket_row(entry: &FeedEntry, row: &RowChange) -> Result<Option<BucketRowDescription>, StoreError> {
    let family = keys::family_by_index(row.family_index)?;
    let (description, bucket, key, version) = match family {
        objects::FAMILY => {
            let object = row.value.as_deref().map(format::decode::<Object>).transpose()?;
            let version = object.and_then(|object| object.version).map(|version| version.client_version_id());
            return Ok(Some(("object".into(), Some(keys::parse_version_row(family, &row.key)?.1), version)));
        }
        versions::FAMILY => match keys::parse_version_row(family, &row.key)? {
            (bucket, key, Some(VersionRowKind::DeleteMarker(id))) => {
                let marker = row.value.as_deref().map(format::decode::<DeleteMarker>).transpose()?;
                ("delete marker", bucket, key, Some(displayed_id(id, marker.map(|marker| marker.name))))
            }
            (bucket, key, Some(VersionRowKind::Object(id))) => {
                let object = row.value.as_deref().map(format::decode::<Object>).transpose()?;
                ("version", bucket, key, Some(displayed_id(id, object.map(|object| object.version().name))))
            }
            (bucket, key, Some(VersionRowKind::Pointer) | None) => ("version", bucket, key, None),
        },
        uploads::FAMILY | parts::FAMILY => {
            let upload = if family == parts::FAMILY { parts::upload_key(&row.key) } else { &row.key };
            let RowOwner::Bucket(bucket) = owner_from_key(family, &row.key)? else { return Ok(None) };
            (if family == parts::FAMILY { "part" } else { "upload" }, bucket, uploads::parse_key(upload)?.0, None)
        }
        _ => {
            let setting = BucketRowType::of(&row.key).map(|row_type| format!("{row_type:?}").to_lowercase());
            return Ok(Some(("bucket setting".into(), setting, None)));
        }
    };

    // Omit this row if the same feed entry changes the object's current version, because that change already describes
    // the write.
    let current_row = (objects::FAMILY.index, objects::row(bucket, &key).key);
    let is_already_described = entry
        .rows
        .binary_search_by(|other| (other.family_index, &other.key[..]).cmp(&(current_row.0, &current_row.1)))
        .is_ok();
    Ok((!is_already_described).then(|| (description.into(), Some(key), version)))
}
