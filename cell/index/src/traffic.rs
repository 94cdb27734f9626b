//! Notes the requests that this node has served, by bucket and hour, and reports them to the index.
//!
//! A report has a request id, so it counts once however often it is sent.

use super::{
    command::Command,
    index::{IndexHandle, Origin, SubmitError},
    metering::{Hour, MeterCommand, MeteredTraffic},
    record::BucketId,
    view::IndexView,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    usage::{TRAFFIC_NOTED_MAX, TRAFFIC_REPORTS_MAX, TRAFFIC_ROWS_PER_COMMAND},
};
use bulkhead_model::{AccountId, RequestId};
use bulkhead_replica::StoreError;
use bulkhead_s3::Class;
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
};

/// One request.
#[derive(Debug, Clone, Copy)]
pub struct Served {
    pub class: Class,
    pub failed: bool,
    /// The failure is the cell's own.
    pub is_fault: bool,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// Requests that are not reported yet. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TrafficNotes {
    notes: Arc<Mutex<Notes>>,
    reports: Arc<tokio::sync::Mutex<Reports>>,
}

#[derive(Debug, Default)]
struct Notes {
    hour: Option<Hour>,
    now: OfHour,
    /// Earlier hours.
    before: Vec<(Hour, OfHour)>,
}

#[derive(Debug, Default)]
struct OfHour {
    buckets: HashMap<String, MeteredTraffic>,
    /// Requests that name no bucket.
    accounts: HashMap<AccountId, MeteredTraffic>,
}

impl TrafficNotes {
    /// Notes a request to a bucket, or of an account that names none.
    pub fn note(&self, hour: Hour, bucket: Option<&str>, account: Option<AccountId>, served: Served) {
        let mut notes = self.notes.lock();
        if notes.hour != Some(hour) {
            notes.turn(hour);
        }
        let OfHour { buckets, accounts } = &mut notes.now;
        // Anybody can make up names of buckets. Such requests fail, and must leave room for those that are paid for.
        let room =
            buckets.len() + accounts.len() < if served.failed { TRAFFIC_NOTED_MAX / 2 } else { TRAFFIC_NOTED_MAX };
        let sum = match (bucket, account) {
            (Some(bucket), _) if buckets.contains_key(bucket) => buckets.get_mut(bucket),
            (Some(bucket), _) if room => Some(buckets.entry(bucket.to_owned()).or_default()),
            (None, Some(account)) if room || accounts.contains_key(&account) => {
                Some(accounts.entry(account).or_default())
            }
            (Some(_) | None, _) => None,
        };
        match sum {
            Some(sum) => sum.add(&served),
            None => metrics::counter!("bulkhead_usage_uncounted_requests_total").increment(1),
        }
    }

    /// Reports the noted requests. A report that is not confirmed is sent again by the next call. Cancel-safe.
    ///
    /// # Errors
    /// When a report is not confirmed.
    pub async fn report(&self, index: &IndexHandle, env: &Env) -> Result<(), SubmitError> {
        self.reports.lock().await.send(self, index, env).await
    }

    pub async fn unconfirmed_reports(&self) -> usize {
        self.reports.lock().await.0.len()
    }

    fn take(&self) -> Vec<(Hour, OfHour)> {
        let mut notes = self.notes.lock();
        let hour = notes.hour.unwrap_or(Hour(0));
        notes.turn(hour);
        std::mem::take(&mut notes.before)
    }
}

impl Notes {
    fn turn(&mut self, hour: Hour) {
        let noted = std::mem::take(&mut self.now);
        if let Some(of) = self.hour.filter(|_| !noted.buckets.is_empty() || !noted.accounts.is_empty()) {
            if self.before.len() >= TRAFFIC_REPORTS_MAX {
                self.before.remove(0);
            }
            self.before.push((of, noted));
        }
        self.hour = Some(hour);
    }
}

impl MeteredTraffic {
    fn add(&mut self, served: &Served) {
        let Served { class, failed, is_fault, bytes_in, bytes_out } = served;
        self.requests[class.index()] += 1;
        self.errors += u64::from(*failed);
        self.faults += u64::from(*is_fault);
        self.bytes_in = self.bytes_in.saturating_add(*bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(*bytes_out);
    }
}

/// Reports that the index has not confirmed.
#[derive(Debug, Default)]
struct Reports(VecDeque<(RequestId, Command)>);

impl Reports {
    async fn send(&mut self, notes: &TrafficNotes, index: &IndexHandle, env: &Env) -> Result<(), SubmitError> {
        for (hour, noted) in notes.take() {
            let rows = resolve(&index.local(), noted);
            let rows: Vec<_> = rows.map_err(|error| SubmitError::NotExecuted(error.to_string()))?.into_iter().collect();
            for rows in rows.chunks(TRAFFIC_ROWS_PER_COMMAND) {
                let rows = rows.iter().map(|((account, bucket), sum)| (*account, *bucket, *sum)).collect();
                let command = Command::Meter(MeterCommand::Traffic { hour, rows });
                self.0.push_back((RequestId(env.rng.u128()), command));
            }
        }
        while self.0.len() > TRAFFIC_REPORTS_MAX {
            tracing::warn!("dropping request usage data because recent usage reports were not confirmed");
            self.0.pop_front();
        }
        while let Some((request, command)) = self.0.front() {
            let origin = Origin { request: Some(*request), routed: None };
            let outcome = index.execute(origin, command.clone(), env.clock.now() + COMMIT_TIMEOUT).await?;
            if let Err(refusal) = outcome {
                tracing::warn!(%refusal, "a report of usage was refused");
            }
            self.0.pop_front();
        }
        Ok(())
    }
}

/// Requests count for the owner of their bucket. Those for a bucket that does not exist count for nobody.
fn resolve(
    view: &IndexView,
    OfHour { buckets, accounts }: OfHour,
) -> Result<BTreeMap<(AccountId, BucketId), MeteredTraffic>, StoreError> {
    let mut rows: BTreeMap<_, _> = accounts.into_iter().map(|(account, sum)| ((account, BucketId(0)), sum)).collect();
    for (name, sum) in buckets {
        if let Some(bucket) = view.bucket(&name)? {
            let metered_as = view.bucket_state(bucket.id)?.and_then(|state| state.metered_as);
            rows.insert((bucket.owner, metered_as.unwrap_or(bucket.id)), sum);
        }
    }
    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_made_up_buckets_keep_no_others_from_being_counted() {
        let notes = TrafficNotes::default();
        let failed = Served { class: Class::Read, failed: true, is_fault: false, bytes_in: 0, bytes_out: 0 };
        (0..100_000).for_each(|n| notes.note(Hour(1), Some(&n.to_string()), None, failed));
        notes.note(Hour(1), Some("real"), None, Served { failed: false, ..failed });
        let buckets = &notes.take()[0].1.buckets;
        assert!(buckets.contains_key("real") && buckets.len() <= TRAFFIC_NOTED_MAX);
    }
}
