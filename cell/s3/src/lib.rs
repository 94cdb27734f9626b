//! S3 over HTTP. [`S3Api::handle_request`] parses the head of a request, identifies the call, authenticates, applies
//! limits and admission control, reads any XML body, and dispatches to the call's handler.
//!
//! One rule determines how tolerant the API is. **A header or parameter that would change what is stored, returned or
//! permitted is either implemented or rejected with an error that names it. Everything else is accepted as in S3.** So
//! enumerated values are case-insensitive, a header that requests the default is not an error, and a malformed date or
//! range is ignored where HTTP requires that.
//!
//! The table in [`bulkhead_s3`] lists the calls. [`calls`] has a file for each implemented call, which translates
//! between HTTP and [`bulkhead_cell_ops`]. This crate does not access storage directly.

mod access_log;
mod audit;
mod body;
mod body_declaration;
mod calls;
mod chunked;
mod condition_values;
mod context;
mod cors;
mod cross_cell_copy;
mod denials;
mod encryption;
mod error;
mod form;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod guest_requests;
mod head;
mod headers;
mod keepalive;
mod kms;
mod messaging;
mod messaging_parameters;
mod minio_admin;
mod query;
mod reply;
mod request_guards;
mod share_scope;
mod signature;
mod sns;
mod sqs;
mod stale_route;
mod unsupported_headers;
mod vouchers;
mod web_identity;
mod website;
mod xml;

pub use reply::ResponseBody;
pub use request_guards::RequestGuards;
pub use vouchers::{GuestRoutes, VoucherKeys, VoucherTrust, VoucherTrustUpdater};

use body::{ChunkVerification, IncomingBody, discard, is_discardable, read_xml_body};
use body_declaration::BodyDeclaration;
use bulkhead_cell_index::{cell_key::CellKey, identity::AccessKeyLastUse};
use bulkhead_cell_limits::{
    CACHED_REGION_BYTES_MAX, CONCURRENT_UNVERIFIED_READS_MAX, STEPS_PER_DOCUMENT_BYTE,
    queue_requests::UNVERIFIED_BYTES_MAX,
};
use bulkhead_cell_ops::{
    NodeContext, identity_tokens::IdentityTokenVerifier, memory_budget::MemoryBudget, policies::PolicyCache,
};
use bulkhead_model::{AccountId, CellId, NodeId, headers::KEY_VOUCHER_REQUEST};
use bulkhead_s3::{BodyKind, Call};
use bulkhead_service::http::BoxError;
#[cfg(debug_assertions)]
use bulkhead_service::injected_bug::{self, InjectedError};
use bytes::Bytes;
use context::RequestContext;
use cross_cell_copy::CrossCellCopySide;
use error::{Code, Error};
use futures::{FutureExt, future::BoxFuture};
use head::RequestHead;
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use reply::{NodeHeaders, Reply};
use share_scope::ShareScope;
use signature::{
    RequestSignature, SigningKey,
    keys::{AccessKeyResolver, RequestCredentials, Signer},
};
use std::{
    convert::Infallible,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering},
    task::{self, Poll},
};
use tokio::sync::Semaphore;
use tracing::Instrument as _;

/// The header that carries the session token of temporary credentials.
const SECURITY_TOKEN: &str = "x-amz-security-token";

/// The identity that a node reports to S3 clients.
#[derive(Debug, Clone)]
pub struct NodeIdentity {
    pub cell: CellId,
    pub node: NodeId,
    pub region: String,
    /// Base domains for virtual-hosted-style requests; empty for path style only.
    pub domains: Vec<String>,
}

/// The S3 API as a `tower` service, to be given to the accept loop. Cheap to clone.
#[derive(Clone)]
pub struct S3Service(Arc<S3Api>);

/// The state that all requests share.
struct S3Api {
    node: NodeContext,
    started_at: tokio::time::Instant,
    access_keys: AccessKeyResolver,
    guards: RequestGuards,
    /// The region that this cell reports.
    region: String,
    domains: Vec<String>,
    node_headers: NodeHeaders,
    policy_cache: PolicyCache,
    voucher_keys: VoucherKeys,
    identity_token_verifier: IdentityTokenVerifier,
    /// Limits how many bodies of IAM, STS and KMS requests are read concurrently.
    iam_body_read_permits: Arc<Semaphore>,
    /// Limits how many PostObject forms have their fields read concurrently.
    post_form_read_permits: Arc<Semaphore>,
    /// The memory budget for the bodies of SQS and SNS requests, which must be read before their signatures can be
    /// verified.
    unverified_body_budget: MemoryBudget,
}

/// Builds the S3 API of a node. `cell_key` decrypts the secrets of access keys.
pub fn build_service(
    node: NodeContext,
    cell_key: CellKey,
    voucher_keys: VoucherKeys,
    guards: RequestGuards,
    identity: &NodeIdentity,
) -> S3Service {
    let domains = identity.domains.iter().map(|domain| domain.trim_matches('.').to_ascii_lowercase()).collect();
    let policy_cache = PolicyCache::default();
    S3Service(Arc::new(S3Api {
        access_keys: AccessKeyResolver::new(node.index.clone(), cell_key, policy_cache.clone()),
        node_headers: NodeHeaders::new(&identity.cell, identity.node),
        region: identity.region.clone(),
        identity_token_verifier: IdentityTokenVerifier::new(node.env.clone(), node.settings.clone()),
        started_at: node.env.clock.now(),
        node,
        guards,
        domains,
        policy_cache,
        voucher_keys,
        iam_body_read_permits: Arc::new(Semaphore::new(CONCURRENT_UNVERIFIED_READS_MAX)),
        post_form_read_permits: Arc::new(Semaphore::new(CONCURRENT_UNVERIFIED_READS_MAX)),
        unverified_body_budget: MemoryBudget::new(UNVERIFIED_BYTES_MAX),
    }))
}

impl<B> tower::Service<Request<B>> for S3Service
where
    B: http_body::Body<Data = Bytes> + Send + Sync + 'static,
    B::Error: Into<BoxError>,
{
    type Response = Response<ResponseBody>;
    type Error = Infallible;
    type Future = BoxFuture<'static, Result<Self::Response, Infallible>>;

    fn poll_ready(&mut self, _: &mut task::Context<'_>) -> Poll<Result<(), Infallible>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request<B>) -> Self::Future {
        let (head, body) = request.into_parts();
        let body = (!body.is_end_stream()).then(|| body.map_err(Into::into).boxed());
        self.respond(head, body)
    }
}

impl S3Service {
    /// Starts handling a request. This function is not generic over the body type, so that the request handling code is
    /// compiled once in this crate and not in each caller.
    fn respond(
        &self,
        head: http::request::Parts,
        body: Option<IncomingBody>,
    ) -> BoxFuture<'static, Result<Response<ResponseBody>, Infallible>> {
        let api = Arc::clone(&self.0);
        Box::pin(async move { Ok(api.serve(head, body).await) })
    }
}

impl S3Api {
    async fn serve(self: Arc<Self>, head: http::request::Parts, body: Option<IncomingBody>) -> Response<ResponseBody> {
        let mut cx = Box::new(RequestContext::new(Arc::clone(&self), head, body));
        let span = cx.span.clone();
        // A panic fails only its own request.
        let outcome = AssertUnwindSafe(self.handle_request(&mut cx).instrument(span)).catch_unwind().await;
        let outcome = match outcome {
            Ok(Ok(reply)) => Ok(reply),
            Ok(Err(error)) if self.may_succeed_on_intact_node(&cx, &error) => {
                Err(Error::from(Code::ServiceUnavailable).with_retry_after(1).mark_not_executed())
            }
            Ok(Err(error)) => Err(Box::pin(self.replace_error_if_moved(&mut cx, error)).await),
            Err(_panic) => Err(cx.record_panic()),
        };

        cx.running_upload_guard = None;
        // Release the request's share of the concurrency limit now, because the remaining steps only wait for the
        // client.
        if let Some(admitted) = &cx.admitted_request {
            // Do not report the latency of SQS and SNS requests to admission control. Many of them commit nothing, and
            // their short latency would make writes seem slow by comparison.
            let reports_latency =
                cx.identified_call.is_some_and(|(call, _)| call.messaging_service().is_none() && !call.is_long_poll());
            admitted.finish(outcome.is_ok() && reports_latency);
        }

        let unread_body = cx.body.take().filter(|_| outcome.is_err() && is_discardable(&cx.head.headers));
        if let Some(body) = unread_body {
            discard(body).await;
        }
        reply::build_response(cx, outcome)
    }

    /// Whether a request that changed nothing may have failed only because this node's index is damaged.
    fn may_succeed_on_intact_node(&self, cx: &RequestContext, error: &Error) -> bool {
        let replica = self.node.index.replica();
        error.code == Code::InternalError
            && cx.identified_call.is_none_or(|(call, _)| !call.class().is_mutation())
            && replica.damage_reason().is_some()
            && replica.status().members.len() > 1
    }

    /// Handles a request. The order of all the steps is defined here.
    async fn handle_request(&self, cx: &mut RequestContext) -> Result<Reply, Error> {
        self.require_quorum()?;
        if self.node.index.ownership_gate().is_index_outdated() {
            return Err(Error::from(Code::ServiceUnavailable).with_retry_after(1).mark_not_executed());
        }

        #[cfg(debug_assertions)]
        match injected_bug::inject(&cx.head.method).await {
            Some(InjectedError::Failure) => return Err(Code::InternalError.into()),
            Some(InjectedError::NotFound) => return Err(Code::NoSuchKey.into()),
            None => {}
        }

        if cx.head.headers.contains_key(KEY_VOUCHER_REQUEST) {
            return Box::pin(self.vouch(cx)).await;
        }

        self.check_route_before_body(cx).await?;
        cx.head_mut()?.parse_address(&self.domains)?;
        cx.cross_cell_copy_side = CrossCellCopySide::parse_and_reset_content_length(cx.head_mut()?)?;
        self.recognise_minio_admin(cx).await?;
        if cx.head.method == Method::OPTIONS {
            return self.preflight(cx).await;
        }
        if cx.head.is_for_website() {
            return self.serve_website(cx).await;
        }

        let mut signature = RequestSignature::parse(&cx.head.headers, &cx.head.query)?;
        cx.head_mut()?.add_headers_from_query()?;
        let mut call = cx.head.identify_call()?;
        if call == Call::PostObject && signature.is_none() {
            signature = form::read(cx).await?;
        }
        if let Some(signature) = &signature {
            call = self.prepare_verification(cx, call, signature).await?;
        }
        if !call.is_implemented() {
            return Err(Error::new(Code::NotImplemented, format!("{} is not implemented.", call.name())));
        }

        let call = match signature {
            Some(signature) => self.authenticate(cx, call, signature).await?,
            None if call.is_iam_or_sts() => {
                self.authenticate_web_identity(cx).await?;
                call
            }
            None if call == Call::Sns => Box::pin(self.accept_subscription_confirmation(cx)).await.map(|()| call)?,
            None => {
                let call = rewrite_if_copy_source(cx, call)?;
                self.accept_anonymous(cx, call).await?;
                call
            }
        };

        cx.identified_call = Some((call, self.node.env.clock.now()));
        self.apply_limits(cx, call)?;
        unsupported_headers::check(call, &cx.head, |bucket| self.bucket_owner(bucket))?;
        cx.version_origin = calls::import::parse_version_origin(cx, call)?;
        self.admit(cx, call).await?;
        self.record_in_flight(cx, call)?;
        if call.body_kind() == BodyKind::Document {
            self.receive_xml_body(cx, call).await?;
        }

        let reply = match cx.cross_cell_copy_side {
            Some(CrossCellCopySide::Source) => cross_cell_copy::serve_copy_source(cx).await,
            None if call.is_long_poll() => messaging::handle_long_poll(call, cx).await,
            Some(CrossCellCopySide::Target { .. }) | None => calls::dispatch(call, cx).await,
        };

        // If the quorum was lost during the request and the request was not executed, report the lost quorum instead.
        reply.or_else(|error| if error.is_not_executed() { self.require_quorum().and(Err(error)) } else { Err(error) })
    }

    /// Checks that the request is signed for the call's service, and reads the body if verifying the signature needs
    /// it. Returns `call`, or `SqsReceive` if the body shows that the request is an SQS ReceiveMessage.
    async fn prepare_verification(
        &self,
        cx: &mut RequestContext,
        call: Call,
        signature: &RequestSignature,
    ) -> Result<Call, Error> {
        if !call.belongs_to_service(signature.service()) {
            let message = format!(
                "The request is signed for the service {}, which does not support this operation.",
                signature.service()
            );
            return Err(Error::new(Code::AuthorizationHeaderMalformed, message));
        }

        if signature.service() != "s3" {
            // Look up the access key first, so that no body is read for an unknown key.
            let (signer, _) = self.look_up_signer(cx, &signature.access_key).await?;
            if call.messaging_service().is_some() {
                return self.read_messaging_request(cx, call, signer.credential.account).await;
            }
            query::read_form(cx).await?;
        }

        Ok(call)
    }

    /// Fails immediately if the node cannot reach a quorum. Every call needs the index, which needs a majority of the
    /// nodes.
    fn require_quorum(&self) -> Result<(), Error> {
        if self.node.index.replica().is_quorum_lost() { Err(error::no_quorum_error()) } else { Ok(()) }
    }

    /// Returns `error`, which concerns a request's date. A node whose clock may be wrong cannot validate that date, and
    /// instead returns an error that makes the router try another node.
    fn unless_clock_may_be_wrong(&self, error: Error) -> Error {
        if self.node.env.clock.may_be_wrong() {
            Error::from(Code::ServiceUnavailable).with_retry_after(1).mark_not_executed()
        } else {
            error
        }
    }

    /// Verifies the signature and records the signer in `cx`. Returns the call to make, which is GetObject for the
    /// source side of a copy between cells.
    async fn authenticate(
        &self,
        cx: &mut RequestContext,
        call: Call,
        signature: RequestSignature,
    ) -> Result<Call, Error> {
        let clock = &self.node.env.clock;
        let time_check = match clock.jump() {
            Some(jump) => signature.check_time_during_jump(jump),
            None => signature.check_time(clock.wall_time()),
        };
        time_check.map_err(|error| self.unless_clock_may_be_wrong(error))?;

        cx.access_key_id = signature.access_key.parse().ok().filter(|_| !cx.head.headers.contains_key(SECURITY_TOKEN));
        if let Some(voucher) = self.attached_voucher(cx, &signature).await? {
            return Box::pin(self.authenticate_with_voucher(cx, call, &signature, voucher)).await;
        }

        self.reject_before_authentication(cx, call, &signature.access_key)?;
        let (signer, signing_key) = self.verify_signature(cx, &cx.head, &signature).await?;
        let share_scope = signer.session.as_deref().and_then(ShareScope::from_session);
        cx.explains_denials = share_scope.is_none() && denials::is_explanation_requested(&signature, &cx.head);
        self.reject_if_signer_account_moved(cx, signer.credential.account)?;

        // Update the access key's last-used time only once for each entry in the credential cache, which is precise
        // enough.
        if let Some(key) =
            cx.access_key_id.as_ref().filter(|_| !signer.is_last_used_time_recorded.load(Ordering::Relaxed))
        {
            signer.is_last_used_time_recorded.store(true, Ordering::Relaxed);
            let region = signature.scope().map_or(self.region.as_str(), |scope| &scope.region);
            let region = region.chars().take(CACHED_REGION_BYTES_MAX).collect();
            self.node.access_key_uses.record_use(
                signer.policies.stored_key_id(key),
                AccessKeyLastUse {
                    used_at: self.node.env.clock.wall_time(),
                    region,
                    service: signature.service().to_owned(),
                },
            );
        }

        cx.chunk_verification = signing_key.map(|key| ChunkVerification::WithKey(key, signature.signature));
        cx.account = Some(signer.credential.account);
        cx.identity = signer.identity.clone();
        cx.policies = signer.policies.clone();
        cx.web_identity = signer.web_identity.clone();
        cx.session = signer.session.clone();
        cx.audit_subject = signer.session.as_ref().and_then(|session| session.audit_subject.clone());
        share_scope.map_or(Ok(()), |share_scope| share_scope.check(cx, call))?;
        rewrite_if_copy_source(cx, call)
    }

    /// Returns the signer of `head`, and the key for the signatures of the body's chunks. The credentials are those of
    /// `cx`.
    async fn verify_signature(
        &self,
        cx: &RequestContext,
        head: &RequestHead,
        signature: &RequestSignature,
    ) -> Result<(Arc<Signer>, Option<SigningKey>), Error> {
        let (mut signer, secret) = self.look_up_signer(cx, &signature.access_key).await?;
        let mut result = signature.verify(&secret, &signer.signing_key_cache, head);

        // A custom key or the probe account's key may have a new secret that this node does not know yet.
        let can_secret_change = signer.policies.bound_key.is_some() || signer.credential.account == AccountId::PROBE;
        if result.is_err() && signer.session.is_none() && can_secret_change {
            Box::pin(self.access_keys.refresh(&signature.access_key, cx.deadline)).await?;
            let (current_signer, secret) = Box::pin(self.look_up_signer(cx, &signature.access_key)).await?;
            result = signature.verify(&secret, &current_signer.signing_key_cache, head);
            signer = current_signer;
        }

        Ok((signer, result?))
    }

    /// Looks up the signer and the secret key of the request's credentials.
    async fn look_up_signer(&self, cx: &RequestContext, access_key: &str) -> Result<(Arc<Signer>, String), Error> {
        let credentials = RequestCredentials {
            access_key_id: access_key,
            session_token: cx.head.header_text(SECURITY_TOKEN)?,
            account: cx.access_key_account,
        };
        self.access_keys
            .look_up_credentials(credentials, self.node.env.clock.wall_time(), cx.started_at, cx.deadline)
            .await
    }

    /// The owner of a bucket according to this node's local view, which may be stale.
    fn bucket_owner(&self, bucket: &str) -> Option<AccountId> {
        self.node.index.local_view().bucket(bucket).ok()?.map(|bucket| bucket.owner)
    }

    /// Reads the request's XML body. If the client sends it slowly, the request gives up its share of the concurrency
    /// limit and is admitted again.
    async fn receive_xml_body(&self, cx: &mut RequestContext, call: Call) -> Result<(), Error> {
        let parse_declaration = if call == Call::CompleteMultipartUpload {
            BodyDeclaration::from_headers_without_checksum
        } else {
            BodyDeclaration::from_headers
        };

        let declaration = parse_declaration(&cx.head)?;
        if call == Call::DeleteObjects && !declaration.has_md5_or_checksum_header() {
            let message = "Missing required header for this request: Content-MD5 OR x-amz-checksum-*";
            return Err(Error::new(Code::InvalidRequest, message));
        }

        let budget = self.node.memory_budgets.incoming.for_account(cx.account()?);
        let read_future = read_xml_body(cx.body.take(), cx.traffic_meter()?, &declaration, &budget);
        cx.buffered_body = match &cx.admitted_request {
            Some(admitted) => admitted.await_body_before_work(read_future).await?,
            None => read_future.await?,
        };

        // The cost of these two calls already depends on the size of their documents.
        if !matches!(call, Call::DeleteObjects | Call::CompleteMultipartUpload)
            && let Some(admitted) = &cx.admitted_request
        {
            admitted.charge_steps(cx.buffered_body.len() as u64 * STEPS_PER_DOCUMENT_BYTE);
        }
        Ok(())
    }
}

/// Rewrites the source side of a copy between cells into a read of the source. This must follow authentication, because
/// the signature covers the client's original head.
fn rewrite_if_copy_source(cx: &mut RequestContext, call: Call) -> Result<Call, Error> {
    if cx.cross_cell_copy_side != Some(CrossCellCopySide::Source) {
        return Ok(call);
    }
    cross_cell_copy::rewrite_as_source_read(cx.head_mut()?)?;
    Ok(Call::GetObject)
}
