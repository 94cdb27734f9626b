//! Reads and changes a bucket's deduplication setting, and estimates its effect.

use crate::{
    BucketClient, Result,
    bucket::{header, md5},
    limits::{INLINE_BYTES_MAX, SAMPLE_PIECES_MAX},
    pipeline::{batches, process_in_order},
};
use bulkhead_pieces::{FingerprintKey, is_all_zeros, split_into_pieces};
use bulkhead_s3_client::responses::ListingEntry;
use http::Method;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

const ROOT_ELEMENT: &str = "DeduplicationConfiguration";

pub fn set_enabled(bucket: &BucketClient, enabled: bool) -> Result<()> {
    let body =
        format!("<{ROOT_ELEMENT}><Status>{}</Status></{ROOT_ELEMENT}>", if enabled { "Enabled" } else { "Disabled" });
    // Read the setting first to check that the server supports it. A server that ignores the `deduplication` query
    // parameter would treat the PUT as CreateBucket.
    is_enabled(bucket)
        .map(drop)
        .or_else(|error| if error.has_code(&["AccessDenied"]) { Ok(()) } else { Err(error) })?;

    bucket
        .request(Method::PUT, "")
        .query("deduplication", "")
        .content_md5(md5(body.as_bytes()))
        .body(body)
        .send()
        .map(drop)
}

pub(crate) fn is_enabled(bucket: &BucketClient) -> Result<bool> {
    #[derive(Deserialize)]
    struct Configuration {
        #[serde(rename = "Status", default)]
        status: String,
    }
    let Configuration { status } =
        bucket.request(Method::GET, "").query("deduplication", "").send_and_parse_xml(ROOT_ELEMENT)?;
    Ok(status == "Enabled")
}

/// A bucket's deduplication status. The server reports the sizes only to the owner's account.
#[derive(Debug, Serialize)]
pub struct Status {
    pub enabled: bool,
    pub logical_bytes: Option<u64>,
    pub stored_bytes: Option<u64>,
}

pub fn status(bucket: &BucketClient) -> Result<Status> {
    let enabled = is_enabled(bucket)?;
    let response = bucket.request(Method::HEAD, "").send()?;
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

/// Estimates the stored size after deduplication, by downloading the current objects under `prefix` and counting their
/// distinct pieces (content-defined units of deduplication). Objects that cannot be deduplicated or read count with
/// their full size.
pub fn estimate(bucket: &BucketClient, prefix: &str) -> Result<Estimate> {
    let sample = Mutex::default();
    let mut total = Estimate::default();
    let sample_batch = |objects: Vec<ListingEntry>| {
        let total_and_unscanned_bytes = |object: &ListingEntry| {
            let mut scanned_bytes = 0;
            bucket.monitor.tolerate_file_error(
                &object.key.escape_debug(),
                sample_object_pieces(bucket, object, &sample, &mut scanned_bytes),
            )?;
            Ok((object.size, object.size.saturating_sub(scanned_bytes)))
        };
        objects.iter().map(total_and_unscanned_bytes).collect::<Result<Vec<_>>>()
    };

    process_in_order(
        batches(bucket.list_objects_request(prefix).all_entries(), |object| object.size),
        sample_batch,
        |sizes| {
            for (size, unscanned_bytes) in sizes {
                total.objects += 1;
                total.logical_bytes += size;
                total.estimated_stored_bytes += unscanned_bytes;
            }
            Ok(())
        },
    )?;

    total.estimated_stored_bytes =
        total.logical_bytes.min(total.estimated_stored_bytes + sample.lock().estimated_bytes());
    Ok(total)
}

fn sample_object_pieces(
    bucket: &BucketClient,
    object: &ListingEntry,
    sample: &Mutex<PieceSample>,
    scanned_bytes: &mut u64,
) -> Result<()> {
    if object.size <= INLINE_BYTES_MAX
        || header(&bucket.request(Method::HEAD, &object.key).send()?, "x-amz-server-side-encryption")
            .is_some_and(|kind| kind != "AES256")
    {
        return Ok(());
    }

    let mut data = Vec::new();
    bucket.download(&object.key, 0, object.size, &mut |bytes| {
        bucket.monitor.processed_bytes.add(bytes.len() as u64);
        data.extend_from_slice(bytes);
        let mut consumed_bytes = 0;
        for piece in split_into_pieces(&data, *scanned_bytes + data.len() as u64 == object.size) {
            consumed_bytes += piece.len();
            if !is_all_zeros(piece) {
                let hash = FingerprintKey([0; 32]).fingerprint(piece).prefix();
                sample.lock().add(hash, piece.len() as u64);
            }
        }

        data.drain(..consumed_bytes);
        *scanned_bytes += consumed_bytes as u64;
        Ok(())
    })
}

/// A sample of the distinct pieces: the lengths of those whose hashes end in `zero_bits` zero bits. Sampling by hash
/// keeps either all copies of a piece or none.
#[derive(Default)]
struct PieceSample {
    lengths: HashMap<u64, u64>,
    zero_bits: u32,
}

impl PieceSample {
    fn add(&mut self, hash: u64, len: u64) {
        if hash.trailing_zeros() >= self.zero_bits {
            self.lengths.insert(hash, len);
        }
        if self.lengths.len() > SAMPLE_PIECES_MAX {
            self.zero_bits += 1;
            self.lengths.retain(|hash, _| hash.trailing_zeros() >= self.zero_bits);
        }
    }

    fn estimated_bytes(&self) -> u64 {
        self.lengths.values().sum::<u64>() << self.zero_bits
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn bounded_sample_estimates_distinct_bytes() {
        let mut sample = PieceSample::default();
        for piece in (0..30_000_u32).cycle().take(90_000) {
            sample.add(FingerprintKey([0; 32]).fingerprint(&piece.to_be_bytes()).prefix(), 10);
        }

        assert!(
            sample.lengths.len() <= SAMPLE_PIECES_MAX && (270_000..330_000).contains(&sample.estimated_bytes()),
            "{}",
            sample.estimated_bytes()
        );
    }
}
