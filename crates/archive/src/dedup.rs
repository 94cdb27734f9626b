//! Reads and changes a bucket's deduplication setting, and estimates its effect.

use crate::{
    Bucket, Result,
    bucket::{header, md5},
    limits::{INLINE_BYTES_MAX, SAMPLE_PIECES_MAX},
    pipeline::{batches, in_order},
};
use bulkhead_pieces::{FingerprintKey, cut, is_zeros};
use bulkhead_s3_client::responses::Entry as Listed;
use http::Method;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

const DOCUMENT: &str = "DeduplicationConfiguration";

pub fn set(bucket: &Bucket, enabled: bool) -> Result<()> {
    let body = format!("<{DOCUMENT}><Status>{}</Status></{DOCUMENT}>", if enabled { "Enabled" } else { "Disabled" });
    // A server that ignores the parameter would treat the PUT as CreateBucket.
    is_enabled(bucket).map(drop).or_else(|error| if error.is(&["AccessDenied"]) { Ok(()) } else { Err(error) })?;
    bucket
        .call(Method::PUT, "")
        .query("deduplication", "")
        .content_md5(md5(body.as_bytes()))
        .body(body)
        .send()
        .map(drop)
}

pub(crate) fn is_enabled(bucket: &Bucket) -> Result<bool> {
    #[derive(Deserialize)]
    struct Configuration {
        #[serde(rename = "Status", default)]
        status: String,
    }
    let Configuration { status } = bucket.call(Method::GET, "").query("deduplication", "").document(DOCUMENT)?;
    Ok(status == "Enabled")
}

/// Only the owner's account is told the sizes.
#[derive(Debug, Serialize)]
pub struct Status {
    pub enabled: bool,
    pub logical_bytes: Option<u64>,
    pub stored_bytes: Option<u64>,
}

pub fn status(bucket: &Bucket) -> Result<Status> {
    let enabled = is_enabled(bucket)?;
    let response = bucket.call(Method::HEAD, "").send()?;
    let size = |name| header(&response, name)?.parse().ok();
    Ok(Status {
        enabled,
        logical_bytes: size("x-bulkhead-logical-bytes"),
        stored_bytes: size("x-bulkhead-stored-bytes"),
    })
}

#[derive(Debug, Default, Serialize)]
pub struct Estimate {
    pub objects: u64,
    pub logical_bytes: u64,
    pub estimated_stored_bytes: u64,
}

/// Downloads the current objects under `prefix`, and counts their distinct pieces. Objects that cannot be deduplicated or read count in full.
pub fn estimate(bucket: &Bucket, prefix: &str) -> Result<Estimate> {
    let sample = Mutex::default();
    let mut total = Estimate::default();
    let scan_all = |objects: Vec<Listed>| {
        let sizes = |object: &Listed| {
            let mut scanned = 0;
            bucket.monitor.tolerate(&object.key.escape_debug(), scan(bucket, object, &sample, &mut scanned))?;
            Ok((object.size, object.size.saturating_sub(scanned)))
        };
        objects.iter().map(sizes).collect::<Result<Vec<_>>>()
    };
    in_order(batches(bucket.listing(prefix).items(), |object| object.size), scan_all, |sizes| {
        for (size, unscanned) in sizes {
            total.objects += 1;
            total.logical_bytes += size;
            total.estimated_stored_bytes += unscanned;
        }
        Ok(())
    })?;
    total.estimated_stored_bytes = total.logical_bytes.min(total.estimated_stored_bytes + sample.lock().bytes());
    Ok(total)
}

fn scan(bucket: &Bucket, object: &Listed, sample: &Mutex<Sample>, scanned: &mut u64) -> Result<()> {
    if object.size <= INLINE_BYTES_MAX
        || header(&bucket.call(Method::HEAD, &object.key).send()?, "x-amz-server-side-encryption")
            .is_some_and(|kind| kind != "AES256")
    {
        return Ok(());
    }
    let mut data = Vec::new();
    bucket.download(&object.key, 0, object.size, &mut |bytes| {
        bucket.monitor.done.add(bytes.len() as u64);
        data.extend_from_slice(bytes);
        let mut used = 0;
        for piece in cut(&data, *scanned + data.len() as u64 == object.size) {
            used += piece.len();
            if !is_zeros(piece) {
                let hash = FingerprintKey([0; 32]).fingerprint(piece).prefix();
                sample.lock().add(hash, piece.len() as u64);
            }
        }
        data.drain(..used);
        *scanned += used as u64;
        Ok(())
    })
}

/// The lengths of the distinct pieces whose hashes end in `bits` zeros. Sampling by hash keeps either all copies of a piece or none.
#[derive(Default)]
struct Sample {
    lengths: HashMap<u64, u64>,
    bits: u32,
}

impl Sample {
    fn add(&mut self, hash: u64, len: u64) {
        if hash.trailing_zeros() >= self.bits {
            self.lengths.insert(hash, len);
        }
        if self.lengths.len() > SAMPLE_PIECES_MAX {
            self.bits += 1;
            self.lengths.retain(|hash, _| hash.trailing_zeros() >= self.bits);
        }
    }

    fn bytes(&self) -> u64 {
        self.lengths.values().sum::<u64>() << self.bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_bounded_sample_estimates_the_distinct_bytes() {
        let mut sample = Sample::default();
        for piece in (0..30_000_u32).cycle().take(90_000) {
            sample.add(FingerprintKey([0; 32]).fingerprint(&piece.to_be_bytes()).prefix(), 10);
        }
        assert!(
            sample.lengths.len() <= SAMPLE_PIECES_MAX && (270_000..330_000).contains(&sample.bytes()),
            "{}",
            sample.bytes()
        );
    }
}
