//! Test objects that are written once and must then read back unchanged.
//!
//! An object's bytes are derived from its key, so a write can be retried until it is acknowledged.

use crate::limits::{OBJECT_CLIENT_COUNT, OBJECT_OPERATION_TIMEOUT};
use bulkhead_loadtest::{
    client::{Outcome, Rejection},
    clock,
    limits::POLL_INTERVAL,
    load::{BucketClient, LoadAccount, Request},
};
use futures::future::try_join_all;
use rand::{RngExt as _, rngs::StdRng};
use std::{collections::BTreeMap, fmt, ops::RangeInclusive, time::Duration};

/// The set of objects that a test has written, with the length of each. An operation on the set fails if an object is
/// wrong or missing, or a request does not succeed within [`OBJECT_OPERATION_TIMEOUT`].
#[derive(Debug, Clone)]
pub struct ObjectSet {
    pub account: LoadAccount,
    pub length_by_key: BTreeMap<String, u64>,
    /// The number of concurrent requests.
    pub client_count: usize,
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
    pub fn new(account: &LoadAccount) -> Self {
        Self { account: account.clone(), length_by_key: BTreeMap::new(), client_count: OBJECT_CLIENT_COUNT }
    }

    /// Writes objects of these lengths, under keys that begin with `prefix`.
    pub async fn write(&mut self, prefix: &str, lengths: &[u64]) -> anyhow::Result<BatchStats> {
        let objects = lengths.iter().enumerate().map(|(index, length)| (format!("{prefix}/{index:06}"), *length));
        self.write_keys(objects.collect()).await
    }

    /// Writes objects with these keys and lengths.
    pub async fn write_keys(&mut self, objects: Vec<(String, u64)>) -> anyhow::Result<BatchStats> {
        let stats = self.run_batch(&objects, |key, bytes| Request::Put { key, bytes }).await?;
        self.length_by_key.extend(objects);
        Ok(stats)
    }

    /// Reads every object and compares it byte for byte.
    pub async fn verify(&self) -> anyhow::Result<BatchStats> {
        self.run_batch(&self.keys_and_lengths(), |key, bytes| Request::Get { key, bytes }).await
    }

    pub async fn delete(&mut self, objects: &[(String, u64)]) -> anyhow::Result<BatchStats> {
        let stats = self.run_batch(objects, |key, _| Request::Delete { key }).await?;
        for (key, _) in objects {
            self.length_by_key.remove(key);
        }
        Ok(stats)
    }

    /// All objects, in the order of their keys.
    pub fn keys_and_lengths(&self) -> Vec<(String, u64)> {
        self.length_by_key.clone().into_iter().collect()
    }

    /// A random selection of about `percent` of the objects.
    pub fn random_subset(&self, percent: u32, rng: &mut StdRng) -> Vec<(String, u64)> {
        self.keys_and_lengths().into_iter().filter(|_| rng.random_range(0..100) < percent).collect()
    }

    async fn run_batch(
        &self,
        objects: &[(String, u64)],
        request: fn(String, u64) -> Request,
    ) -> anyhow::Result<BatchStats> {
        let started_at = clock::now();
        let clients = (0..self.client_count).map(|number| async move {
            let mut client = self.account.client();
            for (key, length) in objects.iter().skip(number).step_by(self.client_count) {
                send_with_retries(&mut client, &request(key.clone(), *length), |_| false).await?;
            }
            anyhow::Ok(client.request_number)
        });

        let requests: u64 = try_join_all(clients).await?.into_iter().sum();
        Ok(BatchStats {
            objects: objects.len() as u64,
            bytes: objects.iter().map(|(_, length)| length).sum(),
            retries: requests - objects.len() as u64,
            elapsed: clock::now() - started_at,
        })
    }
}

/// Retries a request until it succeeds (`true`), or gets a rejection for which `is_expected` returns true (`false`).
pub async fn send_with_retries(
    client: &mut BucketClient,
    request: &Request,
    mut is_expected: impl FnMut(&Rejection) -> bool,
) -> anyhow::Result<bool> {
    let deadline = clock::now() + OBJECT_OPERATION_TIMEOUT;
    loop {
        let reason = match client.send(request).await {
            Outcome::Ok(Ok(_)) => return Ok(true),
            Outcome::Ok(Err(mismatch)) => anyhow::bail!("{request:?}: {mismatch}"),
            Outcome::Rejected(rejection) if is_expected(&rejection) => return Ok(false),
            Outcome::Rejected(rejection) if rejection.had_no_effect() => {
                anyhow::bail!("{request:?}: refused with {rejection}")
            }
            Outcome::Rejected(rejection) => rejection.to_string(),
            Outcome::Unsent(reason) => reason,
            Outcome::Unknown(reason) => reason.to_string(),
        };

        anyhow::ensure!(
            clock::now() < deadline,
            "{request:?} did not succeed in {OBJECT_OPERATION_TIMEOUT:?}: {reason}"
        );
        tokio::time::sleep(POLL_INTERVAL).await;
    }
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
        let mut objects = ObjectSet::new(&store.account());
        objects.write("k", &[100; 200]).await?;
        let deleted_keys = objects.random_subset(50, &mut StdRng::seed_from_u64(1));
        objects.delete(&deleted_keys).await?;
        assert_eq!(objects.length_by_key.len(), 200 - deleted_keys.len());
        objects.verify().await.map(|_| ())
    }

    #[tokio::test]
    async fn read_detects_lost_and_corrupt_objects() {
        write_delete_and_read(Defect::None).await.expect("a correct store");
        for defect in [Defect::LoseWrite, Defect::CorruptRead] {
            assert!(write_delete_and_read(defect).await.is_err(), "{defect:?} was not found");
        }
    }
}
