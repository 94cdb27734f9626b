//! Objects that are written once and must then read back unchanged.
//!
//! An object's bytes are derived from its key, so a write can be repeated until it is acknowledged.

use crate::limits::{OBJECT_CLIENTS, OBJECT_TIMEOUT};
use bulkhead_loadtest::{
    client::{Outcome, PayloadHash, Put, Session, Target},
    clock,
    limits::POLL,
    workload::Content,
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

/// The version of every object: each is written once.
const VERSION: u64 = 1;

/// The stored objects: length by key.
#[derive(Debug, Clone, Default)]
pub struct Objects {
    pub held: BTreeMap<String, u64>,
    /// Requests at once, if not [`OBJECT_CLIENTS`].
    pub clients: Option<usize>,
}

/// Totals of an operation on objects.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Done {
    pub objects: u64,
    pub bytes: u64,
    /// Failed attempts. Each was repeated until it succeeded.
    pub tries_lost: u64,
    pub took: Duration,
}

/// A server with an account, and a bucket.
#[derive(Debug, Clone, Copy)]
pub struct Place<'a> {
    pub target: &'a Arc<Target>,
    pub bucket: &'a str,
}

#[derive(Debug, Clone, Copy)]
enum Deed {
    Write,
    Read,
    Delete,
}

impl AddAssign for Done {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.tries_lost += other.tries_lost;
        self.took = self.took.max(other.took);
    }
}

impl fmt::Display for Done {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { objects, bytes, tries_lost, took } = self;
        write!(
            f,
            "{objects} objects ({:.1} MiB) in {:.1} s, {tries_lost} tries repeated",
            *bytes as f64 / f64::from(1 << 20),
            took.as_secs_f64()
        )
    }
}

/// Random lengths within `range`, log-uniform, which add up to `total` bytes or little more. Both ends of the range are included.
pub fn lengths(range: RangeInclusive<u64>, total: u64, dice: &mut StdRng) -> Vec<u64> {
    let least = *range.start();
    let most = *range.end();
    let mut lengths = vec![least, most];
    let mut sum = least + most;
    while sum < total {
        let share: f64 = dice.random_range(0.0..1.0);
        let length = least.max(1) as f64 * (most.max(1) as f64 / least.max(1) as f64).powf(share);
        let length = (length as u64).clamp(least, most);
        lengths.push(length);
        sum += length;
    }
    lengths
}

impl Objects {
    /// Writes objects of these lengths, under keys that begin with `prefix`.
    ///
    /// # Errors
    /// When one is not acknowledged within [`OBJECT_TIMEOUT`].
    pub async fn write(&mut self, place: Place<'_>, prefix: &str, lengths: &[u64]) -> anyhow::Result<Done> {
        let keys: Vec<_> =
            lengths.iter().enumerate().map(|(at, length)| (format!("{prefix}/{at:06}"), *length)).collect();
        self.replace(place, keys).await
    }

    /// Writes objects of these keys and lengths.
    ///
    /// # Errors
    /// As [`Objects::write`].
    pub async fn replace(&mut self, place: Place<'_>, keys: Vec<(String, u64)>) -> anyhow::Result<Done> {
        let done = self.all(place, Deed::Write, &keys).await?;
        self.held.extend(keys);
        Ok(done)
    }

    /// Reads every object and compares it byte for byte.
    ///
    /// # Errors
    /// At the first object that has wrong bytes, is missing, or cannot be read within [`OBJECT_TIMEOUT`].
    pub async fn read(&self, place: Place<'_>) -> anyhow::Result<Done> {
        let keys: Vec<_> = self.held.iter().map(|(key, length)| (key.clone(), *length)).collect();
        self.all(place, Deed::Read, &keys).await
    }

    /// Deletes objects.
    ///
    /// # Errors
    /// When the deletion of one is not acknowledged within [`OBJECT_TIMEOUT`].
    pub async fn delete(&mut self, place: Place<'_>, keys: &[(String, u64)]) -> anyhow::Result<Done> {
        let done = self.all(place, Deed::Delete, keys).await?;
        for (key, _) in keys {
            self.held.remove(key);
        }
        Ok(done)
    }

    /// A random selection of about `percent` of the objects.
    pub fn some(&self, percent: u32, dice: &mut StdRng) -> Vec<(String, u64)> {
        let chosen = self.held.iter().filter(|_| dice.random_range(0..100) < percent);
        chosen.map(|(key, length)| (key.clone(), *length)).collect()
    }

    async fn all(&self, place: Place<'_>, deed: Deed, keys: &[(String, u64)]) -> anyhow::Result<Done> {
        let begun = clock::now();
        let count = self.clients.unwrap_or(OBJECT_CLIENTS);
        let clients = (0..count).map(|number| async move {
            let mut session = Session::new(place.target.clone(), PayloadHash::Unsigned);
            let mut done = Done::default();
            for (key, length) in keys.iter().skip(number).step_by(count) {
                done.tries_lost += insist(&mut session, place.bucket, deed, key, *length).await?;
                done.objects += 1;
                done.bytes += length;
            }
            anyhow::Ok(done)
        });
        let mut total = Done::default();
        for done in try_join_all(clients).await? {
            total += done;
        }
        total.took = clock::now() - begun;
        Ok(total)
    }
}

/// Repeats an operation until it succeeds. Returns the number of failed attempts.
async fn insist(session: &mut Session, bucket: &str, deed: Deed, key: &str, length: u64) -> anyhow::Result<u64> {
    let deadline = clock::now() + OBJECT_TIMEOUT;
    let mut lost = 0;
    loop {
        let why = match once(session, bucket, deed, key, length).await {
            Outcome::Ok(Ok(())) => return Ok(lost),
            Outcome::Ok(Err(mismatch)) => anyhow::bail!("{key}: {mismatch}"),
            Outcome::Refused(refusal) if refusal.certain() => anyhow::bail!("{key}: refused with {refusal}"),
            Outcome::Refused(refusal) => refusal.to_string(),
            Outcome::Unsent(why) => why,
            Outcome::Unknown(why) => why.to_string(),
        };
        lost += 1;
        anyhow::ensure!(clock::now() < deadline, "{key}: {deed:?} did not succeed in {OBJECT_TIMEOUT:?}: {why}");
        tokio::time::sleep(POLL).await;
    }
}

async fn once(session: &mut Session, bucket: &str, deed: Deed, key: &str, length: u64) -> Outcome<Result<(), String>> {
    let content = Content::of(key, VERSION, length);
    match deed {
        Deed::Write => put(session, bucket, key, length).await.map(Ok),
        Deed::Delete => session.delete(bucket, key).await.map(Ok),
        Deed::Read => {
            let verified = session.get_verified(bucket, key, content).await;
            verified.map(|checked| checked.map(|_| ()).map_err(|mismatch| mismatch.to_string()))
        }
    }
}

/// Writes one object, without retries.
pub async fn put(session: &mut Session, bucket: &str, key: &str, length: u64) -> Outcome<()> {
    let put = Put::generated(bucket, key, VERSION, length);
    session.put(&put).await.map(|_| ())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fake::{Defect, Fake};
    use rand::SeedableRng as _;

    #[test]
    fn lengths_span_the_range_and_add_up() {
        let mut dice = StdRng::seed_from_u64(1);
        let lengths = lengths(4_096..=1 << 20, 32 << 20, &mut dice);
        assert!(lengths.iter().all(|length| (4_096..=1 << 20).contains(length)));
        assert!((32 << 20..33 << 20).contains(&lengths.iter().sum::<u64>()));
        assert!(lengths.contains(&4_096) && lengths.contains(&(1 << 20)));
        let small = lengths.iter().filter(|length| **length < 64 << 10).count();
        assert!((lengths.len() / 4..lengths.len()).contains(&small), "{small} of {}", lengths.len());
    }

    async fn round(sin: Defect) -> anyhow::Result<()> {
        let fake = Fake::start(sin).await;
        let place = Place { target: &fake.target, bucket: "bucket" };
        let mut objects = Objects::default();
        objects.write(place, "k", &[100; 200]).await?;
        let some = objects.some(50, &mut StdRng::seed_from_u64(1));
        objects.delete(place, &some).await?;
        assert_eq!(objects.held.len(), 200 - some.len());
        objects.read(place).await.map(|_| ())
    }

    #[tokio::test]
    async fn what_was_written_and_not_deleted_is_compared_and_a_lie_is_found() {
        round(Defect::None).await.expect("a correct store");
        for sin in [Defect::Forget, Defect::Corrupt] {
            assert!(round(sin).await.is_err(), "{sin:?} was not found");
        }
    }
}
