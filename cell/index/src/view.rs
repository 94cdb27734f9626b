//! The read side: typed queries on one consistent state of the index.
//!
//! Returns what is stored. Access control is the business of `ops`.

use super::{
    access::{BucketAccess, CorsRules},
    bookkeeping::{AccountTotals, BucketState, LifecyclePass, LifecycleReport, OutboxMessage, OwnFleet},
    encryption::{AccountKey, NamedKeyId, RootKeys},
    format,
    history::{self, Found},
    identity::{Identity, IdentityKind, IdentityProvider, KeyUse, ManagedPolicy, Revision, UserKey},
    keys::{self, within},
    lifecycle::Lifecycle,
    list::{
        BucketsPage, BucketsQuery, From, Histories, ListPage, ListQuery, PartsPage, PartsQuery, Stored, UploadsPage,
        UploadsQuery, VersionsPage, VersionsQuery, list_buckets, list_objects, list_parts, list_uploads, list_versions,
    },
    logging::Logging,
    named_key::{Alias, NamedKey},
    past::{Past, PastBucket},
    record::{
        Account, BlobId, Bucket, BucketId, Credential, LimitsRecord, Object, OpenEpoch, Part, Settings, Upload,
        UploadEpoch, UploadId, Usage,
    },
    version::{Tags, VersionName, Versioning},
    website::Website,
};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch, FleetId, Timestamp,
    api::{
        cell::{CellUsage, StorageAmount},
        control_plane::{Figures, Quota},
    },
};
use bulkhead_replica::{Reader, StoreError, View};
use bytes::Bytes;

/// A consistent snapshot of the index.
pub struct IndexView<R = View> {
    reader: R,
    /// The bucket whose objects are shown as they once were.
    past: Option<Box<PastBucket>>,
}

impl<R: Reader> IndexView<R> {
    /// Reads from `reader`.
    pub fn new(reader: R) -> Self {
        Self { reader, past: None }
    }

    /// The same, but objects and listings of this bucket are those of its moment.
    pub fn with_past(self, bucket: PastBucket) -> Self {
        Self { past: Some(Box::new(bucket)), ..self }
    }

    /// The moment at which this view shows a bucket; `None` for the present.
    pub fn past(&self, bucket: BucketId) -> Option<&PastBucket> {
        self.past.as_deref().filter(|past| past.id == Some(bucket))
    }

    /// For queries that this type does not offer.
    pub fn reader(&self) -> &R {
        &self.reader
    }

    /// An account of this cell.
    pub fn account(&self, account: AccountId) -> Result<Option<Account>, StoreError> {
        keys::accounts::record(account).get(&self.reader)
    }

    /// The epoch under which this cell serves the account; `None` when it does not. To be compared with what the router sent.
    pub fn epoch(&self, account: AccountId) -> Result<Option<Epoch>, StoreError> {
        Ok(self.account(account)?.map(|record| record.epoch).filter(|epoch| *epoch != super::residence::NOT_SERVED))
    }

    /// Whether the cell has rows of the account that it must not serve: it is fenced, or a copy.
    pub fn is_withheld(&self, account: AccountId) -> Result<bool, StoreError> {
        super::residence::is_withheld(&self.reader, account)
    }

    /// The rate limits set for an account; none when there is no such account.
    pub fn account_limits(&self, account: AccountId) -> Result<LimitsRecord, StoreError> {
        Ok(keys::accounts::limits(account).get(&self.reader)?.unwrap_or_default())
    }

    /// An account's quota, suspension and disabled keys.
    pub fn account_settings(&self, account: AccountId) -> Result<Settings, StoreError> {
        Ok(keys::accounts::settings(account).get(&self.reader)?.unwrap_or_default())
    }

    /// An account's totals; zeros when there is no such account.
    pub fn account_totals(&self, account: AccountId) -> Result<AccountTotals, StoreError> {
        Ok(keys::accounts::totals(account).get(&self.reader)?.unwrap_or_default())
    }

    /// The credential of an access key, with the secret encrypted.
    pub fn credential(&self, key: &AccessKeyId) -> Result<Option<Credential>, StoreError> {
        keys::credentials::by_key(key).get(&self.reader)
    }

    /// The first `max` credentials of the cell.
    pub fn credentials(&self, max: usize) -> Result<Vec<(AccessKeyId, Credential)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::credentials::FAMILY);
        let mut found = Vec::new();
        cursor.seek(&[keys::credentials::BY_KEY])?;
        while let Some((key, value)) = within(&*cursor, &[keys::credentials::BY_KEY]).filter(|_| found.len() < max) {
            found.push((keys::credentials::access_key(key)?, format::decode(value)?));
            cursor.advance()?;
        }
        Ok(found)
    }

    /// The wrapped key that encrypts an account's objects.
    pub fn account_key(&self, account: AccountId) -> Result<Option<AccountKey>, StoreError> {
        keys::encryption::account_key(account).get(&self.reader)
    }

    /// The root keys that the keys of accounts need.
    pub fn root_keys(&self) -> Result<Option<RootKeys>, StoreError> {
        keys::meta::root_keys().get(&self.reader)
    }

    /// The last recorded use of an access key.
    pub fn key_use(&self, key: &AccessKeyId) -> Result<Option<KeyUse>, StoreError> {
        keys::identities::key_use(key).get(&self.reader)
    }

    /// The bucket of this name.
    pub fn bucket(&self, name: &str) -> Result<Option<Bucket>, StoreError> {
        Ok(keys::buckets::by_name(name).get(&self.reader)?.filter(|_| !super::unsent::is_hidden(name)))
    }

    /// Where the access logs of a bucket go.
    pub fn logging(&self, bucket: BucketId) -> Result<Option<Logging>, StoreError> {
        keys::buckets::logging(bucket).get(&self.reader)
    }

    /// A bucket's usage: objects, and the bytes of objects and of parts of uploads in progress.
    pub fn bucket_usage(&self, bucket: BucketId) -> Result<Option<Usage>, StoreError> {
        Ok(keys::buckets::state(bucket).get(&self.reader)?.map(|state| state.usage))
    }

    /// The current object of this key.
    pub fn object(&self, bucket: BucketId, key: &str) -> Result<Option<Object>, StoreError> {
        self.of_bucket(bucket, |reader| keys::objects::row(bucket, key).get(reader))
    }

    /// A version of this key; `None` is the newest one. `None` when it does not exist.
    pub fn version(&self, bucket: &Bucket, key: &str, name: Option<VersionName>) -> Result<Option<Found>, StoreError> {
        if let Some(name) = name {
            return history::find(&self.reader, bucket.id, key, name);
        }
        if let Some(object) = self.object(bucket.id, key)? {
            return Ok(Some(Found::Current(object)));
        }
        if bucket.mode.versioning == Versioning::Never || self.past.is_some() {
            return Ok(None);
        }
        let walk = Histories::new(&self.reader, bucket.id, From::Prefix(key))?;
        match walk.entry() {
            Some((found, true, Stored::Marker(version))) if found == key => Ok(Some(Found::Marker(version))),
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
    pub fn website(&self, bucket: BucketId) -> Result<Option<Website>, StoreError> {
        keys::buckets::website(bucket).get(&self.reader)
    }

    /// The number of changes of an account's users, groups and policies.
    pub fn identities_revision(&self, account: AccountId) -> Result<Revision, StoreError> {
        Ok(keys::identities::revision(account).get(&self.reader)?.unwrap_or_default())
    }

    /// A user or a group.
    pub fn identity(&self, account: AccountId, kind: IdentityKind, name: &str) -> Result<Option<Identity>, StoreError> {
        keys::identities::identity(account, kind, name).get(&self.reader)
    }

    /// All users or groups of an account, in the order of their names.
    pub fn identities(&self, account: AccountId, kind: IdentityKind) -> Result<Vec<Identity>, StoreError> {
        self.all_within(&keys::identities::of_kind(account, kind))
    }

    /// A managed policy.
    pub fn managed_policy(&self, account: AccountId, name: &str) -> Result<Option<ManagedPolicy>, StoreError> {
        keys::identities::policy(account, name).get(&self.reader)
    }

    /// All managed policies of an account, in the order of their names.
    pub fn managed_policies(&self, account: AccountId) -> Result<Vec<ManagedPolicy>, StoreError> {
        self.all_within(&keys::identities::policies(account))
    }

    /// An identity provider of an account, by its URL without `https://`.
    pub fn identity_provider(&self, account: AccountId, name: &str) -> Result<Option<IdentityProvider>, StoreError> {
        keys::identities::provider(account, name).get(&self.reader)
    }

    /// All identity providers of an account.
    pub fn identity_providers(&self, account: AccountId) -> Result<Vec<IdentityProvider>, StoreError> {
        self.all_within(&keys::identities::providers(account))
    }

    /// A named key of an account.
    pub fn named_key(&self, account: AccountId, id: NamedKeyId) -> Result<Option<NamedKey>, StoreError> {
        keys::named_keys::key(account, id).get(&self.reader)
    }

    /// An alias of a named key.
    pub fn alias(&self, account: AccountId, name: &str) -> Result<Option<Alias>, StoreError> {
        keys::named_keys::alias(account, name).get(&self.reader)
    }

    /// All aliases of an account, in the order of their names.
    pub fn aliases(&self, account: AccountId) -> Result<Vec<Alias>, StoreError> {
        self.all_within(&keys::named_keys::aliases(account))
    }

    /// The values of all rows of accounts with this prefix.
    fn all_within<T: format::Record>(&self, prefix: &[u8]) -> Result<Vec<T>, StoreError> {
        let mut cursor = self.reader.cursor(keys::accounts::FAMILY);
        cursor.seek(prefix)?;
        let mut all = Vec::new();
        while let Some((_, value)) = within(&*cursor, prefix) {
            all.push(format::decode(value)?);
            cursor.advance()?;
        }
        Ok(all)
    }

    /// The user of an access key; `None` for a key of the root user.
    pub fn user_key(&self, key: &AccessKeyId) -> Result<Option<UserKey>, StoreError> {
        keys::identities::user_key(key).get(&self.reader)
    }

    /// The access keys of all users of an account.
    pub fn user_keys(&self, account: AccountId) -> Result<Vec<(AccessKeyId, UserKey)>, StoreError> {
        let prefix = keys::credentials::of_account(account);
        let mut cursor = self.reader.cursor(keys::credentials::FAMILY);
        cursor.seek(&prefix)?;
        let mut all = Vec::new();
        while let Some((rest, _)) = within(&*cursor, &prefix) {
            let key = keys::credentials::access_key(rest)?;
            if let Some(user_key) = self.user_key(&key)? {
                all.push((key, user_key));
            }
            cursor.advance()?;
        }
        Ok(all)
    }

    /// The running or last pass of lifecycle rules.
    pub fn lifecycle_pass(&self) -> Result<LifecyclePass, StoreError> {
        Ok(keys::meta::lifecycle().get(&self.reader)?.unwrap_or_default())
    }

    /// The buckets that have lifecycle rules, from `from` on.
    pub fn buckets_with_lifecycle(&self, from: BucketId) -> Result<Vec<BucketId>, StoreError> {
        let mut cursor = self.reader.cursor(keys::buckets::FAMILY);
        cursor.seek(&keys::buckets::lifecycle(from).key)?;
        let mut buckets = Vec::new();
        while let Some((rest, _)) = within(&*cursor, &keys::buckets::LIFECYCLES) {
            buckets.push(keys::buckets::id(rest)?);
            cursor.advance()?;
        }
        Ok(buckets)
    }

    /// Report of the last lifecycle pass in a bucket.
    pub fn lifecycle_report(&self, bucket: BucketId) -> Result<Option<LifecycleReport>, StoreError> {
        keys::buckets::report(bucket).get(&self.reader)
    }

    /// The owner and name of a bucket.
    pub fn bucket_state(&self, bucket: BucketId) -> Result<Option<BucketState>, StoreError> {
        keys::buckets::state(bucket).get(&self.reader)
    }

    /// The body of an object whose layout is [`crate::record::Layout::Inline`]. The bytes are shared, not copied.
    ///
    /// # Errors
    /// When the store cannot be read, or the body is missing: every view that has an object has its body.
    pub fn inline_body(&self, blob: BlobId) -> Result<Bytes, StoreError> {
        match self.reader.get(keys::inline::FAMILY, &keys::inline::key(blob))? {
            Some(bytes) => Ok(format::decode_body(&bytes)?),
            None => Err(StoreError::Corrupt { what: "an inline body", why: format!("{blob:?} is named but absent") }),
        }
    }

    /// The stored size of all inline bodies. 0 unless the blueprint limits them.
    pub fn inline_bytes(&self) -> Result<u64, StoreError> {
        Ok(keys::meta::inline_usage().get(&self.reader)?.map_or(0, |usage| usage.bytes))
    }

    /// An upload in progress.
    pub fn upload(&self, bucket: BucketId, key: &str, upload: UploadId) -> Result<Option<Upload>, StoreError> {
        keys::uploads::row(bucket, key, upload).get(&self.reader)
    }

    /// A part of an upload in progress.
    pub fn part(&self, bucket: BucketId, key: &str, upload: UploadId, number: u16) -> Result<Option<Part>, StoreError> {
        keys::parts::row(bucket, key, upload, number).get(&self.reader)
    }

    /// Whether blobs of this epoch may still be referenced.
    pub fn epoch_is_open(&self, epoch: UploadEpoch) -> Result<bool, StoreError> {
        Ok(keys::meta::epoch(epoch).get(&self.reader)?.is_some())
    }

    /// All open upload epochs, oldest first: at most a few hundred per node.
    pub fn open_epochs(&self) -> Result<Vec<(UploadEpoch, OpenEpoch)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::meta::FAMILY);
        cursor.seek(&keys::meta::EPOCHS)?;
        let mut epochs = Vec::new();
        while let Some((rest, value)) = within(&*cursor, &keys::meta::EPOCHS) {
            epochs.push((UploadEpoch(keys::meta::number(rest)?), format::decode(value)?));
            cursor.advance()?;
        }
        Ok(epochs)
    }

    /// The fleet that the cell belongs to; `None` until it has joined one.
    pub fn fleet(&self) -> Result<Option<FleetId>, StoreError> {
        Ok(keys::meta::fleet().get(&self.reader)?.map(|OwnFleet(fleet)| fleet))
    }

    /// The cell's usage.
    pub fn cell_usage(&self) -> Result<CellUsage, StoreError> {
        let cell = keys::meta::cell().get(&self.reader)?.unwrap_or_default();
        let Usage { bytes, objects } = cell.usage;
        let stored_bytes = Some(cell.stored_bytes()).filter(|stored| *stored != bytes);
        Ok(CellUsage {
            bytes,
            stored_bytes,
            objects,
            accounts: cell.accounts,
            buckets: cell.buckets,
            ..CellUsage::default()
        })
    }

    /// Sum of what accounts have reserved and do not hold yet. `default` is the quota that every new account gets. Reads every account.
    pub fn reserved_unused(&self, default: &Quota) -> Result<StorageAmount, StoreError> {
        let mut cursor = self.reader.cursor(keys::accounts::FAMILY);
        cursor.seek(&keys::accounts::first_settings())?;
        let mut sum = StorageAmount::default();
        while let Some((account, settings)) = keys::accounts::settings_at(&*cursor)? {
            let Figures { bytes, objects, .. } = settings.reservation(default);
            if bytes > 0 || objects > 0 {
                let held = self.account_totals(account)?.usage;
                sum.bytes = sum.bytes.saturating_add(bytes.saturating_sub(held.bytes));
                sum.objects = sum.objects.saturating_add(objects.saturating_sub(held.objects));
            }
            cursor.advance()?;
        }
        Ok(sum)
    }

    /// Buckets of reserved accounts, which are used to test the cell before it takes tenants.
    pub fn reserved_buckets(&self) -> Result<Vec<(AccountId, String)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::buckets::FAMILY);
        cursor.seek(&keys::buckets::of_reserved())?;
        let mut found = Vec::new();
        while let Some((key, _)) = cursor.entry()
            && let Some((owner, name)) = keys::buckets::owned(key)?
            && owner != AccountId::PROBE
        {
            found.push((owner, name));
            cursor.advance()?;
        }
        Ok(found)
    }

    /// The ballast: usage without data.
    ///
    /// # Errors
    /// When the state cannot be read.
    pub fn ballast(&self) -> Result<Usage, StoreError> {
        Ok(keys::meta::ballast().get(&self.reader)?.unwrap_or_default())
    }

    /// Time of the newest command; 0 when there was none.
    pub fn time(&self) -> Result<Timestamp, StoreError> {
        Ok(keys::meta::cell().get(&self.reader)?.unwrap_or_default().time)
    }

    /// The cell's ticks so far: see `bulkhead_cell_jobs::ticks`.
    pub fn ticks(&self) -> Result<u64, StoreError> {
        Ok(keys::meta::cell().get(&self.reader)?.unwrap_or_default().ticks)
    }

    /// The oldest outbox entries, at most `max`, each with its number.
    pub fn messages(&self, max: usize) -> Result<Vec<(u64, OutboxMessage)>, StoreError> {
        let mut cursor = self.reader.cursor(keys::outbox::FAMILY);
        cursor.seek(&[])?;
        let mut messages = Vec::new();
        while let Some((key, value)) = within(&*cursor, &[]) {
            if messages.len() == max {
                break;
            }
            messages.push((keys::outbox::sequence(key)?, format::decode(value)?));
            cursor.advance()?;
        }
        Ok(messages)
    }

    /// A page of a bucket's objects: see [`list_objects`].
    pub fn list_objects(&self, bucket: BucketId, query: &ListQuery<'_>) -> Result<ListPage, StoreError> {
        self.of_bucket(bucket, |reader| list_objects(reader, bucket, query))
    }

    fn of_bucket<T>(&self, id: BucketId, read: impl FnOnce(&dyn Reader) -> T) -> T {
        match self.past(id) {
            Some(bucket) => read(&Past { view: &self.reader, bucket }),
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
