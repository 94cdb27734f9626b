//! Limits the connections of a process's public listeners, in total and for each source address.
//!
//! At either limit, a new connection replaces the one that has been idle for longest. A connection is idle until the
//! headers of a request are complete, while the request's body [lags](super::body_pace), and once the response has been
//! sent. If none is idle, the new connection's request is answered with `503`.

use super::{
    BoxError, ClientAddress, ListenerOptions, RequestBody,
    activity::Activity,
    connection::{self, ClientInfo},
    erased_handler::ErasedHandler,
    source_limiter::{SourceLimiter, SourcePermit, source_network},
};
use crate::{
    env::Clock,
    limits::{EVICTION_ATTEMPTS_MAX, EVICTION_TIMEOUT, REFUSED_CONNECTIONS_MAX, SOURCE_CONNECTIONS_PERCENT_MAX},
};
use bytes::Bytes;
use http::{Request, Response, StatusCode, header};
use http_body_util::Full;
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    net::IpAddr,
    pin::{Pin, pin},
    sync::Arc,
};
use tokio::{
    net::TcpStream,
    sync::{mpsc, oneshot},
    task::yield_now,
    time::timeout,
};
use tokio_util::sync::CancellationToken;

const TOTAL_LIMIT_REFUSAL: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>SlowDown</Code><Message>\
    The server is serving as many connections as its memory and its limit on open files allow. Retry later, or use \
    fewer connections.</Message></Error>";
const SOURCE_LIMIT_REFUSAL: &str = "<?xml version=\"1.0\" encoding=\"UTF-8\"?>\n<Error><Code>SlowDown</Code><Message>\
    Your address has as many requests in progress as the server allows. Retry later, or use fewer connections.\
    </Message></Error>";

/// The connections of the listeners that share this value. Cheap to clone.
#[derive(Debug, Clone)]
pub struct ClientConnections {
    served: Arc<Table>,
    /// The connections that are kept open only to receive their refusal.
    refused: Arc<Table>,
    source_limiter: SourceLimiter,
}

/// The right of an accepted connection to stay open.
pub(super) struct Admission {
    slot: Slot,
    is_refused: bool,
}

impl ClientConnections {
    /// Allows `total_max` connections. One source may have `per_source_max` of them, but never all.
    pub fn new(total_max: usize, per_source_max: usize) -> Self {
        let per_source_max = per_source_max.min((total_max * SOURCE_CONNECTIONS_PERCENT_MAX).div_ceil(100));
        Self {
            served: Table::new(total_max),
            refused: Table::new(REFUSED_CONNECTIONS_MAX),
            source_limiter: SourceLimiter::new(per_source_max),
        }
    }

    /// Makes room for a new connection. Returns `None` if there is not even room to refuse it.
    pub(super) async fn admit(&self, options: &ListenerOptions) -> Option<Admission> {
        if let Some(slot) = self.served.insert().await {
            return Some(Admission { slot, is_refused: false });
        }

        count_refusal(options);
        Some(Admission { slot: self.refused.insert().await?, is_refused: true })
    }

    /// Serves or refuses a connection until it closes or is evicted.
    pub(super) async fn serve(
        &self,
        admission: Admission,
        (mut stream, peer): (TcpStream, ClientAddress),
        mut handler: ErasedHandler,
        options: &ListenerOptions,
        clock: &Clock,
        stop: &CancellationToken,
    ) {
        let Admission { mut slot, is_refused } = admission;
        let client = slot.run_until_evicted(pin!(connection::identify_client(&mut stream, peer, options, stop))).await;
        let Some(client) = client.flatten() else { return };

        // Behind a proxy, the limit for a source applies to each client and not to the proxy.
        let stop = &stop.child_token();
        if is_refused {
            handler = refusing_handler(TOTAL_LIMIT_REFUSAL, stop.clone());
        } else if !self.assign_source(&mut slot, client.address.0.ip()).await {
            count_refusal(options);
            let Some(refused_slot) = self.refused.insert().await else { return };
            slot = refused_slot;
            handler = refusing_handler(SOURCE_LIMIT_REFUSAL, stop.clone());
        }

        let client = ClientInfo { activity: slot.activity.clone(), ..client };
        slot.run_until_evicted(pin!(connection::run(stream, client, handler, options, clock, stop))).await;
    }

    /// Counts a connection against the limit of its source. Returns whether there is room.
    async fn assign_source(&self, slot: &mut Slot, address: IpAddr) -> bool {
        let source = source_network(address);
        slot.source_permit = self.served.evict_until(Some(source), || self.source_limiter.try_acquire(address)).await;
        if let Some(entry) = self.served.entries.lock().by_id.get_mut(&slot.id) {
            entry.source = Some(source);
        }
        slot.source_permit.is_some()
    }
}

fn count_refusal(options: &ListenerOptions) {
    metrics::counter!("bulkhead_http_connections_refused_total", "server" => options.name).increment(1);
}

/// Responds with `document`, and cancels `stop`, which closes an HTTP/2 connection too.
fn refusing_handler(document: &'static str, stop: CancellationToken) -> ErasedHandler {
    ErasedHandler::new(tower::service_fn(move |_: Request<RequestBody>| {
        stop.cancel();
        let response = Response::builder()
            .status(StatusCode::SERVICE_UNAVAILABLE)
            .header(header::CONTENT_TYPE, "application/xml")
            .header(header::RETRY_AFTER, "1")
            .header(header::CONNECTION, "close")
            .body(Full::new(Bytes::from_static(document.as_bytes())));
        std::future::ready(response.map_err(BoxError::from))
    }))
}

/// Asks a connection to close if it is still idle. The connection drops it once it has closed or declined.
type EvictionRequest = oneshot::Sender<()>;

/// A bounded set of open connections.
#[derive(Debug)]
struct Table {
    capacity: usize,
    entries: Mutex<Entries>,
}

#[derive(Debug, Default)]
struct Entries {
    by_id: BTreeMap<u64, Entry>,
    next_id: u64,
}

#[derive(Debug)]
struct Entry {
    activity: Activity,
    source: Option<IpAddr>,
    eviction_requests: mpsc::Sender<EvictionRequest>,
}

impl Table {
    fn new(capacity: usize) -> Arc<Self> {
        Arc::new(Self { capacity, entries: Mutex::default() })
    }

    async fn insert(self: &Arc<Self>) -> Option<Slot> {
        self.evict_until(None, || self.try_insert()).await
    }

    fn try_insert(self: &Arc<Self>) -> Option<Slot> {
        let mut entries = self.entries.lock();
        if entries.by_id.len() >= self.capacity {
            return None;
        }

        let id = entries.next_id;
        let activity = Activity::tracked();
        let (sender, eviction_requests) = mpsc::channel(1);
        entries.next_id += 1;
        entries.by_id.insert(id, Entry { activity: activity.clone(), source: None, eviction_requests: sender });
        Some(Slot { table: Arc::clone(self), id, activity, source_permit: None, eviction_requests, eviction: None })
    }

    /// Evicts idle connections, of `source` or else of any source, until `acquire` succeeds.
    async fn evict_until<T>(&self, source: Option<IpAddr>, acquire: impl Fn() -> Option<T>) -> Option<T> {
        for _ in 0..EVICTION_ATTEMPTS_MAX {
            if let Some(acquired) = acquire() {
                return Some(acquired);
            }

            let Some(reply) = self.request_eviction(source) else { break };
            // The next round shows whether the connection has closed.
            let _ = timeout(EVICTION_TIMEOUT, reply).await;
        }
        acquire()
    }

    /// Searches all entries. That happens only at a limit, and spares every request the upkeep of an ordered list.
    fn request_eviction(&self, source: Option<IpAddr>) -> Option<oneshot::Receiver<()>> {
        let entries = self.entries.lock();
        let (_, oldest) = entries
            .by_id
            .values()
            .filter(|entry| source.is_none() || entry.source == source)
            .filter_map(|entry| Some((entry.activity.idle_since()?, entry)))
            .filter(|(_, entry)| entry.eviction_requests.capacity() > 0)
            .min_by_key(|(idle_since, _)| *idle_since)?;

        // If the connection is closing already, the request is dropped, which is the reply.
        let (request, reply) = oneshot::channel();
        drop(oldest.eviction_requests.try_send(request));
        Some(reply)
    }
}

/// A connection's place in a [`Table`].
struct Slot {
    table: Arc<Table>,
    id: u64,
    activity: Activity,
    source_permit: Option<SourcePermit>,
    /// These two are the last fields, so that a request is answered only after the connection has stopped counting.
    eviction_requests: mpsc::Receiver<EvictionRequest>,
    eviction: Option<EvictionRequest>,
}

impl Slot {
    /// Runs `work`, which serves the connection. Returns `None` if the connection must close instead.
    async fn run_until_evicted<F: Future>(&mut self, mut work: Pin<&mut F>) -> Option<F::Output> {
        loop {
            let next_request = async {
                let request = self.eviction_requests.recv().await;
                // Let the connection notice a request that has arrived already.
                yield_now().await;
                request
            };
            let request = tokio::select! {
                biased;
                output = &mut work => return Some(output),
                request = next_request => request,
            };

            if self.activity.idle_since().is_some() {
                metrics::counter!("bulkhead_http_connections_evicted_total").increment(1);
                self.eviction = request;
                return None;
            }
        }
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.table.entries.lock().by_id.remove(&self.id);
    }
}
