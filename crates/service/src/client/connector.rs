//! Opens the connections of a connection pool, either over the network or through a substitute such as a simulated
//! network.

use super::{
    proxy::{Proxy, TcpConnector},
    resolver::Resolver,
    tcp::DirectConnector,
};
use crate::{
    limits,
    tls::{self, ClientTls, RevokedKeys, certificate_errors},
};
use futures::future::BoxFuture;
use http::Uri;
use hyper::rt::{Read, ReadBufCursor, Write};
use hyper_rustls::{HttpsConnector, MaybeHttpsStream};
use hyper_util::{
    client::legacy::connect::{Connected, Connection},
    rt::TokioIo,
};
use std::{
    error::Error,
    fmt,
    io::{self, IoSlice},
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tokio::{
    io::{AsyncRead, AsyncWrite},
    net::TcpStream,
};
use tokio_util::sync::CancellationToken;

/// Opens connections in place of the real network.
pub trait Dialer: Send + Sync {
    /// Opens a connection to the host and port of `uri`.
    ///
    /// # Errors
    /// Fails if no connection can be opened. In that case nothing was sent.
    fn dial(&self, uri: &Uri) -> BoxFuture<'static, io::Result<Box<dyn AsyncStream>>>;
}

/// A bidirectional byte stream, such as a connection that a [`Dialer`] opened or that a server accepted.
pub trait AsyncStream: AsyncRead + AsyncWrite + Send + Sync + Unpin {}

impl<T: AsyncRead + AsyncWrite + Send + Sync + Unpin> AsyncStream for T {}

/// Opens connections: over TCP with `TCP_NODELAY`, and with TLS for `https`; or through a [`Dialer`].
#[derive(Clone)]
pub enum Connector {
    Network { tcp: TcpConnector, tls: ClientTls },
    Custom(Arc<dyn Dialer>),
}

impl Connector {
    /// Returns a connector over the network, with `tls` for `https`. `receive_buffer_bytes` sets the size of each
    /// socket's receive buffer; by default the kernel chooses the size, which can be megabytes. The connector never
    /// uses a proxy, so it is only for connections within the fleet.
    pub fn internal(tls: Option<ClientTls>, receive_buffer_bytes: Option<usize>) -> Self {
        let timeout_per_address = limits::CONNECT_TIMEOUT;
        let direct = DirectConnector { resolver: Resolver::Unrestricted, timeout_per_address, receive_buffer_bytes };
        Self::with_options(direct, None, tls)
    }

    /// Returns a connector for servers outside the fleet. It honours `HTTPS_PROXY` and `NO_PROXY`.
    pub(super) fn external(resolver: Resolver, tls: Option<rustls::ClientConfig>) -> Self {
        let timeout_per_address = limits::EXTERNAL_CONNECT_TIMEOUT;
        let direct = DirectConnector { resolver, timeout_per_address, receive_buffer_bytes: None };
        Self::with_options(direct, Proxy::from_environment(), tls.map(ClientTls::from))
    }

    fn with_options(direct: DirectConnector, proxy: Option<Proxy>, tls: Option<ClientTls>) -> Self {
        if let Some(simulated_machine) = crate::simulated_machine::current_machine() {
            return Self::Custom(simulated_machine);
        }

        let tls = tls.unwrap_or_else(|| tls::client_config_with_no_roots().into());
        Self::Network { tcp: TcpConnector { direct, proxy: proxy.map(Arc::new) }, tls }
    }

    /// Returns a number that changes when this process's certificate or CA does.
    pub(super) fn tls_generation(&self) -> u64 {
        match self {
            Self::Network { tls: ClientTls::Mutual(mutual), .. } => mutual.generation(),
            Self::Network { .. } | Self::Custom(_) => 0,
        }
    }

    /// Returns the reason why a connection to `server` failed, if the cause is a certificate.
    pub(super) fn certificate_error(&self, error: &(dyn Error + 'static), server: &str) -> Option<String> {
        match self {
            Self::Network { tls, .. } => certificate_errors::describe_call_failure(error, server, &tls.config()),
            Self::Custom(_) => None,
        }
    }
}

impl fmt::Debug for Connector {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Network { .. } => "Network",
            Self::Custom(_) => "Custom",
        })
    }
}

type BoxError = Box<dyn Error + Send + Sync>;

impl tower::Service<Uri> for Connector {
    type Response = Stream;
    type Error = BoxError;
    type Future = BoxFuture<'static, Result<Stream, BoxError>>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), BoxError>> {
        match self {
            Self::Network { tcp, .. } => tcp.poll_ready(cx).map_err(Into::into),
            Self::Custom(_) => Poll::Ready(Ok(())),
        }
    }

    fn call(&mut self, uri: Uri) -> Self::Future {
        let authority = uri.authority().map_or("", http::uri::Authority::as_str);
        match self {
            Self::Network { tls: ClientTls::Mutual(mutual), .. }
                if uri.scheme_str() == Some("https") && !mutual.may_connect_to(authority) =>
            {
                let reason = format!("{authority} is no longer an address of this server");
                let error: BoxError = io::Error::new(io::ErrorKind::ConnectionRefused, reason).into();
                Box::pin(std::future::ready(Err(error)))
            }
            Self::Network { tcp, tls } => {
                let connecting = HttpsConnector::from((tcp.clone(), tls.config())).call(uri);
                let revoked_keys = match tls {
                    ClientTls::Mutual(mutual) => Some(mutual.revoked_keys().clone()),
                    ClientTls::Fixed(_) => None,
                };
                Box::pin(async move {
                    let stream = NetworkStream::new(connecting.await?, revoked_keys.as_ref())?;
                    Ok(Stream::Network(Box::new(stream)))
                })
            }
            Self::Custom(dialer) => {
                let connecting = dialer.dial(&uri);
                Box::pin(async move { Ok(Stream::Custom(TokioIo::new(connecting.await?))) })
            }
        }
    }
}

/// An open connection, either over the network or from a [`Dialer`].
pub enum Stream {
    /// Boxed, because a TLS stream is large and a pool holds many streams of either kind.
    Network(Box<NetworkStream>),
    Custom(TokioIo<Box<dyn AsyncStream>>),
}

/// A connection that transfers no more data once the server's key is revoked.
pub struct NetworkStream {
    pub inner: MaybeHttpsStream<TokioIo<TcpStream>>,
    revocation: Option<CancellationToken>,
}

impl NetworkStream {
    fn new(inner: MaybeHttpsStream<TokioIo<TcpStream>>, revoked_keys: Option<&RevokedKeys>) -> io::Result<Self> {
        let revocation = match &inner {
            MaybeHttpsStream::Https(stream) => revoked_keys.map(|keys| keys.watch_peer(stream.inner().get_ref().1)),
            MaybeHttpsStream::Http(_) => None,
        };

        let mut stream = Self { inner, revocation };
        stream.unless_revoked()?;
        Ok(stream)
    }

    fn unless_revoked(&mut self) -> io::Result<Pin<&mut MaybeHttpsStream<TokioIo<TcpStream>>>> {
        if self.revocation.as_ref().is_some_and(CancellationToken::is_cancelled) {
            return Err(io::Error::other(rustls::Error::from(rustls::CertificateError::Revoked)));
        }
        Ok(Pin::new(&mut self.inner))
    }
}

impl Connection for Stream {
    fn connected(&self) -> Connected {
        match self {
            Self::Network(stream) => stream.inner.connected(),
            Self::Custom(_) => Connected::new(),
        }
    }
}

impl Read for Stream {
    fn poll_read(self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: ReadBufCursor<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Network(stream) => stream.unless_revoked()?.poll_read(cx, buffer),
            Self::Custom(stream) => Pin::new(stream).poll_read(cx, buffer),
        }
    }
}

impl Write for Stream {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Network(stream) => stream.unless_revoked()?.poll_write(cx, bytes),
            Self::Custom(stream) => Pin::new(stream).poll_write(cx, bytes),
        }
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Network(stream) => Pin::new(&mut stream.inner).poll_flush(cx),
            Self::Custom(stream) => Pin::new(stream).poll_flush(cx),
        }
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        match self.get_mut() {
            Self::Network(stream) => Pin::new(&mut stream.inner).poll_shutdown(cx),
            Self::Custom(stream) => Pin::new(stream).poll_shutdown(cx),
        }
    }

    fn is_write_vectored(&self) -> bool {
        match self {
            Self::Network(stream) => stream.inner.is_write_vectored(),
            Self::Custom(stream) => stream.is_write_vectored(),
        }
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        match self.get_mut() {
            Self::Network(stream) => stream.unless_revoked()?.poll_write_vectored(cx, slices),
            Self::Custom(stream) => Pin::new(stream).poll_write_vectored(cx, slices),
        }
    }
}
