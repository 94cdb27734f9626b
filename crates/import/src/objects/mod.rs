//! Surveys, copies, compares or deletes the objects of one bucket.
//!
//! A problem with one key becomes a finding, and the pass continues. A pass returns an error if it could not reach the
//! end of the bucket. Dropping its future stops it.

mod copy;
mod download;
mod history;
mod key;
mod listing;
mod multipart;
mod parts;
mod pass;
mod progress;
mod source_bucket;
mod source_history;
mod source_page;
mod survey;
mod target_bucket;
mod transfer;
mod unlisted;
mod version;

pub use progress::{Progress, Totals};
pub use survey::{Survey, count_open_uploads, survey};

use crate::{Destination, Findings, Result, Source, hidden_keys::HiddenKeys, limits, selection::SourceKind};
use futures::{FutureExt as _, TryStreamExt as _, stream};
use listing::{Listing, Side};
use pass::Pass;
use std::sync::{Arc, atomic::AtomicU64};
use target_bucket::TargetBucket;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Mode {
    /// Makes the destination equal to the source. With `locks`, that includes retention and legal holds.
    Copy { locks: bool },
    /// Changes nothing, and reports each difference. With `bytes`, also compares the contents of all versions.
    Verify { locks: bool, bytes: bool },
}

#[derive(Clone)]
pub struct Options {
    pub source_kind: SourceKind,
    /// Saves a HEAD request for each version that is already copied, and so misses changes that MinIO does not list.
    pub trusts_listings: bool,
    /// The number of transfers that run at once, up to [`limits::PARALLEL_MAX`].
    pub parallel: usize,
    /// The limit for all reads from the source together.
    pub bytes_per_second: Option<u64>,
    pub hidden_keys: Option<Arc<HiddenKeys>>,
    pub findings: Findings,
    /// Can be shared by the passes over several buckets.
    pub progress: Arc<Progress>,
    /// The date of the newest version that a pass has seen in the source, in milliseconds since 1970.
    pub newest_write: Arc<AtomicU64>,
}

impl Options {
    pub fn new(findings: Findings) -> Self {
        let parallel = limits::PARALLEL_DEFAULT;
        Self {
            source_kind: SourceKind::Other,
            trusts_listings: false,
            parallel,
            bytes_per_second: None,
            hidden_keys: None,
            findings,
            progress: Arc::default(),
            newest_write: Arc::default(),
        }
    }

    fn parallel_keys(&self) -> usize {
        self.parallel.clamp(1, limits::PARALLEL_MAX)
    }
}

/// Compares a bucket on both sides once, and returns the totals of this pass. To copy, the destination's bucket must be
/// open for importing and must already have its versioning and object lock settings.
pub async fn run_pass(
    source: &Source,
    destination: &Destination,
    bucket: &str,
    mode: Mode,
    options: &Options,
) -> Result<Totals> {
    let pass = Pass::new(source, bucket, Some(mode), options);
    let target = Arc::new(TargetBucket::new(destination, bucket));
    if matches!(mode, Mode::Copy { .. }) {
        target.abort_all_uploads().await?;
    }

    let work = |listed| {
        let pass = pass.clone();
        let target = target.clone();
        match mode {
            Mode::Copy { locks } => async move { key::copy(&pass, &target, listed, locks).await }.boxed(),
            Mode::Verify { locks, bytes } => {
                async move { key::verify(&pass, &target, listed, locks, bytes).await }.boxed()
            }
        }
    };
    pass.for_each_key(Some(&target), &work).await?;

    Ok(pass.totals())
}

/// Deletes all versions and uploads in a bucket of the destination, and removes governance retention and legal holds.
pub async fn delete_all(destination: &Destination, bucket: &str, options: &Options) -> Result<Totals> {
    let target = &TargetBucket::new(destination, bucket);
    let progress = &Progress::default();
    target.abort_all_uploads().await?;

    let keys = stream::try_unfold(Listing::new(Side::Destination(target)), |mut listing| async move {
        let Some(key) = listing.peek().await?.map(str::to_owned) else { return Ok(None) };
        let versions = listing.take(&key).await?;
        Ok(Some(((key, versions), listing)))
    });

    let deletions = keys.try_for_each_concurrent(options.parallel_keys(), |(key, versions)| async move {
        let Some(versions) = versions else {
            options.findings.error(format!("{bucket}/{key}"), "has too many versions to be deleted");
            return Ok(());
        };

        for version in versions {
            match target.delete(&key, &version).await {
                Ok(()) => {
                    progress.update(|totals| totals.deleted_versions += 1);
                    options.progress.update(|totals| totals.deleted_versions += 1);
                }
                Err(error) if pass::is_fatal(&error) || error.is_retryable() => return Err(error),
                Err(error) => options.findings.error(format!("{bucket}/{key} (version {})", version.id), error),
            }
        }
        Ok(())
    });

    deletions.boxed().await?;
    Ok(progress.totals())
}
