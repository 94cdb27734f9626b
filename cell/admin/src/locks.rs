//! `POST /admin/v1/accounts/{account}/locks`: finds out until when object lock protects data of an account.
//!
//! Reads every version in the account's buckets with object lock, a limited number for each call.

use super::{
    Admin,
    accounts::{id, json},
    error::AdminError,
};
use axum::{
    Json,
    body::Bytes,
    extract::{Path, State},
};
use bulkhead_cell_index::{
    list::lockable::{self, Place},
    residence,
    restrictions::{self, ItemKind},
    version::{Marks, Retention, RetentionMode},
    view::IndexView,
};
use bulkhead_cell_limits::LIFECYCLE_ROWS_PER_PAGE;
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{AccountLocks, FindLocks},
};
use bulkhead_moves::Presence;
use bulkhead_replica::{Reader, StoreError};

pub(super) async fn find(
    State(admin): State<Admin>,
    Path(account): Path<String>,
    body: Bytes,
) -> Result<Json<AccountLocks>, AdminError> {
    let account = id(&account)?;
    let FindLocks { after } = json(&body)?;
    let unknown = |after: &String| AdminError::Invalid(format!("{after:?} is not a valid continuation token"));
    let after = after.map(|after| Place::parse(&after).ok_or_else(|| unknown(&after))).transpose()?;
    Ok(Json(admin.query(move |view| search(view, account, after.as_ref(), LIFECYCLE_ROWS_PER_PAGE)).await?))
}

/// Looks at the `max` versions that follow `after`.
fn search<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    after: Option<&Place>,
    max: usize,
) -> Result<AccountLocks, StoreError> {
    let now = view.time()?;
    let mut found = AccountLocks::default();
    let next = lockable::walk(view, account, after, max, |object| add(&mut found, &object.marks, now))?;
    if after.is_none() {
        found.legal_holds = found.legal_holds.max(versions_with_unknown_locks(view, account)?);
    }
    Ok(AccountLocks { next: next.as_ref().map(Place::show), ..found })
}

/// Counts the versions that may have lost a lock in a recovery. Only the account's own cell can confirm them.
fn versions_with_unknown_locks<R: Reader>(view: &IndexView<R>, account: AccountId) -> Result<u64, StoreError> {
    if !matches!(residence::of(view.reader(), account)?.presence, Presence::Serving { .. }) {
        return Ok(0);
    }

    let mut count = 0;
    for item in restrictions::paused(view.reader(), account)? {
        if item.kind == ItemKind::ObjectLocks
            && let Some(bucket) = view.bucket(&String::from_utf8_lossy(&item.name))?
            && bucket.owner == account
        {
            count += view.bucket_state(bucket.id)?.map_or(0, |state| state.usage.objects);
        }
    }
    Ok(count)
}

fn add(found: &mut AccountLocks, marks: &Marks, now: Timestamp) {
    found.legal_holds += u64::from(marks.legal_hold);
    let Some(Retention { mode, until }) = marks.retention.filter(|retention| retention.until > now) else { return };
    let last = match mode {
        RetentionMode::Compliance => &mut found.compliance_until,
        RetentionMode::Governance => &mut found.governance_until,
    };
    *last = (*last).max(Some(until));
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::{BucketChange, Command, DeleteObject, Done, PutObject, Refusal},
        record::BucketId,
        testing::{World, account},
        version::{VersionId, VersionName},
    };

    const DAY: u64 = 24 * 60 * 60 * 1000;

    fn locked_bucket(world: &mut World, name: &str) -> BucketId {
        let bucket = world.bucket(name, 1);
        for change in [BucketChange::Versioning { enabled: true }, BucketChange::ObjectLock { default: None }] {
            world.must(Command::ChangeBucket { bucket, change });
        }
        bucket
    }

    fn put(world: &mut World, bucket: BucketId, key: &str, marks: Marks) -> VersionId {
        let put = world.small(bucket, key, 1, 5);
        world.must(Command::PutObject(PutObject { marks, ..put })).and_version().1.expect("the bucket has versions")
    }

    fn retained(world: &World, mode: RetentionMode, days: u64) -> (Marks, Timestamp) {
        let until = Timestamp(world.time.0 + days * DAY);
        (Marks { retention: Some(Retention { mode, until }), ..Marks::default() }, until)
    }

    /// All of a search, with so many versions in each answer.
    fn locks(world: &World, max: usize) -> AccountLocks {
        let mut found = AccountLocks::default();
        loop {
            let after = found.next.take().map(|next| Place::parse(&next).expect("its own place"));
            found = found.and(search(&world.view(), account(1), after.as_ref(), max).expect("memory"));
            if found.next.is_none() {
                return found;
            }
        }
    }

    #[test]
    fn the_last_lock_is_found_whatever_the_size_of_an_answer() {
        let mut world = World::new();
        world.bucket("plain", 1);
        let first = locked_bucket(&mut world, "first");
        let second = locked_bucket(&mut world, "second");
        let (long, compliance) = retained(&world, RetentionMode::Compliance, 9);
        let (short, _) = retained(&world, RetentionMode::Compliance, 5);
        let (bypassed, governance) = retained(&world, RetentionMode::Governance, 30);
        for (bucket, marks) in [(first, long), (first, short), (second, bypassed)] {
            put(&mut world, bucket, "a/b", marks);
        }
        put(&mut world, second, "held", Marks { legal_hold: true, ..Marks::default() });
        put(&mut world, second, "free", Marks::default());
        let expected = AccountLocks {
            compliance_until: Some(compliance),
            governance_until: Some(governance),
            legal_holds: 1,
            next: None,
        };
        for max in [1, 2, 3, 100] {
            assert_eq!(locks(&world, max), expected, "{max} versions at once");
        }
        world.time = Timestamp(world.time.0 + 10 * DAY);
        world.reopen();
        assert_eq!(locks(&world, 2), AccountLocks { compliance_until: None, ..expected });
    }

    #[test]
    fn neither_a_locked_version_nor_its_bucket_nor_its_account_can_be_deleted() {
        let mut world = World::new();
        let bucket = locked_bucket(&mut world, "locked");
        let (marks, until) = retained(&world, RetentionMode::Compliance, 9);
        let version = put(&mut world, bucket, "k", marks);
        let object = DeleteObject { key: "k".into(), version: Some(VersionName::Id(version)), ..Default::default() };
        let delete_version = Command::DeleteObjects { bucket, objects: vec![object], bypass: true };
        let Done::VersionsDeleted(outcomes) = world.must(delete_version) else { panic!("the bucket has versions") };
        assert_eq!(outcomes, [Err(Refusal::Locked { until: Some(until) })]);
        let delete_bucket = Command::DeleteBucket { bucket, name: "locked".into() };
        assert_eq!(world.refused(delete_bucket), Refusal::BucketNotEmpty);
        let delete_account = Command::DeleteAccount { account: account(1) };
        assert_eq!(world.refused(delete_account), Refusal::AccountNotEmpty { buckets: 1 });
    }
}
