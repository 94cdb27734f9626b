//! Counts the requests that this node has served, by bucket and hour, and reports them to the index for usage metering.
//!
//! Each report has a request id, so the index counts it only once even if it is retried.

use super::{
    command::Command,
    index::{IndexHandle, RequestMetadata, SubmitError},
    metering::{Hour, MeteredTraffic, MeteringCommand},
    record::BucketId,
    view::IndexView,
};
use bulkhead_cell_limits::{
    COMMIT_TIMEOUT,
    usage::{PENDING_TRAFFIC_REPORTS_MAX, TRAFFIC_COUNTERS_MAX, TRAFFIC_ROWS_PER_COMMAND},
};
use bulkhead_model::{AccountId, RequestId};
use bulkhead_raft_store::StoreError;
use bulkhead_s3::CallClass;
use bulkhead_service::Env;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, HashMap, VecDeque},
    sync::Arc,
};

/// The properties of a served request that are metered.
#[derive(Debug, Clone, Copy)]
pub struct ServedRequest {
    pub class: CallClass,
    pub has_failed: bool,
    /// Whether the failure was caused by the cell.
    pub is_server_error: bool,
    pub bytes_in: u64,
    pub bytes_out: u64,
}

/// Counts the requests that have not been reported yet. Cheap to clone.
#[derive(Debug, Clone, Default)]
pub struct TrafficRecorder {
    pending: Arc<Mutex<PendingTraffic>>,
    unconfirmed_reports: Arc<tokio::sync::Mutex<UnconfirmedReports>>,
}

#[derive(Debug, Default)]
struct PendingTraffic {
    hour: Option<Hour>,
    current_traffic: HourlyTraffic,
    earlier_traffic: Vec<(Hour, HourlyTraffic)>,
}

#[derive(Debug, Default)]
struct HourlyTraffic {
    buckets: HashMap<String, MeteredTraffic>,
    /// Requests that are not addressed to a bucket.
    accounts: HashMap<AccountId, MeteredTraffic>,
}

impl TrafficRecorder {
    /// Counts a request for its bucket, or for its account if it has no bucket.
    pub fn record(&self, hour: Hour, bucket: Option<&str>, account: Option<AccountId>, request: ServedRequest) {
        let mut pending = self.pending.lock();
        if pending.hour != Some(hour) {
            pending.rotate(hour);
        }

        let HourlyTraffic { buckets, accounts } = &mut pending.current_traffic;
        // Any client can send requests for nonexistent buckets. Failed requests may therefore use only half of the
        // available counters, which leaves space for billable requests.
        let has_room_for_new_counter = buckets.len() + accounts.len()
            < if request.has_failed { TRAFFIC_COUNTERS_MAX / 2 } else { TRAFFIC_COUNTERS_MAX };

        let traffic_sum = match (bucket, account) {
            (Some(bucket), _) if buckets.contains_key(bucket) => buckets.get_mut(bucket),
            (Some(bucket), _) if has_room_for_new_counter => Some(buckets.entry(bucket.to_owned()).or_default()),
            (None, Some(account)) if has_room_for_new_counter || accounts.contains_key(&account) => {
                Some(accounts.entry(account).or_default())
            }
            (Some(_) | None, _) => None,
        };

        match traffic_sum {
            Some(traffic_sum) => traffic_sum.add(&request),
            None => metrics::counter!("bulkhead_usage_uncounted_requests_total").increment(1),
        }
    }

    /// Reports the counted requests to the index. A report whose commit is not confirmed is sent again by the next
    /// call. Cancel-safe.
    ///
    /// # Errors
    /// Fails if the commit of a report is not confirmed.
    pub async fn report(&self, index: &IndexHandle, env: &Env) -> Result<(), SubmitError> {
        self.unconfirmed_reports.lock().await.send(self, index, env).await
    }

    pub async fn unconfirmed_report_count(&self) -> usize {
        self.unconfirmed_reports.lock().await.0.len()
    }

    fn take_pending(&self) -> Vec<(Hour, HourlyTraffic)> {
        let mut pending = self.pending.lock();
        let hour = pending.hour.unwrap_or(Hour(0));
        pending.rotate(hour);
        std::mem::take(&mut pending.earlier_traffic)
    }
}

impl PendingTraffic {
    fn rotate(&mut self, hour: Hour) {
        let traffic = std::mem::take(&mut self.current_traffic);
        if let Some(previous_hour) = self.hour.filter(|_| !traffic.buckets.is_empty() || !traffic.accounts.is_empty()) {
            if self.earlier_traffic.len() >= PENDING_TRAFFIC_REPORTS_MAX {
                self.earlier_traffic.remove(0);
            }
            self.earlier_traffic.push((previous_hour, traffic));
        }
        self.hour = Some(hour);
    }
}

impl MeteredTraffic {
    fn add(&mut self, request: &ServedRequest) {
        let ServedRequest { class, has_failed, is_server_error, bytes_in, bytes_out } = request;
        self.requests[class.index()] += 1;
        self.errors += u64::from(*has_failed);
        self.server_errors += u64::from(*is_server_error);
        self.bytes_in = self.bytes_in.saturating_add(*bytes_in);
        self.bytes_out = self.bytes_out.saturating_add(*bytes_out);
    }
}

/// Reports that the index has not confirmed.
#[derive(Debug, Default)]
struct UnconfirmedReports(VecDeque<(RequestId, Command)>);

impl UnconfirmedReports {
    async fn send(&mut self, recorder: &TrafficRecorder, index: &IndexHandle, env: &Env) -> Result<(), SubmitError> {
        for (hour, traffic) in recorder.take_pending() {
            let rows = attribute_to_owners(&index.local_view(), traffic);
            let rows: Vec<_> = rows.map_err(|error| SubmitError::NotExecuted(error.to_string()))?.into_iter().collect();
            for rows in rows.chunks(TRAFFIC_ROWS_PER_COMMAND) {
                let rows =
                    rows.iter().map(|((account, bucket), traffic_sum)| (*account, *bucket, *traffic_sum)).collect();
                let command = Command::Metering(MeteringCommand::AddTraffic { hour, rows });
                self.0.push_back((RequestId(env.rng.u128()), command));
            }
        }

        while self.0.len() > PENDING_TRAFFIC_REPORTS_MAX {
            tracing::warn!("dropping request usage data because recent usage reports were not confirmed");
            self.0.pop_front();
        }

        while let Some((request_id, command)) = self.0.front() {
            let metadata = RequestMetadata { request_id: Some(*request_id), routed_account_and_epoch: None };
            let outcome = index.execute(metadata, command.clone(), env.clock.now() + COMMIT_TIMEOUT).await?;
            if let Err(rejection) = outcome {
                tracing::warn!(refusal = %rejection, "a report of usage was refused");
            }
            self.0.pop_front();
        }

        Ok(())
    }
}

/// Attributes requests to the owners of their buckets. Requests for a bucket that does not exist are dropped.
fn attribute_to_owners(
    view: &IndexView,
    HourlyTraffic { buckets, accounts }: HourlyTraffic,
) -> Result<BTreeMap<(AccountId, BucketId), MeteredTraffic>, StoreError> {
    let mut rows: BTreeMap<_, _> =
        accounts.into_iter().map(|(account, traffic_sum)| ((account, BucketId(0)), traffic_sum)).collect();
    for (name, traffic_sum) in buckets {
        if let Some(bucket) = view.bucket(&name)? {
            let metering_bucket_id = view.bucket_state(bucket.id)?.and_then(|state| state.metering_bucket_id);
            rows.insert((bucket.owner, metering_bucket_id.unwrap_or(bucket.id)), traffic_sum);
        }
    }

    Ok(rows)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_for_nonexistent_buckets_do_not_displace_real_ones() {
        let recorder = TrafficRecorder::default();
        let failed_request = ServedRequest {
            class: CallClass::Read,
            has_failed: true,
            is_server_error: false,
            bytes_in: 0,
            bytes_out: 0,
        };
        (0..100_000).for_each(|n| recorder.record(Hour(1), Some(&n.to_string()), None, failed_request));
        recorder.record(Hour(1), Some("real"), None, ServedRequest { has_failed: false, ..failed_request });
        let buckets = &recorder.take_pending()[0].1.buckets;
        assert!(buckets.contains_key("real") && buckets.len() <= TRAFFIC_COUNTERS_MAX);
    }
}
