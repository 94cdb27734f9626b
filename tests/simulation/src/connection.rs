//! Simulated connections between clients, routers and nodes. Bytes arrive in order after a delay, and are buffered
//! until they are read. A connection can break at any byte. In a partition it hangs, and it continues or breaks when
//! the partition ends.
//!
//! A process that is killed closes its connections. If a machine loses power, the other ends are not notified until it
//! is up again.

use crate::{
    host::RunningMachine,
    net::{CONNECT_TIMEOUT_MS, HostId, Message, MessageAction, Network, S3_PORT, describe_for_trace},
};
use bulkhead_loadtest::client as loadtest;
use bulkhead_service::{client as service, env::Clock};
use bytes::{Buf as _, Bytes};
use futures::future::BoxFuture;
use http::Uri;
use parking_lot::Mutex;
use std::{
    collections::VecDeque,
    io::{self, ErrorKind},
    net::SocketAddr,
    pin::Pin,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    task::{Context, Poll, Waker},
    time::Duration,
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    sync::oneshot,
    time::timeout,
};

/// The bytes in one direction that may be in transit or unread. Further writes wait.
const WINDOW_BYTES: usize = 64 << 10;
/// How many bytes from the start of each write are recorded for checks that inspect the traffic to a port. It is enough
/// for the head of a request.
const CAPTURED_BYTES: usize = 2 << 10;

/// One of the two sides of a connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Side {
    /// The side that opened the connection.
    Initiator,
    Acceptor,
}

impl Side {
    pub const BOTH: [Self; 2] = [Self::Initiator, Self::Acceptor];

    pub fn other(self) -> Self {
        match self {
            Self::Initiator => Self::Acceptor,
            Self::Acceptor => Self::Initiator,
        }
    }

    fn index(self) -> usize {
        match self {
            Self::Initiator => 0,
            Self::Acceptor => 1,
        }
    }
}

/// The state that both ends of a connection share.
pub struct Connection {
    pub number: u64,
    hosts: [HostId; 2],
    port: u16,
    /// Set if some of the connection's bytes were lost. Nothing more arrives after that.
    has_lost_data: AtomicBool,
    /// The state of each side.
    sides: Mutex<[SideState; 2]>,
}

/// The state of one side.
#[derive(Default)]
struct SideState {
    received: VecDeque<Bytes>,
    /// The bytes that the other side has written and this side has not read.
    unread_bytes: usize,
    /// The other side has shut down its writing half.
    is_eof: bool,
    /// The other side was dropped.
    is_peer_dropped: bool,
    /// The connection is broken.
    is_broken: bool,
    read_waker: Option<Waker>,
    write_waker: Option<Waker>,
}

impl Connection {
    pub fn host(&self, side: Side) -> HostId {
        self.hosts[side.index()]
    }

    pub fn has_lost_data(&self) -> bool {
        self.has_lost_data.load(Ordering::Relaxed)
    }

    /// Marks the connection as having lost data. Returns false if it was already marked.
    pub fn mark_data_lost(&self) -> bool {
        !self.has_lost_data.swap(true, Ordering::Relaxed)
    }

    /// Notifies a side that the connection is broken.
    pub fn reset(&self, side: Side) {
        self.update_side(side, |state| state.is_broken = true);
    }

    /// Changes the state of a side, and wakes its reader and writer.
    fn update_side(&self, side: Side, change: impl FnOnce(&mut SideState)) {
        let wakers = {
            let state = &mut self.sides.lock()[side.index()];
            change(state);
            [state.read_waker.take(), state.write_waker.take()]
        };
        wakers.into_iter().flatten().for_each(Waker::wake);
    }
}

/// One side of a connection, as a stream of bytes.
pub struct SimStream {
    network: Network,
    connection: Arc<Connection>,
    side: Side,
    is_shut_down: bool,
}

impl SimStream {
    /// The host that opened the connection.
    pub fn initiator_host(&self) -> HostId {
        self.connection.host(Side::Initiator)
    }

    /// The port to which the connection was opened.
    pub fn port(&self) -> u16 {
        self.connection.port
    }

    fn send_to_peer(&self, label: &str, update: impl FnOnce(&mut SideState) + Send + 'static) {
        let connection = Arc::clone(&self.connection);
        let peer_side = self.side.other();
        let label = format!("#{} {label}", connection.number);
        let from = connection.host(self.side);
        let peer_host = connection.host(peer_side);
        let connection_and_side = Some((Arc::clone(&connection), self.side));
        let action = MessageAction::Callback(Box::new(move || connection.update_side(peer_side, update)));
        self.network.send(Message { from, to: peer_host, label, action, connection_and_side });
    }
}

impl Drop for SimStream {
    fn drop(&mut self) {
        let peer_side = self.side.other();
        if !self.network.defer_close(self.connection.host(self.side), &self.connection, peer_side) {
            self.send_to_peer("closes", |state| (state.is_eof, state.is_peer_dropped) = (true, true));
        }
    }
}

impl AsyncRead for SimStream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        {
            let state = &mut self.connection.sides.lock()[self.side.index()];
            if state.is_broken {
                return Poll::Ready(Err(ErrorKind::ConnectionReset.into()));
            }

            let Some(first_segment) = state.received.front_mut() else {
                if state.is_eof {
                    return Poll::Ready(Ok(()));
                }
                state.read_waker = Some(cx.waker().clone());
                return Poll::Pending;
            };

            let len = first_segment.len().min(buffer.remaining());
            buffer.put_slice(&first_segment[..len]);
            first_segment.advance(len);
            if first_segment.is_empty() {
                state.received.pop_front();
            }
            state.unread_bytes -= len;
        }

        // Wakes the writer on the other side, because the window has space again.
        self.connection.update_side(self.side.other(), |_| {});
        Poll::Ready(Ok(()))
    }
}

impl AsyncWrite for SimStream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let len = {
            let sides = &mut *self.connection.sides.lock();
            let [local_index, remote_index] = [self.side, self.side.other()].map(Side::index);
            if self.is_shut_down || sides[local_index].is_broken || sides[local_index].is_peer_dropped {
                return Poll::Ready(Err(ErrorKind::BrokenPipe.into()));
            }

            let len = bytes.len().min(WINDOW_BYTES - sides[remote_index].unread_bytes);
            if len == 0 && !bytes.is_empty() {
                sides[local_index].write_waker = Some(cx.waker().clone());
                return Poll::Pending;
            }

            sides[remote_index].unread_bytes += len;
            len
        };

        let data = Bytes::copy_from_slice(&bytes[..len]);
        if self.side == Side::Initiator {
            let mut network_state = self.network.0.lock();
            if let Some(captured) = network_state.captured_by_port.get_mut(&self.connection.port) {
                captured.push(data.slice(..len.min(CAPTURED_BYTES)));
            }
            if let Some(write_observer) = &network_state.write_observer {
                write_observer(self.initiator_host(), &data);
            }
        }

        self.send_to_peer(&describe_for_trace(&without_date(&data)), move |state| state.received.push_back(data));
        Poll::Ready(Ok(len))
    }

    fn poll_flush(self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        if !self.is_shut_down {
            self.is_shut_down = true;
            self.send_to_peer("ends", |state| state.is_eof = true);
        }
        Poll::Ready(Ok(()))
    }
}

/// Blanks the `Date` header of a response for the trace, because an HTTP server takes it from the real clock.
fn without_date(data: &Bytes) -> Bytes {
    const DATE: &[u8] = b"\r\ndate: ";
    if !data.starts_with(b"HTTP/1.1 ") {
        return data.clone();
    }

    let mut text = data.to_vec();
    let date_offsets: Vec<usize> = text
        .windows(DATE.len())
        .enumerate()
        .filter(|(_, window)| window[0] == b'\r' && window.eq_ignore_ascii_case(DATE))
        .map(|(offset, _)| offset)
        .collect();

    for offset in date_offsets {
        text[offset + DATE.len()..].iter_mut().take_while(|byte| **byte != b'\r').for_each(|byte| *byte = b'-');
    }
    text.into()
}

/// Serves a connection on the host that accepts it.
pub type ConnectionHandler = Arc<dyn Fn(SimStream) -> BoxFuture<'static, ()> + Send + Sync>;

/// Opens a connection.
pub async fn connect(network: Network, from: HostId, to: HostId, port: u16) -> io::Result<SimStream> {
    let (sender, receiver) = oneshot::channel();
    let number = network.next_connection_number();
    let label = format!("#{number} connects");
    let result_sender = Arc::new(Mutex::new(Some(sender)));
    let reply_network = network.clone();
    let accept_result_sender = Arc::clone(&result_sender);

    let start = Box::new(move |machine: &RunningMachine| {
        let Some(sender) = accept_result_sender.lock().take() else { return };
        let Some(handler) = machine.connection_handler.get() else {
            return drop(sender.send(Err(ErrorKind::ConnectionRefused)));
        };
        let connection = Arc::new(Connection {
            number,
            hosts: [from, to],
            port,
            has_lost_data: AtomicBool::new(false),
            sides: Mutex::default(),
        });

        let [initiator_stream, acceptor_stream] = Side::BOTH.map(|side| SimStream {
            network: reply_network.clone(),
            connection: Arc::clone(&connection),
            side,
            is_shut_down: false,
        });

        machine.runtime.spawn(handler(acceptor_stream));
        let action = MessageAction::Callback(Box::new(move || drop(sender.send(Ok(initiator_stream)))));
        reply_network.send(Message::new(to, from, format!("#{number} is connected"), action));
    });

    let on_host_down = Box::new(move || {
        if let Some(sender) = result_sender.lock().take() {
            drop(sender.send(Err(ErrorKind::ConnectionRefused)));
        }
    });

    network.send(Message::new(from, to, label, MessageAction::StartWork { start, on_host_down }));
    match timeout(Duration::from_millis(CONNECT_TIMEOUT_MS), receiver).await {
        Ok(Ok(result)) => result.map_err(io::Error::from),
        Ok(Err(_)) => Err(ErrorKind::ConnectionReset.into()),
        Err(_) => Err(ErrorKind::TimedOut.into()),
    }
}

/// Opens a host's connections to other hosts, and provides the host's clock.
pub struct Dialer {
    pub host: HostId,
    pub network: Network,
    pub clock: Clock,
}

impl Dialer {
    fn open(&self, port: Option<u16>) -> impl Future<Output = io::Result<SimStream>> + Send + 'static {
        let to = HostId::from(port.unwrap_or(S3_PORT).saturating_sub(S3_PORT));
        connect(self.network.clone(), self.host, to, S3_PORT)
    }
}

impl service::Dialer for Dialer {
    fn dial(&self, to: &Uri) -> BoxFuture<'static, io::Result<Box<dyn service::AsyncStream>>> {
        let connecting = self.open(to.port_u16());
        Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn service::AsyncStream>) })
    }
}

impl loadtest::CustomNetwork for Dialer {
    fn connect(&self, to: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn loadtest::ByteStream>>> {
        let connecting = self.open(Some(to.port()));
        Box::pin(async move { Ok(Box::new(connecting.await?) as Box<dyn loadtest::ByteStream>) })
    }

    fn wall_time(&self) -> time::OffsetDateTime {
        let nanoseconds = i128::from(self.clock.wall_time().0) * 1_000_000;
        time::OffsetDateTime::from_unix_timestamp_nanos(nanoseconds).expect("the simulated time is in range")
    }
}
