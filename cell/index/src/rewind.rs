//! A rewind to a moment: its record, and the pages of what it has to change. Pure.
//!
//! Pages are planned from one node's state, and only name items. `apply` compares each of them again.

use super::{
    encryption::NamedKeyId,
    format,
    keys::{
        self, accounts, buckets,
        tags::{AccountTag, BucketTag},
        within,
    },
    lifecycle::Lifecycle,
    past::{Compared, PastBucket, Walk},
    record::{Bucket, Object},
    relocation,
    undo::{self, IDENTITIES, Item},
};
use bulkhead_cell_limits::undo::{COMPARED_PER_PAGE, IDENTITIES_PER_PAGE, REWOUND_PER_PAGE};
use bulkhead_model::{AccountId, ClaimId, Epoch, Timestamp, api::cell::Effect};
use bulkhead_moves::call::Terms;
use bulkhead_replica::{Reader, StoreError};
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::BTreeSet;

/// The moment to go back to, and the part of the account that does.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Target {
    pub at: Timestamp,
    /// `None` is the whole account.
    pub bucket: Option<String>,
    /// With one, settings stay as they are.
    pub prefix: Option<String>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rewind {
    pub id: u32,
    pub target: Target,
    /// All its changes have later times. An item that changes after this is left alone.
    pub began: Timestamp,
    pub ended: Option<Timestamp>,
    pub step: u64,
    pub position: Position,
    pub counts: Counts,
    pub failures: Vec<String>,
    /// Set by [`RewindCommand::Begin`]. A rewind of format 12 does not pause the lifecycle rules that it brings back, replicate its deletions, or keep
    /// replication rules.
    pub is_guarded: bool,
    pub is_cancelled: bool,
    /// The account's managed KMS key, which has no row. An object with any other key that has no row is skipped, because that key is destroyed.
    pub managed_key: Option<NamedKeyId>,
}

/// Commands that return an account to an earlier state. All need format 14. `day_ms` is the length of a day for the waiting periods of named keys.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum RewindCommand {
    /// Begins a rewind to a moment, and restarts pending key deletions. Does nothing if the last rewind has this id.
    Begin { account: AccountId, id: u32, target: Target, day_ms: u64, managed_key: Option<NamedKeyId> },
    /// Stops the rewind with this id, if it is running. Its changes so far stay.
    Cancel { account: AccountId, id: u32 },
    /// The order `Activate` for a copy that may lack changes. Also pauses its lifecycle rules and restarts its pending key deletions.
    Activate { account: AccountId, began: Epoch, epoch: Epoch, terms: Terms, day_ms: u64 },
    /// Resumes the paused lifecycle rules of the account, or of one bucket.
    ConfirmRules { account: AccountId, bucket: Option<String> },
}

#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Counts {
    pub compared: u64,
    pub restored: u64,
    pub deleted: u64,
    pub buckets: u64,
    pub identities: u64,
    pub failed: u64,
}

/// The first thing that a rewind has not compared yet.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Position {
    Identities {
        kind: u8,
        from: String,
    },
    /// The first bucket whose name is not before this.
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
pub struct Page {
    pub work: Work,
    pub compared: u64,
    pub next: Position,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Work {
    /// Each by its kind and name.
    Identities(Vec<(u8, String)>),
    /// Rewinds a bucket's settings. With a claim it makes the bucket again first.
    Bucket {
        name: String,
        claim: Option<ClaimId>,
    },
    Objects {
        bucket: String,
        keys: Vec<String>,
    },
    /// Records why something cannot be restored.
    Fail(String),
    Nothing,
}

/// A page, and what it would do to each of its items.
pub struct Planned {
    pub page: Page,
    pub effects: Vec<Effect>,
}

impl Target {
    pub fn start(&self) -> Position {
        match &self.bucket {
            Some(name) => Position::Bucket { from: name.clone() },
            None => Position::Identities { kind: 0, from: String::new() },
        }
    }
}

impl Position {
    /// No name contains a zero byte, so this is before the next bucket.
    pub fn after_bucket(name: &str) -> Self {
        Self::Bucket { from: format!("{name}\0") }
    }
}

fn effect<T>(then: Option<T>, now: Option<T>, is_same: impl FnOnce(T, T) -> bool) -> Option<Effect> {
    match (then, now) {
        (Some(then), Some(now)) => (!is_same(then, now)).then_some(Effect::Revert),
        (Some(_), None) => Some(Effect::BringBack),
        (None, Some(_)) => Some(Effect::Delete),
        (None, None) => None,
    }
}

/// The change that gives a key its earlier object. Dates, version ids and locks are never restored, so they do not count.
pub fn object_effect(then: Option<&Object>, now: Option<&Object>) -> Option<Effect> {
    effect(then, now, |then, now| {
        relocation::has_same_bytes(then, now)
            && then.etag == now.etag
            && now.has_headers_of(then)
            && (&then.marks.tags, &then.marks.acl) == (&now.marks.tags, &now.marks.acl)
    })
}

/// An identity then and now.
///
/// # Errors
/// When the store cannot be read. The same holds below.
pub fn identity(
    view: &dyn Reader,
    account: AccountId,
    (kind, name): (u8, &str),
    at: Timestamp,
) -> Result<[Option<Bytes>; 2], StoreError> {
    let now = view.get(accounts::FAMILY, &accounts::named(kind, account, name))?;
    let item = Item { bucket: "", kind, key: name };
    Ok([undo::value_at(&mut *view.cursor(keys::replays::FAMILY), (account, item), at, now.as_deref())?, now])
}

/// The account's bucket of this name then and now.
pub fn bucket(
    view: &dyn Reader,
    account: AccountId,
    name: &str,
    at: Timestamp,
) -> Result<[Option<Bucket>; 2], StoreError> {
    let now = buckets::by_name(name).get(view)?.filter(|bucket| bucket.owner == account);
    let item = Item { bucket: name, kind: BucketTag::ByName as u8, key: "" };
    let encoded = now.as_ref().map(format::encode);
    let then = undo::value_at(&mut *view.cursor(keys::replays::FAMILY), (account, item), at, encoded.as_deref())?;
    Ok([then.map(|then| format::decode(&then)).transpose()?, now])
}

/// The settings of a bucket that differ, each with its value then. Versioning and object lock are never taken back.
pub fn settings(view: &dyn Reader, of: &PastBucket) -> Result<Vec<(BucketTag, Option<Bytes>)>, StoreError> {
    let mut records = view.cursor(keys::replays::FAMILY);
    let mut differing = Vec::new();
    for kind in buckets::settings() {
        let now =
            of.id.map(|id| view.get(buckets::FAMILY, &buckets::setting(kind, id, &of.name))).transpose()?.flatten();
        let item = Item { bucket: &of.name, kind: kind as u8, key: "" };
        let then = undo::value_at(&mut *records, (of.account, item), of.at, now.as_deref())?;
        let is_same = match (kind, &then, &now) {
            (BucketTag::ByName, Some(then), Some(now)) => {
                format::decode::<Bucket>(then)?.encryption == format::decode::<Bucket>(now)?.encryption
            }
            (BucketTag::Lifecycle, Some(then), Some(now)) => {
                let then: Lifecycle = format::decode(then)?;
                let now: Lifecycle = format::decode(now)?;
                (then.rules, then.minimum) == (now.rules, now.minimum)
            }
            _ => then == now,
        };
        differing.extend((!is_same).then_some((kind, then)));
    }
    Ok(differing)
}

/// What a rewind of a bucket's settings would bring back or change.
#[derive(Debug, Default)]
pub struct RuleChanges {
    /// The ids of the lifecycle rules that are not in force now.
    pub revived: BTreeSet<String>,
    /// The bucket exists, and its replication rules were different.
    pub replication_differs: bool,
}

pub fn rule_changes(
    view: &dyn Reader,
    account: AccountId,
    name: &str,
    at: Timestamp,
) -> Result<RuleChanges, StoreError> {
    let id = buckets::by_name(name).get(view)?.filter(|bucket| bucket.owner == account).map(|bucket| bucket.id);
    let mut changes = RuleChanges::default();
    for (kind, then) in settings(view, &PastBucket { account, name: name.into(), id, at })? {
        changes.replication_differs |= kind == BucketTag::Replication && id.is_some();
        if let (BucketTag::Lifecycle, Some(then)) = (kind, then) {
            let present = id.map(|id| buckets::lifecycle(id).get(view)).transpose()?.flatten();
            changes.revived = format::decode::<Lifecycle>(&then)?.revived(present.as_ref());
        }
    }
    Ok(changes)
}

/// The page that begins at `from`.
pub fn plan(view: &dyn Reader, account: AccountId, target: &Target, from: &Position) -> Result<Planned, StoreError> {
    let nothing = |next| Planned { page: Page { work: Work::Nothing, compared: 0, next }, effects: Vec::new() };
    match from {
        Position::Identities { kind, from } => plan_identities(view, account, target.at, (*kind, from)),
        Position::Bucket { from } => {
            let name = next_bucket(view, account, from)?;
            let Some(name) = name.filter(|name| target.bucket.as_ref().is_none_or(|only| only == name)) else {
                return Ok(nothing(Position::Done));
            };
            let next = Position::Objects { bucket: name.clone(), from: target.prefix.clone().unwrap_or_default() };
            let effect = match bucket(view, account, &name, target.at)? {
                [None, None] => return Ok(nothing(Position::after_bucket(&name))),
                [Some(_), None] => Effect::BringBack,
                [Some(_), Some(now)] if target.prefix.is_none() => {
                    let past = PastBucket { account, name: name.clone(), id: Some(now.id), at: target.at };
                    if settings(view, &past)?
                        .iter()
                        .all(|(kind, _)| matches!(kind, BucketTag::Replication | BucketTag::Notifications))
                    {
                        return Ok(nothing(next));
                    }
                    Effect::Revert
                }
                [_, Some(_)] => return Ok(nothing(next)),
            };
            Ok(Planned {
                page: Page { work: Work::Bucket { name, claim: None }, compared: 0, next },
                effects: vec![effect],
            })
        }
        Position::Objects { bucket: name, from } => {
            let [_, now] = bucket(view, account, name, target.at)?;
            let past = PastBucket { account, name: name.clone(), id: now.map(|now| now.id), at: target.at };
            plan_objects(view, &past, target.prefix.as_deref().unwrap_or_default(), from)
        }
        Position::Done => Ok(nothing(Position::Done)),
    }
}

/// The first bucket from this name on that the account has, or has records of.
pub fn next_bucket(view: &dyn Reader, account: AccountId, from: &str) -> Result<Option<String>, StoreError> {
    // Versions that a failover left behind do not go back in time.
    let from = from.max(super::unsent::AFTER_HIDDEN);
    let mut owned = view.cursor(buckets::FAMILY);
    let of_owner = buckets::of_owner(account);
    owned.seek(&buckets::by_owner(account, from).key)?;
    let owned = within(&*owned, &of_owner).map(|(name, _)| buckets::name(name)).transpose()?;
    let mut records = view.cursor(keys::replays::FAMILY);
    let of_account = keys::undo::of_account(account);
    // The empty name is that of identities.
    records.seek(&keys::undo::from(&of_account, from.max("\0").as_bytes()))?;
    let recorded = within(&*records, &of_account).map(|(rest, _)| keys::undo::name(rest)).transpose()?;
    Ok(owned.into_iter().chain(recorded).min())
}

fn plan_identities(
    view: &dyn Reader,
    account: AccountId,
    at: Timestamp,
    (first, from): (u8, &str),
) -> Result<Planned, StoreError> {
    let mut records = view.cursor(keys::replays::FAMILY);
    let mut items = Vec::new();
    let mut effects = Vec::new();
    let mut next = Position::Bucket { from: String::new() };
    let mut left = COMPARED_PER_PAGE;
    'kinds: for kind in IDENTITIES.map(|tag| tag as u8).into_iter().filter(|kind| *kind >= first) {
        let of_kind = keys::undo::of_kind(account, "", kind);
        records.seek(&keys::undo::from(&of_kind, if kind == first { from.as_bytes() } else { b"" }))?;
        while let Some((rest, _)) = within(&*records, &of_kind) {
            let name = keys::undo::name(rest)?;
            if left == 0 || items.len() == IDENTITIES_PER_PAGE {
                next = Position::Identities { kind, from: name };
                break 'kinds;
            }
            left -= 1;
            records.seek(&keys::undo::from(&of_kind, format!("{name}\0").as_bytes()))?;
            let [then, now] = identity(view, account, (kind, &name), at)?;
            if let Some(effect) = effect(then, now, |then, now| then == now) {
                items.push((kind, name));
                effects.push(effect);
            }
        }
    }
    Ok(Planned { page: Page { work: Work::Identities(items), compared: 0, next }, effects })
}

fn plan_objects(view: &dyn Reader, past: &PastBucket, prefix: &str, from: &str) -> Result<Planned, StoreError> {
    let mut walk = Walk::new(view, past);
    let mut keys = Vec::new();
    let mut effects = Vec::new();
    let mut next = Position::after_bucket(&past.name);
    let mut compared = 0;
    let mut weight = 0;
    walk.seek(from.as_bytes())?;
    while let Some(Compared { key, then, now }) = walk.step()?.filter(|found| found.key.starts_with(prefix)) {
        if compared == COMPARED_PER_PAGE || weight >= REWOUND_PER_PAGE {
            next = Position::Objects { bucket: past.name.clone(), from: key };
            break;
        }
        compared += 1;
        if then == now {
            continue;
        }
        let decoded = |value: Option<Bytes>| value.map(|value| format::decode::<Object>(&value)).transpose();
        let then = decoded(then)?;
        let now = decoded(now)?;
        if let Some(effect) = object_effect(then.as_ref(), now.as_ref()) {
            weight += then.iter().chain(&now).map(|object| object.layout.blobs()).fold(1, usize::max);
            keys.push(key);
            effects.push(effect);
        }
    }
    Ok(Planned { page: Page { work: Work::Objects { bucket: past.name.clone(), keys }, compared, next }, effects })
}

/// The word for an identity of this kind.
pub fn kind_name(kind: u8) -> &'static str {
    match AccountTag::of(&[kind]) {
        Some(AccountTag::User) => "user",
        Some(AccountTag::Group) => "group",
        Some(AccountTag::Role) => "role",
        Some(AccountTag::Policy) => "policy",
        Some(_) | None => "identity provider",
    }
}
