//! Sends S3 and IAM requests to an account's cell as the account's root user.
//!
//! A session has its own access key. A separate task creates the key and deletes it when the session is dropped, so a
//! cancelled request leaves no key behind. The secret exists only in memory, so a key that outlives a crash cannot be
//! used.

use super::identities::{cell_error_to_http, resolve_account_cell};
use crate::{
    cell_client::CellError,
    context::Context,
    directory::command::Rejection,
    http::error::HttpError,
    limits::{CELL_CALL_TIMEOUT, POLL_INTERVAL},
    s3::{Request, Signer, responses},
    secrets,
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::cell::{PUT_KEY, PlaintextSecretKey},
};
use bulkhead_service::client::Client;
use bytes::Bytes;
use serde::Deserialize;
use std::{net::SocketAddr, time::Duration};
use tokio::{
    sync::oneshot,
    time::{Instant, timeout_at},
};

/// How long a session may send requests. The rest of the API request's time is for creating the key.
const SESSION_TIMEOUT: Duration = Duration::from_secs(9);
const KEY_DELETION_ATTEMPTS: usize = 3;

pub struct RootSession {
    cx: Context,
    pub account: AccountId,
    pub cell: CellId,
    /// Dropping it deletes the key.
    _key_guard: oneshot::Sender<()>,
    signer: Signer,
    client: Client,
    /// The S3 addresses of the cell's nodes. The first one is tried first.
    nodes: Vec<SocketAddr>,
    deadline: Instant,
}

#[derive(Deserialize)]
#[serde(rename_all = "PascalCase")]
struct IamErrorResponse {
    error: responses::S3Error,
}

struct TemporaryKey {
    cx: Context,
    cell: CellId,
    account: AccountId,
    id: AccessKeyId,
}

impl TemporaryKey {
    /// Creates the key, sends the result to `created`, and deletes the key after `session_end`.
    async fn hold(
        self,
        secret: String,
        created: oneshot::Sender<Result<(), CellError>>,
        session_end: oneshot::Receiver<()>,
    ) {
        let Self { cx, cell, account, id } = self;
        let body = PlaintextSecretKey { secret_access_key: secret };
        let creation = cx.cell_admin.call(&cell, PUT_KEY.with_ids(&account, &id), &body).await;
        let has_failed = creation.is_err();
        drop(created.send(creation));
        session_end.await.unwrap_or_default();

        // A call that has failed may still create the key.
        if has_failed {
            tokio::time::sleep(CELL_CALL_TIMEOUT).await;
        }

        for _ in 0..KEY_DELETION_ATTEMPTS {
            let Err(error) = cx.cell_admin.delete_key(&cell, account, &id).await else { return };
            tracing::warn!(%account, key = %id, %error, "cannot delete a temporary access key");
            tokio::time::sleep(CELL_CALL_TIMEOUT).await;
        }
    }
}

impl RootSession {
    pub async fn open(cx: &Context, account: &str) -> Result<Self, HttpError> {
        cx.require_directory_not_on_hold().await?;
        let (account, cell) = resolve_account_cell(cx, account).await?;
        let record = cx.directory.local_cell(&cell)?.filter(|record| !record.nodes.is_empty());
        let record = record.ok_or_else(|| Rejection::NoSuchCell(cell.clone()))?;

        // An id that encodes the account needs no record in the directory, so deleting the key leaves no tombstone.
        let key = AccessKeyId::for_temporary_root(account, cx.env.rng.u64());
        let secret = secrets::generate_secret(&cx.env.rng);
        let region = if record.region.is_empty() { "us-east-1" } else { record.region.as_str() };
        let signer =
            Signer { region: region.into(), access_key_id: key.to_string(), secret_access_key: secret.clone() };

        let (created_sender, created) = oneshot::channel();
        let (key_guard, session_end) = oneshot::channel();
        let temporary_key = TemporaryKey { cx: cx.clone(), cell: cell.clone(), account, id: key };
        cx.env.tasks.spawn("hold a temporary access key", temporary_key.hold(secret, created_sender, session_end));
        let creation =
            created.await.map_err(|_| HttpError::execution_failed("cannot create a temporary access key"))?;
        creation.map_err(cell_error_to_http)?;

        Ok(Self {
            cx: cx.clone(),
            account,
            cell,
            _key_guard: key_guard,
            signer,
            client: cx.cell_admin.s3_client(),
            nodes: record.nodes.iter().map(|node| node.s3).collect(),
            deadline: cx.env.clock.now() + SESSION_TIMEOUT,
        })
    }

    /// Returns the body of a successful response, or `None` if the response has one of the expected error codes.
    pub async fn send(&mut self, request: &Request, expected_codes: &[&str]) -> Result<Option<Bytes>, HttpError> {
        let mut last_error = "the time limit was reached".to_owned();
        while self.cx.env.clock.now() < self.deadline {
            let now = self.cx.env.clock.wall_time();
            let attempt = request.send(&self.signer, &self.client, self.nodes[0], now, CELL_CALL_TIMEOUT);
            let outcome = timeout_at(self.deadline, attempt).await;
            match outcome {
                Ok(Ok(response)) if response.status().is_success() => return Ok(Some(response.into_body())),
                Ok(Ok(response)) => {
                    let iam_response = responses::parse_xml::<IamErrorResponse>(response.body());
                    let details = iam_response.map_or_else(|| responses::parse_error(response.body()), |iam| iam.error);
                    if expected_codes.contains(&details.code.as_str()) {
                        return Ok(None);
                    }

                    last_error = format!("{} ({} for {})", details.message, details.code, request.path_and_query());
                    if !responses::is_retryable(response.status(), response.body()) {
                        return Err(HttpError::unprocessable(last_error));
                    }
                }
                Ok(Err(error)) => last_error = error.to_string(),
                Err(_) => break,
            }

            self.nodes.rotate_left(1);
            tokio::time::sleep(POLL_INTERVAL).await;
        }

        Err(HttpError::execution_failed(format!("cell {} did not complete the request: {last_error}", self.cell)))
    }
}
