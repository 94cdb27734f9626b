//! Client of a node's admin API. Each call opens its own connection, sends the cell's admin token, and has a timeout.

use crate::{
    clock,
    limits::{ADMIN_TIMEOUT, RESPONSE_BYTES_MAX},
    tls::{self, TlsClient},
};
use anyhow::Context as _;
use bulkhead_model::api::{
    cell::{INJECT_FAULT, NODE_STATUS, NodeStatus},
    error::ApiError,
    faults::Fault,
    typed_endpoint::{Endpoint, ResolvedEndpoint, has_body},
};
use bytes::Bytes;
use http::{Method, Request};
use http_body_util::{BodyExt as _, Full, Limited};
use hyper::client::conn::http1;
use hyper_util::rt::TokioIo;
use serde::{Serialize, de::DeserializeOwned};
use std::{net::SocketAddr, sync::Arc, time::Duration};
use tokio::{task::JoinSet, time::timeout};

/// The admin API of one node.
#[derive(Clone)]
pub struct AdminClient {
    pub address: SocketAddr,
    token: Arc<str>,
    tls: Option<TlsClient>,
}

impl std::fmt::Debug for AdminClient {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "AdminClient({})", self.address)
    }
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{0}")]
    Rejected(ApiError),
    #[error("no answer: {0}")]
    NoResponse(String),
}

impl AdminClient {
    /// A client for `address`, over `tls` if the node uses it.
    pub fn new(address: SocketAddr, token: &str, tls: Option<TlsClient>) -> Self {
        Self { address, token: token.trim().into(), tls }
    }

    /// Returns the node's status.
    ///
    /// # Errors
    /// Fails if the node does not respond.
    pub async fn status(&self) -> Result<NodeStatus, CallError> {
        self.get(NODE_STATUS).await
    }

    /// Injects one fault.
    ///
    /// # Errors
    /// Fails if the node has no fault injection permission. A killed node does not respond, which counts as success.
    pub async fn inject_fault(&self, fault: &Fault) -> Result<(), CallError> {
        match self.call(INJECT_FAULT, fault).await {
            Err(CallError::NoResponse(_)) if *fault == Fault::Kill => Ok(()),
            result => result,
        }
    }

    /// Waits until the node is ready.
    ///
    /// # Errors
    /// Fails if the node is not ready after `timeout`. The error lists the reasons.
    pub async fn wait_until_ready(&self, timeout: Duration) -> anyhow::Result<()> {
        let readiness = clock::retry(timeout, async || match self.status().await {
            Ok(status) if status.ready => Ok(()),
            Ok(status) => Err(status.readiness_blockers.join(", ")),
            Err(error) => Err(error.to_string()),
        });
        readiness.await.map_err(|reason| anyhow::anyhow!("{} is not ready after {timeout:?}: {reason}", self.address))
    }

    /// Returns the value of a Prometheus counter that has only one set of labels. A counter that has never been
    /// incremented is not listed, and is 0.
    ///
    /// # Errors
    /// Fails if the node does not return its metrics.
    pub async fn read_counter(&self, name: &str) -> anyhow::Result<u64> {
        let result = timeout(ADMIN_TIMEOUT, self.send_request(Method::GET, "/metrics", None::<&()>)).await;
        let (status, body) = result.with_context(|| format!("reading the metrics of {}", self.address))??;
        anyhow::ensure!(status == 200, "{} returned status {status} for its metrics", self.address);
        let text = String::from_utf8_lossy(&body);
        let line = text.lines().find(|line| line.split([' ', '{']).next() == Some(name));
        Ok(line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0").parse()?)
    }

    /// Like [`Self::call`], for a call without a request body.
    pub async fn get<Resp: DeserializeOwned>(&self, endpoint: Endpoint<(), Resp>) -> Result<Resp, CallError> {
        self.call(endpoint, &()).await
    }

    /// Makes one of the calls in [`bulkhead_model::api::cell`].
    ///
    /// # Errors
    /// Fails if the node rejects the call or does not respond.
    pub async fn call<Req: Serialize + 'static, Resp: DeserializeOwned>(
        &self,
        endpoint: impl Into<ResolvedEndpoint<Req, Resp>>,
        request: &Req,
    ) -> Result<Resp, CallError> {
        let ResolvedEndpoint { method, path, .. } = endpoint.into();
        let request_body = has_body::<Req>().then_some(request);
        let no_response = |error: &dyn std::fmt::Display| CallError::NoResponse(format!("{}: {error}", self.address));
        let result = timeout(ADMIN_TIMEOUT, self.send_request(method, &path, request_body)).await;
        let (status, body) =
            result.map_err(|_| no_response(&"took too long"))?.map_err(|error| no_response(&format!("{error:#}")))?;
        if !(200..300).contains(&status) {
            let body_text = String::from_utf8_lossy(&body).into_owned();
            let error_from_raw_body = || ApiError::new(status.to_string(), body_text);
            return Err(CallError::Rejected(serde_json::from_slice(&body).unwrap_or_else(|_| error_from_raw_body())));
        }

        let text: &[u8] = if body.is_empty() { b"null" } else { &body };
        serde_json::from_slice(text).map_err(|error| no_response(&error))
    }

    async fn send_request<Q: Serialize>(
        &self,
        method: Method,
        path: &str,
        request_body: Option<&Q>,
    ) -> anyhow::Result<(u16, Bytes)> {
        let body = request_body.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let stream = tls::connect(self.address, self.tls.as_ref()).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let mut connection_task = JoinSet::new();
        connection_task.spawn(connection);

        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", self.address.to_string())
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))
            .context("a path and a token make a request")?;

        let response = sender.send_request(request).await?;
        let status = response.status().as_u16();
        let limited_body = Limited::new(response.into_body(), RESPONSE_BYTES_MAX);
        let collected_body = limited_body.collect().await.map_err(|error| anyhow::anyhow!("{error}"))?;
        Ok((status, collected_body.to_bytes()))
    }
}
