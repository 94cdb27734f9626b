//! Fetches a voucher for a request whose bucket is in a different cell than the account that signed it (the signer).
//!
//! The bucket's cell does not know the signer's access key. The signer's cell therefore verifies the signature, and
//! issues a voucher for this one request, which the router sends along with it.

use super::{
    RequestContext, admit,
    attempts::RequestAttempts,
    forward,
    identify::{self, RequestIdentity},
    locate,
};
use crate::{
    Router,
    error::RouterError,
    limits::STREAM_STALL_TIMEOUT,
    upstream::{
        attempt::{NodeResponse, Payload, RequestTemplate},
        header_filter,
        quota::QuotaOwner,
    },
};
use bulkhead_model::{
    CellId,
    headers::{KEY_VOUCHER, KEY_VOUCHER_REQUEST, VOUCHED_HEAD_BYTES, VOUCHER_CHARACTERS_MAX},
};
use bulkhead_s3::{Query, vouched_request};
use bulkhead_service::http::{BoxError, RequestBody, TlsVersion};
use bytes::Bytes;
use http::{HeaderMap, HeaderValue, Method, StatusCode, Uri, request::Parts, uri::PathAndQuery};
use http_body::Body;
use http_body_util::{BodyExt as _, Limited};
use std::net::SocketAddr;

#[derive(Debug)]
pub struct Voucher {
    pub text: HeaderValue,
    issuer: CellId,
}

/// A request to the signer's cell. It is separate from the client's request, and has its own line in the log.
pub(super) struct SignerCellRequest {
    /// The client's head, which starts the body of this request.
    pub encoded_head: Bytes,
    headers: HeaderMap,
    identity: RequestIdentity,
    client: (SocketAddr, Option<TlsVersion>),
    quota_owner: QuotaOwner,
    /// The cell that has issued the request's voucher, if it has one yet.
    voucher_issuer: Option<CellId>,
}

/// The response of the signer's cell.
pub(super) enum SignerCellResponse {
    /// A voucher or a proof, and the cell that issued it.
    Granted(Bytes, CellId),
    /// The cell rejects the signature, and the client gets this response.
    Denied(Box<NodeResponse>),
}

/// Gets a voucher if the request needs one. Returns the rejection if the signer's cell does not accept the signature.
///
/// # Errors
/// Fails if the signer's cell does not respond.
pub async fn run(router: &Router, head: &Parts, cx: &mut RequestContext) -> Result<Option<NodeResponse>, RouterError> {
    if !is_signer_in_other_cell(router, cx) {
        return Ok(None);
    }

    // A SigV2 request has no credential scope, so no voucher can be fetched. Forward it anyway, and let the bucket's
    // cell reject it.
    let Some(request) = SignerCellRequest::new(head, cx)? else { return Ok(None) };
    match Box::pin(request.fetch_voucher(router)).await? {
        SignerCellResponse::Granted(text, issuer) => {
            let mut text = HeaderValue::from_maybe_shared(text).map_err(|_| RouterError::InvalidResponse)?;
            text.set_sensitive(true);
            cx.voucher = Some(Voucher { text, issuer });
            Ok(None)
        }
        SignerCellResponse::Denied(response) => Ok(Some(*response)),
    }
}

/// Whether another cell serves the signer's account.
pub(super) fn is_signer_in_other_cell(router: &Router, cx: &RequestContext) -> bool {
    let Some(destination) = &cx.destination else { return false };
    let Some(signer) = destination.signer.filter(|signer| *signer != destination.account) else { return false };
    router.routing_table.snapshot().accounts.get(&signer).is_some_and(|route| route.cell != destination.route.cell)
}

impl SignerCellRequest {
    /// Returns `None` if the client's request is not signed with Signature Version 4.
    pub(super) fn new(head: &Parts, cx: &RequestContext) -> Result<Option<Self>, RouterError> {
        let query = Query::parse(head.uri.query().unwrap_or_default());
        let Some((scope, token)) = identify::credential_scope_and_token(&head.headers, &query) else { return Ok(None) };
        let encoded_head = Bytes::from(vouched_request::encode_head(head));

        let mut headers = HeaderMap::new();
        headers.insert(KEY_VOUCHER_REQUEST, sensitive_header(&scope)?);
        headers.insert(VOUCHED_HEAD_BYTES, encoded_head.len().into());
        if let Some(voucher) = &cx.voucher {
            headers.insert(KEY_VOUCHER, voucher.text.clone());
        }
        if let Some(token) = token {
            headers.insert("x-amz-security-token", sensitive_header(&token)?);
        }

        Ok(Some(Self {
            encoded_head,
            headers,
            identity: RequestIdentity { access_key: cx.identity.access_key.clone(), ..RequestIdentity::default() },
            client: (cx.client_address, cx.tls_version),
            quota_owner: cx.quota_owner,
            voucher_issuer: cx.voucher.as_ref().map(|voucher| voucher.issuer.clone()),
        }))
    }

    async fn fetch_voucher(self, router: &Router) -> Result<SignerCellResponse, RouterError> {
        let cx = self.locate(router).await?;
        send(router, Method::POST, self.headers, Payload::Buffered(self.encoded_head), cx).await
    }

    /// Fetches the proof for a body with signed chunks. `body` has the encoded head, followed by the client's body.
    pub(super) async fn fetch_body_proof(
        self,
        router: &Router,
        body: impl Body<Data = Bytes, Error = BoxError> + Send + Sync + 'static,
    ) -> Result<SignerCellResponse, RouterError> {
        let mut cx = self.locate(router).await?;
        let body = RequestBody::from_http_body(body, STREAM_STALL_TIMEOUT, router.env.clock.clone());
        let (payload, _reservation) = forward::read_body(router, body, false, &mut cx).await?;
        match send(router, Method::PUT, self.headers, payload, cx).await? {
            // The bucket's cell accepts a proof only from the cell that issued the voucher.
            SignerCellResponse::Granted(_, issuer) if Some(&issuer) != self.voucher_issuer.as_ref() => {
                Err(RouterError::AccountMoving)
            }
            response => Ok(response),
        }
    }

    /// Creates the request's context. It counts as a GET, because it changes nothing and can be retried.
    async fn locate(&self, router: &Router) -> Result<RequestContext, RouterError> {
        let mut cx = RequestContext::new(router, Method::GET, Uri::from_static("/"), self.client, None);
        cx.identity = self.identity.clone();
        cx.quota_owner = self.quota_owner;
        locate::run(router, &mut cx).await?;
        Ok(cx)
    }
}

async fn send(
    router: &Router,
    method: Method,
    mut headers: HeaderMap,
    payload: Payload,
    mut cx: RequestContext,
) -> Result<SignerCellResponse, RouterError> {
    admit::acquire_request_permits(router, &mut cx)?;
    let destination = cx.destination.as_ref().ok_or(RouterError::UnknownCell)?;
    header_filter::add_cell_headers(&mut headers, cx.request_id, cx.client_info(), destination);

    let path_and_query = PathAndQuery::from_static("/");
    let template = RequestTemplate { method, path_and_query, headers, payload, node_comparison_kind: None };
    let response = RequestAttempts::new(&cx, false, false).run(router, template, &mut cx).await?;
    let status = response.response.status();
    cx.outcome.status = Some(status);
    cx.outcome.is_complete = true;
    if status != StatusCode::OK {
        return Ok(SignerCellResponse::Denied(Box::new(response)));
    }

    // The bucket's cell has not executed the request yet, so the client can retry it.
    let body = Limited::new(response.response.into_body(), VOUCHER_CHARACTERS_MAX);
    let bytes = body.collect().await.map_err(|_| RouterError::Unreachable)?.to_bytes();
    Ok(SignerCellResponse::Granted(bytes, cx.destination.as_ref().ok_or(RouterError::UnknownCell)?.route.cell.clone()))
}

fn sensitive_header(text: &str) -> Result<HeaderValue, RouterError> {
    let mut value = HeaderValue::from_bytes(text.as_bytes())
        .map_err(|_| RouterError::Malformed("The credentials contain invalid characters."))?;
    value.set_sensitive(true);
    Ok(value)
}
