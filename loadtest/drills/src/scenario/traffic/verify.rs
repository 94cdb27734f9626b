//! Verification after a round: reads and compares every key and every listing while no client writes.

use super::{Sizes, Traffic, look, prefix};
use crate::{
    limits::SCENARIO_REQUEST_TIMEOUT,
    oracle::{Ledger, Seen},
};
use bulkhead_loadtest::{
    client::{ListQuery, Outcome, PayloadHash, Session, Target},
    clock,
    limits::{POLL, VERIFY_TIMEOUT},
};
use futures::future::try_join_all;
use std::{collections::BTreeSet, sync::Arc};

/// Totals of a verification.
#[derive(Debug, Default, Clone, Copy)]
pub struct Verified {
    pub objects: u64,
    pub bytes: u64,
    /// Keys that were written once and correctly hold nothing.
    pub absent: u64,
}

impl std::ops::AddAssign for Verified {
    fn add_assign(&mut self, other: Self) {
        self.objects += other.objects;
        self.bytes += other.bytes;
        self.absent += other.absent;
    }
}

/// Verifies all keys and listings. All processes must be running: what cannot be read now counts as lost.
///
/// # Errors
/// Names the first key that is wrong or cannot be read.
pub async fn all(traffic: &Traffic, target: &Arc<Target>, bucket: &str) -> anyhow::Result<Verified> {
    let _nobody_writes = traffic.silence().await;
    let each = traffic
        .ledgers()
        .iter()
        .enumerate()
        .map(|(number, ledger)| one(number, ledger, target, bucket, traffic.sizes()));
    let mut total = Verified::default();
    for verified in try_join_all(each).await? {
        total += verified;
    }
    Ok(total)
}

async fn one(
    number: usize,
    ledger: &Ledger,
    target: &Arc<Target>,
    bucket: &str,
    sizes: Sizes,
) -> anyhow::Result<Verified> {
    let mut session = Session::new(target.clone(), PayloadHash::Signed).with_timeout(SCENARIO_REQUEST_TIMEOUT);
    let mut verified = Verified::default();
    for key in ledger.keys() {
        let deadline = clock::now() + VERIFY_TIMEOUT;
        let (seen, bytes) = loop {
            let reading = ledger.begin_read(&key);
            match look(&mut session, bucket, &key, sizes).await.map_err(anyhow::Error::msg)? {
                Some((seen, bytes)) => {
                    ledger.end_read(&key, &reading, seen).map_err(anyhow::Error::msg)?;
                    break (seen, bytes);
                }
                None => anyhow::ensure!(clock::now() < deadline, "{key} cannot be read"),
            }
            tokio::time::sleep(POLL).await;
        };
        match seen {
            Seen::Absent => verified.absent += 1,
            Seen::Version(_) | Seen::Present => verified.objects += 1,
        }
        verified.bytes += bytes;
    }
    list(number, ledger, &mut session, bucket).await?;
    Ok(verified)
}

async fn list(number: usize, ledger: &Ledger, session: &mut Session, bucket: &str) -> anyhow::Result<()> {
    let deadline = clock::now() + VERIFY_TIMEOUT;
    let prefix = prefix(number);
    // Small pages, so that page boundaries are checked too.
    let query = ListQuery { bucket, prefix: &prefix, max_keys: Some(7), ..Default::default() };
    loop {
        let listing = ledger.begin_list();
        match session.list(&query).await {
            Outcome::Ok(listed) => {
                let keys: BTreeSet<String> = listed.objects.into_iter().map(|object| object.key).collect();
                return ledger.end_list(&listing, &keys).map_err(anyhow::Error::msg);
            }
            other if clock::now() > deadline => return other.required("listing").map(|_| ()),
            Outcome::Refused(_) | Outcome::Unsent(_) | Outcome::Unknown(_) => tokio::time::sleep(POLL).await,
        }
    }
}
