//! Finds the versions, messages and KMS keys that exist only in the deposed cell, which served an account before a
//! failover. The search has no side effects.

use super::{
    UnsentPayload,
    messages::{self, UnsentMessages},
    named_keys, overwritten, permanent_error,
};
use crate::{error::TransferError, export::first_bucket_from};
use bulkhead_cell_index::{
    account_scan,
    command::Rejection,
    encryption::NamedKeyId,
    feed::{self, FeedEntry, FeedPage, RowChange},
    format,
    keys::{self, objects, row_types::AccountRowType},
    move_state::{self, CopyPosition},
    record::{BucketId, Etag, Object},
    restrictions::{self, StoredRestriction, safeguards::BucketSafeguard},
    unsent::{self, UnsentMetadata, UnsentVersion, VersionLocks},
    version::VersionId,
    view::IndexView,
};
use bulkhead_cell_limits::moves::{PAGE_FEED_BYTES, UNSENT_WRITES_PER_CALL};
use bulkhead_cell_ops::version_id;
use bulkhead_model::{AccountId, Timestamp, restrictions::Restrictions};
use bulkhead_raft_store::StateReader;
use bulkhead_transfer::{
    AccountPresence, call,
    unsent_writes::{CandidatePage, SearchCursor, UnsentCandidate},
};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// A version in the deposed cell: its bucket, key and id there.
pub(super) type VersionLocation = (BucketId, String, VersionId);

/// The data that the serving cell needs to decide whether it has a version.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub(super) struct VersionDescriptor {
    pub location: VersionLocation,
    pub unsent_version: UnsentVersion,
    pub etag: Etag,
    locks: VersionLocks,
}

impl VersionDescriptor {
    pub fn decode(bytes: &[u8]) -> Result<Self, call::TransferFailure> {
        let without_prefix = [overwritten::OVERWRITTEN_OBJECT_PREFIX, overwritten::UNLOGGED_OVERWRITE_PREFIX]
            .iter()
            .find_map(|type_prefix| bytes.strip_prefix(*type_prefix));
        call::decode(without_prefix.unwrap_or(bytes))
    }
}

/// Returns the next page of candidates: the versions, messages and KMS keys that may not have reached the standby. The
/// account's state in this cell must be [`AccountPresence::Fenced`] or [`AccountPresence::Copy`].
///
/// # Errors
/// Fails if the cell serves the account or does not have it, or if the store cannot be read.
pub fn list_candidates<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    from: SearchCursor,
    failed_over_at: Option<Timestamp>,
    expiry_time: Timestamp,
) -> Result<CandidatePage, TransferError> {
    let presence = move_state::load(view.reader(), account)?.presence;
    list_fenced_or_copy_candidates(view, account, presence, from, failed_over_at, expiry_time)
}

/// Like [`list_candidates`], but for the index of a node that a recovery has expelled. An account that the node served
/// is treated as fenced.
pub(super) fn list_expelled_node_candidates(
    view: &IndexView,
    account: AccountId,
    from: SearchCursor,
    failed_over_at: Option<Timestamp>,
    expiry_time: Timestamp,
) -> Result<CandidatePage, TransferError> {
    let presence = match move_state::load(view.reader(), account)?.presence {
        AccountPresence::Serving { epoch } => AccountPresence::Fenced { epoch },
        other @ (AccountPresence::Fenced { .. } | AccountPresence::Copy { .. } | AccountPresence::Absent { .. }) => {
            other
        }
    };
    list_fenced_or_copy_candidates(view, account, presence, from, failed_over_at, expiry_time)
}

fn list_fenced_or_copy_candidates<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    presence: AccountPresence,
    from: SearchCursor,
    failed_over_at: Option<Timestamp>,
    expiry_time: Timestamp,
) -> Result<CandidatePage, TransferError> {
    let reader = view.reader();
    let now = bulkhead_model::clock::limit_stored_time(view.last_command_time()?, expiry_time);
    let (AccountPresence::Fenced { epoch } | AccountPresence::Copy { start_epoch: epoch }) = presence else {
        return Err(Rejection::UnexpectedAccountState(presence).into());
    };

    let mut messages = UnsentMessages::default();
    let mut kms_key_ids =
        if from == SearchCursor::FULL_SCAN { keys::named_keys::ids(reader, account)? } else { Vec::new() };
    let (locations, next) = match from {
        // Return the KMS keys in a page of their own. The search then continues at "\0", which sorts before every
        // bucket name.
        _ if !kms_key_ids.is_empty() => {
            (BTreeSet::new(), Some(SearchCursor::AllVersions { bucket: "\0".into(), after: None }))
        }
        SearchCursor::Feed(position) => {
            search_feed(reader, account, call::decode(&position)?, &mut messages, &mut kms_key_ids)?
        }
        SearchCursor::FeedWithQueues { position, changed_queues } => {
            messages.changed_queues = Some(changed_queues);
            search_feed(reader, account, call::decode(&position)?, &mut messages, &mut kms_key_ids)?
        }
        SearchCursor::Messages { from } => (BTreeSet::new(), messages.scan(reader, account, from)?),
        SearchCursor::AllVersions { bucket, after } => search_buckets(reader, account, &bucket, after)?,
    };

    let is_fenced = matches!(presence, AccountPresence::Fenced { .. });
    let undo_log_coverage = overwritten::UndoLogCoverage::load(reader, account)?;
    let mut candidates = named_keys::candidates(reader, account, kms_key_ids)?;
    for location in locations {
        let (bucket, key, id) = &location;
        let Some(state) = view.bucket_state(*bucket)? else { continue };
        let (object, type_prefix) = match unsent::find_version(reader, *bucket, key, *id)? {
            Some(object) => (Some(object), &[][..]),
            None => (overwritten::find_in_undo_log(reader, &location)?, overwritten::OVERWRITTEN_OBJECT_PREFIX),
        };

        // Skip a version that is in neither the bucket nor the undo log. The tenant has deleted or overwritten it, so
        // it need not be saved.
        let Some(object) = object else { continue };

        let is_in_bucket = type_prefix.is_empty() && !unsent::is_hidden_bucket(&state.name);
        let unsent_version = to_unsent_version(state.name, key, &object, failed_over_at)?;
        let version = version_id::format(unsent_version.metadata.version.client_version_id());
        let name = format!("{}/{} (version {version})", unsent_version.bucket, unsent_version.key.escape_debug());
        let locks = VersionLocks::from_attributes(&object.attributes, now);
        let may_have_replaced_unlogged_objects = is_fenced
            && is_in_bucket
            && undo_log_coverage.may_have_replaced_unlogged_objects(&unsent_version.bucket, key, &object);
        let descriptor = call::encode(&VersionDescriptor { location, unsent_version, etag: object.etag, locks });

        if may_have_replaced_unlogged_objects {
            let name = format!("any object that was overwritten by {name}");
            let descriptor = [overwritten::UNLOGGED_OVERWRITE_PREFIX, &descriptor].concat().into();
            candidates.push(UnsentCandidate { name, is_locked: false, descriptor });
        }

        candidates.push(UnsentCandidate {
            name,
            is_locked: locks.is_locked(),
            descriptor: [type_prefix, &descriptor].concat().into(),
        });
    }

    candidates.extend(messages.candidates(reader, account, epoch, failed_over_at)?);
    Ok(CandidatePage { candidates, next })
}

/// Returns the bucket, key and original metadata with which a version is saved in the account's hidden bucket.
pub(super) fn to_unsent_version(
    bucket: String,
    key: &str,
    object: &Object,
    failed_over_at: Option<Timestamp>,
) -> Result<UnsentVersion, TransferError> {
    if unsent::is_hidden_bucket(&bucket) {
        return UnsentVersion::parse(key)
            .ok_or_else(|| permanent_error(format!("the kept version {key:?} has an invalid id")));
    }

    let version = object.version();
    let modified_at = object.modified_at;
    let replica_status = object.replication_status.filter(|status| status.is_replica());
    let metadata = UnsentMetadata { version, modified_at, failed_over_at, has_lost_kms_key: false, replica_status };
    Ok(UnsentVersion { bucket, key: key.to_owned(), metadata })
}

type SearchPage = (BTreeSet<VersionLocation>, Option<SearchCursor>);

fn search_feed(
    view: &dyn StateReader,
    account: AccountId,
    from: CopyPosition,
    messages: &mut UnsentMessages,
    kms_key_ids: &mut Vec<NamedKeyId>,
) -> Result<SearchPage, TransferError> {
    let mut locations = BTreeSet::new();
    let Some((mut next_entry, mut processed_row_count)) = from.feed_position else {
        return Ok((locations, Some(SearchCursor::FULL_SCAN)));
    };
    let FeedPage::Entries(entries) = feed::read_page(view, account, next_entry, PAGE_FEED_BYTES)? else {
        return Ok((locations, Some(SearchCursor::FULL_SCAN)));
    };

    'entries: for (entry_number, entry) in &entries {
        for row in entry.rows.iter().skip(processed_row_count as usize) {
            // End the page after a KMS key, so that the key is saved before the versions that need it.
            if locations.len() + messages.message_numbers.len() >= UNSENT_WRITES_PER_CALL || !kms_key_ids.is_empty() {
                break 'entries;
            }

            // If an unsent change affects how long data is kept, switch to scanning the whole account. The serving cell
            // may have overwritten versions or expired messages that this cell still has.
            if may_prevent_deletions(row)? || affects_noncurrent_version_expiry(view, row)? {
                return Ok((locations, Some(SearchCursor::FULL_SCAN)));
            }

            locations.extend(
                written_version(row)?
                    .filter(|location| !entry.is_storage_maintenance && !only_became_noncurrent(entry, row, location)),
            );

            messages.record_row(view, account, row)?;
            kms_key_ids.extend(named_keys::written_key_id(row)?);
            processed_row_count += 1;
        }

        next_entry = entry_number + 1;
        processed_row_count = 0;
    }

    let position = call::encode(&CopyPosition { feed_position: Some((next_entry, processed_row_count)), ..from });
    let next = match messages.changed_queues.clone().filter(|changed_queues| !changed_queues.is_empty()) {
        Some(changed_queues) => SearchCursor::FeedWithQueues { position, changed_queues },
        None => SearchCursor::Feed(position),
    };
    Ok((locations, (!entries.is_empty()).then_some(next)))
}

fn may_prevent_deletions(row: &RowChange) -> Result<bool, TransferError> {
    let is_restriction = row.family_index == keys::accounts::FAMILY.index
        && AccountRowType::of(&row.key) == Some(AccountRowType::Restriction);
    let Some(value) = row.value.as_ref().filter(|_| is_restriction) else { return Ok(false) };
    Ok(format::decode::<StoredRestriction>(value)?.may_prevent_deletions())
}

/// Whether the row deletes a version in a bucket whose lifecycle rule keeps a fixed number of versions. In a cell where
/// the deleted version still exists, that rule expires a different version.
fn affects_noncurrent_version_expiry(view: &dyn StateReader, row: &RowChange) -> Result<bool, TransferError> {
    if row.value.is_some() || row.family_index != keys::versions::FAMILY.index {
        return Ok(false);
    }
    let (bucket, ..) = keys::parse_version_row(keys::versions::FAMILY, &row.key)?;
    let rules = keys::buckets::lifecycle(bucket).get(view)?.map(|lifecycle| lifecycle.rules).unwrap_or_default();
    Ok(rules
        .iter()
        .any(|rule| rule.noncurrent_expiration.is_some_and(|expiration| expiration.versions_to_keep.is_some())))
}

/// Whether the row only records that a version became noncurrent, which is not a new write.
fn only_became_noncurrent(entry: &FeedEntry, row: &RowChange, (bucket, key, _): &VersionLocation) -> bool {
    let current_key = objects::row(*bucket, key).key;
    let current_row = (objects::FAMILY.index, &current_key[..]);
    row.family_index != current_row.0
        && entry.rows.binary_search_by(|other| (other.family_index, &other.key[..]).cmp(&current_row)).is_ok()
}

fn search_buckets(
    view: &dyn StateReader,
    account: AccountId,
    from: &str,
    after: Option<(u8, Bytes)>,
) -> Result<SearchPage, TransferError> {
    let mut locations = BTreeSet::new();
    let Some((name, bucket)) = first_bucket_from(view, account, from)? else {
        return Ok((locations, keys::queues::totals(account).get(view)?.map(|_| SearchCursor::Messages { from: 0 })));
    };
    let after = after.filter(|_| name == from);

    // Append a zero byte to get a position after this bucket and before the next one. Bucket names contain no zero
    // byte.
    let next_bucket = SearchCursor::AllVersions { bucket: format!("{name}\0"), after: None };
    let undo_log_cursor = |position| SearchCursor::AllVersions {
        bucket: name.clone(),
        after: Some((keys::mixed_records::MIXED_RECORDS_FAMILY.index, position)),
    };
    if let Some((_, position)) =
        after.as_ref().filter(|(family, _)| *family == keys::mixed_records::MIXED_RECORDS_FAMILY.index)
    {
        let next_position = overwritten::scan_undo_log(view, account, &name, position, &mut locations)?;
        return Ok((locations, Some(next_position.map_or(next_bucket, undo_log_cursor))));
    }

    let rows = account_scan::bucket_content_rows(
        view,
        bucket.id,
        after.as_ref().map(|(family, key)| (*family, &key[..])),
        UNSENT_WRITES_PER_CALL,
    )?;
    for row in &rows {
        locations.extend(written_version(row)?);
    }

    let next = match rows.last().filter(|_| rows.len() >= UNSENT_WRITES_PER_CALL) {
        Some(last) => SearchCursor::AllVersions { bucket: name, after: Some((last.family_index, last.key.clone())) },
        None if restrictions::has_unrecovered_changes(view, account)? => undo_log_cursor(Bytes::new()),
        None => next_bucket,
    };

    Ok((locations, Some(next)))
}

/// Returns the location of the version that a row writes, if the row holds an object.
fn written_version(row: &RowChange) -> Result<Option<VersionLocation>, TransferError> {
    let (family, Some(value)) = (keys::family_by_index(row.family_index)?, &row.value) else { return Ok(None) };
    if !account_scan::is_object_row(family, &row.key)? {
        return Ok(None);
    }
    let (bucket, key, _) = keys::parse_version_row(family, &row.key)?;
    Ok(Some((bucket, key, format::decode::<Object>(value)?.version().id)))
}

/// Returns the candidates that the cell is missing, or that it stores with a weaker retention or legal hold.
///
/// # Errors
/// Fails if the cell does not serve the account, or if the store cannot be read.
pub fn filter_missing<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    candidates: Vec<UnsentCandidate>,
) -> Result<Vec<UnsentCandidate>, TransferError> {
    let presence = move_state::load(view.reader(), account)?.presence;
    if !matches!(presence, AccountPresence::Serving { .. }) {
        return Err(Rejection::UnexpectedAccountState(presence).into());
    }

    let account_restrictions = restrictions::load(view.reader(), account)?;
    let mut missing_candidates = Vec::new();
    for candidate in candidates {
        let is_missing = match UnsentPayload::parse(&candidate.descriptor) {
            UnsentPayload::QueueMessage(descriptor) => messages::is_missing(view.reader(), account, descriptor)?,
            UnsentPayload::NamedKey(descriptor) => named_keys::is_missing(view.reader(), account, descriptor)?,
            UnsentPayload::Version(descriptor) => {
                is_version_missing(view.reader(), account, &account_restrictions, descriptor)?
            }
        };
        missing_candidates.extend(is_missing.then_some(candidate));
    }

    Ok(missing_candidates)
}

fn is_version_missing(
    view: &impl StateReader,
    account: AccountId,
    account_restrictions: &Restrictions,
    descriptor: &[u8],
) -> Result<bool, TransferError> {
    let VersionDescriptor { unsent_version, etag, locks, .. } = VersionDescriptor::decode(descriptor)?;
    let was_versioned = || {
        BucketSafeguard::Versioning.was_enabled_at(
            account_restrictions,
            &unsent_version.bucket,
            unsent_version.metadata.modified_at,
        )
    };
    if descriptor.starts_with(overwritten::UNLOGGED_OVERWRITE_PREFIX) {
        return Ok(was_versioned());
    }
    if descriptor.starts_with(overwritten::OVERWRITTEN_OBJECT_PREFIX) && !was_versioned() {
        return Ok(false);
    }

    // Compare the locks as of time zero instead of the local time, because the deposed cell has already left out the
    // retention periods that had expired.
    let is_equivalent = |local_object: &Object| {
        local_object.etag == etag
            && VersionLocks::from_attributes(&local_object.attributes, Timestamp::default()).covers(locks)
            && !unsent_version.metadata.overrides_source_legal_hold(locks.has_legal_hold, local_object)
    };
    Ok(!unsent::find_possible_duplicates(view, account, &unsent_version)?.iter().any(is_equivalent))
}
