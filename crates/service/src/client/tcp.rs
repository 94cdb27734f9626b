//! Opens a TCP connection to the first address of a host that answers.
//!
//! Attempts overlap, as in RFC 8305. A distant host therefore has the whole timeout however many addresses it has, and
//! an address that does not answer delays the connection only briefly.

use super::resolver::Resolver;
use crate::limits::{CONNECT_ADDRESSES_MAX, CONNECT_ATTEMPT_DELAY};
use futures::{StreamExt as _, future::BoxFuture, stream::FuturesUnordered};
use http::{Uri, uri::Scheme};
use hyper_util::rt::TokioIo;
use std::{
    io,
    net::SocketAddr,
    task::{Context, Poll},
    time::Duration,
};
use tokio::{
    net::{TcpSocket, TcpStream},
    time::timeout,
};

/// Connects to the host and port of a URI without a proxy.
#[derive(Clone, Copy)]
pub(super) struct DirectConnector {
    pub resolver: Resolver,
    pub timeout_per_address: Duration,
    pub receive_buffer_bytes: Option<usize>,
}

impl DirectConnector {
    async fn connect(self, uri: Uri) -> io::Result<TokioIo<TcpStream>> {
        let host = uri.host().unwrap_or_default().trim_matches(['[', ']']);
        let port = uri.port_u16().unwrap_or(if uri.scheme() == Some(&Scheme::HTTPS) { 443 } else { 80 });
        let addresses = self.resolver.resolve(host, port).await.map_err(|error| with_context("dns error", &error))?;

        let stream = connect_to_any(addresses, self.timeout_per_address, move |address| self.connect_to(address)).await;
        stream.map(TokioIo::new).map_err(|error| with_context("tcp connect error", &error))
    }

    async fn connect_to(self, address: SocketAddr) -> io::Result<TcpStream> {
        let socket = if address.is_ipv4() { TcpSocket::new_v4() } else { TcpSocket::new_v6() }?;
        socket.set_nodelay(true)?;
        if let Some(bytes) = self.receive_buffer_bytes {
            socket.set_recv_buffer_size(u32::try_from(bytes).unwrap_or(u32::MAX))?;
        }
        socket.connect(address).await
    }
}

impl tower::Service<Uri> for DirectConnector {
    type Response = TokioIo<TcpStream>;
    type Error = io::Error;
    type Future = BoxFuture<'static, io::Result<Self::Response>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<io::Result<()>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        Box::pin(self.connect(uri))
    }
}

fn with_context(context: &str, error: &io::Error) -> io::Error {
    io::Error::new(error.kind(), format!("{context}: {error}"))
}

/// Returns the first connection that succeeds, or else the first error. The next address is tried as soon as an attempt
/// fails or [`CONNECT_ATTEMPT_DELAY`] has passed.
async fn connect_to_any<T, F: Future<Output = io::Result<T>>>(
    addresses: Vec<SocketAddr>,
    timeout_per_address: Duration,
    connect: impl Fn(SocketAddr) -> F,
) -> io::Result<T> {
    let mut untried = alternate_families(addresses).into_iter().take(CONNECT_ADDRESSES_MAX);
    let mut attempts = FuturesUnordered::new();
    let mut first_error = None;
    loop {
        if let Some(address) = untried.next() {
            attempts.push(timeout(timeout_per_address, connect(address)));
        }

        let error = match timeout(CONNECT_ATTEMPT_DELAY, attempts.next()).await {
            Ok(Some(Ok(Ok(connection)))) => return Ok(connection),
            Ok(Some(Ok(Err(error)))) => error,
            Ok(Some(Err(elapsed))) => io::Error::new(io::ErrorKind::TimedOut, elapsed),
            Ok(None) => return Err(first_error.unwrap_or_else(|| io::Error::other("the host has no address"))),
            Err(_) => continue,
        };
        first_error.get_or_insert(error);
    }
}

/// Orders addresses so that IPv4 and IPv6 alternate, because often only one of them works. The first one stays first.
fn alternate_families(addresses: Vec<SocketAddr>) -> Vec<SocketAddr> {
    let prefers_ipv4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    let (mut ordered, others): (Vec<_>, Vec<_>) =
        addresses.into_iter().partition(|address| address.is_ipv4() == prefers_ipv4);
    for (index, address) in others.into_iter().enumerate() {
        ordered.insert((2 * index + 1).min(ordered.len()), address);
    }
    ordered
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{env::Clock, limits::EXTERNAL_CONNECT_TIMEOUT};
    use std::net::{Ipv4Addr, Ipv6Addr};
    use tokio::time::sleep;

    const NEVER: Duration = Duration::from_hours(1);

    fn ipv4_addresses(count: u16) -> Vec<SocketAddr> {
        (1..=count).map(|port| (Ipv4Addr::LOCALHOST, port).into()).collect()
    }

    /// Simulates addresses that each answer after `round_trip`. Returns the port of the one that is used, and the time
    /// taken.
    async fn simulate(
        addresses: Vec<SocketAddr>,
        round_trip: fn(SocketAddr) -> io::Result<Duration>,
    ) -> (Result<u16, io::ErrorKind>, Duration) {
        let clock = Clock::system();
        let started_at = clock.now();
        let connect = |address: SocketAddr| async move {
            sleep(round_trip(address)?).await;
            Ok(address.port())
        };
        let result = connect_to_any(addresses, EXTERNAL_CONNECT_TIMEOUT, connect).await;
        (result.map_err(|error| error.kind()), clock.now() - started_at)
    }

    #[tokio::test(start_paused = true)]
    async fn each_of_many_addresses_has_several_seconds() {
        let outcome = simulate(ipv4_addresses(8), |_| Ok(Duration::from_secs(4))).await;
        assert_eq!(outcome, (Ok(1), Duration::from_secs(4)));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_ipv6_addresses_delay_the_connection_only_once() {
        let ipv6_addresses = (101..=108).map(|port| SocketAddr::from((Ipv6Addr::LOCALHOST, port)));
        let addresses = ipv6_addresses.chain(ipv4_addresses(8)).collect();
        let outcome = simulate(addresses, |address| Ok(if address.is_ipv6() { NEVER } else { Duration::ZERO })).await;
        assert_eq!(outcome, (Ok(1), CONNECT_ATTEMPT_DELAY));
    }

    #[tokio::test(start_paused = true)]
    async fn refused_connection_causes_no_delay() {
        let round_trip = |address: SocketAddr| match address.port() {
            3 => Ok(Duration::ZERO),
            _ => Err(io::ErrorKind::ConnectionRefused.into()),
        };
        assert_eq!(simulate(ipv4_addresses(3), round_trip).await, (Ok(3), Duration::ZERO));
        assert_eq!(simulate(ipv4_addresses(2), round_trip).await.0, Err(io::ErrorKind::ConnectionRefused));
    }

    #[tokio::test(start_paused = true)]
    async fn silent_host_fails_within_ten_seconds_however_many_addresses_it_has() {
        let (result, elapsed) = simulate(ipv4_addresses(1_000), |_| Ok(NEVER)).await;
        assert_eq!(result, Err(io::ErrorKind::TimedOut));
        assert!(elapsed < Duration::from_secs(10), "{elapsed:?}");
    }
}
