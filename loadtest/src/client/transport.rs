//! Provides a session's network connections and wall-clock time, either from the real system or from a simulation.

use super::{connection::Connection, outcome::Outcome};
use crate::{clock, limits::CONNECT_TIMEOUT, tls::TlsClient};
use futures::future::BoxFuture;
use std::{
    io,
    net::{IpAddr, SocketAddr},
    sync::Arc,
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::{TcpSocket, TcpStream},
    time::timeout,
};

/// A replacement for the real network and clock.
pub trait CustomNetwork: Send + Sync {
    /// Opens a connection.
    ///
    /// # Errors
    /// Fails if no connection can be made. In that case nothing was sent.
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>>;

    /// Returns the current time, with which requests are signed.
    fn wall_time(&self) -> time::OffsetDateTime;
}

/// A connection opened by a [`CustomNetwork`].
pub trait ByteStream: AsyncRead + AsyncWrite + Send + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin> ByteStream for T {}

/// The real network and clock, or a replacement.
#[derive(Clone)]
pub(super) enum Transport {
    Real,
    Custom(Arc<dyn CustomNetwork>),
}

impl Transport {
    /// Opens a connection. On the real network it comes from `source_ip` and uses `tls`, if given. Connecting and the
    /// TLS handshake wait at most [`CONNECT_TIMEOUT`] each.
    pub async fn open(
        &self,
        address: SocketAddr,
        source_ip: Option<IpAddr>,
        tls: Option<&TlsClient>,
    ) -> Outcome<Connection> {
        let unsent = |error: &dyn std::fmt::Display| Outcome::Unsent(format!("cannot connect to {address}: {error}"));
        match self {
            Self::Real => match timeout(CONNECT_TIMEOUT, dial(address, source_ip)).await {
                Err(_) => unsent(&"no answer"),
                Ok(Err(error)) => unsent(&error),
                Ok(Ok(stream)) => match (stream.set_nodelay(true), tls) {
                    (Ok(()), None) => Connection::handshake(stream, address).await,
                    (Ok(()), Some(tls)) => match tls.handshake(stream, address).await {
                        Ok(stream) => Connection::handshake(stream, address).await,
                        Err(error) => unsent(&error),
                    },
                    (Err(error), _) => Outcome::Unsent(format!("cannot set TCP_NODELAY: {error}")),
                },
            },
            Self::Custom(network) => match timeout(CONNECT_TIMEOUT, network.connect(address)).await {
                Err(_) => unsent(&"no answer"),
                Ok(Err(error)) => unsent(&error),
                Ok(Ok(stream)) => Connection::handshake(stream, address).await,
            },
        }
    }

    /// Returns the current time, with which requests are signed.
    pub fn wall_time(&self) -> time::OffsetDateTime {
        match self {
            Self::Real => clock::wall_time(),
            Self::Custom(network) => network.wall_time(),
        }
    }
}

async fn dial(address: SocketAddr, source_ip: Option<IpAddr>) -> io::Result<TcpStream> {
    let Some(source_ip) = source_ip else { return TcpStream::connect(address).await };
    let socket = if source_ip.is_ipv4() { TcpSocket::new_v4()? } else { TcpSocket::new_v6()? };
    socket.bind(SocketAddr::new(source_ip, 0))?;
    socket.connect(address).await
}
