//! The record of a rewind, which returns an account, bucket or prefix to an earlier time, and the planning of its
//! changes in batches, called pages. The earlier values come from the account's undo log. Nothing here writes to the
//! index.
//!
//! A page is planned from one node's possibly outdated state, so it only lists the items to rewind. The state machine
//! compares each item's earlier and current values again when it applies the page.

use super::{
    bucket_import,
    encryption::NamedKeyId,
    format,
    keys::{
        self, accounts, buckets, entry_with_prefix,
        row_types::{AccountRowType, BucketRowType, RewindRule},
    },
    lifecycle::Lifecycle,
    point_in_time::{ComparisonCursor, KeyComparison, PointInTimeBucket},
    record::{Bucket, Object},
    relocation,
    undo::{self, UndoItem},
};
use bulkhead_cell_limits::undo::{KEYS_COMPARED_PER_PAGE, REWIND_CHANGES_PER_PAGE, REWIND_PAGE_IDENTITIES_MAX};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp, api::cell::RewindEffect};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::call::PresenceCommandParams;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The time to rewind to, and the part of the account that is rewound.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindScope {
    pub target_time: Timestamp,
    /// `None` selects the whole account.
    pub bucket: Option<String>,
    /// If a prefix is set, bucket settings are not rewound.
    pub prefix: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    pub id: u32,
    pub scope: RewindScope,
    /// The start time. All changes that the rewind makes have later times. An item that a client changes after this
    /// time is not rewound.
    pub started_at: Timestamp,
    pub ended_at: Option<Timestamp>,
    pub applied_page_count: u64,
    pub position: RewindPosition,
    pub counts: RewindItemCounts,
    pub failures: Vec<String>,
    /// Whether the rewind pauses the lifecycle rules that it restores, replicates its deletions, and keeps the current
    /// replication rules. [`RewindCommand::Begin`] sets this. Rewinds that were started with data format 12 do none of
    /// these things.
    pub has_data_loss_safeguards: bool,
    pub is_cancelled: bool,
    /// The account's default KMS key, which the service manages and which exists without a row in the index. Any other
    /// key without a row has been destroyed, so the objects that it encrypted are skipped.
    pub managed_key_id: Option<NamedKeyId>,
}

/// Commands that return an account to an earlier state. All require data format 14. A KMS key is deleted after a
/// waiting period that is given in days, and `day_length_ms` is the length of such a day.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindCommand {
    /// Starts a rewind, and restarts the waiting periods of KMS keys that are pending deletion. Does nothing if the
    /// last rewind has this id.
    Begin { account: AccountId, id: u32, scope: RewindScope, day_length_ms: u64, managed_key_id: Option<NamedKeyId> },
    /// Stops the rewind with this id, if it is running. Changes that were already made are kept.
    Cancel { account: AccountId, id: u32 },
    /// Activates a copy of the account that may be missing changes, as the `ActivateCopy` step of a move does. Also
    /// pauses the copy's lifecycle rules and restarts the waiting periods of its KMS keys that are pending deletion.
    ActivateCopy {
        account: AccountId,
        copy_epoch: Epoch,
        epoch: Epoch,
        presence_params: PresenceCommandParams,
        day_length_ms: u64,
    },
    /// Superseded by [`crate::restrictions::RestrictionCommand`].
    ConfirmLifecycleRulesV14(crate::legacy::ConfirmLifecycleRules),
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindItemCounts {
    pub compared: u64,
    pub restored: u64,
    pub deleted: u64,
    pub restored_buckets: u64,
    pub restored_identities: u64,
    pub failed: u64,
}

/// The next item that a rewind will compare with its earlier value. In each variant, `from` is the first name or object
/// key that is still to be compared. The `kind` of an identity is its row type (an `AccountRowType`).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindPosition {
    Identities {
        kind: u8,
        from: String,
    },
    /// The first bucket whose name is equal to or greater than `from`.
    Bucket {
        from: String,
    },
    Objects {
        bucket: String,
        from: String,
    },
    Done,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct RewindPage {
    pub action: RewindPageAction,
    pub compared_count: u64,
    pub next_position: RewindPosition,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindPageAction {
    /// The identities to rewind, each given by its row type (an `AccountRowType`) and name.
    Identities(Vec<(u8, String)>),
    /// Rewinds a bucket's settings. If `claim` holds a reservation of the bucket's name, the deleted bucket is
    /// recreated first.
    Bucket {
        name: String,
        claim: Option<ClaimId>,
    },
    Objects {
        bucket: String,
        keys: Vec<String>,
    },
    /// Records the reason why an item cannot be restored.
    RecordFailure(String),
    Nothing,
}

/// A page, and the effect that it would have on each of its items.
pub struct PlannedRewindPage {
    pub page: RewindPage,
    pub effects: Vec<RewindEffect>,
}

impl RewindScope {
    pub fn start_position(&self) -> RewindPosition {
        match &self.bucket {
            Some(name) => RewindPosition::Bucket { from: name.clone() },
            None => RewindPosition::Identities { kind: 0, from: String::new() },
        }
    }
}

impl RewindPosition {
    /// Returns the position that follows the bucket `name`. Appending a zero byte gives a string that sorts after
    /// `name`, but before every later bucket name.
    pub fn after_bucket(name: &str) -> Self {
        Self::Bucket { from: format!("{name}\0") }
    }
}

fn rewind_effect<T>(
    earlier: Option<T>,
    current: Option<T>,
    is_same: impl FnOnce(T, T) -> bool,
) -> Option<RewindEffect> {
    match (earlier, current) {
        (Some(earlier), Some(current)) => (!is_same(earlier, current)).then_some(RewindEffect::Revert),
        (Some(_), None) => Some(RewindEffect::Recreate),
        (None, Some(_)) => Some(RewindEffect::Delete),
        (None, None) => None,
    }
}

/// Returns the change that restores a key's earlier object. Modification times, version ids, retention and legal holds
/// are never restored, so they are not compared.
pub fn object_rewind_effect(earlier: Option<&Object>, current: Option<&Object>) -> Option<RewindEffect> {
    rewind_effect(earlier, current, |earlier, current| {
        relocation::has_same_bytes(earlier, current)
            && earlier.etag == current.etag
            && current.has_same_headers_as(earlier)
            && (&earlier.attributes.tags, &earlier.attributes.acl)
                == (&current.attributes.tags, &current.attributes.acl)
    })
}

/// Returns an identity's encoded row as it was at `time`, and as it is now.
///
/// # Errors
/// Fails if the store cannot be read, as do the functions below.
pub fn past_and_current_identity(
    view: &dyn StateReader,
    account: AccountId,
    (kind, name): (u8, &str),
    time: Timestamp,
) -> Result<[Option<Bytes>; 2], StoreError> {
    let current = view.get(accounts::FAMILY, &accounts::key_with_name(kind, account, name))?;
    let item = UndoItem { bucket: "", kind, key: name };
    Ok([
        undo::value_at(
            &mut *view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY),
            (account, item),
            time,
            current.as_deref(),
        )?,
        current,
    ])
}

/// Returns the account's bucket `name` as it was at `time`, and as it is now.
pub fn past_and_current_bucket(
    view: &dyn StateReader,
    account: AccountId,
    name: &str,
    time: Timestamp,
) -> Result<[Option<Bucket>; 2], StoreError> {
    let current = buckets::by_name(name).get(view)?.filter(|bucket| bucket.owner == account);
    let item = UndoItem { bucket: name, kind: BucketRowType::ByName as u8, key: "" };
    let encoded = current.as_ref().map(format::encode);
    let earlier = undo::value_at(
        &mut *view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY),
        (account, item),
        time,
        encoded.as_deref(),
    )?;
    Ok([earlier.map(|earlier| format::decode(&earlier)).transpose()?, current])
}

/// Returns the bucket settings that have changed, each with its earlier value. Versioning, object lock and the
/// state of an import are never rewound.
pub fn changed_settings(
    view: &dyn StateReader,
    past_bucket: &PointInTimeBucket,
) -> Result<Vec<(BucketRowType, Option<Bytes>)>, StoreError> {
    let mut undo_cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let mut differences = Vec::new();
    for kind in buckets::setting_row_types().filter(|kind| kind.rewind_rule() != RewindRule::Kept) {
        let current = past_bucket
            .id
            .map(|id| view.get(buckets::FAMILY, &buckets::setting_key(kind, id, &past_bucket.name)))
            .transpose()?
            .flatten();

        let item = UndoItem { bucket: &past_bucket.name, kind: kind as u8, key: "" };
        let earlier =
            undo::value_at(&mut *undo_cursor, (past_bucket.account, item), past_bucket.as_of, current.as_deref())?;
        let is_same = match (kind, &earlier, &current) {
            (BucketRowType::ByName, Some(earlier), Some(current)) => {
                format::decode::<Bucket>(earlier)?.encryption == format::decode::<Bucket>(current)?.encryption
            }
            (BucketRowType::Lifecycle, Some(earlier), Some(current)) => {
                let earlier: Lifecycle = format::decode(earlier)?;
                let current: Lifecycle = format::decode(current)?;
                (earlier.rules, earlier.transition_min_size) == (current.rules, current.transition_min_size)
            }
            _ => earlier == current,
        };

        differences.extend((!is_same).then_some((kind, earlier)));
    }

    Ok(differences)
}

/// The lifecycle and replication rules that a rewind of a bucket's settings would restore or change.
#[derive(Debug, Default)]
pub struct RuleChanges {
    /// The ids of the lifecycle rules that the rewind would bring back into force.
    pub reactivated_rule_ids: BTreeSet<String>,
    /// Whether the bucket still exists, and had different replication rules at the target time.
    pub replication_differs: bool,
}

pub fn rule_changes(
    view: &dyn StateReader,
    account: AccountId,
    name: &str,
    time: Timestamp,
) -> Result<RuleChanges, StoreError> {
    let id = buckets::by_name(name).get(view)?.filter(|bucket| bucket.owner == account).map(|bucket| bucket.id);
    let mut changes = RuleChanges::default();
    for (kind, earlier) in changed_settings(view, &PointInTimeBucket { account, name: name.into(), id, as_of: time })? {
        changes.replication_differs |= kind == BucketRowType::Replication && id.is_some();
        if let (BucketRowType::Lifecycle, Some(earlier)) = (kind, earlier) {
            let current = id.map(|id| buckets::lifecycle(id).get(view)).transpose()?.flatten();
            changes.reactivated_rule_ids = format::decode::<Lifecycle>(&earlier)?.newly_active_rules(current.as_ref());
        }
    }

    Ok(changes)
}

/// Plans the page that starts at `from`.
pub fn plan_page(
    view: &dyn StateReader,
    account: AccountId,
    scope: &RewindScope,
    from: &RewindPosition,
) -> Result<PlannedRewindPage, StoreError> {
    let empty_page = |next| PlannedRewindPage {
        page: RewindPage { action: RewindPageAction::Nothing, compared_count: 0, next_position: next },
        effects: Vec::new(),
    };
    match from {
        RewindPosition::Identities { kind, from } => plan_identities(view, account, scope.target_time, (*kind, from)),
        RewindPosition::Bucket { from } => {
            let name = next_bucket(view, account, from)?;
            let Some(name) =
                name.filter(|name| scope.bucket.as_ref().is_none_or(|target_bucket| target_bucket == name))
            else {
                return Ok(empty_page(RewindPosition::Done));
            };

            let next = RewindPosition::Objects { bucket: name.clone(), from: scope.prefix.clone().unwrap_or_default() };
            let effect = match past_and_current_bucket(view, account, &name, scope.target_time)? {
                [_, Some(current)] if bucket_import::is_open(view, current.id)? => {
                    let mut skipped = empty_page(RewindPosition::after_bucket(&name));
                    skipped.page.action =
                        RewindPageAction::RecordFailure(format!("bucket {name}: it is being imported"));
                    return Ok(skipped);
                }
                [None, None] => return Ok(empty_page(RewindPosition::after_bucket(&name))),
                [Some(_), None] => RewindEffect::Recreate,
                [Some(_), Some(current)] if scope.prefix.is_none() => {
                    let past_bucket = PointInTimeBucket {
                        account,
                        name: name.clone(),
                        id: Some(current.id),
                        as_of: scope.target_time,
                    };
                    if changed_settings(view, &past_bucket)?
                        .iter()
                        .all(|(kind, _)| kind.rewind_rule() == RewindRule::RestoredIfDeleted)
                    {
                        return Ok(empty_page(next));
                    }
                    RewindEffect::Revert
                }
                [_, Some(_)] => return Ok(empty_page(next)),
            };

            Ok(PlannedRewindPage {
                page: RewindPage {
                    action: RewindPageAction::Bucket { name, claim: None },
                    compared_count: 0,
                    next_position: next,
                },
                effects: vec![effect],
            })
        }
        RewindPosition::Objects { bucket: name, from } => {
            let [_, current] = past_and_current_bucket(view, account, name, scope.target_time)?;
            let past_bucket = PointInTimeBucket {
                account,
                name: name.clone(),
                id: current.map(|current| current.id),
                as_of: scope.target_time,
            };
            plan_objects(view, &past_bucket, scope.prefix.as_deref().unwrap_or_default(), from)
        }
        RewindPosition::Done => Ok(empty_page(RewindPosition::Done)),
    }
}

/// Returns the first bucket, starting at the name `from`, that the account owns or has undo records for.
pub fn next_bucket(view: &dyn StateReader, account: AccountId, from: &str) -> Result<Option<String>, StoreError> {
    // Skip the hidden bucket that holds the unsent writes from a failover, because it is not rewound.
    let from = from.max(super::unsent::NAME_AFTER_HIDDEN_BUCKETS);
    let mut bucket_cursor = view.cursor(buckets::FAMILY);
    let owner_prefix = buckets::owner_prefix(account);
    bucket_cursor.seek(&buckets::by_owner(account, from).key)?;

    let next_owned =
        entry_with_prefix(&*bucket_cursor, &owner_prefix).map(|(name, _)| buckets::parse_name(name)).transpose()?;
    let mut undo_cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let account_prefix = keys::undo::account_prefix(account);

    // Skip the empty bucket name, under which the undo log stores the records of IAM identities.
    undo_cursor.seek(&keys::undo::seek_key(&account_prefix, from.max("\0").as_bytes()))?;
    let next_with_undo_records =
        entry_with_prefix(&*undo_cursor, &account_prefix).map(|(rest, _)| keys::undo::parse_name(rest)).transpose()?;
    Ok(next_owned.into_iter().chain(next_with_undo_records).min())
}

fn plan_identities(
    view: &dyn StateReader,
    account: AccountId,
    time: Timestamp,
    (first_kind, from): (u8, &str),
) -> Result<PlannedRewindPage, StoreError> {
    let mut undo_cursor = view.cursor(keys::mixed_records::MIXED_RECORDS_FAMILY);
    let mut items = Vec::new();
    let mut effects = Vec::new();
    let mut next = RewindPosition::Bucket { from: String::new() };
    let mut remaining_comparisons = KEYS_COMPARED_PER_PAGE;

    'kinds: for kind in undo::identity_row_types().map(|tag| tag as u8).filter(|kind| *kind >= first_kind) {
        let kind_prefix = keys::undo::kind_prefix(account, "", kind);
        undo_cursor
            .seek(&keys::undo::seek_key(&kind_prefix, if kind == first_kind { from.as_bytes() } else { b"" }))?;
        while let Some((rest, _)) = entry_with_prefix(&*undo_cursor, &kind_prefix) {
            let name = keys::undo::parse_name(rest)?;
            if remaining_comparisons == 0 || items.len() == REWIND_PAGE_IDENTITIES_MAX {
                next = RewindPosition::Identities { kind, from: name };
                break 'kinds;
            }

            remaining_comparisons -= 1;
            undo_cursor.seek(&keys::undo::seek_key(&kind_prefix, format!("{name}\0").as_bytes()))?;
            let [earlier, current] = past_and_current_identity(view, account, (kind, &name), time)?;
            if let Some(effect) = rewind_effect(earlier, current, |earlier, current| earlier == current) {
                items.push((kind, name));
                effects.push(effect);
            }
        }
    }

    Ok(PlannedRewindPage {
        page: RewindPage { action: RewindPageAction::Identities(items), compared_count: 0, next_position: next },
        effects,
    })
}

fn plan_objects(
    view: &dyn StateReader,
    past_bucket: &PointInTimeBucket,
    prefix: &str,
    from: &str,
) -> Result<PlannedRewindPage, StoreError> {
    let mut comparison_cursor = ComparisonCursor::new(view, past_bucket);
    let mut keys = Vec::new();
    let mut effects = Vec::new();
    let mut next = RewindPosition::after_bucket(&past_bucket.name);
    let mut compared_count = 0;
    let mut page_cost = 0;
    comparison_cursor.seek(from.as_bytes())?;

    while let Some(KeyComparison { key, past_value: earlier, current_value: current }) =
        comparison_cursor.next_comparison()?.filter(|comparison| comparison.key.starts_with(prefix))
    {
        if compared_count == KEYS_COMPARED_PER_PAGE || page_cost >= REWIND_CHANGES_PER_PAGE {
            next = RewindPosition::Objects { bucket: past_bucket.name.clone(), from: key };
            break;
        }

        compared_count += 1;
        if earlier == current {
            continue;
        }

        let decode = |value: Option<Bytes>| value.map(|value| format::decode::<Object>(&value)).transpose();
        let earlier = decode(earlier)?;
        let current = decode(current)?;
        if let Some(effect) = object_rewind_effect(earlier.as_ref(), current.as_ref()) {
            page_cost += earlier.iter().chain(&current).map(|object| object.layout.blob_count()).fold(1, usize::max);
            keys.push(key);
            effects.push(effect);
        }
    }

    Ok(PlannedRewindPage {
        page: RewindPage {
            action: RewindPageAction::Objects { bucket: past_bucket.name.clone(), keys },
            compared_count,
            next_position: next,
        },
        effects,
    })
}

/// Returns the display name of an identity kind.
pub fn identity_kind_name(kind: u8) -> &'static str {
    match AccountRowType::of(&[kind]) {
        Some(AccountRowType::User) => "user",
        Some(AccountRowType::Group) => "group",
        Some(AccountRowType::Role) => "role",
        Some(AccountRowType::Policy) => "policy",
        Some(_) | None => "identity provider",
    }
}
