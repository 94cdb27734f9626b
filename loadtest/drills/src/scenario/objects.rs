//! Test objects that are written once and must then read back unchanged.
//!
//! An object's bytes are derived from its key, so a write can be retried until it is acknowledged.

use crate::limits::{OBJECT_CLIENT_COUNT, OBJECT_OPERATION_TIMEOUT};
use bulkhead_loadtest::{
    client::{Outcome, PayloadSigning, PutRequest, S3Target, Session},
    clock,
    limits::POLL_INTERVAL,
    workload::ObjectContent,
};
use futures::future::try_join_all;
use rand::{RngExt as _, rngs::StdRng};
use std::{
    collections::BTreeMap,
    fmt,
    ops::{AddAssign, RangeInclusive},
    sync::Arc,
    time::Duration,
};

/// The version number from which the content of every object is generated.
const CONTENT_VERSION: u64 = 1;

/// The set of objects that a test has written, with the length of each.
#[derive(Debug, Clone, Default)]
pub struct ObjectSet {
    pub length_by_key: BTreeMap<String, u64>,
    /// The number of concurrent requests. The default is [`OBJECT_CLIENT_COUNT`].
    pub client_count: Option<usize>,
}

/// The totals of a batch of writes, reads or deletes.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct BatchStats {
    pub objects: u64,
    pub bytes: u64,
    /// The number of failed attempts. Each was retried until it succeeded.
    pub retries: u64,
    pub elapsed: Duration,
}

/// An endpoint, an account and a bucket in which objects are stored.
#[derive(Debug, Clone, Copy)]
pub struct BucketLocation<'a> {
    pub target: &'a Arc<S3Target>,
    pub bucket: &'a str,
}

#[derive(Debug, Clone, Copy)]
enum Operation {
    Write,
    Read,
    Delete,
}

impl AddAssign for BatchStats {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.retries += other.retries;
        self.elapsed = self.elapsed.max(other.elapsed);
    }
}

impl fmt::Display for BatchStats {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { objects, bytes, retries, elapsed } = self;
        write!(
            f,
            "{objects} objects ({:.1} MiB) in {:.1} s, {retries} tries repeated",
            *bytes as f64 / f64::from(1 << 20),
            elapsed.as_secs_f64()
        )
    }
}

/// Returns log-uniform random lengths within `range` that add up to `total_bytes` or slightly more. Both ends of the
/// range are always included.
pub fn random_lengths(range: RangeInclusive<u64>, total_bytes: u64, rng: &mut StdRng) -> Vec<u64> {
    let min = *range.start();
    let max = *range.end();
    let mut lengths = vec![min, max];
    let mut sum = min + max;
    while sum < total_bytes {
        let exponent: f64 = rng.random_range(0.0..1.0);
        let length = min.max(1) as f64 * (max.max(1) as f64 / min.max(1) as f64).powf(exponent);
        let length = (length as u64).clamp(min, max);
        lengths.push(length);
        sum += length;
    }

    lengths
}

impl ObjectSet {
    /// Writes objects of these lengths, under keys that begin with `prefix`.
    ///
    /// # Errors
    /// Fails if a write is not acknowledged within [`OBJECT_OPERATION_TIMEOUT`].
    pub async fn write(
        &mut self,
        bucket_location: BucketLocation<'_>,
        prefix: &str,
        lengths: &[u64],
    ) -> anyhow::Result<BatchStats> {
        let keys_and_lengths: Vec<_> =
            lengths.iter().enumerate().map(|(index, length)| (format!("{prefix}/{index:06}"), *length)).collect();
        self.write_keys(bucket_location, keys_and_lengths).await
    }

    /// Writes objects with these keys and lengths.
    ///
    /// # Errors
    /// See [`ObjectSet::write`].
    pub async fn write_keys(
        &mut self,
        bucket_location: BucketLocation<'_>,
        keys_and_lengths: Vec<(String, u64)>,
    ) -> anyhow::Result<BatchStats> {
        let stats = self.run_batch(bucket_location, Operation::Write, &keys_and_lengths).await?;
        self.length_by_key.extend(keys_and_lengths);
        Ok(stats)
    }

    /// Reads every object and compares it byte for byte.
    ///
    /// # Errors
    /// Fails at the first object that has wrong bytes, is missing, or cannot be read within
    /// [`OBJECT_OPERATION_TIMEOUT`].
    pub async fn read_and_verify(&self, bucket_location: BucketLocation<'_>) -> anyhow::Result<BatchStats> {
        let keys_and_lengths: Vec<_> = self.length_by_key.iter().map(|(key, length)| (key.clone(), *length)).collect();
        self.run_batch(bucket_location, Operation::Read, &keys_and_lengths).await
    }

    /// Deletes objects.
    ///
    /// # Errors
    /// Fails if a deletion is not acknowledged within [`OBJECT_OPERATION_TIMEOUT`].
    pub async fn delete(
        &mut self,
        bucket_location: BucketLocation<'_>,
        keys_and_lengths: &[(String, u64)],
    ) -> anyhow::Result<BatchStats> {
        let stats = self.run_batch(bucket_location, Operation::Delete, keys_and_lengths).await?;
        for (key, _) in keys_and_lengths {
            self.length_by_key.remove(key);
        }
        Ok(stats)
    }

    /// A random selection of about `percent` of the objects.
    pub fn random_subset(&self, percent: u32, rng: &mut StdRng) -> Vec<(String, u64)> {
        let selection = self.length_by_key.iter().filter(|_| rng.random_range(0..100) < percent);
        selection.map(|(key, length)| (key.clone(), *length)).collect()
    }

    async fn run_batch(
        &self,
        bucket_location: BucketLocation<'_>,
        operation: Operation,
        keys_and_lengths: &[(String, u64)],
    ) -> anyhow::Result<BatchStats> {
        let started_at = clock::now();
        let client_count = self.client_count.unwrap_or(OBJECT_CLIENT_COUNT);
        let clients = (0..client_count).map(|number| async move {
            let mut session = Session::new(bucket_location.target.clone(), PayloadSigning::Unsigned);
            let mut stats = BatchStats::default();
            for (key, length) in keys_and_lengths.iter().skip(number).step_by(client_count) {
                stats.retries +=
                    run_with_retries(&mut session, bucket_location.bucket, operation, key, *length).await?;
                stats.objects += 1;
                stats.bytes += length;
            }
            anyhow::Ok(stats)
        });

        let mut total = BatchStats::default();
        for stats in try_join_all(clients).await? {
            total += stats;
        }

        total.elapsed = clock::now() - started_at;
        Ok(total)
    }
}

/// Retries an operation until it succeeds. Returns the number of failed attempts.
async fn run_with_retries(
    session: &mut Session,
    bucket: &str,
    operation: Operation,
    key: &str,
    length: u64,
) -> anyhow::Result<u64> {
    let deadline = clock::now() + OBJECT_OPERATION_TIMEOUT;
    let mut failed_attempts = 0;
    loop {
        let reason = match run_once(session, bucket, operation, key, length).await {
            Outcome::Ok(Ok(())) => return Ok(failed_attempts),
            Outcome::Ok(Err(mismatch)) => anyhow::bail!("{key}: {mismatch}"),
            Outcome::Rejected(rejection) if rejection.had_no_effect() => {
                anyhow::bail!("{key}: refused with {rejection}")
            }
            Outcome::Rejected(rejection) => rejection.to_string(),
            Outcome::Unsent(reason) => reason,
            Outcome::Unknown(reason) => reason.to_string(),
        };

        failed_attempts += 1;
        anyhow::ensure!(
            clock::now() < deadline,
            "{key}: {operation:?} did not succeed in {OBJECT_OPERATION_TIMEOUT:?}: {reason}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

async fn run_once(
    session: &mut Session,
    bucket: &str,
    operation: Operation,
    key: &str,
    length: u64,
) -> Outcome<Result<(), String>> {
    let content = ObjectContent::new(key, CONTENT_VERSION, length);
    match operation {
        Operation::Write => put(session, bucket, key, length).await.map(Ok),
        Operation::Delete => session.delete(bucket, key).await.map(Ok),
        Operation::Read => {
            let outcome = session.get_verified(bucket, key, content).await;
            outcome.map(|result| result.map(|_| ()).map_err(|mismatch| mismatch.to_string()))
        }
    }
}

/// Writes one object, without retries.
pub async fn put(session: &mut Session, bucket: &str, key: &str, length: u64) -> Outcome<()> {
    let put = PutRequest::with_generated_content(bucket, key, CONTENT_VERSION, length);
    session.put(&put).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake_store::{Defect, FakeStore};
    use rand::SeedableRng as _;

    #[test]
    fn lengths_span_the_range_and_add_up() {
        let mut rng = StdRng::seed_from_u64(1);
        let lengths = random_lengths(4_096..=1 << 20, 32 << 20, &mut rng);
        assert!(lengths.iter().all(|length| (4_096..=1 << 20).contains(length)));
        assert!((32 << 20..33 << 20).contains(&lengths.iter().sum::<u64>()));
        assert!(lengths.contains(&4_096) && lengths.contains(&(1 << 20)));
        let small_count = lengths.iter().filter(|length| **length < 64 << 10).count();
        assert!((lengths.len() / 4..lengths.len()).contains(&small_count), "{small_count} of {}", lengths.len());
    }

    async fn write_delete_and_read(defect: Defect) -> anyhow::Result<()> {
        let store = FakeStore::start(defect).await;
        let bucket_location = BucketLocation { target: &store.target, bucket: "bucket" };
        let mut objects = ObjectSet::default();
        objects.write(bucket_location, "k", &[100; 200]).await?;
        let deleted_keys = objects.random_subset(50, &mut StdRng::seed_from_u64(1));
        objects.delete(bucket_location, &deleted_keys).await?;
        assert_eq!(objects.length_by_key.len(), 200 - deleted_keys.len());
        objects.read_and_verify(bucket_location).await.map(|_| ())
    }

    #[tokio::test]
    async fn read_detects_lost_and_corrupt_objects() {
        write_delete_and_read(Defect::None).await.expect("a correct store");
        for defect in [Defect::LoseWrite, Defect::CorruptRead] {
            assert!(write_delete_and_read(defect).await.is_err(), "{defect:?} was not found");
        }
    }
}
