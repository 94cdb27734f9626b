//! Typed queries on one consistent, point-in-time view of the index, the cell's metadata database.
//!
//! The queries return stored values without checking permissions. The `ops` crate enforces access control.

use super::{
    access::{BucketAccess, CorsRules},
    access_logging::LoggingConfig,
    bookkeeping::{AccountTotals, BucketState, LifecyclePass, LifecycleReport, OutboxMessage, StoredFleetId},
    encryption::{AccountKey, NamedKeyId, RootKeys},
    format,
    identity::{
        AccessKeyLastUse, AccountConfigRevision, Identity, IdentityKind, IdentityProvider, ManagedPolicy, UserAccessKey,
    },
    keys::{self, entry_with_prefix},
    lifecycle::Lifecycle,
    list::{
        BucketsPage, BucketsQuery, EncodedVersion, ListPage, ListQuery, PartsPage, PartsQuery, StartPosition,
        UploadsPage, UploadsQuery, VersionCursor, VersionsPage, VersionsQuery, list_buckets, list_objects, list_parts,
        list_uploads, list_versions,
    },
    named_key::{KeyAlias, NamedKey},
    point_in_time::{PointInTimeBucket, PointInTimeView},
    record::{
        Account, AccountSettingsRecord, BlobId, Bucket, BucketId, Credential, Object, OpenUploadEpoch, Part,
        RateLimitsRecord, Upload, UploadEpoch, UploadId, Usage,
    },
    running_reads::ViewGeneration,
    version::{ClientVersionId, Tags, Versioning},
    version_lookup::{self, StoredVersion},
    website::WebsiteConfig,
};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch, FleetId, Timestamp,
    api::{
        cell::{CellUsage, StorageAmount},
        control_plane::{Quota, ResourceAmounts},
    },
};
use bulkhead_raft_store::{StateReader, StoreError, View};
use bytes::Bytes;

/// A consistent, point-in-time view of the index.
pub struct IndexView<R = View> {
    reader: R,
    /// The bucket whose objects are shown as they were at a past time.
    point_in_time_bucket: Option<Box<PointInTimeBucket>>,
    /// Keeps the blobs that this view shows from being freed early.
    _generation: Option<ViewGeneration>,
}

impl<R: StateReader> IndexView<R> {
    pub fn new(reader: R) -> Self {
        Self { reader, point_in_time_bucket: None, _generation: None }
    }

    pub(crate) fn in_generation(generation: ViewGeneration, reader: R) -> Self {
        Self { reader, point_in_time_bucket: None, _generation: Some(generation) }
    }

    /// Returns a view that shows this bucket's objects and listings as they were at the time `bucket.as_of`.
    pub fn at_point_in_time(self, bucket: PointInTimeBucket) -> Self {
        Self { point_in_time_bucket: Some(Box::new(bucket)), ..self }
    }

    /// Returns the bucket with the past time at which this view shows it, or `None` if the view shows its current
    /// state.
    pub fn point_in_time_bucket(&self, bucket: BucketId) -> Option<&PointInTimeBucket> {
        self.point_in_time_bucket.as_deref().filter(|point_in_time_bucket| point_in_time_bucket.id == Some(bucket))
    }

    /// Returns the underlying reader, for queries that this type does not offer.
    pub fn reader(&self) -> &R {
        &self.reader
    }

    /// An account of this cell.
    pub fn account(&self, account: AccountId) -> Result<Option<Account>, StoreError> {
        keys::accounts::record(account).get(&self.reader)
    }

    /// Returns the account's epoch, a counter that increases when the account changes cells, or `None` if this cell
    /// does not serve the account. The caller compares it with the epoch that the router sent.
    pub fn account_epoch(&self, account: AccountId) -> Result<Option<Epoch>, StoreError> {
        Ok(self
            .account(account)?
            .map(|record| record.epoch)
            .filter(|epoch| *epoch != super::move_state::UNSERVED_EPOCH))
    }

    /// Whether the cell has rows of the account that it must not serve, because they are a copy or because a move has
    /// fenced (blocked) the account here.
    pub fn is_fenced_or_copy(&self, account: AccountId) -> Result<bool, StoreError> {
        super::move_state::is_fenced_or_copy(&self.reader, account)
    }

    /// Returns the rate limits of an account. The record is empty if none are set or the account does not exist.
    pub fn account_rate_limits(&self, account: AccountId) -> Result<RateLimitsRecord, StoreError> {
        Ok(keys::accounts::rate_limits(account).get(&self.reader)?.unwrap_or_default())
    }

    /// An account's quota, suspension and disabled keys.
    pub fn account_settings(&self, account: AccountId) -> Result<AccountSettingsRecord, StoreError> {
        Ok(keys::accounts::settings(account).get(&self.reader)?.unwrap_or_default())
    }

    /// Returns an account's totals, which are zero if the account does not exist.
    pub fn account_totals(&self, account: AccountId) -> Result<AccountTotals, StoreError> {
        Ok(keys::accounts::totals(account).get(&self.reader)?.unwrap_or_default())
    }

    /// The credential of an access key, with the secret encrypted.
    pub fn credential(&self, key: &AccessKeyId) -> Result<Option<Credential>, StoreError> {
        keys::credentials::by_access_key(key).get(&self.reader)
    }

    /// The first `max` credentials of the cell.
    pub fn credentials(&self, max: usize) -> Result<Vec<(AccessKeyId, Credential)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::credentials::FAMILY);
        let mut credentials = Vec::new();
        cursor.seek(&[keys::credentials::BY_ACCESS_KEY])?;
        while let Some((key, value)) =
            entry_with_prefix(&*cursor, &[keys::credentials::BY_ACCESS_KEY]).filter(|_| credentials.len() < max)
        {
            credentials.push((keys::credentials::parse_access_key(key)?, format::decode(value)?));
            cursor.advance()?;
        }

        Ok(credentials)
    }

    /// The wrapped key that encrypts an account's objects.
    pub fn account_key(&self, account: AccountId) -> Result<Option<AccountKey>, StoreError> {
        keys::encryption::account_key(account).get(&self.reader)
    }

    /// The root keys that are needed to unwrap the account keys.
    pub fn root_keys(&self) -> Result<Option<RootKeys>, StoreError> {
        keys::meta::root_keys().get(&self.reader)
    }

    /// The last recorded use of an access key.
    pub fn access_key_last_use(&self, key: &AccessKeyId) -> Result<Option<AccessKeyLastUse>, StoreError> {
        keys::identities::access_key_last_use(key).get(&self.reader)
    }

    /// Returns the bucket with this name. The internal buckets that hold writes recovered after a failover are never
    /// returned.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, StoreError> {
        Ok(keys::buckets::by_name(name).get(&self.reader)?.filter(|_| !super::unsent::is_hidden_bucket(name)))
    }

    /// A bucket's access logging configuration.
    pub fn logging(&self, bucket: BucketId) -> Result<Option<LoggingConfig>, StoreError> {
        keys::buckets::logging(bucket).get(&self.reader)
    }

    /// A bucket's usage: objects, and the bytes of objects and of parts of uploads in progress.
    pub fn bucket_usage(&self, bucket: BucketId) -> Result<Option<Usage>, StoreError> {
        Ok(keys::buckets::state(bucket).get(&self.reader)?.map(|state| state.usage))
    }

    /// The current object of this key.
    pub fn object(&self, bucket: BucketId, key: &str) -> Result<Option<Object>, StoreError> {
        self.read_at_bucket_time(bucket, |reader| keys::objects::row(bucket, key).get(reader))
    }

    /// Returns the given version of a key, or the newest version if `version_id` is `None`. Returns `None` if the
    /// version does not exist.
    pub fn version(
        &self,
        bucket: &Bucket,
        key: &str,
        version_id: Option<ClientVersionId>,
    ) -> Result<Option<StoredVersion>, StoreError> {
        if let Some(version_id) = version_id {
            return version_lookup::find_version(&self.reader, bucket.id, key, version_id);
        }
        if let Some(object) = self.object(bucket.id, key)? {
            return Ok(Some(StoredVersion::Current(object)));
        }
        if bucket.mode.versioning == Versioning::Never || self.point_in_time_bucket.is_some() {
            return Ok(None);
        }

        let version_cursor = VersionCursor::new(&self.reader, bucket.id, StartPosition::Prefix(key))?;
        match version_cursor.entry() {
            Some((entry_key, true, EncodedVersion::DeleteMarker(version))) if entry_key == key => {
                Ok(Some(StoredVersion::DeleteMarker(version)))
            }
            Some(_) | None => Ok(None),
        }
    }

    /// A bucket's tags.
    pub fn bucket_tags(&self, bucket: BucketId) -> Result<Tags, StoreError> {
        Ok(keys::buckets::tags(bucket).get(&self.reader)?.unwrap_or_default().0)
    }

    /// A bucket's lifecycle rules.
    pub fn lifecycle(&self, bucket: BucketId) -> Result<Option<Lifecycle>, StoreError> {
        keys::buckets::lifecycle(bucket).get(&self.reader)
    }

    /// A bucket's policy and its public access block.
    pub fn bucket_access(&self, bucket: BucketId) -> Result<BucketAccess, StoreError> {
        Ok(keys::buckets::access(bucket).get(&self.reader)?.unwrap_or_default())
    }

    /// A bucket's CORS rules.
    pub fn cors(&self, bucket: BucketId) -> Result<CorsRules, StoreError> {
        Ok(keys::buckets::cors(bucket).get(&self.reader)?.unwrap_or_default().0)
    }

    /// A bucket's website configuration.
    pub fn website(&self, bucket: BucketId) -> Result<Option<WebsiteConfig>, StoreError> {
        keys::buckets::website(bucket).get(&self.reader)
    }

    /// Returns a counter that increases with each change to an account's IAM identities, policies and KMS keys.
    pub fn account_config_revision(&self, account: AccountId) -> Result<AccountConfigRevision, StoreError> {
        Ok(keys::identities::config_revision(account).get(&self.reader)?.unwrap_or_default())
    }

    /// Returns a user, group or role.
    pub fn identity(&self, account: AccountId, kind: IdentityKind, name: &str) -> Result<Option<Identity>, StoreError> {
        keys::identities::identity(account, kind, name).get(&self.reader)
    }

    /// Returns all users, groups or roles of an account, in the order of their names.
    pub fn identities(&self, account: AccountId, kind: IdentityKind) -> Result<Vec<Identity>, StoreError> {
        self.values_with_prefix(&keys::identities::kind_prefix(account, kind))
    }

    /// A managed policy.
    pub fn managed_policy(&self, account: AccountId, name: &str) -> Result<Option<ManagedPolicy>, StoreError> {
        keys::identities::policy(account, name).get(&self.reader)
    }

    /// All managed policies of an account, in the order of their names.
    pub fn managed_policies(&self, account: AccountId) -> Result<Vec<ManagedPolicy>, StoreError> {
        self.values_with_prefix(&keys::identities::policy_prefix(account))
    }

    /// An identity provider of an account, by its URL without `https://`.
    pub fn identity_provider(&self, account: AccountId, name: &str) -> Result<Option<IdentityProvider>, StoreError> {
        keys::identities::provider(account, name).get(&self.reader)
    }

    /// All identity providers of an account.
    pub fn identity_providers(&self, account: AccountId) -> Result<Vec<IdentityProvider>, StoreError> {
        self.values_with_prefix(&keys::identities::provider_prefix(account))
    }

    /// Returns one of an account's KMS keys.
    pub fn named_key(&self, account: AccountId, id: NamedKeyId) -> Result<Option<NamedKey>, StoreError> {
        keys::named_keys::key(account, id).get(&self.reader)
    }

    /// Returns an alias of a KMS key.
    pub fn key_alias(&self, account: AccountId, name: &str) -> Result<Option<KeyAlias>, StoreError> {
        keys::named_keys::alias(account, name).get(&self.reader)
    }

    /// All KMS key aliases of an account, in the order of their names.
    pub fn key_aliases(&self, account: AccountId) -> Result<Vec<KeyAlias>, StoreError> {
        self.values_with_prefix(&keys::named_keys::alias_prefix(account))
    }

    /// The values of all rows in the `accounts` column family whose keys have this prefix.
    fn values_with_prefix<T: format::Record>(&self, prefix: &[u8]) -> Result<Vec<T>, StoreError> {
        let mut cursor = self.reader.cursor(keys::accounts::FAMILY);
        cursor.seek(prefix)?;
        let mut values = Vec::new();
        while let Some((_, value)) = entry_with_prefix(&*cursor, prefix) {
            values.push(format::decode(value)?);
            cursor.advance()?;
        }
        Ok(values)
    }

    /// The record that links an access key to its IAM user; `None` for a key of the root user.
    pub fn user_access_key(&self, key: &AccessKeyId) -> Result<Option<UserAccessKey>, StoreError> {
        keys::identities::user_access_key(key).get(&self.reader)
    }

    /// The access keys of all users of an account.
    pub fn user_access_keys(&self, account: AccountId) -> Result<Vec<(AccessKeyId, UserAccessKey)>, StoreError> {
        let prefix = keys::credentials::account_prefix(account);
        let mut cursor = self.reader.cursor(keys::credentials::FAMILY);
        cursor.seek(&prefix)?;

        let mut user_keys = Vec::new();
        while let Some((rest, _)) = entry_with_prefix(&*cursor, &prefix) {
            let key = keys::credentials::parse_access_key(rest)?;
            if let Some(user_key) = self.user_access_key(&key)? {
                user_keys.push((key, user_key));
            }
            cursor.advance()?;
        }

        Ok(user_keys)
    }

    /// Returns the progress of the current or most recent pass in which lifecycle rules are applied to all buckets.
    pub fn lifecycle_pass(&self) -> Result<LifecyclePass, StoreError> {
        Ok(keys::meta::lifecycle_pass().get(&self.reader)?.unwrap_or_default())
    }

    /// The buckets that have lifecycle rules, starting at `from`.
    pub fn buckets_with_lifecycle(&self, from: BucketId) -> Result<Vec<BucketId>, StoreError> {
        let mut cursor = self.reader.cursor(keys::buckets::FAMILY);
        cursor.seek(&keys::buckets::lifecycle(from).key)?;
        let mut buckets = Vec::new();
        while let Some((rest, _)) = entry_with_prefix(&*cursor, &keys::buckets::LIFECYCLE_PREFIX) {
            buckets.push(keys::buckets::parse_id(rest)?);
            cursor.advance()?;
        }
        Ok(buckets)
    }

    /// Report of the last lifecycle pass in a bucket.
    pub fn lifecycle_report(&self, bucket: BucketId) -> Result<Option<LifecycleReport>, StoreError> {
        keys::buckets::lifecycle_report(bucket).get(&self.reader)
    }

    /// Returns the owner, name and totals of a bucket.
    pub fn bucket_state(&self, bucket: BucketId) -> Result<Option<BucketState>, StoreError> {
        keys::buckets::state(bucket).get(&self.reader)
    }

    /// The body of an object whose layout is [`crate::record::Layout::Inline`]. The bytes are shared, not copied.
    ///
    /// # Errors
    /// Fails if the store cannot be read, or if the body is missing. Every view that contains an object also contains
    /// its body.
    pub fn inline_body(&self, blob: BlobId) -> Result<Bytes, StoreError> {
        match self.reader.get(keys::inline::FAMILY, &keys::inline::key(blob))? {
            Some(encoded) => Ok(format::decode_inline_body(&encoded)?),
            None => {
                Err(StoreError::Corrupt { subject: "an inline body", reason: format!("{blob:?} is named but absent") })
            }
        }
    }

    /// The stored size of all inline bodies. It is tracked only if the blueprint limits it, and is 0 otherwise.
    pub fn inline_bytes(&self) -> Result<u64, StoreError> {
        Ok(keys::meta::inline_usage().get(&self.reader)?.map_or(0, |usage| usage.bytes))
    }

    /// A multipart upload in progress.
    pub fn upload(&self, bucket: BucketId, key: &str, upload: UploadId) -> Result<Option<Upload>, StoreError> {
        keys::uploads::row(bucket, key, upload).get(&self.reader)
    }

    /// A part of a multipart upload in progress.
    pub fn part(&self, bucket: BucketId, key: &str, upload: UploadId, number: u16) -> Result<Option<Part>, StoreError> {
        keys::parts::row(bucket, key, upload, number).get(&self.reader)
    }

    /// Whether this upload epoch, a period in which one node writes blobs, is open. A blob can get its first reference
    /// only while its epoch is open.
    pub fn is_upload_epoch_open(&self, epoch: UploadEpoch) -> Result<bool, StoreError> {
        Ok(keys::meta::open_upload_epoch(epoch).get(&self.reader)?.is_some())
    }

    /// All open upload epochs, oldest first: at most a few hundred per node.
    pub fn open_upload_epochs(&self) -> Result<Vec<(UploadEpoch, OpenUploadEpoch)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::meta::FAMILY);
        cursor.seek(&keys::meta::OPEN_UPLOAD_EPOCH_PREFIX)?;
        let mut epochs = Vec::new();
        while let Some((rest, value)) = entry_with_prefix(&*cursor, &keys::meta::OPEN_UPLOAD_EPOCH_PREFIX) {
            epochs.push((UploadEpoch(keys::meta::parse_number(rest)?), format::decode(value)?));
            cursor.advance()?;
        }
        Ok(epochs)
    }

    /// The fleet that the cell belongs to; `None` until it has joined one.
    pub fn fleet_id(&self) -> Result<Option<FleetId>, StoreError> {
        Ok(keys::meta::fleet_id().get(&self.reader)?.map(|StoredFleetId(fleet)| fleet))
    }

    /// The cell's usage.
    pub fn cell_usage(&self) -> Result<CellUsage, StoreError> {
        let cell_state = keys::meta::cell_state().get(&self.reader)?.unwrap_or_default();
        let Usage { bytes, objects } = cell_state.usage;
        let stored_bytes = Some(cell_state.stored_bytes()).filter(|stored_size| *stored_size != bytes);
        Ok(CellUsage {
            bytes,
            stored_bytes,
            objects,
            accounts: cell_state.account_count,
            buckets: cell_state.bucket_count,
            ..CellUsage::default()
        })
    }

    /// The total capacity that accounts have reserved but do not use yet. `default_quota` is the quota that every new
    /// account gets. Reads every account.
    pub fn unused_reserved_capacity(&self, default_quota: &Quota) -> Result<StorageAmount, StoreError> {
        let mut cursor = self.reader.cursor(keys::accounts::FAMILY);
        cursor.seek(&keys::accounts::settings_prefix())?;
        let mut sum = StorageAmount::default();
        while let Some((account, settings)) = keys::accounts::settings_at(&*cursor)? {
            let ResourceAmounts { bytes, objects, .. } = settings.reservation(default_quota);
            if bytes > 0 || objects > 0 {
                let usage = self.account_totals(account)?.usage;
                sum.bytes = sum.bytes.saturating_add(bytes.saturating_sub(usage.bytes));
                sum.objects = sum.objects.saturating_add(objects.saturating_sub(usage.objects));
            }
            cursor.advance()?;
        }

        Ok(sum)
    }

    /// Returns the buckets of the internal accounts that test the cell before it accepts tenants.
    pub fn internal_account_buckets(&self) -> Result<Vec<(AccountId, String)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::buckets::FAMILY);
        cursor.seek(&keys::buckets::first_reserved_owner_key())?;
        let mut buckets = Vec::new();
        while let Some((key, _)) = cursor.entry()
            && let Some((owner, name)) = keys::buckets::parse_owner_key(key)?
            && owner != AccountId::PROBE
        {
            buckets.push((owner, name));
            cursor.advance()?;
        }

        Ok(buckets)
    }

    /// Returns the artificial usage that load tests add to simulate a full cell.
    ///
    /// # Errors
    /// Fails if the state cannot be read.
    pub fn simulated_usage(&self) -> Result<Usage, StoreError> {
        Ok(keys::meta::simulated_usage().get(&self.reader)?.unwrap_or_default())
    }

    /// Returns the time of the most recent command, or 0 if none has been applied.
    pub fn last_command_time(&self) -> Result<Timestamp, StoreError> {
        Ok(keys::meta::cell_state().get(&self.reader)?.unwrap_or_default().last_applied_at)
    }

    /// Returns the number of ticks so far. A tick is a periodic command that measures time in the replicated state: see
    /// `bulkhead_cell_jobs::ticks`.
    pub fn tick_count(&self) -> Result<u64, StoreError> {
        Ok(keys::meta::cell_state().get(&self.reader)?.unwrap_or_default().tick_count)
    }

    /// Returns up to `max` of the oldest undelivered messages to the control plane, each with its sequence number.
    pub fn outbox_messages(&self, max: usize) -> Result<Vec<(u64, OutboxMessage)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::outbox::FAMILY);
        cursor.seek(&[])?;
        let mut messages = Vec::new();
        while let Some((key, value)) = entry_with_prefix(&*cursor, &[]) {
            if messages.len() == max {
                break;
            }
            messages.push((keys::outbox::parse_sequence(key)?, format::decode(value)?));
            cursor.advance()?;
        }

        Ok(messages)
    }

    /// A page of a bucket's objects: see [`list_objects`].
    pub fn list_objects(&self, bucket: BucketId, query: &ListQuery<'_>) -> Result<ListPage, StoreError> {
        self.read_at_bucket_time(bucket, |reader| list_objects(reader, bucket, query))
    }

    fn read_at_bucket_time<T>(&self, id: BucketId, read: impl FnOnce(&dyn StateReader) -> T) -> T {
        match self.point_in_time_bucket(id) {
            Some(bucket) => read(&PointInTimeView { view: &self.reader, bucket }),
            None => read(&self.reader),
        }
    }

    /// A page of a bucket's versions: see [`list_versions`].
    pub fn list_versions(&self, bucket: BucketId, query: &VersionsQuery<'_>) -> Result<VersionsPage, StoreError> {
        list_versions(&self.reader, bucket, query)
    }

    /// A page of a bucket's uploads in progress: see [`list_uploads`].
    pub fn list_uploads(&self, bucket: BucketId, query: &UploadsQuery<'_>) -> Result<UploadsPage, StoreError> {
        list_uploads(&self.reader, bucket, query)
    }

    /// A page of an upload's parts: see [`list_parts`].
    pub fn list_parts(&self, bucket: BucketId, query: &PartsQuery<'_>) -> Result<PartsPage, StoreError> {
        list_parts(&self.reader, bucket, query)
    }

    /// A page of an account's buckets: see [`list_buckets`].
    pub fn list_buckets(&self, owner: AccountId, query: &BucketsQuery<'_>) -> Result<BucketsPage, StoreError> {
        list_buckets(&self.reader, owner, query)
    }
}
