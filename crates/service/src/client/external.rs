//! The client for all calls to servers outside the fleet. It honours `HTTPS_PROXY` and `NO_PROXY`, adds none of the
//! fleet's headers, follows no redirects and does not retry.

use super::{Body, ClientError, Connector, Pool, Transport, collect_body, full_body, resolver::Resolver};
use crate::{
    buffers::BufferSizePolicy,
    tls::{self, TlsError},
};
use bytes::Bytes;
use futures::future::BoxFuture;
use http::{HeaderValue, Request, Response, header};
use std::{path::Path, sync::Arc, time::Duration};

/// Some web application firewalls reject requests that have no `User-Agent`.
const USER_AGENT: HeaderValue = HeaderValue::from_static("Bulkhead");

/// A client for servers outside the fleet. Cheap to clone; clones share the connections.
#[derive(Debug, Clone)]
pub struct ExternalClient {
    connector: Connector,
    transport: Arc<dyn Transport>,
}

impl ExternalClient {
    /// Creates a client. Without `tls`, only `http://` URLs work.
    pub fn new(tls: Option<rustls::ClientConfig>) -> Self {
        Self::with_resolver(Resolver::Unrestricted, tls)
    }

    /// Creates a client for URLs with the same scheme as `url`. For HTTPS, it reads the CAs to trust from `ca_file`, or
    /// else from the system's files.
    ///
    /// # Errors
    /// Fails if no CA can be loaded.
    pub fn for_url(url: &str, ca_file: Option<&Path>) -> Result<Self, TlsError> {
        tls_config_for(url, ca_file).map(Self::new)
    }

    /// Like [`ExternalClient::for_url`], but for host names whose DNS records a tenant may control. Rejects any name
    /// other than `localhost` that resolves to this machine or to the cloud's instance metadata service. A proxy
    /// resolves names itself, and must apply its own rules.
    ///
    /// # Errors
    /// Fails if no CA can be loaded.
    pub fn for_untrusted_hosts(url: &str) -> Result<Self, TlsError> {
        Ok(Self::with_resolver(Resolver::RejectLocal, tls_config_for(url, None)?))
    }

    fn with_resolver(resolver: Resolver, tls: Option<rustls::ClientConfig>) -> Self {
        let connector = Connector::external(resolver, tls);
        Self { transport: Arc::new(Pool::<Body>::new(connector.clone(), None)), connector }
    }

    /// Returns a client with connections of its own, whose buffers limit the headers of a response to `bytes_max`.
    #[must_use]
    pub fn with_header_limit(&self, bytes_max: usize) -> Self {
        let pool = Pool::<Body>::new(self.connector.clone(), Some(BufferSizePolicy::uniform(bytes_max)));
        Self { connector: self.connector.clone(), transport: Arc::new(pool) }
    }

    /// Sends a request and returns the response as soon as its headers arrive, whatever its status. The caller must
    /// limit the time.
    ///
    /// # Errors
    /// Fails if there is no response.
    pub fn send(&self, mut request: Request<Body>) -> BoxFuture<'static, Result<Response<Body>, ClientError>> {
        request.headers_mut().entry(header::USER_AGENT).or_insert(USER_AGENT);
        self.transport.send(request)
    }

    /// Sends a request and returns the response, whatever its status.
    ///
    /// # Errors
    /// Fails if the response is not complete within `timeout`, or is larger than `bytes_max`.
    pub fn call(
        &self,
        request: Request<Bytes>,
        timeout: Duration,
        bytes_max: usize,
    ) -> BoxFuture<'_, Result<Response<Bytes>, ClientError>> {
        let read_response = async move {
            let (head, body) = self.send(request.map(full_body)).await?.into_parts();
            Ok(Response::from_parts(head, collect_body(body, bytes_max).await?))
        };
        Box::pin(async move {
            tokio::time::timeout(timeout, read_response).await.unwrap_or(Err(ClientError::TimedOut(timeout)))
        })
    }
}

fn tls_config_for(url: &str, ca_file: Option<&Path>) -> Result<Option<rustls::ClientConfig>, TlsError> {
    let is_https = url.split_once(':').is_some_and(|(scheme, _)| scheme.eq_ignore_ascii_case("https"));
    let load = || ca_file.map_or_else(tls::client_config_with_system_roots, tls::client_config_with_ca_file);
    is_https.then(load).transpose()
}
