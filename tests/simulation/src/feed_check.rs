//! Checks the change feed of the simulated account across all faults. The feed must contain every change once and in
//! order. The bucket's digest, a hash of its index rows that the index keeps up to date, must match those rows.

use crate::{
    client::{BUCKET, test_account_id},
    host::NodeHandles,
    world::CellSimulation,
};
use bulkhead_cell_index::{
    account_scan,
    command::{Command, CommandResponse},
    digest::{BucketDigest, HashSum},
    feed::{self, FeedCommand, FeedPage, RowChange},
    index::RequestMetadata,
    keys::{FAMILIES, row_types::RowCategory},
    view::IndexView,
};
use bulkhead_cell_limits::feeds::FEED_CONSUMER_IDLE_TIMEOUT;
use bulkhead_cell_ops::OpError;
use bulkhead_model::Timestamp;
use bytes::Bytes;
use futures::FutureExt as _;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// A page size that exceeds anything that a run creates.
const PAGE_SIZE: usize = 1_000_000;

type Rows = BTreeMap<(u8, Bytes), Bytes>;

/// The state of the account when the simulation subscribed to its feed.
#[derive(Clone)]
pub struct FeedBaseline {
    subscribed_at: Timestamp,
    next_entry_number: u64,
    rows: Rows,
}

impl CellSimulation {
    /// Subscribes to the account's feed, and makes the index maintain a digest of its bucket.
    pub fn subscribe_to_feed(&mut self) -> Result<FeedBaseline, String> {
        self.retry_on_any_node("following the account", |handles, deadline| {
            subscribe_to_feed(handles, deadline).boxed()
        })
    }

    /// Compares the account with its feed and its digest.
    pub fn check_feed(&mut self, baseline: FeedBaseline) -> Result<(), String> {
        let violations = self.retry_on_any_node("the check of the feed", |handles, deadline| {
            check_feed_against_rows(handles, baseline.clone(), deadline).boxed()
        })?;
        violations.into_iter().for_each(|message| self.recorder.record_violation(message));
        Ok(())
    }
}

async fn subscribe_to_feed(handles: NodeHandles, deadline: Instant) -> Result<FeedBaseline, OpError> {
    let index = &handles.context.index;
    let execute = async |command| {
        let result = index.execute(RequestMetadata::default(), Command::Feed(command), deadline).await?;
        result.map_err(OpError::Rejected)
    };

    execute(FeedCommand::AddConsumer { account: test_account_id(), consumer: "simulation".into() }).await?;
    let bucket = index.linearizable_view(deadline).await?.bucket(BUCKET)?.ok_or_else(missing_bucket_error)?.id;
    while execute(FeedCommand::HashNextDigestBatch { bucket }).await?
        != (CommandResponse::ScanProgress { is_complete: true })
    {}

    let view = index.linearizable_view(deadline).await?;
    let next_entry_number =
        feed::next_entry_number(view.reader(), test_account_id())?.ok_or_else(missing_bucket_error)?;
    Ok(FeedBaseline { subscribed_at: view.last_command_time()?, next_entry_number, rows: all_account_rows(&view)? })
}

/// Applies the feed's entries to the baseline's rows, and describes how the result differs from the account's current
/// rows. Also checks the bucket's digest.
async fn check_feed_against_rows(
    handles: NodeHandles,
    baseline: FeedBaseline,
    deadline: Instant,
) -> Result<Vec<String>, OpError> {
    let view = handles.context.index.linearizable_view(deadline).await?;
    let FeedBaseline { subscribed_at, mut next_entry_number, mut rows } = baseline;
    let mut violations = Vec::new();
    loop {
        let entries = match feed::read_page(view.reader(), test_account_id(), next_entry_number, 1 << 20)? {
            FeedPage::Entries(entries) if entries.is_empty() => break,
            FeedPage::Entries(entries) => entries,
            // In some runs the clocks jump by days, so the idle subscription legitimately expires.
            FeedPage::EntriesLost if view.last_command_time()? >= subscribed_at.plus(FEED_CONSUMER_IDLE_TIMEOUT) => {
                return Ok(violations);
            }
            FeedPage::EntriesLost => return Ok(vec![format!("entry {next_entry_number} of the feed is gone")]),
        };

        for (number, entry) in entries {
            if number != next_entry_number {
                violations.push(format!("entry {number} of the feed comes after {}", next_entry_number - 1));
            }

            next_entry_number = number + 1;
            for RowChange { family_index, key, value } in entry.rows {
                let previous = match &value {
                    Some(value) => rows.insert((family_index, key.clone()), value.clone()),
                    None => rows.remove(&(family_index, key.clone())),
                };
                if previous == value {
                    violations.push(format!("entry {number} of the feed changes nothing in {}", key.escape_ascii()));
                }
            }
        }
    }

    let actual_rows = self::all_account_rows(&view)?;
    if actual_rows != rows {
        let differing_key = actual_rows.iter().find(|(key, value)| rows.get(*key) != Some(value)).map(|(key, _)| key);
        let differing_key = differing_key.or_else(|| rows.keys().find(|key| !actual_rows.contains_key(*key)));
        violations.push(format!("the account is not what its feed says, in row {differing_key:?}"));
    }

    let bucket = view.bucket(BUCKET)?.ok_or_else(missing_bucket_error)?.id;
    let stored_digest = feed::bucket_digest(view.reader(), bucket)?;
    let mut computed_digest = BucketDigest { sum: HashSum::default(), row_count: 0, hashed_up_to: None };
    let setting_rows = account_scan::bucket_setting_rows(view.reader(), bucket, BUCKET)?;
    for RowChange { family_index, key, value } in setting_rows.into_iter().chain(bucket_content_rows(&view, bucket)?) {
        computed_digest.apply_row_change(FAMILIES[usize::from(family_index)], &key, None, value.as_deref())?;
    }
    if stored_digest.as_ref() != Some(&computed_digest) {
        violations.push(format!("the digest is {stored_digest:?}, and that of the rows is {computed_digest:?}"));
    }
    Ok(violations)
}

/// All index rows of the account.
fn all_account_rows(view: &IndexView) -> Result<Rows, OpError> {
    let mut changes = account_scan::account_rows(
        view.reader(),
        test_account_id(),
        &[RowCategory::Tenant, RowCategory::Usage],
        &[],
        PAGE_SIZE,
    )?;
    changes.extend(account_scan::access_key_rows(view.reader(), test_account_id())?);
    for (name, bucket) in account_scan::buckets(view.reader(), test_account_id())? {
        changes.extend(account_scan::bucket_setting_rows(view.reader(), bucket.id, &name)?);
        changes.extend(bucket_content_rows(view, bucket.id)?);
    }
    let row = |RowChange { family_index, key, value }| value.map(|value| ((family_index, key), value));
    Ok(changes.into_iter().filter_map(row).collect())
}

fn bucket_content_rows(
    view: &IndexView,
    bucket: bulkhead_cell_index::record::BucketId,
) -> Result<Vec<RowChange>, OpError> {
    Ok(account_scan::bucket_content_rows(view.reader(), bucket, None, PAGE_SIZE)?)
}

fn missing_bucket_error() -> OpError {
    OpError::Internal("the bucket or its feed is gone".into())
}
