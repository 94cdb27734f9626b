//! A fake node that does not speak valid HTTP.

use super::any_port;
use bulkhead_service::Env;
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
};
use tokio::{
    io::{AsyncReadExt as _, AsyncWriteExt as _},
    net::{TcpListener, TcpStream},
};

/// How the node fails to send a valid response.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Misbehavior {
    /// Reads everything and sends nothing.
    NoResponse,
    NotHttp,
    /// An invalid status line.
    BadStatus,
    EndlessHeaders,
    EndlessInterimResponses,
    /// A body that is shorter than its `Content-Length`.
    TruncatedBody,
    /// Closes the connection in the middle of the response headers.
    TruncatedHead,
}

impl Misbehavior {
    fn initial_and_repeated_output(self) -> (&'static str, Option<&'static str>) {
        match self {
            Self::NoResponse => ("", None),
            Self::NotHttp => ("SSH-2.0-OpenSSH_9.6\r\n", None),
            Self::BadStatus => ("HTTP/1.1 abc\r\n\r\n", None),
            Self::EndlessHeaders => ("HTTP/1.1 200 OK\r\n", Some("X-Again: and again\r\n")),
            Self::EndlessInterimResponses => ("", Some("HTTP/1.1 103 Early Hints\r\n\r\n")),
            Self::TruncatedBody => ("HTTP/1.1 200 OK\r\nContent-Length: 100\r\n\r\ntoo short", None),
            Self::TruncatedHead => ("HTTP/1.1 200 OK\r\nContent-", None),
        }
    }
}

pub struct MisbehavingNode {
    pub address: SocketAddr,
    bytes_sent: Arc<AtomicU64>,
    request_count: Arc<AtomicU64>,
    env: Env,
}

impl MisbehavingNode {
    pub async fn start(misbehavior: Misbehavior) -> Self {
        let listener = TcpListener::bind(any_port()).await.expect("a free port");
        let address = listener.local_addr().expect("bound");
        let env = Env::for_tests(4);
        let bytes_sent = Arc::new(AtomicU64::new(0));
        let request_count = Arc::new(AtomicU64::new(0));
        let bytes_counter = Arc::clone(&bytes_sent);
        let request_counter = Arc::clone(&request_count);
        let tasks = env.tasks.clone();

        env.tasks.spawn("raw node", async move {
            while let Ok((stream, _)) = listener.accept().await {
                tasks.spawn(
                    "raw connection",
                    serve_connection(stream, misbehavior, Arc::clone(&bytes_counter), Arc::clone(&request_counter)),
                );
            }
        });

        Self { address, bytes_sent, request_count, env }
    }

    pub fn bytes_sent(&self) -> u64 {
        self.bytes_sent.load(Ordering::Relaxed)
    }

    /// Returns the number of requests received, excluding probes.
    pub fn request_count(&self) -> u64 {
        self.request_count.load(Ordering::Relaxed)
    }
}

impl Drop for MisbehavingNode {
    fn drop(&mut self) {
        self.env.tasks.stop_token().cancel();
    }
}

async fn serve_connection(
    mut stream: TcpStream,
    misbehavior: Misbehavior,
    bytes_sent: Arc<AtomicU64>,
    request_count: Arc<AtomicU64>,
) {
    let (initial_output, repeated_output) = misbehavior.initial_and_repeated_output();
    let mut request = vec![0; 16 << 10];
    while let Ok(bytes_read) = stream.read(&mut request).await {
        if bytes_read == 0 {
            return;
        }

        let is_probe = request.starts_with(b"HEAD / ");
        request_count.fetch_add(u64::from(!is_probe), Ordering::Relaxed);
        if misbehavior == Misbehavior::NoResponse {
            continue;
        }

        let mut output = initial_output;
        while stream.write_all(output.as_bytes()).await.is_ok() {
            bytes_sent.fetch_add(output.len() as u64, Ordering::Relaxed);
            let Some(next_output) = repeated_output else { return };
            output = next_output;
        }

        return;
    }
}
