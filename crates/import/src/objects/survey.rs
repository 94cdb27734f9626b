//! Counts what a bucket of the source contains, and estimates how long copying it takes.

use super::{
    Options, SourceKind, Totals,
    pass::Pass,
    source_bucket::is_gone,
    source_history::{ListedKey, read_history},
    transfer::SourceObject,
    version::Version,
};
use crate::{Result, Source, limits};
use bulkhead_s3_client::responses::{Listing, decode_key};
use futures::{FutureExt as _, future::join_all};
use http::StatusCode;
use parking_lot::Mutex;
use serde::Serialize;
use std::{sync::Arc, time::Duration};

/// What a bucket of the source contains, and how fast it can be read.
#[derive(Debug, Clone, Default, Serialize)]
pub struct Survey {
    pub totals: Totals,
    /// The time for a pass that finds nothing to copy.
    pub listing_time: Duration,
    /// The time for the first copy, estimated from a short sample of reads and from the bandwidth limit.
    pub estimated_copy_time: Duration,
}

/// The largest versions so far with their keys, largest first.
type Sample = Vec<(String, Version)>;

/// Reads only the source. Reports the versions that cannot be imported.
pub async fn survey(source: &Source, bucket: &str, options: &Options) -> Result<Survey> {
    let pass = Pass::new(source, bucket, None, options);
    let clock = &source.env().clock;
    let sample = Arc::new(Mutex::new(Sample::new()));

    let started_at = clock.now();
    pass.for_each_key(None, &|listed| survey_key(pass.clone(), sample.clone(), listed).boxed()).await?;
    let mut listing_time = clock.now() - started_at;
    let totals = pass.totals();

    // A copy takes a read and a write, which is assumed to be twice as slow.
    let sample = std::mem::take(&mut *sample.lock());
    let (latency, _) = read_sample(&pass, &sample, 1).await;
    let one_request_each = latency.mul_f64(totals.versions as f64 / sample.len().max(1) as f64);
    let request_seconds = 3.0 * one_request_each.as_secs_f64();

    // Later passes send a HEAD request for each copied version. For other sources, this pass has done so too.
    if options.source_kind == SourceKind::MinioAsRoot && !options.trusts_listings {
        listing_time += one_request_each;
    }

    let (time, bytes) = read_sample(&pass, &sample, limits::SAMPLE_OBJECT_BYTES_MAX).await;
    let byte_seconds = time.saturating_sub(latency).as_secs_f64() * totals.bytes as f64 / bytes.max(1) as f64;
    let limit_seconds = options.bytes_per_second.map_or(0.0, |rate| totals.bytes as f64 / rate.max(1) as f64);

    let seconds = (request_seconds + byte_seconds).max(limit_seconds);
    let estimated_copy_time = Duration::try_from_secs_f64(seconds).unwrap_or(Duration::MAX).max(listing_time);
    Ok(Survey { totals, listing_time, estimated_copy_time })
}

/// Counts the first page of the list of uploads.
pub async fn count_open_uploads(source: &Source, bucket: &str) -> Result<u64> {
    let call = source.get(bucket, "").query("uploads", "").query("encoding-type", "url");
    let listing = Listing::parse(call.send().await?.body());
    let listing = listing.ok_or_else(|| call.invalid_response("expected a list of uploads"))?;

    // MinIO lists the uploads of all buckets.
    let mut count = 0;
    for upload in listing.entries {
        let key = decode_key(&upload.key).ok_or_else(|| call.invalid_response("a key is not UTF-8"))?;
        let parts = source.get(bucket, &key).query("uploadId", &upload.upload_id).query("max-parts", "1");
        count += u64::from(parts.send_for_any_status().await?.status() != StatusCode::NOT_FOUND);
    }

    Ok(count)
}

async fn survey_key(pass: Arc<Pass>, sample: Arc<Mutex<Sample>>, mut listed: ListedKey) -> Result<()> {
    let versions = read_history(&pass, &mut listed).await?;
    let size = |version: &Version| version.object.as_ref().map_or(0, |object| object.size);

    let mut sample = sample.lock();
    for version in versions.into_iter().filter(|version| size(version) > 0 && version.skip_reason.is_none()) {
        let position = sample.partition_point(|(_, other)| size(other) >= size(&version));
        sample.insert(position, (listed.key.clone(), version));
        sample.truncate(limits::SAMPLE_OBJECTS_MAX);
    }

    Ok(())
}

/// Reads the start of each version. Returns the time that this took, and the number of bytes that arrived.
async fn read_sample(pass: &Pass, sample: &Sample, bytes_max: u64) -> (Duration, u64) {
    let clock = &pass.source.source.env().clock;
    let started_at = clock.now();
    let bytes_before = pass.totals().transferred_bytes;

    let mut reads = Vec::new();
    for (key, version) in sample {
        let Some(object) = &version.object else { continue };
        reads.push(async move {
            let range = 0..object.size.min(bytes_max);
            match pass.transfers.read(&pass.source, SourceObject { key, version, object }, range, |_| {}).await {
                Err(error) if !is_gone(&error) => pass.findings().error(pass.subject(key, version), error),
                Ok(()) | Err(_) => {}
            }
        });
    }

    tokio::select! {
        _ = join_all(reads) => {}
        () = tokio::time::sleep(limits::SAMPLE_TIME_MAX) => {}
    }
    (clock.now() - started_at, pass.totals().transferred_bytes - bytes_before)
}
