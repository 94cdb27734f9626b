//! The noisy account: its requests, its limits, and its clients, which send ten times as much.
//!
//! Its limit is half of the capacity that the blueprint `dev` declares for that kind of work, and a quarter of the bytes, since half of
//! those are read. `aws-small` gives an account as much by default. The rest is left to the quiet accounts.

use super::tenants::{QUIET_BYTES, Tenant, deleted};
use crate::apart::apart;
use bulkhead_loadtest::{
    client::{ListQuery, Outcome, Session},
    clock,
    driver::{Done, Pace, Sample, Worker, closed_loop},
    limits::POLL,
    null,
};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::{Duration, Instant},
};
use tokio::task::JoinSet;

const LARGE_BYTES: u64 = 8 << 20;

/// Requests that the noisy account sends.
#[derive(Debug, Clone, Copy, PartialEq, Eq, clap::ValueEnum)]
pub enum Kind {
    /// PUTs of 4 KiB.
    SmallPuts,
    /// PUTs of 8 MiB.
    LargePuts,
    /// Full listing pages.
    Listings,
    /// Deletes of single keys.
    Deletes,
}

impl Kind {
    pub fn name(self) -> &'static str {
        match self {
            Self::SmallPuts => "small PUTs",
            Self::LargePuts => "large PUTs",
            Self::Listings => "listings",
            Self::Deletes => "deletes",
        }
    }

    /// The limit that applies: the option of `bulkhead account limits` and its value.
    pub fn limit(self) -> (&'static str, u64) {
        match self {
            Self::SmallPuts => ("--write-requests", 30),
            Self::LargePuts => ("--bytes-in", 1 << 20),
            Self::Listings => ("--list-requests", 2),
            Self::Deletes => ("--delete-requests", 30),
        }
    }

    /// Requests per second within the limit.
    pub fn allowed(self) -> f64 {
        match self {
            Self::LargePuts => self.limit().1 as f64 / LARGE_BYTES as f64,
            Self::SmallPuts | Self::Listings | Self::Deletes => self.limit().1 as f64,
        }
    }

    /// Requests per second that are sent: `times` the limit.
    pub fn offered(self, times: f64) -> f64 {
        self.allowed() * times
    }
}

/// Parameters of the noise.
#[derive(Debug, Clone, Copy)]
pub struct Plan {
    pub kind: Kind,
    /// Load as a multiple of the limit.
    pub times: f64,
    /// Concurrent clients.
    pub clients: usize,
    /// The range of keys to delete; the end is exclusive.
    pub keys: (u64, u64),
}

/// The receiver of the noisy account's requests.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Asked {
    /// The service.
    Here,
    /// A server that refuses everything, so that only the cost of sending remains.
    Elsewhere,
}

/// Sends the noise for as long as `pace` says, from a thread with the lowest priority. Real tenants run on other machines, so the cost of
/// sending must not affect the quiet accounts.
///
/// # Errors
/// When the thread cannot be started, or the other server finds no port.
pub async fn make(tenant: &Tenant, plan: Plan, pace: Pace, asked: Asked) -> anyhow::Result<Sample> {
    let tenant = tenant.clone();
    let work = move || async move {
        if asked == Asked::Here {
            return Ok(ask(&tenant, plan, pace).await);
        }
        let (listener, address) = null::listen(0).await?;
        // On this thread, so that it has the same low priority.
        let mut server = JoinSet::new();
        server.spawn(null::refuse(listener));
        Ok(ask(&tenant.at(address), plan, pace).await)
    };
    apart("noise", work).await?
}

async fn ask(tenant: &Tenant, plan: Plan, pace: Pace) -> Sample {
    // The clients' first requests are spread over one interval.
    let now = clock::now();
    let Plan { kind, times, clients, keys: (first, end) } = plan;
    let next = Arc::new(AtomicU64::new(first));
    let begin = |client: usize| now + Duration::from_secs_f64(client as f64 / kind.offered(times));
    let every = Duration::from_secs_f64(clients as f64 / kind.offered(times));
    let over = now + pace.ramp_up + pace.window + POLL;
    let client = |client| Noise {
        tenant: tenant.clone(),
        session: tenant.session(),
        kind,
        client,
        turn: 0,
        next: next.clone(),
        end,
        doomed: None,
        due: begin(client),
        every,
        over,
    };
    closed_loop((0..clients).map(client).collect(), pace, || ()).await
}

/// A client of the noisy account.
struct Noise {
    tenant: Tenant,
    session: Session,
    kind: Kind,
    client: usize,
    turn: u64,
    /// The next key to delete and the end of the range, shared by all clients.
    next: Arc<AtomicU64>,
    end: u64,
    /// The key that this client is deleting, kept until the deletion succeeds.
    doomed: Option<u64>,
    /// When the next request is due, and the interval between requests.
    due: Instant,
    every: Duration,
    /// The end of the measurement.
    over: Instant,
}

impl Worker for Noise {
    async fn step(&mut self) -> Done {
        self.turn += 1;
        tokio::time::sleep_until(self.due.min(self.over).into()).await;
        if self.due >= self.over {
            return Done { bytes: 0, error: None };
        }
        // A late request delays the next ones instead of adding a burst: the number of clients is fixed.
        self.due = (self.due + self.every).max(clock::now());
        let bucket = self.tenant.bucket.clone();
        let session = &mut self.session;
        let key = format!("noise/{}/{}", self.client, self.turn % 4);
        let outcome = match self.kind {
            Kind::SmallPuts => self.tenant.put(session, &key, QUIET_BYTES).await,
            Kind::LargePuts => self.tenant.put(session, &format!("noise/{}", self.client), LARGE_BYTES).await,
            Kind::Listings => {
                let query = ListQuery { bucket: &bucket, prefix: "listed/", ..ListQuery::default() };
                session.list_page(&query, None).await.map(drop)
            }
            Kind::Deletes => {
                let key = *self.doomed.get_or_insert_with(|| self.next.fetch_add(1, Ordering::Relaxed));
                if key >= self.end {
                    return Done { bytes: 0, error: Some("no key is left to be deleted: give it more".to_owned()) };
                }
                let outcome = session.delete(&bucket, &deleted(key)).await;
                self.doomed = self.doomed.filter(|_| !matches!(outcome, Outcome::Ok(())));
                outcome
            }
        };
        Done { bytes: 0, error: outcome.into_result().err() }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Blueprint;

    #[test]
    fn the_noisy_account_may_do_half_of_what_is_declared_for_the_whole_cell() {
        let dev = Blueprint::parse(include_str!("../../../../../blueprints/dev.toml")).expect("valid").capacity;
        let limits = [Kind::SmallPuts, Kind::LargePuts, Kind::Listings, Kind::Deletes].map(|kind| kind.limit().1);
        let written = dev.bytes_per_second / 2;
        let declared = [dev.puts_per_second, written, dev.lists_per_second, dev.puts_per_second];
        assert_eq!(limits, declared.map(|all| all / 2));
    }
}
