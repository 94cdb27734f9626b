//! The noisy account of the `neighbours` test: its requests (the *noise*), its rate limits, and its clients, which send
//! a multiple of those limits.
//!
//! Each request limit is half of the capacity that the `dev` blueprint declares for that kind of request. The limit on
//! uploaded bytes is a quarter of the declared byte rate, because half of that rate is for reads. The `aws-small`
//! blueprint gives an account the same share by default. The remaining capacity is left to the other (*quiet*)
//! accounts.

use super::SMALL_OBJECT_BYTES;
use crate::idle_priority::run_at_idle_priority;
use bulkhead_loadtest::{
    clock,
    closed_loop::{LoadWorker, OperationResult, RunTiming, WindowStats, run_closed_loop},
    limits::POLL_INTERVAL,
    load::{BucketClient, LoadAccount, Request},
    null_server,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

const LARGE_OBJECT_BYTES: u64 = 8 << 20;
/// The number of keys in the bucket that the noisy account lists.
const LISTED_KEY_COUNT: u64 = 2_000;
const FILL_CLIENTS: u64 = 64;

/// Requests that the noisy account sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum NoiseKind {
    /// PUTs of 4 KiB.
    SmallPuts,
    /// PUTs of 8 MiB.
    LargePuts,
    /// Full listing pages.
    Listings,
    /// Deletes of single keys.
    Deletes,
}

impl NoiseKind {
    pub fn name(self) -> &'static str {
        match self {
            Self::SmallPuts => "small PUTs",
            Self::LargePuts => "large PUTs",
            Self::Listings => "listings",
            Self::Deletes => "deletes",
        }
    }

    /// Returns the account limit for this kind of request, as an option of `bulkhead account limits` and its value.
    pub fn limit_option_and_value(self) -> (&'static str, u64) {
        match self {
            Self::SmallPuts => ("--write-requests", 30),
            Self::LargePuts => ("--bytes-in", 1 << 20),
            Self::Listings => ("--list-requests", 2),
            Self::Deletes => ("--delete-requests", 30),
        }
    }

    /// The number of requests per second that the account's limit allows.
    pub fn allowed_rate(self) -> f64 {
        match self {
            Self::LargePuts => self.limit_option_and_value().1 as f64 / LARGE_OBJECT_BYTES as f64,
            Self::SmallPuts | Self::Listings | Self::Deletes => self.limit_option_and_value().1 as f64,
        }
    }

    /// Returns the requests sent per second, which is `limit_multiple` times the limit.
    pub fn offered_rate(self, limit_multiple: f64) -> f64 {
        self.allowed_rate() * limit_multiple
    }
}

/// Parameters of the noise.
#[derive(Debug, Clone, Copy)]
pub struct NoiseOptions {
    pub kind: NoiseKind,
    /// Load as a multiple of the limit.
    pub limit_multiple: f64,
    /// Concurrent clients.
    pub clients: usize,
    /// The range of keys to delete; the end is exclusive.
    pub delete_key_range: (u64, u64),
}

/// The receiver of the noisy account's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum NoiseDestination {
    /// The service under test.
    Service,
    /// A server that rejects everything, so that only the cost of sending remains.
    NullServer,
}

/// Creates the keys that the noisy account lists, or the `delete_count` keys that it deletes.
pub async fn populate(account: &LoadAccount, kind: NoiseKind, delete_count: u64) -> anyhow::Result<()> {
    let (prefix, key_count) = match kind {
        NoiseKind::SmallPuts | NoiseKind::LargePuts => return Ok(()),
        NoiseKind::Listings => ("listed", LISTED_KEY_COUNT),
        NoiseKind::Deletes => ("deleted", delete_count),
    };
    account.populate(0..key_count, 16, FILL_CLIENTS, move |number| format!("{prefix}/{number}")).await
}

/// Sends the noise for the duration of `run_timing`, from a thread with the lowest priority. Real tenants run on other
/// machines, so the cost of sending must not affect the quiet accounts.
///
/// # Errors
/// Fails if the thread cannot be started, or the null server cannot bind a port.
pub async fn generate(
    account: &LoadAccount,
    noise_options: NoiseOptions,
    run_timing: RunTiming,
    destination: NoiseDestination,
) -> anyhow::Result<WindowStats> {
    let account = account.clone();
    let work = move || async move {
        if destination == NoiseDestination::Service {
            return Ok(run_clients(&account, noise_options, run_timing).await);
        }
        let (listener, address) = null_server::listen(0).await?;
        // The server runs on this thread, so that it has the same low priority.
        let mut server = JoinSet::new();
        server.spawn(null_server::reject_all(listener));
        Ok(run_clients(&account.with_address(address), noise_options, run_timing).await)
    };

    run_at_idle_priority("noise", work).await?
}

async fn run_clients(account: &LoadAccount, noise_options: NoiseOptions, run_timing: RunTiming) -> WindowStats {
    // The clients' first requests are spread over one interval.
    let now = clock::now();
    let NoiseOptions { kind, limit_multiple, clients, delete_key_range: (first_key_number, end_key_number) } =
        noise_options;
    let next_key_number = Arc::new(AtomicU64::new(first_key_number));
    let first_due_at = |client: usize| now + Duration::from_secs_f64(client as f64 / kind.offered_rate(limit_multiple));
    let interval = Duration::from_secs_f64(clients as f64 / kind.offered_rate(limit_multiple));
    let stop_at = now + run_timing.ramp_up + run_timing.measuring_window + POLL_INTERVAL;

    let new_client = |client_index| NoisyClient {
        client: account.client(),
        kind,
        client_index,
        next_key_number: next_key_number.clone(),
        end_key_number,
        pending_delete: None,
        due_at: first_due_at(client_index),
        interval,
        stop_at,
    };

    run_closed_loop((0..clients).map(new_client).collect(), run_timing, || ()).await
}

/// A client of the noisy account.
struct NoisyClient {
    client: BucketClient,
    kind: NoiseKind,
    client_index: usize,
    /// The number of the next key to delete, shared by all clients. Deletion stops before `end_key_number`.
    next_key_number: Arc<AtomicU64>,
    end_key_number: u64,
    /// The key that this client is deleting, kept until the deletion succeeds.
    pending_delete: Option<u64>,
    /// When the next request is due.
    due_at: Instant,
    interval: Duration,
    /// The end of the measurement.
    stop_at: Instant,
}

impl LoadWorker for NoisyClient {
    async fn run_operation(&mut self) -> OperationResult {
        tokio::time::sleep_until(self.due_at.min(self.stop_at).into()).await;
        if self.due_at >= self.stop_at {
            return OperationResult { bytes: 0, error: None };
        }

        // If this request is late, shift the schedule instead of catching up with a burst, because each client sends
        // only one request at a time.
        self.due_at = (self.due_at + self.interval).max(clock::now());

        let prefix = format!("noise/{}", self.client_index);
        let request = match self.kind {
            NoiseKind::SmallPuts => {
                Request::Put { key: format!("{prefix}/{}", self.client.request_number % 4), bytes: SMALL_OBJECT_BYTES }
            }
            NoiseKind::LargePuts => Request::Put { key: prefix, bytes: LARGE_OBJECT_BYTES },
            NoiseKind::Listings => Request::ListFirstPage { prefix: "listed/" },
            NoiseKind::Deletes => {
                let key_number =
                    *self.pending_delete.get_or_insert_with(|| self.next_key_number.fetch_add(1, Ordering::Relaxed));
                if key_number >= self.end_key_number {
                    let error = "no key is left to be deleted: give it more".to_owned();
                    return OperationResult { bytes: 0, error: Some(error) };
                }
                Request::Delete { key: format!("deleted/{key_number}") }
            }
        };

        let result = OperationResult::from(self.client.send(&request).await);
        self.pending_delete = self.pending_delete.filter(|_| result.error.is_some());
        result
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Blueprint;

    #[test]
    fn noisy_account_limits_are_half_of_declared_capacity() {
        let capacity = Blueprint::parse(include_str!("../../../../../blueprints/dev.toml")).expect("valid").capacity;
        let limits = [NoiseKind::SmallPuts, NoiseKind::LargePuts, NoiseKind::Listings, NoiseKind::Deletes]
            .map(|kind| kind.limit_option_and_value().1);
        let write_bytes_per_second = capacity.bytes_per_second / 2;
        let declared =
            [capacity.puts_per_second, write_bytes_per_second, capacity.lists_per_second, capacity.puts_per_second];
        assert_eq!(limits, declared.map(|rate| rate / 2));
    }
}
