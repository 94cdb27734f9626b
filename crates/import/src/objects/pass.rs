//! Merges the listings of both sides, and works on many keys at once with bounded memory.

use super::{
    Mode, Options, Progress, Totals,
    listing::{Listing, Side},
    source_bucket::SourceBucket,
    source_history::ListedKey,
    target_bucket::TargetBucket,
    transfer::Transfers,
    version::{NULL_ID, Version},
};
use crate::{Error, Findings, Result, Source, hidden_keys::BucketKeys, limits};
use bulkhead_service::client::ClientError;
use futures::{
    TryStreamExt as _,
    future::{BoxFuture, try_join},
    stream,
};
use http::StatusCode;
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering::Relaxed},
};
use tokio::sync::{Semaphore, SemaphorePermit, mpsc};

/// After one of these errors, all other keys would fail too.
const FATAL_CODES: [&str; 4] = ["BucketImportInProgress", "InvalidAccessKeyId", "NoSuchBucket", "RequestTimeTooSkewed"];

/// What the keys of one pass over one bucket share.
pub struct Pass {
    pub source: SourceBucket,
    /// `None` for a survey.
    pub mode: Option<Mode>,
    pub transfers: Transfers,
    pub options: Options,
    progress: Arc<Progress>,
    /// The number of keys in a row that failed because a server was unavailable.
    unavailable_keys: AtomicU32,
}

impl Pass {
    pub fn new(source: &Source, bucket: &str, mode: Option<Mode>, options: &Options) -> Arc<Self> {
        let progress = Arc::<Progress>::default();
        let transfers = Transfers::new(source.env(), options, progress.clone());
        let source = SourceBucket::new(source, bucket);

        Arc::new(Self { source, mode, transfers, options: options.clone(), progress, unavailable_keys: 0.into() })
    }

    pub fn findings(&self) -> &Findings {
        &self.options.findings
    }

    pub fn hidden_keys(&self) -> Option<&BucketKeys> {
        self.options.hidden_keys.as_ref()?.in_bucket(&self.source.name)
    }

    pub fn count(&self, change: impl Fn(&mut Totals)) {
        self.progress.update(&change);
        self.options.progress.update(&change);
    }

    pub fn totals(&self) -> Totals {
        self.progress.totals()
    }

    /// Describes a version for a finding.
    pub fn subject(&self, key: &str, version: &Version) -> String {
        let path = format!("{}/{key}", self.source.name);
        if version.id == NULL_ID { path } else { format!("{path} (version {})", version.id) }
    }

    /// Runs `work` in a task for each key that either side has. If a listing fails, the keys before that point are
    /// still finished.
    pub async fn for_each_key(
        &self,
        target: Option<&TargetBucket>,
        work: &(dyn Fn(ListedKey) -> BoxFuture<'static, Result<()>> + Sync),
    ) -> Result<()> {
        let memory = Semaphore::new(limits::QUEUED_VERSIONS_MAX);
        let (sender, mut receiver) = mpsc::channel(limits::QUEUED_KEYS_MAX);

        let keys = stream::poll_fn(|context| receiver.poll_recv(context).map(|key| key.map(Ok)));
        let workers = keys.try_for_each_concurrent(self.options.parallel_keys(), |(listed, permit)| {
            self.run_key(listed, permit, work)
        });
        let listing = async { Ok(self.merge(target, &memory, sender).await) };

        try_join(listing, workers).await?.0
    }

    async fn merge<'m>(
        &self,
        target: Option<&TargetBucket>,
        memory: &'m Semaphore,
        queue: mpsc::Sender<(ListedKey, SemaphorePermit<'m>)>,
    ) -> Result<()> {
        let mut source = Listing::new(Side::Source(&self.source, ""));
        let mut destination = target.map(|target| Listing::new(Side::Destination(target)));
        let no_keys = BucketKeys::new();
        let mut hidden = self.hidden_keys().unwrap_or(&no_keys).keys().peekable();

        loop {
            let next_copy = match &mut destination {
                Some(listing) => listing.peek().await?,
                None => None,
            };
            let next_keys = [source.peek().await?, next_copy, hidden.peek().map(|key| key.as_str())];
            let Some(key) = next_keys.into_iter().flatten().min().map(str::to_owned) else { return Ok(()) };

            hidden.next_if(|hidden_key| **hidden_key == key);
            let copies = match &mut destination {
                Some(listing) => listing.take(&key).await?,
                None => Some(Vec::new()),
            };
            let Some((versions, copies)) = source.take(&key).await?.zip(copies) else {
                let message = format!("cannot be imported, because it has over {} versions", limits::KEY_VERSIONS_MAX);
                self.findings().skipped(format!("{}/{key}", self.source.name), message);
                continue;
            };

            let weight = (versions.len() + copies.len()).min(limits::QUEUED_VERSIONS_MAX) as u32;
            let permit = memory.acquire_many(weight).await.expect("the semaphore is never closed");
            let listed = ListedKey { key, source: versions, destination: copies };
            queue.send((listed, permit)).await.expect("the receiver outlives the listing");
        }
    }

    async fn run_key(
        &self,
        listed: ListedKey,
        _memory: SemaphorePermit<'_>,
        work: &(dyn Fn(ListedKey) -> BoxFuture<'static, Result<()>> + Sync),
    ) -> Result<()> {
        let subject = format!("{}/{}", self.source.name, listed.key);
        let result = self.source.source.env().tasks.run_in_task(work(listed)).await;
        let Err(error) = result.map_err(|error| Error::Usage(error.to_string()))? else {
            self.unavailable_keys.store(0, Relaxed);
            return Ok(());
        };

        let is_unavailable =
            matches!(error, Error::Connection { .. }) || error.status() == Some(StatusCode::SERVICE_UNAVAILABLE);
        let unavailable_keys = self.unavailable_keys.fetch_add(u32::from(is_unavailable), Relaxed);
        if is_fatal(&error) || unavailable_keys >= limits::UNAVAILABLE_KEYS_MAX {
            return Err(error);
        }

        self.findings().error(subject, error);
        Ok(())
    }
}

pub fn is_fatal(error: &Error) -> bool {
    matches!(error, Error::Connection { cause: ClientError::Unreachable(_), .. })
        || error.code().is_some_and(|code| FATAL_CODES.contains(&code))
}
