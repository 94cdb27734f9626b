//! `POST /admin/v1/accounts/{account}/locks`: reports the latest retention dates and the number of legal holds in an
//! account.
//!
//! The search reads every version in the account's buckets that have Object Lock enabled. Each call reads a limited
//! number of versions and returns a continuation token.

use super::{AdminState, error::AdminError};
use bulkhead_cell_index::{
    list::version_scan::{self, VersionScanPosition},
    move_state,
    restrictions::{self, ConfigItemKind},
    version::{Retention, RetentionMode, VersionAttributes},
    view::IndexView,
};
use bulkhead_cell_limits::LIFECYCLE_ROWS_PER_PAGE;
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::{AccountLocks, FindLocks},
    clock::limit_stored_time,
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_transfer::AccountPresence;

pub(super) async fn find_locks(
    admin: AdminState,
    account: AccountId,
    FindLocks { after }: FindLocks,
) -> Result<AccountLocks, AdminError> {
    let invalid_token =
        |after: &String| AdminError::InvalidRequest(format!("{after:?} is not a valid continuation token"));
    let after =
        after.map(|after| VersionScanPosition::parse(&after).ok_or_else(|| invalid_token(&after))).transpose()?;
    let expiry_time = admin.env.clock.expiry_time();
    admin
        .run_linearizable_read(move |view| {
            search_page_for_locks(view, account, after.as_ref(), LIFECYCLE_ROWS_PER_PAGE, expiry_time)
        })
        .await
}

/// Examines up to `max_versions` versions that follow `after`.
fn search_page_for_locks<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    after: Option<&VersionScanPosition>,
    max_versions: usize,
    expiry_time: Timestamp,
) -> Result<AccountLocks, StoreError> {
    let now = limit_stored_time(view.last_command_time()?, expiry_time);
    let mut account_locks = AccountLocks::default();
    let next = version_scan::scan_object_lock_buckets(view, account, after, max_versions, |object| {
        add_version_locks(&mut account_locks, &object.attributes, now)
    })?;
    if after.is_none() {
        account_locks.legal_holds = account_locks.legal_holds.max(versions_with_unknown_locks(view, account)?);
    }
    Ok(AccountLocks { next: next.as_ref().map(VersionScanPosition::encode), ..account_locks })
}

/// Counts the versions whose locks may have been lost when the account was recovered from older data. Returns 0 unless
/// this cell serves the account, because only there can an operator confirm that the locks are correct.
fn versions_with_unknown_locks<R: StateReader>(view: &IndexView<R>, account: AccountId) -> Result<u64, StoreError> {
    if !matches!(move_state::load(view.reader(), account)?.presence, AccountPresence::Serving { .. }) {
        return Ok(0);
    }

    let mut count = 0;
    for item in restrictions::paused_config_items(view.reader(), account)? {
        if item.kind == ConfigItemKind::LostObjectLocks
            && let Some(bucket) = view.bucket(&String::from_utf8_lossy(&item.name))?
            && bucket.owner == account
        {
            count += view.bucket_state(bucket.id)?.map_or(0, |state| state.usage.objects);
        }
    }

    Ok(count)
}

fn add_version_locks(account_locks: &mut AccountLocks, attributes: &VersionAttributes, now: Timestamp) {
    account_locks.legal_holds += u64::from(attributes.has_legal_hold);
    let Some(Retention { mode, until }) = attributes.retention.filter(|retention| retention.until > now) else {
        return;
    };
    let latest_retain_until = match mode {
        RetentionMode::Compliance => &mut account_locks.compliance_until,
        RetentionMode::Governance => &mut account_locks.governance_until,
    };
    *latest_retain_until = (*latest_retain_until).max(Some(until));
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::{Command, CommandResponse, DeleteObject, PutObject, Rejection},
        record::BucketId,
        version::{ClientVersionId, VersionId},
    };
    use bulkhead_index_testing::{TestIndex, account, create_object_lock_bucket};

    const DAY_MS: u64 = 24 * 60 * 60 * 1000;

    fn put_version(
        test_index: &mut TestIndex,
        bucket: BucketId,
        key: &str,
        attributes: VersionAttributes,
    ) -> VersionId {
        let put = test_index.build_inline_put(bucket, key, 1, 5);
        test_index
            .run_ok(Command::PutObject(PutObject { attributes, ..put }))
            .split_version()
            .1
            .expect("the bucket is versioned")
    }

    fn retention_attributes(test_index: &TestIndex, mode: RetentionMode, days: u64) -> (VersionAttributes, Timestamp) {
        let until = Timestamp(test_index.time.0 + days * DAY_MS);
        (VersionAttributes { retention: Some(Retention { mode, until }), ..VersionAttributes::default() }, until)
    }

    /// Runs a complete search, with `max_versions` versions per page.
    fn search_all_pages(test_index: &TestIndex, max_versions: usize) -> AccountLocks {
        let mut account_locks = AccountLocks::default();
        loop {
            let after = account_locks
                .next
                .take()
                .map(|next| VersionScanPosition::parse(&next).expect("the continuation token parses"));

            account_locks = account_locks.merge(
                search_page_for_locks(&test_index.view(), account(1), after.as_ref(), max_versions, test_index.time)
                    .expect("the in-memory index is readable"),
            );

            if account_locks.next.is_none() {
                return account_locks;
            }
        }
    }

    #[test]
    fn latest_retention_date_is_found_with_any_page_size() {
        let mut test_index = TestIndex::new();
        test_index.create_bucket("plain", 1);
        let first_bucket = create_object_lock_bucket(&mut test_index, "first", 1);
        let second_bucket = create_object_lock_bucket(&mut test_index, "second", 1);
        let (long_retention, compliance_until) = retention_attributes(&test_index, RetentionMode::Compliance, 9);
        let (short_retention, _) = retention_attributes(&test_index, RetentionMode::Compliance, 5);
        let (governance_retention, governance_until) = retention_attributes(&test_index, RetentionMode::Governance, 30);

        for (bucket, attributes) in
            [(first_bucket, long_retention), (first_bucket, short_retention), (second_bucket, governance_retention)]
        {
            put_version(&mut test_index, bucket, "a/b", attributes);
        }

        put_version(
            &mut test_index,
            second_bucket,
            "held",
            VersionAttributes { has_legal_hold: true, ..VersionAttributes::default() },
        );

        put_version(&mut test_index, second_bucket, "free", VersionAttributes::default());
        let expected = AccountLocks {
            compliance_until: Some(compliance_until),
            governance_until: Some(governance_until),
            legal_holds: 1,
            next: None,
        };

        for max_versions in [1, 2, 3, 100] {
            assert_eq!(search_all_pages(&test_index, max_versions), expected, "{max_versions} versions per page");
        }

        test_index.time = Timestamp(test_index.time.0 + 10 * DAY_MS);
        test_index.open_new_upload_epoch();
        assert_eq!(search_all_pages(&test_index, 2), AccountLocks { compliance_until: None, ..expected });
    }

    #[test]
    fn lock_blocks_deletion_of_version_bucket_and_account() {
        let mut test_index = TestIndex::new();
        let bucket = create_object_lock_bucket(&mut test_index, "locked", 1);
        let (attributes, until) = retention_attributes(&test_index, RetentionMode::Compliance, 9);
        let version = put_version(&mut test_index, bucket, "k", attributes);
        let object =
            DeleteObject { key: "k".into(), version: Some(ClientVersionId::Id(version)), ..Default::default() };
        let delete_version = Command::DeleteObjects { bucket, objects: vec![object], bypass_governance: true };
        let CommandResponse::VersionsDeleted(outcomes) = test_index.run_ok(delete_version) else {
            panic!("the bucket is versioned")
        };
        assert_eq!(outcomes, [Err(Rejection::ObjectLocked { until: Some(until) })]);

        let delete_bucket = Command::DeleteBucket { bucket, name: "locked".into() };
        assert_eq!(test_index.run_rejected(delete_bucket), Rejection::BucketNotEmpty);
        let delete_account = Command::DeleteAccount { account: account(1) };
        assert_eq!(test_index.run_rejected(delete_account), Rejection::AccountNotEmpty { buckets: 1 });
    }
}
