//! Client of a node's admin API. Each call uses its own connection, a token and a deadline.

use crate::{
    clock,
    limits::{ADMIN_TIMEOUT, ANSWER_BYTES_MAX},
    tls::{self, Tls},
};
use anyhow::Context as _;
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        cell::{NodeLoad, NodeStatus, NodeStorage, PutAccount, PutKey, PutLimits},
        error::ApiError,
        faults::{Ballast, Fault, FaultStatus, Left, Mark},
    },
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
pub struct Admin {
    pub address: SocketAddr,
    token: Arc<str>,
    tls: Option<Tls>,
}

impl std::fmt::Debug for Admin {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "Admin({})", self.address)
    }
}

/// Why a call failed.
#[derive(Debug, thiserror::Error)]
pub enum CallError {
    #[error("{0}")]
    Refused(ApiError),
    #[error("no answer: {0}")]
    Lost(String),
}

impl Admin {
    /// A client for `address`, over `tls` if the node uses it.
    pub fn new(address: SocketAddr, token: &str, tls: Option<Tls>) -> Self {
        Self { address, token: token.trim().into(), tls }
    }

    /// The node's status.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn status(&self) -> Result<NodeStatus, CallError> {
        self.call(Method::GET, "/admin/v1/status", None::<&()>).await
    }

    /// The state of the node's chunks and disk.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn storage(&self) -> Result<NodeStorage, CallError> {
        self.call(Method::GET, "/admin/v1/storage", None::<&()>).await
    }

    /// The accounts whose requests wait or are refused.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn load(&self) -> Result<NodeLoad, CallError> {
        self.call(Method::GET, "/admin/v1/load", None::<&()>).await
    }

    /// Marks the node, which allows fault injection.
    ///
    /// # Errors
    /// When the node must not be marked.
    pub async fn mark(&self, mark: &Mark) -> Result<(), CallError> {
        self.call(Method::PUT, "/admin/v1/drill", Some(mark)).await
    }

    /// The node's mark and active faults.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn fault_status(&self) -> Result<FaultStatus, CallError> {
        self.call(Method::GET, "/admin/v1/drill", None::<&()>).await
    }

    /// Removes the mark and all faults.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn unmark(&self) -> Result<(), CallError> {
        self.call(Method::DELETE, "/admin/v1/drill", None::<&()>).await
    }

    /// Buckets that interrupted certifications left behind, with their accounts.
    ///
    /// # Errors
    /// When it does not answer.
    pub async fn left(&self) -> Result<Vec<Left>, CallError> {
        self.call(Method::GET, "/admin/v1/drill/left", None::<&()>).await
    }

    /// Injects one fault.
    ///
    /// # Errors
    /// When the node is not marked. A killed node does not answer, which counts as success.
    pub async fn fault(&self, fault: &Fault) -> Result<(), CallError> {
        match self.call(Method::POST, "/admin/v1/drill/fault", Some(fault)).await {
            Err(CallError::Lost(_)) if *fault == Fault::Kill => Ok(()),
            ended => ended,
        }
    }

    /// Sets the simulated usage of the cell.
    ///
    /// # Errors
    /// When the node is not marked for certification.
    pub async fn ballast(&self, ballast: Ballast) -> Result<(), CallError> {
        self.call(Method::PUT, "/admin/v1/drill/ballast", Some(&ballast)).await
    }

    /// Creates an account.
    ///
    /// # Errors
    /// When the cell refuses it.
    pub async fn put_account(&self, account: AccountId, put: &PutAccount) -> Result<(), CallError> {
        self.call(Method::PUT, &format!("/admin/v1/accounts/{account}"), Some(put)).await
    }

    /// Sets an account's limits.
    ///
    /// # Errors
    /// When the cell refuses it.
    pub async fn put_limits(&self, account: AccountId, put: &PutLimits) -> Result<(), CallError> {
        self.call(Method::PUT, &format!("/admin/v1/accounts/{account}/limits"), Some(put)).await
    }

    /// Deletes an account without buckets.
    ///
    /// # Errors
    /// When it has buckets.
    pub async fn delete_account(&self, account: AccountId) -> Result<(), CallError> {
        self.call(Method::DELETE, &format!("/admin/v1/accounts/{account}"), None::<&()>).await
    }

    /// Creates an access key for an account.
    ///
    /// # Errors
    /// When the cell refuses it.
    pub async fn put_key(&self, account: AccountId, key: &AccessKeyId, put: &PutKey) -> Result<(), CallError> {
        self.call(Method::PUT, &format!("/admin/v1/accounts/{account}/keys/{key}"), Some(put)).await
    }

    /// Deletes an access key.
    ///
    /// # Errors
    /// When the cell does not answer.
    pub async fn delete_key(&self, account: AccountId, key: &AccessKeyId) -> Result<(), CallError> {
        self.call(Method::DELETE, &format!("/admin/v1/accounts/{account}/keys/{key}"), None::<&()>).await
    }

    /// Waits until the node is ready.
    ///
    /// # Errors
    /// When it is not ready after `patience`. The error has the reasons.
    pub async fn ready(&self, patience: Duration) -> anyhow::Result<()> {
        let ready = clock::retry(patience, async || match self.status().await {
            Ok(status) if status.ready => Ok(()),
            Ok(status) => Err(status.waits_for.join(", ")),
            Err(error) => Err(error.to_string()),
        });
        ready.await.map_err(|why| anyhow::anyhow!("{} is not ready after {patience:?}: {why}", self.address))
    }

    /// The value of a counter with a single series. A counter that has never been incremented is not listed, and is 0.
    ///
    /// # Errors
    /// When the node does not return its metrics.
    pub async fn counter(&self, name: &str) -> anyhow::Result<u64> {
        let exchanged = timeout(ADMIN_TIMEOUT, self.exchange(Method::GET, "/metrics", None::<&()>)).await;
        let (status, body) = exchanged.with_context(|| format!("reading the metrics of {}", self.address))??;
        anyhow::ensure!(status == 200, "{} returned status {status} for its metrics", self.address);
        let text = String::from_utf8_lossy(&body);
        let line = text.lines().find(|line| line.split([' ', '{']).next() == Some(name));
        Ok(line.and_then(|line| line.rsplit(' ').next()).unwrap_or("0").parse()?)
    }

    async fn call<Q: Serialize, A: DeserializeOwned>(
        &self,
        method: Method,
        path: &str,
        question: Option<&Q>,
    ) -> Result<A, CallError> {
        let lost = |error: &dyn std::fmt::Display| CallError::Lost(format!("{}: {error}", self.address));
        let exchanged = timeout(ADMIN_TIMEOUT, self.exchange(method, path, question)).await;
        let (status, body) =
            exchanged.map_err(|_| lost(&"took too long"))?.map_err(|error| lost(&format!("{error:#}")))?;
        if !(200..300).contains(&status) {
            let said = String::from_utf8_lossy(&body).into_owned();
            let unclear = || ApiError::new(status.to_string(), said);
            return Err(CallError::Refused(serde_json::from_slice(&body).unwrap_or_else(|_| unclear())));
        }
        let text: &[u8] = if body.is_empty() { b"null" } else { &body };
        serde_json::from_slice(text).map_err(|error| lost(&error))
    }

    async fn exchange<Q: Serialize>(
        &self,
        method: Method,
        path: &str,
        question: Option<&Q>,
    ) -> anyhow::Result<(u16, Bytes)> {
        let body = question.map(serde_json::to_vec).transpose()?.unwrap_or_default();
        let stream = tls::connect(self.address, self.tls.as_ref()).await?;
        let (mut sender, connection) = http1::handshake(TokioIo::new(stream)).await?;
        let mut driver = JoinSet::new();
        driver.spawn(connection);
        let request = Request::builder()
            .method(method)
            .uri(path)
            .header("host", self.address.to_string())
            .header("authorization", format!("Bearer {}", self.token))
            .header("content-type", "application/json")
            .body(Full::new(Bytes::from(body)))
            .context("a path and a token make a request")?;
        let answer = sender.send_request(request).await?;
        let status = answer.status().as_u16();
        let limited = Limited::new(answer.into_body(), ANSWER_BYTES_MAX);
        let collected = limited.collect().await.map_err(|error| anyhow::anyhow!("{error}"))?;
        Ok((status, collected.to_bytes()))
    }
}
