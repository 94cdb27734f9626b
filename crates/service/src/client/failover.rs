//! A client that tries another address of the same service when a call fails. This is unrelated to the failover of an
//! account.

use super::{Body, Client, ClientError, full_body};
use futures::future::join_all;
use http::{HeaderValue, Method, Response, header};
use serde::{Serialize, de::DeserializeOwned};
use std::{
    net::SocketAddr,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};

/// Calls one of several addresses, starting with the one that most recently succeeded. Cheap to clone.
///
/// Tries the next address if the request could not be sent at all. For idempotent calls, such as `GET`, it also does so
/// after a lost connection, a timeout or a `5xx`. Each address is tried once.
#[derive(Debug, Clone)]
pub struct FailoverClient {
    client: Client,
    addresses: Arc<[SocketAddr]>,
    preferred_index: Arc<AtomicUsize>,
}

impl FailoverClient {
    /// Creates a client for `addresses`, in order of preference. If the list is empty, every call fails with
    /// [`ClientError::Unreachable`].
    pub fn new(client: Client, addresses: &[SocketAddr]) -> Self {
        Self { client, addresses: addresses.into(), preferred_index: Arc::default() }
    }

    /// Like [`Client::call_json`]; `timeout` applies to each address.
    ///
    /// # Errors
    /// Returns the error of the last address that was tried.
    pub async fn call_json<Q, R>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Q>,
        timeout: Duration,
    ) -> Result<R, ClientError>
    where
        Q: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let is_idempotent = method == Method::GET;
        self.call_with_failover(method, path, body, timeout, is_idempotent).await
    }

    /// Like [`FailoverClient::call_json`], but for an idempotent call: even if it may have been executed, it is retried
    /// at the next address. `timeout` is divided among the addresses, so that one that hangs leaves time for the
    /// others.
    ///
    /// # Errors
    /// Returns the error of the last address that was tried.
    pub async fn call_json_idempotent<Q, R>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Q>,
        timeout: Duration,
    ) -> Result<R, ClientError>
    where
        Q: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let address_count = u32::try_from(self.addresses.len()).unwrap_or(u32::MAX).max(1);
        self.call_with_failover(method, path, body, timeout / address_count, true).await
    }

    /// Sends `body` to every address concurrently, for information that each process needs. `timeout` applies to each
    /// address.
    ///
    /// Returns the addresses that did not accept the request, with their errors.
    pub async fn broadcast<Q>(
        &self,
        method: Method,
        path: &str,
        body: &Q,
        timeout: Duration,
    ) -> Vec<(SocketAddr, ClientError)>
    where
        Q: Serialize + ?Sized,
    {
        let send = async |address: SocketAddr| {
            let result = self.client.call_json::<Q, ()>(method.clone(), address, path, Some(body), timeout).await;
            Some((address, result.err()?))
        };
        join_all(self.addresses.iter().copied().map(send)).await.into_iter().flatten().collect()
    }

    async fn call_with_failover<Q, R>(
        &self,
        method: Method,
        path: &str,
        body: Option<&Q>,
        timeout: Duration,
        is_idempotent: bool,
    ) -> Result<R, ClientError>
    where
        Q: Serialize + ?Sized,
        R: DeserializeOwned,
    {
        let first_index = self.preferred_index.load(Ordering::Relaxed);
        let mut last_error = ClientError::Unreachable("no address is configured".into());
        for attempt in 0..self.addresses.len() {
            let index = (first_index + attempt) % self.addresses.len();
            match self.client.call_json(method.clone(), self.addresses[index], path, body, timeout).await {
                Ok(response) => {
                    self.preferred_index.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) if may_try_next_address(is_idempotent, &error) => last_error = error,
                Err(error) => return Err(error),
            }
        }

        Err(last_error)
    }

    /// Sends a `GET` for `path` with `accept` as the `Accept` header, and returns the response as soon as its headers
    /// arrive. The caller reads the body and limits its size. `timeout` applies to the headers, at each address.
    ///
    /// # Errors
    /// Returns the error of the last address that was tried, which is [`ClientError::Rejected`] for any status but 2xx.
    pub async fn get_streaming(
        &self,
        path: &str,
        accept: &'static str,
        timeout: Duration,
    ) -> Result<Response<Body>, ClientError> {
        let first_index = self.preferred_index.load(Ordering::Relaxed);
        let mut last_error = ClientError::Unreachable("no address is configured".into());
        for attempt in 0..self.addresses.len() {
            let index = (first_index + attempt) % self.addresses.len();
            let mut request =
                self.client.build_request(Method::GET, self.addresses[index], path, full_body(Vec::new()))?;
            request.headers_mut().insert(header::ACCEPT, HeaderValue::from_static(accept));
            match self.client.open_stream(request, timeout).await {
                Ok(response) => {
                    self.preferred_index.store(index, Ordering::Relaxed);
                    return Ok(response);
                }
                Err(error) if may_try_next_address(true, &error) => last_error = error,
                Err(error) => return Err(error),
            }
        }

        Err(last_error)
    }
}

/// Returns whether a failed call may be sent to another address.
pub fn may_try_next_address(is_idempotent: bool, error: &ClientError) -> bool {
    match error {
        ClientError::Unreachable(_) | ClientError::CertificateRejected(_) => true,
        ClientError::ConnectionLost(_) | ClientError::TimedOut(_) => is_idempotent,
        ClientError::Rejected { status, .. } => is_idempotent && status.is_server_error(),
        ClientError::InvalidRequest(_) | ClientError::MalformedResponse(_) => false,
    }
}
