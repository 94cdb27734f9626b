//! Carries out a rewind to a moment, page by page. Its writes are ordinary ones: they make versions, keep locked ones, and have undo records.

use super::{
    Decision, Stop, buckets as bucket_rows,
    draft::Draft,
    moves, restrictions, timers, undo, usage,
    write::{self, Content, Limit, Replicate},
};
use crate::{
    apply::restrictions::protections,
    command::{BucketChange, Condition, Done, Refusal},
    copy,
    encryption::NamedKeyId,
    format,
    identity::{Identity, UserKey},
    keys::{
        self, accounts, buckets, objects,
        tags::{AccountTag, BucketTag},
    },
    lifecycle::{Lifecycle, TransitionMinimum},
    past::{Past, PastBucket},
    record::{Bucket, BucketId, Object},
    residence::MoveCommand,
    restrictions::ItemKind,
    rewind::{self, Counts, Page, Position, Rewind, RewindCommand, Target, Work},
    version::{Marks, Versioning},
};
use bulkhead_cell_limits::undo::REWIND_FAILURES_KEPT;
use bulkhead_model::{AccountId, ClaimId, Timestamp};
use bulkhead_moves::{Order, Presence};
use bulkhead_replica::Reader as _;
use bytes::Bytes;
use std::collections::BTreeSet;

pub(super) fn run(draft: &mut Draft<'_>, command: RewindCommand) -> Decision {
    match command {
        RewindCommand::Begin { account, id, target, day_ms, managed_key } => {
            begin(draft, account, id, target, Some((day_ms, managed_key)))?
        }
        RewindCommand::Cancel { account, id } => cancel(draft, account, id)?,
        RewindCommand::Activate { account, began, epoch, terms, day_ms } => {
            let was_copy = matches!(moves::residence(draft, account)?.presence, Presence::Copy { .. });
            moves::run(draft, MoveCommand::Order { account, order: Order::Activate { began, epoch }, terms })?;
            // A repeated command must not pause rules that were confirmed in between.
            if was_copy {
                timers::hold_all(draft, account, day_ms)?;
            }
        }
        RewindCommand::ConfirmRules { account, bucket } => timers::confirm_rules(draft, account, bucket.as_deref())?,
    }
    Ok(Done::Ok)
}

/// The command of format 12 has no `guards` (the length of a day and the managed key), and begins a rewind that is not [guarded](Rewind::is_guarded).
pub(super) fn begin(
    draft: &mut Draft<'_>,
    account: AccountId,
    id: u32,
    target: Target,
    guards: Option<(u64, Option<NamedKeyId>)>,
) -> Decision<()> {
    match moves::residence(draft, account)?.presence {
        Presence::Serving { .. } => {}
        presence => return Err(Refusal::Presence(presence).into()),
    }
    match draft.get(&keys::undo::rewind(account))? {
        Some(last) if last.id == id => return Ok(()),
        Some(last) if last.ended.is_none() => return Err(Refusal::RewindRuns.into()),
        Some(_) | None => {}
    }
    let began = draft.time();
    let window = if draft.cell_format >= crate::format::V15 {
        crate::undo::kept_window(draft.view(), account)
    } else {
        undo::window(draft, account)
    };
    let earliest = window?.map(|window| window.earliest(began));
    if earliest.is_none_or(|earliest| !(earliest..=began).contains(&target.at)) {
        return Err(Refusal::OutsideUndoLog.into());
    }
    // So `began` is a moment before all that the rewind changes.
    draft.cell.time = Timestamp(began.0 + 1);
    let position = target.start();
    let counts = Counts::default();
    let failures = Vec::new();
    let is_guarded = guards.is_some();
    let is_cancelled = false;
    let managed_key = guards.and_then(|(_, managed_key)| managed_key);
    let rewind = Rewind {
        id,
        target,
        began,
        ended: None,
        step: 0,
        position,
        counts,
        failures,
        is_guarded,
        is_cancelled,
        managed_key,
    };
    draft.put(keys::undo::rewind(account), &rewind);
    draft.put(keys::undo::rewinding(account), &());
    // Restored objects may need a key that is about to be destroyed.
    if let Some((day_ms, _)) = guards {
        timers::pause_key_deletions(draft, account)?;
        timers::restart_key_deletions(draft, account, day_ms)?;
    }
    Ok(())
}

fn cancel(draft: &mut Draft<'_>, account: AccountId, id: u32) -> Decision<()> {
    let row = keys::undo::rewind(account);
    let Some(mut rewind) = draft.get(&row)?.filter(|known| (known.id, known.ended) == (id, None)) else {
        return Ok(());
    };
    let rest = match &rewind.position {
        Position::Identities { .. } => "the remaining users, groups, roles and policies, and all buckets".into(),
        Position::Bucket { from } if from.is_empty() => "all buckets".into(),
        Position::Bucket { from } => match from.strip_suffix('\0') {
            Some(done) => format!("everything after bucket {done}"),
            None => format!("everything from bucket {from} on"),
        },
        Position::Objects { bucket, from } if from.is_empty() => {
            format!("everything from the objects of bucket {bucket} on")
        }
        Position::Objects { bucket, from } => format!("everything from key {from:?} of bucket {bucket} on"),
        Position::Done => String::from("the rest"),
    };
    rewind.failures.insert(0, format!("{rest}: the restore was cancelled"));
    rewind.counts.failed += 1;
    draft.put(row, &Rewind { ended: Some(draft.time()), is_cancelled: true, ..rewind });
    draft.delete(keys::undo::rewinding(account));
    Ok(())
}

pub(super) fn step(draft: &mut Draft<'_>, account: AccountId, (id, step): (u32, u64), page: Page) -> Decision<()> {
    let known = draft.get(&keys::undo::rewind(account))?;
    let Some(rewind) = known.filter(|known| (known.id, known.step, known.ended) == (id, step, None)) else {
        return Ok(());
    };
    let mut rewinder = Rewinder { draft, account, rewind };
    rewinder.rewind.position = page.next;
    // Without its records the account's past would be made up.
    if undo::window(rewinder.draft, account)?.is_none_or(|window| window.since > rewinder.rewind.target.at) {
        rewinder.rewind.position = Position::Done;
        rewinder.fail("the rest: the undo log was switched off".into());
    } else {
        rewinder.work(page.work)?;
    }
    let Rewinder { draft, mut rewind, .. } = rewinder;
    rewind.step = step + 1;
    rewind.counts.compared = rewind.counts.compared + page.compared;
    if rewind.position == Position::Done {
        rewind.ended = Some(draft.time());
        draft.delete(keys::undo::rewinding(account));
    }
    draft.put(keys::undo::rewind(account), &rewind);
    Ok(())
}

struct Rewinder<'r, 'd> {
    draft: &'r mut Draft<'d>,
    account: AccountId,
    rewind: Rewind,
}

impl Rewinder<'_, '_> {
    fn work(&mut self, work: Work) -> Decision<()> {
        match work {
            Work::Identities(items) => items.iter().try_for_each(|(kind, name)| self.identity(*kind, name, &items))?,
            Work::Bucket { name, claim } => self.bucket(&name, claim)?,
            Work::Objects { bucket, keys } => self.objects(&bucket, &keys)?,
            Work::Fail(why) => self.fail(why),
            Work::Nothing => {}
        }
        Ok(())
    }

    fn fail(&mut self, why: String) {
        self.rewind.counts.failed += 1;
        if self.rewind.failures.len() < REWIND_FAILURES_KEPT {
            self.rewind.failures.push(why);
        }
    }

    fn identity(&mut self, kind: u8, name: &str, page: &[(u8, String)]) -> Decision<()> {
        let view = self.draft.view();
        let account = self.account;
        let Rewind { target, began, .. } = &self.rewind;
        let [then, now] = rewind::identity(view, account, (kind, name), target.at)?;
        if then == now || rewind::identity(view, account, (kind, name), *began)?[0] != now {
            return Ok(());
        }
        if kind == AccountTag::User as u8 {
            let user = |value: &Option<Bytes>| value.as_deref().map(format::decode::<Identity>).transpose();
            let kept = user(&then)?.map(|user| user.id);
            if let Some(user) = user(&now)?.filter(|user| Some(&user.id) != kept.as_ref()) {
                self.detach_keys(name, self.former_name(&user.id, page)?)?;
            }
        }
        self.draft.put_or_delete(accounts::FAMILY, &accounts::named(kind, account, name), then);
        super::identities::next_revision(self.draft, account)?;
        self.rewind.counts.identities += 1;
        Ok(())
    }

    /// The name that a renamed user had then.
    fn former_name(&self, id: &str, page: &[(u8, String)]) -> Decision<Option<String>> {
        for (kind, name) in
            page.iter().filter(|(kind, _)| *kind == AccountTag::User as u8 && self.draft.cell_format >= format::V15)
        {
            let at = |time| rewind::identity(self.draft.view(), self.account, (*kind, name), time);
            let [then, now] = at(self.rewind.target.at)?;
            let user = then.as_deref().map(format::decode::<Identity>).transpose()?;
            if let Some(user) = user.filter(|user| user.id == id)
                && at(self.rewind.began)?[0] == now
            {
                return Ok(Some(user.name));
            }
        }
        Ok(None)
    }

    /// Moves a user's access keys to its former name, or deletes them. An earlier user of the same name must not get them.
    fn detach_keys(&mut self, user: &str, former_name: Option<String>) -> Decision<()> {
        for key in copy::access_keys(self.draft.view(), self.account, &[], usize::MAX)? {
            let row = keys::identities::user_key(&key);
            let Some(stored) = row.get(self.draft.view())?.filter(|of| of.user.eq_ignore_ascii_case(user)) else {
                continue;
            };
            match former_name.clone() {
                Some(user) => self.draft.put(row, &UserKey { user, ..stored }),
                None => super::identities::delete_key(self.draft, self.account, &key),
            }
        }
        Ok(())
    }

    fn bucket(&mut self, name: &str, claim: Option<ClaimId>) -> Decision<()> {
        let view = self.draft.view();
        let account = self.account;
        let at = self.rewind.target.at;
        let [Some(then), now] = rewind::bucket(view, account, name, at)? else { return Ok(()) };
        let past = |at| PastBucket { account, name: name.into(), id: now.as_ref().map(|now| now.id), at };
        let (id, changed_since) = match (&now, claim) {
            (Some(now), _) => (now.id, rewind::settings(view, &past(self.rewind.began))?),
            (None, Some(claim)) => match self.make_again(name, then, claim) {
                Ok(id) => (id, Vec::new()),
                Err(Stop::Refused(refusal)) if refusal.is_final() => {
                    self.rewind.position = Position::after_bucket(name);
                    self.fail(format!("bucket {name}: {refusal}"));
                    return Ok(());
                }
                Err(stop) => return Err(stop),
            },
            // Deleted since the page was planned: the next one has a claim.
            (None, None) => return Err(Refusal::NoSuchBucket.into()),
        };
        for (kind, value) in rewind::settings(view, &past(at))? {
            // An existing bucket keeps its replication and notification rules: its destinations rely on them.
            let stays = now.is_some()
                && (kind == BucketTag::Notifications || (kind == BucketTag::Replication && self.rewind.is_guarded));
            if !stays && changed_since.iter().all(|(changed, _)| *changed != kind) {
                self.setting(id, name, kind, value)?;
            }
        }
        self.rewind.counts.buckets += 1;
        Ok(())
    }

    fn make_again(&mut self, name: &str, then: Bucket, claim: ClaimId) -> Decision<BucketId> {
        let versioning = match then.mode.versioning {
            Versioning::Never => None,
            mode => Some(BucketChange::Versioning { enabled: mode == Versioning::Enabled }),
        };
        let lock = then.mode.object_lock.map(|lock| BucketChange::ObjectLock { default: lock.default });
        let changes = versioning.into_iter().chain(lock).collect();
        bucket_rows::create(self.draft, name.into(), self.account, claim, then.location, changes)?;
        let id = self.draft.get(&buckets::by_name(name))?.ok_or(Refusal::NoSuchBucket)?.id;

        // Restrictions apply to the rows that a rewind writes, and the bucket may have had neither of these.
        if self.draft.cell_format >= format::V15 {
            for kind in [BucketTag::Access, BucketTag::Tags] {
                self.setting(id, name, kind, None)?;
            }
        }
        Ok(id)
    }

    fn setting(&mut self, id: BucketId, name: &str, kind: BucketTag, value: Option<Bytes>) -> Decision<()> {
        // These two have counterparts in the bucket's other rows.
        let change = match (kind, value) {
            (BucketTag::ByName, None) => return Ok(()),
            (BucketTag::ByName, Some(bucket)) => {
                let kinds = [ItemKind::ObjectProtection];
                restrictions::objects::restrict_revived(self.draft, self.account, name, &kinds, self.rewind.target.at)?;

                let past: Bucket = format::decode(&bucket)?;
                let is_blocked =
                    protections::has_blocked_customer_keys(self.draft, name, &past, self.rewind.target.at)?;
                BucketChange::Encryption {
                    default: Some(past.encryption.default),
                    allows_customer_keys: Some(past.encryption.allows_customer_keys && !is_blocked),
                }
            }
            (BucketTag::Lifecycle, None) => {
                BucketChange::Lifecycle { rules: Vec::new(), minimum: TransitionMinimum::default() }
            }
            (BucketTag::Lifecycle, Some(lifecycle)) => {
                let then: Lifecycle = format::decode(&lifecycle)?;
                let now = self.draft.get(&buckets::lifecycle(id))?;
                let paused = if self.rewind.is_guarded { then.revived(now.as_ref()) } else { BTreeSet::new() };
                return timers::set_rules(self.draft, id, Lifecycle { paused, ..then });
            }
            (kind, value) => {
                self.draft.put_or_delete(buckets::FAMILY, &buckets::setting(kind, id, name), value);
                return Ok(());
            }
        };
        protections::change_bucket(self.draft, id, change).map(drop)
    }

    fn objects(&mut self, name: &str, keys: &[String]) -> Decision<()> {
        let view = self.draft.view();
        let account = self.account;
        let Some(bucket) = buckets::by_name(name).get(view)?.filter(|bucket| bucket.owner == account) else {
            self.rewind.position = Position::after_bucket(name);
            self.fail(format!("bucket {name}: it was deleted during the restore"));
            return Ok(());
        };
        let past = |at| PastBucket { account, name: name.into(), id: Some(bucket.id), at };
        let then = past(self.rewind.target.at);
        let began = past(self.rewind.began);
        let mut changes = Vec::new();
        let mut revived = Vec::new();
        for key in keys {
            let row = objects::row(bucket.id, key);
            let now = view.get(row.family, &row.key)?;
            if (Past { view, bucket: &began }).get(row.family, &row.key)? != now {
                continue;
            }
            let then = row.get(&Past { view, bucket: &then })?;
            let now = now.as_deref().map(format::decode).transpose()?;
            if rewind::object_effect(then.as_ref(), now.as_ref()).is_none() {
                continue;
            }
            if self.needs_destroyed_key(then.as_ref())? {
                self.fail(format!("object {key:?} of bucket {name}: its KMS key has been destroyed"));
            } else {
                revived.extend(then.iter().flat_map(|then| restrictions::objects::possible_losses(&then.marks)));
                changes.push((key, then));
            }
        }
        // A bucket that this rewind has recreated already has the denials of its own past.
        if !revived.is_empty() && bucket.created < self.rewind.began {
            restrictions::objects::inherit_from_earlier_bucket(self.draft, name, self.rewind.target.at)?;
        }
        restrictions::objects::restrict_revived(self.draft, account, name, &revived, self.rewind.target.at)?;

        if !changes.is_empty() {
            timers::pause_expiry_of_history(self.draft, bucket.id)?;
        }

        let replicate = if self.rewind.is_guarded { Replicate::ByRules } else { Replicate::Never };
        let state = usage::bucket(self.draft, bucket.id)?;
        let counts = &mut self.rewind.counts;
        write::batch(self.draft, (bucket.id, state), Limit::Capacity, |writer| {
            for (key, then) in changes {
                if let Some(then) = then {
                    let object = Object { marks: Marks { retention: None, legal_hold: false, ..then.marks }, ..then };
                    writer.keeping_history(key, |writer| {
                        writer.put(key, &Condition::default(), object, Content::Recorded)
                    })?;
                    counts.restored += 1;
                } else {
                    writer.keeping_history(key, |writer| writer.delete(key, replicate, |_| Ok(())))?;
                    counts.deleted += 1;
                }
            }
            Ok(())
        })
    }

    fn needs_destroyed_key(&self, object: Option<&Object>) -> Decision<bool> {
        let Some((key, managed)) = object.and_then(Object::named_key).zip(self.rewind.managed_key) else {
            return Ok(false);
        };
        Ok(key != managed && self.draft.get(&keys::named_keys::key(self.account, key))?.is_none())
    }
}
