//! Connections of a client on a slow network.

use crate::limits::{CONNECTIONS_PER_SOURCE, SLOW_LINK_BUFFER_BYTES, SLOW_LINK_SEGMENT_BYTES, SLOW_LINK_TICK};
use bulkhead_loadtest::{
    client::{ByteStream, CustomNetwork},
    clock,
};
use futures::future::BoxFuture;
use socket2::SockRef;
use std::{
    io,
    net::{Ipv4Addr, SocketAddr},
    pin::Pin,
    task::{Context, Poll, ready},
};
use tokio::{
    io::{AsyncRead, AsyncWrite, ReadBuf},
    net::{TcpSocket, TcpStream},
    time::{Interval, MissedTickBehavior},
};

/// The network of one client, which transfers at most `bytes_per_second` in each direction.
pub struct SlowLink {
    pub client_number: u32,
    pub bytes_per_second: u64,
}

/// Connects to a server on this machine like a distant client: with small segments and buffers, and from an address
/// that few other clients share. With the defaults of loopback, the kernel would buffer megabytes for the server.
pub async fn connect_as_distant_client(client_number: u32, server: SocketAddr) -> io::Result<TcpStream> {
    let source = Ipv4Addr::from_bits(Ipv4Addr::LOCALHOST.to_bits() + 1 + client_number / CONNECTIONS_PER_SOURCE);
    let socket = TcpSocket::new_v4()?;
    SockRef::from(&socket).set_tcp_mss(SLOW_LINK_SEGMENT_BYTES)?;
    socket.set_recv_buffer_size(SLOW_LINK_BUFFER_BYTES)?;
    socket.set_send_buffer_size(SLOW_LINK_BUFFER_BYTES)?;
    socket.bind((source, 0).into())?;
    socket.connect(server).await
}

impl CustomNetwork for SlowLink {
    fn connect(&self, address: SocketAddr) -> BoxFuture<'static, io::Result<Box<dyn ByteStream>>> {
        let Self { client_number, bytes_per_second } = *self;
        Box::pin(async move {
            let stream = connect_as_distant_client(client_number, address).await?;
            Ok(Box::new(SlowStream::new(stream, bytes_per_second)) as Box<dyn ByteStream>)
        })
    }

    fn wall_time(&self) -> time::OffsetDateTime {
        clock::wall_time()
    }
}

/// The bytes that may pass in one direction. Ticks that were not used are lost, so a stall is never made up for.
struct Allowance {
    ticks: Interval,
    bytes_per_tick: usize,
    bytes_left: usize,
}

impl Allowance {
    fn new(bytes_per_second: u64) -> Self {
        let mut ticks = tokio::time::interval(SLOW_LINK_TICK);
        ticks.set_missed_tick_behavior(MissedTickBehavior::Skip);
        let bytes_per_tick = (bytes_per_second as f64 * SLOW_LINK_TICK.as_secs_f64()).ceil() as usize;
        Self { ticks, bytes_per_tick, bytes_left: 0 }
    }

    /// Waits until bytes may pass, and returns how many of `wanted`.
    fn poll_available(&mut self, cx: &mut Context<'_>, wanted: usize) -> Poll<usize> {
        if self.bytes_left == 0 {
            ready!(self.ticks.poll_tick(cx));
            self.bytes_left = self.bytes_per_tick;
        }
        Poll::Ready(self.bytes_left.min(wanted))
    }
}

struct SlowStream<S> {
    inner: S,
    reads: Allowance,
    writes: Allowance,
}

impl<S> SlowStream<S> {
    fn new(inner: S, bytes_per_second: u64) -> Self {
        Self { inner, reads: Allowance::new(bytes_per_second), writes: Allowance::new(bytes_per_second) }
    }
}

impl<S: AsyncRead + Unpin> AsyncRead for SlowStream<S> {
    fn poll_read(mut self: Pin<&mut Self>, cx: &mut Context<'_>, buffer: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        let available = ready!(self.reads.poll_available(cx, buffer.remaining()));
        let mut limited = ReadBuf::new(buffer.initialize_unfilled_to(available));
        ready!(Pin::new(&mut self.inner).poll_read(cx, &mut limited))?;

        let received = limited.filled().len();
        buffer.advance(received);
        self.reads.bytes_left -= received;
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for SlowStream<S> {
    fn poll_write(mut self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        let available = ready!(self.writes.poll_available(cx, bytes.len()));
        let sent = ready!(Pin::new(&mut self.inner).poll_write(cx, &bytes[..available]))?;
        self.writes.bytes_left -= sent;
        Poll::Ready(Ok(sent))
    }

    fn poll_flush(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_flush(cx)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.inner).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::time::Duration;
    use tokio::{
        io::{AsyncReadExt as _, AsyncWriteExt as _},
        time::timeout,
    };

    #[tokio::test(start_paused = true)]
    async fn slow_link_passes_its_rate_in_each_direction() {
        let almost_ten_seconds = Duration::from_secs(10) - SLOW_LINK_TICK / 2;
        let mut sent = SlowStream::new(Vec::new(), 1_000);
        assert!(timeout(almost_ten_seconds, sent.write_all(&[7; 20_000])).await.is_err());
        assert_eq!(sent.inner, [7; 10_000]);

        let mut received = Vec::new();
        let mut source = SlowStream::new(tokio::io::repeat(7), 1_000);
        assert!(timeout(almost_ten_seconds, source.read_to_end(&mut received)).await.is_err());
        assert_eq!(received, [7; 10_000]);
    }
}
