//! One HTTP/1.1 connection that is kept alive.

use super::{
    body::Payload,
    outcome::{Outcome, ResponseError},
};
use http::{Request, Response};
use hyper::{body::Incoming, client::conn::http1};
use hyper_util::rt::TokioIo;
use std::net::SocketAddr;
use tokio::{
    io::{AsyncRead, AsyncWrite},
    task::JoinSet,
};

/// An open connection. Dropping it closes it.
pub struct Connection {
    sender: http1::SendRequest<Payload>,
    /// Drives the connection; aborted on drop.
    _driver: JoinSet<()>,
}

/// The result of sending a request on a connection.
pub enum SendResult {
    Responded(Response<Incoming>),
    /// The connection was closed before the request was written, so the request can be sent on another one.
    NotWritten(Request<Payload>),
    ConnectionLost(ResponseError),
}

impl Connection {
    /// Starts HTTP on an open connection to `address`.
    pub async fn handshake<IO>(io: IO, address: SocketAddr) -> Outcome<Self>
    where
        IO: AsyncRead + AsyncWrite + Send + Unpin + 'static,
    {
        match http1::handshake(TokioIo::new(io)).await {
            Err(error) => Outcome::Unsent(format!("cannot speak HTTP to {address}: {error}")),
            Ok((sender, connection)) => {
                let mut driver = JoinSet::new();
                driver.spawn(async move {
                    // Ignore the error here. It also fails the request in flight, whose caller reports it.
                    let _ = connection.await;
                });
                Outcome::Ok(Self { sender, _driver: driver })
            }
        }
    }

    /// Sends a request and waits for the response headers.
    pub async fn send(&mut self, request: Request<Payload>) -> SendResult {
        if self.sender.ready().await.is_err() {
            return SendResult::NotWritten(request);
        }

        match self.sender.try_send_request(request).await {
            Ok(response) => SendResult::Responded(response),
            Err(mut error) => match error.take_message() {
                Some(request) => SendResult::NotWritten(request),
                None => SendResult::ConnectionLost(ResponseError::Disconnected(describe_error(&error.into_error()))),
            },
        }
    }
}

fn describe_error(error: &hyper::Error) -> String {
    match std::error::Error::source(error) {
        Some(source) => format!("{error}: {source}"),
        None => error.to_string(),
    }
}
