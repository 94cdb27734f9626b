//! Follows the account of a run through all faults: its feed must have every change once and in order, and the digest must be that of the rows.

use crate::{
    client::{BUCKET, account},
    host::Parts,
    world::World,
};
use bulkhead_cell_index::{
    command::{Command, Done},
    copy,
    digest::{BucketDigest, Sum},
    feed::{self, FeedCommand, FeedPage, RowChange},
    index::Origin,
    keys::{FAMILIES, tags::Belongs},
    view::IndexView,
};
use bulkhead_cell_limits::feeds::FEED_KEPT;
use bulkhead_cell_ops::OpError;
use bulkhead_model::Timestamp;
use bytes::Bytes;
use futures::FutureExt as _;
use std::collections::BTreeMap;
use tokio::time::Instant;

/// More than a run makes of anything.
const MANY: usize = 1_000_000;

type Rows = BTreeMap<(u8, Bytes), Bytes>;

/// The account when it was followed first.
#[derive(Clone)]
pub struct Followed {
    since: Timestamp,
    next: u64,
    rows: Rows,
}

impl World {
    /// Follows the account, and has the digest of its bucket kept.
    pub fn follow(&mut self) -> Result<Followed, String> {
        self.insist("following the account", |parts, deadline| follow(parts, deadline).boxed())
    }

    /// Compares the account with its feed and its digest.
    pub fn check_feed(&mut self, followed: Followed) -> Result<(), String> {
        let wrong =
            self.insist("the check of the feed", |parts, deadline| check(parts, followed.clone(), deadline).boxed())?;
        wrong.into_iter().for_each(|what| self.book.violation(what));
        Ok(())
    }
}

async fn follow(parts: Parts, deadline: Instant) -> Result<Followed, OpError> {
    let index = &parts.cell.index;
    let execute = async |command| {
        let done = index.execute(Origin::default(), Command::Feed(command), deadline).await?;
        done.map_err(OpError::Refused)
    };
    execute(FeedCommand::Follow { account: account(), follower: "simulation".into() }).await?;
    let bucket = index.read(deadline).await?.bucket(BUCKET)?.ok_or_else(gone)?.id;
    while execute(FeedCommand::Sum { bucket }).await? != (Done::Summed { is_complete: true }) {}
    let view = index.read(deadline).await?;
    let next = feed::next(view.reader(), account())?.ok_or_else(gone)?;
    Ok(Followed { since: view.time()?, next, rows: rows(&view)? })
}

/// What differs.
async fn check(parts: Parts, followed: Followed, deadline: Instant) -> Result<Vec<String>, OpError> {
    let view = parts.cell.index.read(deadline).await?;
    let Followed { since, mut next, mut rows } = followed;
    let mut wrong = Vec::new();
    loop {
        let entries = match feed::read(view.reader(), account(), next, 1 << 20)? {
            FeedPage::Entries(entries) if entries.is_empty() => break,
            FeedPage::Entries(entries) => entries,
            // Some runs have clocks that jump by days, and their follower is silent.
            FeedPage::Behind if view.time()? >= since.plus(FEED_KEPT) => return Ok(wrong),
            FeedPage::Behind => return Ok(vec![format!("entry {next} of the feed is gone")]),
        };
        for (number, entry) in entries {
            if number != next {
                wrong.push(format!("entry {number} of the feed comes after {}", next - 1));
            }
            next = number + 1;
            for RowChange { family, key, value } in entry.rows {
                let before = match &value {
                    Some(value) => rows.insert((family, key.clone()), value.clone()),
                    None => rows.remove(&(family, key.clone())),
                };
                if before == value {
                    wrong.push(format!("entry {number} of the feed changes nothing in {}", key.escape_ascii()));
                }
            }
        }
    }
    let own = self::rows(&view)?;
    if own != rows {
        let differs = own.iter().find(|(key, value)| rows.get(*key) != Some(value)).map(|(key, _)| key);
        let differs = differs.or_else(|| rows.keys().find(|key| !own.contains_key(*key)));
        wrong.push(format!("the account is not what its feed says, in row {differs:?}"));
    }
    let bucket = view.bucket(BUCKET)?.ok_or_else(gone)?.id;
    let kept = feed::digest(view.reader(), bucket)?;
    let mut counted = BucketDigest { sum: Sum::default(), rows: 0, to: None };
    let settings = copy::settings(view.reader(), bucket, BUCKET)?;
    for RowChange { family, key, value } in settings.into_iter().chain(contents(&view, bucket)?) {
        counted.change(FAMILIES[usize::from(family)], &key, None, value.as_deref())?;
    }
    if kept.as_ref() != Some(&counted) {
        wrong.push(format!("the digest is {kept:?}, and that of the rows is {counted:?}"));
    }
    Ok(wrong)
}

/// Everything that the account has.
fn rows(view: &IndexView) -> Result<Rows, OpError> {
    let mut all = copy::account(view.reader(), account(), &[Belongs::ToTenant, Belongs::ToUsage], &[], MANY)?;
    all.extend(copy::credentials(view.reader(), account())?);
    for (name, bucket) in copy::buckets(view.reader(), account())? {
        all.extend(copy::settings(view.reader(), bucket.id, &name)?);
        all.extend(contents(view, bucket.id)?);
    }
    let row = |RowChange { family, key, value }| value.map(|value| ((family, key), value));
    Ok(all.into_iter().filter_map(row).collect())
}

fn contents(view: &IndexView, bucket: bulkhead_cell_index::record::BucketId) -> Result<Vec<RowChange>, OpError> {
    Ok(copy::contents(view.reader(), bucket, None, MANY)?)
}

fn gone() -> OpError {
    OpError::Internal("the bucket or its feed is gone".into())
}
