//! Streams bytes from the source, within the limits for bandwidth and concurrent transfers.

use super::{
    Options, Progress,
    download::{self, Download},
    source_bucket::SourceBucket,
    target_bucket::TargetBucket,
    version::Version,
};
use crate::{Result, client::Call, limits, retries::Retries};
use bulkhead_model::api::import::ObjectDetails;
use bulkhead_service::Env;
use futures::future::try_join;
use http::{HeaderMap, Method};
use md5::{Digest as _, Md5};
use parking_lot::Mutex;
use std::{ops::Range, sync::Arc, time::Duration};
use tokio::{
    sync::{Semaphore, SemaphorePermit},
    time::Instant,
};

/// A version of the source that is not a delete marker.
#[derive(Clone, Copy)]
pub struct SourceObject<'v> {
    pub key: &'v str,
    pub version: &'v Version,
    pub object: &'v ObjectDetails,
}

impl SourceObject<'_> {
    /// Starts a GET that fails if the version has been replaced.
    pub fn get<'s>(&self, source: &'s SourceBucket) -> Call<'s> {
        source.get(self.key, Some(&self.version.id)).header("if-match", format!("\"{}\"", self.object.etag))
    }
}

pub struct Transfers {
    permits: Semaphore,
    meter: Arc<Meter>,
}

/// Counts and paces the bytes that are read from the source.
pub struct Meter {
    env: Env,
    progress: [Arc<Progress>; 2],
    bytes_per_second: Option<u64>,
    /// The time at which all bytes so far are within the limit.
    paid_until: Mutex<Instant>,
}

impl Transfers {
    pub fn new(env: &Env, options: &Options, pass_progress: Arc<Progress>) -> Self {
        let bytes_per_second = options.bytes_per_second.map(|rate| rate.max(1));
        let affordable = bytes_per_second.map_or(u64::MAX, |rate| rate / limits::TRANSFER_BYTES_PER_SECOND_MIN);
        let permits = Semaphore::new(affordable.clamp(1, options.parallel_keys() as u64) as usize);

        let progress = [options.progress.clone(), pass_progress];
        let meter = Meter { env: env.clone(), progress, bytes_per_second, paid_until: Mutex::new(env.clock.now()) };
        Self { permits, meter: Arc::new(meter) }
    }

    /// Waits until another transfer may start.
    pub async fn admit(&self) -> SemaphorePermit<'_> {
        self.permits.acquire().await.expect("the semaphore is never closed")
    }

    /// Starts reading a range of an object of `size` bytes. Sends the request once.
    pub async fn open(&self, call: &Call<'_>, range: &Range<u64>, size: u64) -> Result<(HeaderMap, Download)> {
        download::open(call, range, size, Some(self.meter.clone())).await
    }

    /// Passes a range of the source's object to `consume`.
    pub async fn read(
        &self,
        source: &SourceBucket,
        object: SourceObject<'_>,
        range: Range<u64>,
        consume: impl FnMut(&[u8]),
    ) -> Result<()> {
        let _permit = self.admit().await;
        let meter = Some(self.meter.clone());
        read(&self.meter.env, &object.get(source), range, object.object.size, meter, consume).await
    }

    pub async fn has_same_bytes(
        &self,
        source: &SourceBucket,
        target: &TargetBucket,
        object: SourceObject<'_>,
    ) -> Result<bool> {
        let size = object.object.size;
        let copy = target.request(Method::GET, object.key).query("versionId", &object.version.id);
        let mut source_hash = Md5::new();
        let mut copy_hash = Md5::new();

        try_join(
            self.read(source, object, 0..size, |bytes| source_hash.update(bytes)),
            read(&self.meter.env, &copy, 0..size, size, None, |bytes| copy_hash.update(bytes)),
        )
        .await?;
        Ok(source_hash.finalize() == copy_hash.finalize())
    }
}

impl Meter {
    pub fn is_throttled(&self) -> bool {
        self.bytes_per_second.is_some()
    }

    pub async fn record(&self, bytes: usize) {
        for progress in &self.progress {
            progress.update(|totals| totals.transferred_bytes += bytes as u64);
        }

        let Some(rate) = self.bytes_per_second else { return };
        let due_at = {
            // Timers are late by a few milliseconds. That time is not lost.
            let earliest = self.env.clock.now() - limits::RETRY_PAUSE_MIN;
            let mut paid_until = self.paid_until.lock();
            *paid_until = earliest.max(*paid_until) + Duration::from_secs_f64(bytes as f64 / rate as f64);
            *paid_until
        };
        tokio::time::sleep_until(due_at).await;
    }
}

/// Reads a range, and resumes where it was after a temporary error.
async fn read(
    env: &Env,
    call: &Call<'_>,
    mut range: Range<u64>,
    size: u64,
    meter: Option<Arc<Meter>>,
    mut consume: impl FnMut(&[u8]),
) -> Result<()> {
    let mut retries = Retries::new(env);
    while !range.is_empty() {
        let start = range.start;
        let attempt = async {
            let (_, mut download) = download::open(call, &range, size, meter.clone()).await?;
            while let Some(bytes) = download.next().await? {
                consume(&bytes);
                range.start += bytes.len() as u64;
            }
            Ok(())
        };

        if let Err(error) = attempt.await {
            if range.start > start {
                retries = Retries::new(env);
            }
            retries.pause_or_fail(error).await?;
        }
    }

    Ok(())
}
