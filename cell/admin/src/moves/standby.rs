//! Handles the additional calls that standbys and failovers need.

use super::{Moves, error::MoveError};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    copy,
    feed::{self, FeedCommand, FeedEntry, FeedPage, RowChange},
    format, holdings,
    keys::{
        self, accounts, buckets, credentials, objects, parts, queues,
        subject::{Subject, subject},
        tags::{AccountTag, Belongs, BucketTag, CredentialTag},
        uploads,
        versions::{self, Kind},
    },
    queue::Place,
    record::Object,
    residence::{self, BucketPage, MoveCommand, Page, Position},
    unsent::is_hidden,
    version::VersionName,
};
use bulkhead_cell_limits::moves::{PAGE_FEED_BYTES, UNSENT_PER_CALL};
use bulkhead_cell_ops::{encryption::Secret, range::chunk_id, version_id};
use bulkhead_model::{
    AccessKeyId, AccountId, Epoch,
    api::control_plane::{Quota, UnsentChange},
};
use bulkhead_moves::{
    Presence, backup,
    call::{self, Chunk, Holdings, Lag, Status, Terms, Unsent},
};
use bulkhead_replica::{Reader, StoreError};

impl Moves {
    pub(super) async fn keep_region(&self, account: AccountId) -> Result<(), MoveError> {
        self.execute(Command::Move(MoveCommand::KeepRegion { account, region: self.cell.region.to_string() })).await
    }

    pub(super) async fn pin(&self, account: AccountId, follower: String) -> Result<(), MoveError> {
        self.keep_region(account).await?;
        self.create_key(account).await?;
        if follower.starts_with(backup::FOLLOWER) {
            let (feed, _) = self.read(move |view| Ok(keys::feeds::feed(account).get(view.reader())?)).await?;
            let names = feed.into_iter().flat_map(|feed| feed.followers).map(|known| known.name);
            let earlier: Vec<_> =
                names.filter(|name| name.starts_with(backup::FOLLOWER) && *name != follower).collect();
            // Add the new follower first, so that digests are maintained without a gap.
            self.execute(Command::Move(MoveCommand::Pin { account, follower })).await?;
            for follower in earlier {
                self.execute(Command::Feed(FeedCommand::Unfollow { account, follower })).await?;
            }
            return Ok(());
        }
        self.execute(Command::Move(MoveCommand::Pin { account, follower })).await
    }

    /// Gives an empty account its key before it is copied. Otherwise each cell could create its own, and an unsent
    /// SSE-C object could not be saved.
    pub(super) async fn create_key(&self, account: AccountId) -> Result<(), MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        if view.epoch(account)?.is_some() && view.account_key(account)?.is_none() {
            self.own_or_adopted(account, &Secret::random(&self.cell.env.rng)).await?;
        }
        Ok(())
    }

    pub(super) async fn change_source(&self, account: AccountId, step: u64, terms: Terms) -> Result<Status, MoveError> {
        if self.cell.index.replica().version() < format::V15 {
            return Err(MoveError::OlderNodes);
        }
        let Terms { follower, served_from, .. } = terms;
        self.change(account, MoveCommand::ChangeSource { account, step, follower, served_from }).await
    }

    pub(super) async fn begin_series(&self, account: AccountId, began: Epoch) -> Result<Status, MoveError> {
        // After this linearizable read, the node knows the current format of its group.
        let status = self.status(account).await?;
        if self.cell.index.replica().version() < format::V14 {
            return Ok(status);
        }
        self.change(account, MoveCommand::BeginSeries { account, began }).await
    }

    pub(super) async fn lag(&self, account: AccountId, position: &[u8]) -> Result<Lag, MoveError> {
        let next = call::decode::<Position>(position)?.feed.map(|(entry, _)| entry);
        let lag = move |view: &dyn Reader| {
            let end = feed::next(view, account)?.ok_or(MoveError::Behind)?;
            let next = next.unwrap_or(end);
            let FeedPage::Entries(entries) = feed::read(view, account, next, 0)? else { return Err(MoveError::Behind) };
            Ok(Lag { changes: end - next, oldest: entries.first().map(|(_, entry)| entry.time) })
        };
        Ok(self.read(move |view| lag(view.reader())).await?.0)
    }

    pub(super) async fn canary(&self, account: AccountId, chunk: Chunk) -> Result<Chunk, MoveError> {
        let lease = self.cell.index.lease_blob(self.deadline()).await?;
        let len = u32::try_from(chunk.bytes.len()).unwrap_or(u32::MAX);
        self.cell.chunks.put(chunk_id(lease.blob(), 0), account, chunk.bytes, self.cell.chunk_deadline()).await?;
        self.read_chunk(lease.blob().into(), 0, len).await
    }

    pub(super) async fn holdings(&self, account: AccountId) -> Result<Holdings, MoveError> {
        let held = move |view: &dyn Reader| {
            let record = accounts::record(account).get(view)?.ok_or(Refusal::NoSuchAccount)?;
            let buckets = copy::buckets(view, account)?.into_iter().filter(|(name, _)| !is_hidden(name));
            let buckets = buckets.map(|(name, bucket)| (name, bucket.claim)).collect();
            Ok(Holdings { account: holdings::one(view, &Quota::default(), account, record)?, buckets })
        };
        Ok(self.read(move |view| held(view.reader())).await?.0)
    }

    /// Imports a page that deletes these, and leaves the copy's position as it is.
    pub(super) async fn drop_from_copy(
        &self,
        account: AccountId,
        buckets: Vec<String>,
        keys: &[AccessKeyId],
    ) -> Result<Status, MoveError> {
        let (known, _) = self.read(move |view| Ok(residence::of(view.reader(), account)?)).await?;
        let Presence::Copy { began } = known.presence else { return self.status(account).await };
        let deleted = |key: Vec<u8>| RowChange { family: credentials::FAMILY.index, key: key.into(), value: None };
        let page = Page {
            position: known.position,
            metered_since: known.metered_since.unwrap_or_default(),
            rows: keys.iter().flat_map(credentials::rows_of).map(deleted).collect(),
            buckets: buckets.into_iter().map(|name| BucketPage { name, head: None, rows: Vec::new() }).collect(),
            ..Page::default()
        };
        self.change(account, MoveCommand::Import { account, began, step: known.step + 1, page: Box::new(page) }).await
    }

    pub(super) async fn unsent(&self, account: AccountId, position: &[u8]) -> Result<Unsent, MoveError> {
        let from = call::decode(position)?;
        Ok(self.read(move |view| unsent(view.reader(), account, from)).await?.0)
    }
}

/// The next changes that a copy at `from` lacks.
pub fn unsent(view: &dyn Reader, account: AccountId, from: Position) -> Result<Unsent, MoveError> {
    let (mut next, mut done) = from.feed.ok_or(MoveError::Behind)?;
    let FeedPage::Entries(entries) = feed::read(view, account, next, PAGE_FEED_BYTES)? else {
        return Err(MoveError::Behind);
    };
    let mut changes = Vec::new();
    'entries: for (number, entry) in &entries {
        for row in entry.rows.iter().skip(done as usize) {
            if changes.len() >= UNSENT_PER_CALL {
                break 'entries;
            }
            if !entry.is_relocation || copy::is_message(keys::family(row.family)?, &row.key) {
                changes.extend(describe(view, entry, row)?);
            }
            done += 1;
        }
        next = number + 1;
        done = 0;
    }
    let next = (!entries.is_empty()).then(|| call::encode(&Position { feed: Some((next, done)), ..from }));
    Ok(Unsent { changes, next })
}

/// Describes a changed row in a tenant's terms. Returns `None` for rows that need no separate entry.
fn describe(view: &dyn Reader, entry: &FeedEntry, row: &RowChange) -> Result<Option<UnsentChange>, StoreError> {
    let family = keys::family(row.family)?;
    let happened = if row.value.is_some() { "written" } else { "deleted" };
    let mut bucket = None;
    let mut version = None;
    let (what, name) = match subject(family, &row.key)? {
        Subject::Cell => return Ok(None),
        Subject::Account(_) if copy::is_message(family, &row.key) => return message(view, entry, row).map(Some),
        Subject::Account(_) => match AccountTag::of(&row.key).filter(|tag| tag.belongs() == Belongs::ToTenant) {
            None | Some(AccountTag::Record | AccountTag::Revision) => return Ok(None),
            Some(
                tag @ (AccountTag::User
                | AccountTag::Group
                | AccountTag::Policy
                | AccountTag::Role
                | AccountTag::Provider
                | AccountTag::Queue
                | AccountTag::Topic),
            ) => (format!("{tag:?}").to_lowercase(), Some(accounts::of_named(&row.key)?.1)),
            Some(AccountTag::NamedKey | AccountTag::Alias | AccountTag::AccountKey) => ("encryption key".into(), None),
            Some(AccountTag::QueueActivity) => ("queue status".into(), Some(accounts::of_named(&row.key)?.1)),
            Some(_) => ("account setting".into(), None),
        },
        Subject::AccessKey(_) if CredentialTag::of(&row.key) == Some(CredentialTag::KeyUse) => return Ok(None),
        Subject::AccessKey(key) => ("access key".into(), Some(key.to_string())),
        Subject::BucketNamed(name) => {
            bucket = Some(name);
            ("bucket".into(), None)
        }
        Subject::Bucket(id) => {
            bucket = buckets::state(id).get(view)?.map(|state| state.name);
            let Some((what, name, named)) = in_bucket(entry, row)? else { return Ok(None) };
            version = named.map(version_id::show);
            (what, name)
        }
    };
    Ok(Some(UnsentChange { at: entry.time, what: format!("{what} {happened}"), bucket, name, version }))
}

/// Describes a change of a message, with its queue, and with its id unless it has been deleted since.
///
/// Receives and deletions count too, because a cell without unsent changes is taken to be equal to the standby.
fn message(view: &dyn Reader, entry: &FeedEntry, row: &RowChange) -> Result<UnsentChange, StoreError> {
    let (account, number) = queues::of_numbered(&row.key)?;
    let (what, backlog) = match row.value.as_deref().map(format::decode).transpose()? {
        None => ("message deleted", None),
        Some(Place { queue, is_received, .. }) => (
            if is_received { "message received" } else { "message written" },
            queues::backlog(account, queue).get(view)?,
        ),
    };
    let name = backlog.and_then(|backlog| backlog.name);
    let version = queues::message(account, number).get(view)?.map(|message| message.id.to_string());
    Ok(UnsentChange { at: entry.time, what: what.into(), bucket: None, name, version })
}

/// What a row of a bucket is, with its key and version.
type InBucket = (String, Option<String>, Option<VersionName>);

fn in_bucket(entry: &FeedEntry, row: &RowChange) -> Result<Option<InBucket>, StoreError> {
    let family = keys::family(row.family)?;
    let (what, bucket, key, version) = match family {
        objects::FAMILY => {
            let object = row.value.as_deref().map(format::decode::<Object>).transpose()?;
            let version = object.and_then(|object| object.version).map(|version| version.name());
            return Ok(Some(("object".into(), Some(keys::version_row(family, &row.key)?.1), version)));
        }
        versions::FAMILY => match keys::version_row(family, &row.key)? {
            (bucket, key, Some(Kind::Marker(id))) => ("delete marker", bucket, key, Some(VersionName::Id(id))),
            (bucket, key, kind) => ("version", bucket, key, kind.and_then(Kind::id).map(VersionName::Id)),
        },
        uploads::FAMILY | parts::FAMILY => {
            let upload = if family == parts::FAMILY { parts::upload(&row.key) } else { &row.key };
            let Subject::Bucket(bucket) = subject(family, &row.key)? else { return Ok(None) };
            (if family == parts::FAMILY { "part" } else { "upload" }, bucket, uploads::parse(upload)?.0, None)
        }
        _ => {
            let setting = BucketTag::of(&row.key).map(|tag| format!("{tag:?}").to_lowercase());
            return Ok(Some(("bucket setting".into(), setting, None)));
        }
    };
    // The change to the current version already describes this write.
    let current = (objects::FAMILY.index, objects::row(bucket, &key).key);
    let is_told =
        entry.rows.binary_search_by(|other| (other.family, &other.key[..]).cmp(&(current.0, &current.1))).is_ok();
    Ok((!is_told).then(|| (what.into(), Some(key), version)))
}
