//! The UDP and TCP listeners. Each query is answered before the next is read, so queries are queued only in the kernel.

use crate::{
    authority::Authority,
    limits::{CONNECTIONS_MAX, CONNECTIONS_PER_SOURCE_MAX, MESSAGE_BYTES_MAX, SOCKET_ERROR_PAUSE, TCP_QUERY_TIMEOUT},
    message::{Transport, respond},
    spawn_until_stopped,
};
use bulkhead_service::{Env, http::source_limiter::SourceLimiter};
use std::{io, net::SocketAddr, sync::Arc};
use tokio::{
    io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _},
    net::{TcpListener, UdpSocket},
    sync::Semaphore,
    time::{sleep, timeout},
};

/// Answers queries on `address` until shutdown.
pub async fn start(env: &Env, address: SocketAddr, authority: &Arc<Authority>) -> io::Result<()> {
    let udp = UdpSocket::bind(address).await?;
    let tcp = TcpListener::bind(address).await?;
    spawn_until_stopped(env, "dns udp", serve_udp(udp, Arc::clone(authority)));
    spawn_until_stopped(env, "dns tcp", serve_tcp(env.clone(), tcp, Arc::clone(authority)));
    Ok(())
}

async fn serve_udp(socket: UdpSocket, authority: Arc<Authority>) {
    let mut buffer = vec![0; MESSAGE_BYTES_MAX.into()];
    loop {
        let Some((length, client_address)) = pause_on_error(socket.recv_from(&mut buffer).await).await else {
            continue;
        };
        if let Some(response) = respond(&authority, &buffer[..length], Transport::Udp)
            && let Err(error) = socket.send_to(&response, client_address).await
        {
            tracing::debug!(%error, client = %client_address, "cannot send a DNS response");
        }
    }
}

async fn serve_tcp(env: Env, listener: TcpListener, authority: Arc<Authority>) {
    let connection_permits = Arc::new(Semaphore::new(CONNECTIONS_MAX));
    let source_limiter = SourceLimiter::new(CONNECTIONS_PER_SOURCE_MAX);
    loop {
        let Some((stream, client_address)) = pause_on_error(listener.accept().await).await else { continue };
        let Some(permits) = Arc::clone(&connection_permits)
            .try_acquire_owned()
            .ok()
            .zip(source_limiter.try_acquire(client_address.ip()))
        else {
            metrics::counter!("bulkhead_dns_connections_refused_total").increment(1);
            continue;
        };

        let authority = Arc::clone(&authority);
        spawn_until_stopped(&env, "dns connection", async move {
            let reason = serve_connection(stream, &authority).await;
            tracing::debug!(%reason, client = %client_address, "closed a DNS connection");
            drop(permits);
        });
    }
}

async fn pause_on_error<T>(result: io::Result<T>) -> Option<T> {
    if let Err(error) = &result {
        tracing::warn!(%error, "cannot read from a DNS listener");
        sleep(SOCKET_ERROR_PAUSE).await;
    }
    result.ok()
}

/// Answers the queries on a connection, and returns the reason for closing it.
pub async fn serve_connection(mut stream: impl AsyncRead + AsyncWrite + Unpin, authority: &Authority) -> io::Error {
    loop {
        match timeout(TCP_QUERY_TIMEOUT, answer_one_query(&mut stream, authority)).await {
            Ok(Ok(())) => {}
            Ok(Err(error)) => return error,
            Err(elapsed) => return elapsed.into(),
        }
    }
}

async fn answer_one_query(stream: &mut (impl AsyncRead + AsyncWrite + Unpin), authority: &Authority) -> io::Result<()> {
    let length = stream.read_u16().await?;
    if length > MESSAGE_BYTES_MAX {
        return Err(io::ErrorKind::InvalidData.into());
    }

    let mut request = vec![0; length.into()];
    stream.read_exact(&mut request).await?;
    let response = respond(authority, &request, Transport::Tcp).ok_or(io::ErrorKind::InvalidData)?;
    let length = u16::try_from(response.len()).map_err(io::Error::other)?;
    stream.write_all(&[&length.to_be_bytes(), response.as_slice()].concat()).await
}
