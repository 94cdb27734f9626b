//! The network between the simulated hosts: delays, losses, partitions and slow links. The simulation's main loop
//! delivers messages one after the other.

use crate::{
    connection::{Connection, Side},
    host::RunningMachine,
    trace::Trace,
};
use bulkhead_service::{
    client::{Body, ClientError, Transport, full_body},
    env::Rng,
};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Method, Request, Response, header::CONTENT_LENGTH};
use http_body_util::BodyExt as _;
use parking_lot::Mutex;
use std::{
    collections::{BTreeMap, BTreeSet},
    net::SocketAddr,
    sync::Arc,
};
use tokio::sync::oneshot;
use tower::ServiceExt as _;

/// A host's number: 0 for the clients, from 1 on for nodes, above [`ROUTER_ID_BASE`] for routers.
pub type HostId = usize;
/// The host of all clients.
pub const CLIENT_HOST: HostId = 0;
/// Routers have the host numbers above this one.
pub const ROUTER_ID_BASE: HostId = 1_000;

/// The timeout for connecting.
pub const CONNECT_TIMEOUT_MS: u64 = 2_000;
/// The base port of the nodes' peer API. `S3_PORT` is that of S3 on nodes and routers. A host listens on the base port
/// plus its number.
pub const PEER_PORT: u16 = 6_000;
pub const S3_PORT: u16 = 7_000;

/// A host's address for one of these ports.
pub fn host_address(port: u16, host: HostId) -> SocketAddr {
    SocketAddr::from(([127, 0, 0, 1], port + u16::try_from(host).expect("the host number fits in a port")))
}

/// Whether the host is a node of a cell.
pub fn is_node(host: HostId) -> bool {
    (CLIENT_HOST + 1..=ROUTER_ID_BASE).contains(&host)
}

/// The kinds of acknowledgement that promise durability. A power cut right after one tests that promise.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum AckKind {
    /// A node has voted.
    Vote,
    /// A follower has accepted log entries.
    Append,
    /// A node has stored a chunk.
    Chunk,
    /// A node has sent a successful response to a router's request.
    Outcome,
}

/// The minimum size of a Raft append request that carries entries. Smaller ones are heartbeats.
const APPEND_BYTES_MIN: usize = 200;

impl AckKind {
    /// The kind of acknowledgement that a successful response to this request is, if any.
    fn for_request(request: &Request<Bytes>) -> Option<Self> {
        match request.uri().path() {
            "/raft/vote" => Some(Self::Vote),
            "/raft/append" if request.body().len() >= APPEND_BYTES_MIN => Some(Self::Append),
            path if path.starts_with("/chunks/") && request.method() == Method::PUT => Some(Self::Chunk),
            _ => None,
        }
    }
}

/// Specifies which future acknowledgement triggers a fault.
#[derive(Debug, Clone, Copy)]
pub struct AckTrigger {
    pub ack_kind: AckKind,
    /// How many such acknowledgements to skip first.
    pub acks_to_skip: u64,
}

/// What a message does when it arrives.
pub enum MessageAction {
    /// Starts work on a host, or calls `on_host_down` if the host is down.
    StartWork { start: Box<dyn FnOnce(&RunningMachine) + Send>, on_host_down: Box<dyn FnOnce() + Send> },
    /// Runs a callback, which wakes the task that is waiting at the receiver.
    Callback(Box<dyn FnOnce() + Send>),
}

pub struct Message {
    pub from: HostId,
    pub to: HostId,
    pub label: String,
    pub action: MessageAction,
    /// The connection that the message belongs to, and the side that sends it. A connection's messages arrive in order,
    /// or not at all.
    pub connection_and_side: Option<(Arc<Connection>, Side)>,
}

impl Message {
    /// Creates a message that belongs to no connection.
    pub fn new(from: HostId, to: HostId, label: String, action: MessageAction) -> Self {
        Self { from, to, label, action, connection_and_side: None }
    }
}

/// A callback that observes every write that a host makes to a connection that it has opened.
pub type WriteObserver = Box<dyn Fn(HostId, &[u8]) + Send>;

/// The state of the network.
pub struct NetworkState {
    pub now_ms: u64,
    message_count: u64,
    rng: Rng,
    queue: BTreeMap<(u64, u64), Message>,
    /// The directed links, as (sender, receiver), on which no message passes.
    pub blocked_links: BTreeSet<(HostId, HostId)>,
    /// The directed links that are slow, each with its maximum extra delay in milliseconds.
    pub slow_links: BTreeMap<(HostId, HostId), u64>,
    /// How many of a thousand messages are lost and break their connection.
    pub loss_permille: u64,
    /// The acknowledgement that a fault waits for.
    pub ack_trigger: Option<AckTrigger>,
    /// The sender and the receiver of the acknowledgement that `ack_trigger` waited for, once it has been sent.
    pub triggering_ack_link: Option<(HostId, HostId)>,
    /// The number of connections that have been opened.
    connection_count: u64,
    /// When the last bytes of each direction of a connection arrive.
    last_arrival_ms: BTreeMap<(u64, Side), u64>,
    /// The machines without power. Each has the connection ends at other hosts that will be reset when its power
    /// returns.
    deferred_resets_by_host: BTreeMap<HostId, Vec<(Arc<Connection>, Side)>>,
    /// The number of checkpoints that were sent completely.
    pub checkpoints_sent: u64,
    /// Messages sent into a partition. They are held until it ends.
    held_messages: Vec<Message>,
    /// For each port whose traffic is being recorded, the first bytes of every write that a caller has sent to it.
    pub captured_by_port: BTreeMap<u16, Vec<Bytes>>,
    pub write_observer: Option<WriteObserver>,
    pub trace: Trace,
}

/// The simulated network. All hosts share it.
#[derive(Clone)]
pub struct Network(pub Arc<Mutex<NetworkState>>);

impl Network {
    pub fn new(rng: Rng, trace: Trace) -> Self {
        Self(Arc::new(Mutex::new(NetworkState {
            now_ms: 0,
            message_count: 0,
            rng,
            queue: BTreeMap::new(),
            blocked_links: BTreeSet::new(),
            slow_links: BTreeMap::new(),
            loss_permille: 0,
            ack_trigger: None,
            triggering_ack_link: None,
            connection_count: 0,
            last_arrival_ms: BTreeMap::new(),
            deferred_resets_by_host: BTreeMap::new(),
            checkpoints_sent: 0,
            held_messages: Vec::new(),
            captured_by_port: BTreeMap::new(),
            write_observer: None,
            trace,
        })))
    }

    pub fn record_event(&self, event: impl std::fmt::Display) {
        let state = &mut *self.0.lock();
        state.trace.record(state.now_ms, event);
    }

    /// Sends a message, or loses it.
    pub fn send(&self, message: Message) {
        let lost = self.0.lock().send(message);
        // Drop a lost message only after releasing the lock, because dropping it may wake a task that sends at once.
        drop(lost);
    }

    /// Sends a message that arrives after `delay_ms`, regardless of the state of the network.
    pub fn send_after(&self, message: Message, delay_ms: u64) {
        self.0.lock().enqueue(message, delay_ms);
    }

    /// Returns the number for a new connection.
    pub fn next_connection_number(&self) -> u64 {
        let state = &mut *self.0.lock();
        state.connection_count += 1;
        state.connection_count
    }

    /// Records that a machine loses power. The other sides of its connections are not notified.
    pub fn power_off(&self, host: HostId) {
        self.0.lock().deferred_resets_by_host.entry(host).or_default();
    }

    /// Records that a machine has power again. Its old connections are reset at their other sides.
    pub fn power_on(&self, host: HostId) {
        let deferred_resets = self.0.lock().deferred_resets_by_host.remove(&host).unwrap_or_default();
        for (connection, side) in deferred_resets {
            connection.reset(side);
        }
    }

    /// Called when a side of a connection at `host` is dropped. If the host has no power, defers notifying the other
    /// side and returns true.
    pub fn defer_close(&self, host: HostId, connection: &Arc<Connection>, peer_side: Side) -> bool {
        let state = &mut *self.0.lock();
        let Some(deferred_resets) = state.deferred_resets_by_host.get_mut(&host) else { return false };
        deferred_resets.push((Arc::clone(connection), peer_side));
        true
    }

    /// Records that an acknowledgement of this kind was sent.
    pub fn record_ack(&self, ack_kind: AckKind, from: HostId, to: HostId) {
        let state = &mut *self.0.lock();
        let Some(trigger) = state.ack_trigger.as_mut().filter(|trigger| trigger.ack_kind == ack_kind) else { return };
        if trigger.acks_to_skip > 0 {
            trigger.acks_to_skip -= 1;
        } else {
            state.ack_trigger = None;
            state.triggering_ack_link = Some((from, to));
        }
    }

    /// The next message that is due.
    pub fn pop_due(&self) -> Option<Message> {
        let state = &mut *self.0.lock();
        let first = state.queue.first_entry().filter(|first| first.key().0 <= state.now_ms)?;
        let message = first.remove();
        state.trace.record(state.now_ms, format_args!("{} -> {}: {}", message.from, message.to, message.label));
        Some(message)
    }

    /// Heals the network. Some of the connections that hung continue, and the others break. Other held messages are
    /// lost.
    pub fn heal(&self) {
        let lost = {
            let state = &mut *self.0.lock();
            state.blocked_links.clear();
            state.slow_links.clear();
            state.loss_permille = 0;

            let held_messages = std::mem::take(&mut state.held_messages);
            let mut survives_by_connection: BTreeMap<u64, bool> = BTreeMap::new();
            let mut lost = Vec::new();
            for message in held_messages {
                let number = message.connection_and_side.as_ref().map(|(connection, _)| connection.number);
                let survives = number.is_some_and(|number| {
                    *survives_by_connection.entry(number).or_insert_with(|| state.rng.below(2) == 0)
                });
                lost.extend(if survives { state.send(message) } else { state.drop_message(message) });
            }

            lost
        };

        // Drop the lost messages only after releasing the lock, because dropping one may wake a task that sends at
        // once.
        drop(lost);
    }
}

impl NetworkState {
    /// Sends a message. Returns it if it is lost: the caller must release the lock before dropping it.
    fn send(&mut self, message: Message) -> Option<Message> {
        let link = (message.from, message.to);
        if message.connection_and_side.as_ref().is_some_and(|(connection, _)| connection.has_lost_data()) {
            return Some(message);
        }

        if self.blocked_links.contains(&link) {
            self.trace.record(self.now_ms, format_args!("into a partition: {}", message.label));
            // On a blocked link, a connection attempt may time out. Any other message is held until the partition ends.
            match message.action {
                MessageAction::StartWork { on_host_down, .. } if self.rng.below(2) == 0 => {
                    let label = format!("not connected: {}", message.label);
                    let message = Message::new(message.to, message.from, label, MessageAction::Callback(on_host_down));
                    self.enqueue(message, CONNECT_TIMEOUT_MS);
                }
                action => self.held_messages.push(Message { action, ..message }),
            }

            return None;
        }

        if self.rng.below(1_000) < self.loss_permille {
            return self.drop_message(message);
        }

        let extra_delay_ms = self.slow_links.get(&link).map_or(0, |max_delay_ms| self.rng.below(*max_delay_ms));
        let delay_ms = 1 + self.rng.below(3) + extra_delay_ms;
        self.enqueue(message, delay_ms);
        None
    }

    /// Loses a message, and with it the connection that it belongs to.
    fn drop_message(&mut self, message: Message) -> Option<Message> {
        self.trace.record(self.now_ms, format_args!("lost: {}", message.label));
        if let Some((connection, _)) = &message.connection_and_side
            && connection.mark_data_lost()
        {
            for side in Side::BOTH {
                let from = connection.host(side.other());
                let to = connection.host(side);
                let label = format!("#{} breaks", connection.number);
                let broken_connection = Arc::clone(connection);
                let action = MessageAction::Callback(Box::new(move || broken_connection.reset(side)));
                self.enqueue(Message::new(from, to, label, action), 1);
            }
        }

        Some(message)
    }

    fn enqueue(&mut self, message: Message, delay_ms: u64) {
        self.message_count += 1;
        let mut due_ms = self.now_ms + delay_ms;
        if let Some((connection, side)) = &message.connection_and_side {
            let last_arrival_ms = self.last_arrival_ms.entry((connection.number, *side)).or_default();
            due_ms = due_ms.max(*last_arrival_ms);
            *last_arrival_ms = due_ms;
        }
        self.queue.insert((due_ms, self.message_count), message);
    }
}

/// The transport of a host's HTTP client.
pub struct SimTransport {
    pub host: HostId,
    pub network: Network,
}

type ResponseSender = oneshot::Sender<Result<Response<Bytes>, ClientError>>;

impl Transport for SimTransport {
    fn send(&self, request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        let from = self.host;
        let network = self.network.clone();
        Box::pin(async move {
            let (head, body) = request.into_parts();
            let body = body.collect().await.map_err(|error| ClientError::ConnectionLost(error.to_string()))?.to_bytes();
            // Set `Content-Length`, as an HTTP client does for a body of known length.
            let mut head = head;
            head.headers.insert(CONTENT_LENGTH, HeaderValue::from(body.len()));

            let (sender, receiver) = oneshot::channel();
            network.send_request(from, Request::from_parts(head, body), sender);
            let result =
                receiver.await.unwrap_or_else(|_| Err(ClientError::ConnectionLost("the connection broke".into())));
            Ok(result?.map(full_body))
        })
    }
}

impl Network {
    fn send_request(&self, from: HostId, request: Request<Bytes>, sender: ResponseSender) {
        let to = HostId::from(request.uri().port_u16().unwrap_or(PEER_PORT) - PEER_PORT);
        let label = format!("{} {}", request.uri().path(), describe_for_trace(request.body()));
        let shared_sender = Arc::new(Mutex::new(Some(sender)));
        let network = self.clone();
        let start_sender = Arc::clone(&shared_sender);

        let start = Box::new(move |machine: &RunningMachine| {
            let Some(sender) = start_sender.lock().take() else { return };
            match machine.handles.get() {
                Some(handles) => {
                    let internal_api = handles.internal_api.clone();
                    machine.runtime.spawn(network.serve(internal_api, request, (to, from), sender));
                }
                None => {
                    network.send_response((to, from), sender, Err(ClientError::Unreachable("it is starting".into())))
                }
            }
        });

        let on_host_down = Box::new(move || {
            // The result is ignored, because the caller may have stopped waiting.
            if let Some(sender) = shared_sender.lock().take() {
                drop(sender.send(Err(ClientError::Unreachable("refused".into()))));
            }
        });

        self.send(Message::new(from, to, label, MessageAction::StartWork { start, on_host_down }));
    }

    async fn serve(
        self,
        internal_api: axum::Router,
        request: Request<Bytes>,
        link: (HostId, HostId),
        sender: ResponseSender,
    ) {
        let ack_kind = AckKind::for_request(&request);
        let is_checkpoint = request.uri().path() == "/raft/snapshot";
        let result = internal_api.oneshot(request.map(axum::body::Body::from)).await;
        let response = match result {
            Ok(response) => response,
            Err(never) => match never {},
        };

        let (head, body) = response.into_parts();
        let result = match body.collect().await {
            Ok(body) => Ok(Response::from_parts(head, body.to_bytes())),
            Err(error) => Err(ClientError::ConnectionLost(error.to_string())),
        };

        if result.as_ref().is_ok_and(|response| response.status().is_success()) {
            if let Some(ack_kind) = ack_kind {
                self.record_ack(ack_kind, link.0, link.1);
            }
            self.0.lock().checkpoints_sent += u64::from(is_checkpoint);
        }

        self.send_response(link, sender, result);
    }

    fn send_response(
        &self,
        (from, to): (HostId, HostId),
        sender: ResponseSender,
        result: Result<Response<Bytes>, ClientError>,
    ) {
        let label = match &result {
            Ok(response) => format!("{} {}", response.status(), describe_for_trace(response.body())),
            Err(error) => error.to_string(),
        };
        let callback = Box::new(move || drop(sender.send(result)));
        self.send(Message::new(from, to, label, MessageAction::Callback(callback)));
    }
}

/// Describes bytes in the trace.
pub fn describe_for_trace(bytes: &[u8]) -> String {
    format!("{} bytes {}", bytes.len(), hex::encode(&blake3::hash(bytes).as_bytes()[..6]))
}
