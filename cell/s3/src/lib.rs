//! S3 over HTTP. [`S3Api::run`] handles a request: it reads the head, finds the call, authenticates, applies limits and admission, reads an XML body,
//! and has the call answer.
//!
//! One rule decides how tolerant this is. **A header or parameter that would change what is stored, returned or permitted is implemented or refused
//! by name; everything else is accepted as in S3.** So enumerated values match in any case, a header that asks for the default is no error, and an
//! unreadable date or range is ignored where HTTP says so.
//!
//! The table in [`bulkhead_s3`] lists the calls. [`calls`] has a file for each implemented one, which translates between HTTP and [`bulkhead_cell_ops`].
//! Knows no storage.

mod access_log;
mod answer;
mod body;
mod calls;
mod changes;
mod chunked;
mod context;
mod copies;
mod cors;
mod denials;
mod encryption;
mod error;
mod form;
#[cfg(any(test, fuzzing))]
pub mod fuzz;
mod guests;
mod head;
mod headers;
mod kms;
mod late;
mod messaging;
mod moved;
mod parameters;
mod protection;
mod query;
mod shares;
mod signature;
mod sns;
mod sqs;
mod stated;
mod unsupported_headers;
mod values;
mod vouchers;
mod web_identity;
mod website;
mod xml;

pub use answer::ResponseBody;
pub use protection::Protection;
pub use vouchers::FleetKey;

use answer::{Answer, NodeHeaders};
use body::{Incoming, discard, is_discardable, read_document};
use bulkhead_cell_index::{identity::KeyUse, seal::CellKey};
use bulkhead_cell_limits::{QUERIES_READ_MAX, REGION_BYTES_KEPT_MAX, queue_requests::UNVERIFIED_BYTES_MAX};
use bulkhead_cell_ops::{NodeContext, budget::Budget, issuers::Issuers, policies::ParsedPolicies};
use bulkhead_model::{AccountId, CellId, NodeId, headers::VOUCH};
use bulkhead_s3::{Body, Call};
#[cfg(debug_assertions)]
use bulkhead_service::flaw::{self, Strike};
use bulkhead_service::http::Boxed;
use bytes::Bytes;
use context::Context;
use copies::Half;
use error::{Code, Error};
use futures::{FutureExt, future::BoxFuture};
use http::{Method, Request, Response};
use http_body_util::BodyExt as _;
use shares::Share;
use signature::{
    RequestSignature,
    keys::{Keys, Named, Signer},
};
use stated::Stated;
use std::{
    convert::Infallible,
    panic::AssertUnwindSafe,
    sync::{Arc, atomic::Ordering},
    task::{self, Poll},
};
use tokio::sync::Semaphore;
use tracing::Instrument as _;

/// Has the session token of temporary credentials.
const SECURITY_TOKEN: &str = "x-amz-security-token";

/// What a node says about itself to S3 clients.
#[derive(Debug, Clone)]
pub struct Identity {
    pub cell: CellId,
    pub node: NodeId,
    pub region: String,
    /// Base domains for virtual-hosted-style requests; empty for path style only.
    pub domains: Vec<String>,
}

/// The S3 API as a `tower` service, to be given to the accept loop. Cheap to clone.
#[derive(Clone)]
pub struct Service(Arc<S3Api>);

/// The state that all requests share.
struct S3Api {
    cell: NodeContext,
    keys: Keys,
    gates: Protection,
    /// The region that this cell reports.
    region: String,
    domains: Vec<String>,
    names: NodeHeaders,
    policies: ParsedPolicies,
    fleet_key: FleetKey,
    issuers: Issuers,
    /// One permit for each request to IAM, STS or KMS whose body is read.
    queries: Arc<Semaphore>,
    /// One permit for each form whose fields are read.
    forms: Arc<Semaphore>,
    /// Memory for the bodies of requests to SQS and SNS until they are admitted.
    unverified: Budget,
}

/// Builds the S3 API of a node. `key` decrypts the secrets of access keys, and `fleet_key` the vouchers of other cells.
pub fn service(
    cell: NodeContext,
    key: CellKey,
    fleet_key: FleetKey,
    gates: Protection,
    identity: &Identity,
) -> Service {
    let domains = identity.domains.iter().map(|domain| domain.trim_matches('.').to_ascii_lowercase()).collect();
    let policies = ParsedPolicies::default();
    Service(Arc::new(S3Api {
        keys: Keys::new(cell.index.clone(), key, policies.clone()),
        names: NodeHeaders::new(&identity.cell, identity.node),
        region: identity.region.clone(),
        issuers: Issuers::new(cell.env.clone(), cell.settings.clone()),
        cell,
        gates,
        domains,
        policies,
        fleet_key,
        queries: Arc::new(Semaphore::new(QUERIES_READ_MAX)),
        forms: Arc::new(Semaphore::new(QUERIES_READ_MAX)),
        unverified: Budget::new(UNVERIFIED_BYTES_MAX),
    }))
}

impl<B> tower::Service<Request<B>> for Service
where
    B: http_body::Body<Data = Bytes> + Send + Sync + 'static,
    B::Error: Into<Boxed>,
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

impl Service {
    /// Not generic, so that the request path is compiled in this crate and not in each caller.
    fn respond(
        &self,
        head: http::request::Parts,
        body: Option<Incoming>,
    ) -> BoxFuture<'static, Result<Response<ResponseBody>, Infallible>> {
        let api = Arc::clone(&self.0);
        Box::pin(async move { Ok(api.serve(head, body).await) })
    }
}

impl S3Api {
    async fn serve(self: Arc<Self>, head: http::request::Parts, body: Option<Incoming>) -> Response<ResponseBody> {
        let mut cx = Box::new(Context::new(Arc::clone(&self), head, body));
        let span = cx.span.clone();
        // A panic ends only its own request.
        let outcome = AssertUnwindSafe(self.run(&mut cx).instrument(span)).catch_unwind().await;
        let outcome = match outcome {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(error)) => Err(Box::pin(self.unless_moved(&mut cx, error)).await),
            Err(_panic) => Err(cx.panicked()),
        };
        cx.streamed = None;
        // Frees the request's share of the concurrency limit before waiting for the client again.
        if let Some(admitted) = &cx.admitted {
            // Many requests to SQS and SNS commit nothing. Their latency would make writes seem slow.
            let is_timed = cx.called.is_some_and(|(call, _)| call.messaging().is_none() && !call.waits());
            admitted.end(outcome.is_ok() && is_timed);
        }
        let unread = cx.body.take().filter(|_| outcome.is_err() && is_discardable(&cx.head.headers));
        if let Some(body) = unread {
            discard(body).await;
        }
        answer::complete(cx, outcome)
    }

    /// Handles a request. The only place that knows the order of the steps.
    async fn run(&self, cx: &mut Context) -> Result<Answer, Error> {
        self.has_quorum()?;
        if self.cell.index.gate().is_outdated() {
            return Err(Error::from(Code::ServiceUnavailable).retry_after(1).not_executed());
        }
        #[cfg(debug_assertions)]
        match flaw::strikes(&cx.head.method).await {
            Some(Strike::Failure) => return Err(Code::InternalError.into()),
            Some(Strike::NotFound) => return Err(Code::NoSuchKey.into()),
            None => {}
        }
        if cx.head.headers.contains_key(VOUCH) {
            return self.vouch(cx).await;
        }
        self.before_body(cx).await?;
        cx.head_mut()?.read(&self.domains)?;
        cx.half = Half::read(cx.head_mut()?)?;
        if cx.head.method == Method::OPTIONS {
            return self.preflight(cx).await;
        }
        if cx.head.is_for_website() {
            return self.page(cx).await;
        }
        let mut claim = RequestSignature::read(&cx.head.headers, &cx.head.query)?;
        cx.head_mut()?.add_headers_of_query()?;
        let mut call = cx.head.call()?;
        if call == Call::PostObject && claim.is_none() {
            claim = form::read(cx).await?;
        }
        if let Some(claim) = &claim {
            call = self.before_signature(cx, call, claim).await?;
        }
        if !call.is_built() {
            return Err(Error::new(Code::NotImplemented, format!("{} is not implemented.", call.name())));
        }
        let call = match claim {
            Some(claim) => self.authenticate(cx, call, claim).await?,
            None if call.is_identity_query() => {
                self.enter_with_token(cx).await?;
                call
            }
            None if call == Call::Sns => Box::pin(self.enter_to_confirm(cx)).await.map(|()| call)?,
            None => {
                let call = turn(cx, call)?;
                self.enter_anonymous(cx, call).await?;
                call
            }
        };
        cx.called = Some((call, self.cell.env.clock.now()));
        self.limit(cx, call)?;
        unsupported_headers::check(call, &cx.head, |bucket| self.owner_of(bucket))?;
        self.admit(cx, call).await?;
        self.note(cx, call)?;
        if call.body() == Body::Document {
            self.take_document(cx, call).await?;
        }
        let answer = match cx.half {
            Some(Half::Source) => copies::source(cx).await,
            None if call.waits() => messaging::answer_waiting(call, cx).await,
            Some(Half::Target { .. }) | None => calls::answer(call, cx).await,
        };
        // If the quorum was lost during the request, and it was not executed, the error says so.
        answer.or_else(|error| if error.is_not_executed() { self.has_quorum().and(Err(error)) } else { Err(error) })
    }

    /// Checks the service in the signature, and reads the body if verifying the signature needs it. Returns the call to make.
    async fn before_signature(&self, cx: &mut Context, call: Call, claim: &RequestSignature) -> Result<Call, Error> {
        if !call.is_of_service(claim.service()) {
            let message = format!(
                "The request is signed for the service {}, which does not support this operation.",
                claim.service()
            );
            return Err(Error::new(Code::AuthorizationHeaderMalformed, message));
        }
        if claim.service() != "s3" {
            // A stranger's body is not read.
            let (signer, _) = self.signer(cx, &claim.access_key).await?;
            if call.messaging().is_some() {
                return self.take_message_request(cx, call, signer.credential.account).await;
            }
            query::take_form(cx).await?;
        }
        Ok(call)
    }

    /// Every call needs the index, which needs a majority of nodes. Without one, requests fail at once.
    fn has_quorum(&self) -> Result<(), Error> {
        if self.cell.index.replica().lacks_quorum() { Err(error::no_quorum()) } else { Ok(()) }
    }

    /// Verifies the signature. Returns the call to make: for the first half of a copy between cells it is GetObject.
    async fn authenticate(&self, cx: &mut Context, call: Call, claim: RequestSignature) -> Result<Call, Error> {
        let clock = &self.cell.env.clock;
        claim.check_time(clock.wall()).map_err(|error| {
            // A node that is not sure of its clock cannot judge the request's date, so the router is to try another.
            if clock.is_doubted() { Error::from(Code::ServiceUnavailable).retry_after(1).not_executed() } else { error }
        })?;
        cx.signed_by = claim.access_key.parse().ok().filter(|_| !cx.head.headers.contains_key(SECURITY_TOKEN));
        if let Some(voucher) = self.voucher(cx, &claim)? {
            return self.enter_vouched(cx, call, &claim, voucher).await;
        }
        self.reject_early(cx, call, &claim.access_key)?;
        let (signer, secret) = self.signer(cx, &claim.access_key).await?;
        let verified = claim.verify(&secret, &signer.derived, &cx.head)?;
        let share = signer.session.as_deref().and_then(Share::of);
        cx.explains_denials = share.is_none() && denials::are_requested(&claim, &cx.head);
        self.check_signer(cx, signer.credential.account)?;
        // Once for each time that the key is looked up, which is often enough.
        if let Some(key) = cx.signed_by.as_ref().filter(|_| !signer.is_noted.load(Ordering::Relaxed)) {
            signer.is_noted.store(true, Ordering::Relaxed);
            let region = claim.scope().map_or(self.region.as_str(), |scope| &scope.region);
            let region = region.chars().take(REGION_BYTES_KEPT_MAX).collect();
            self.cell.key_uses.note(key, KeyUse { time: clock.wall(), region, service: claim.service().to_owned() });
        }
        cx.signed = verified.map(|key| (key, claim.signature));
        cx.account = Some(signer.credential.account);
        cx.identity = signer.identity.clone();
        cx.policies = signer.policies.clone();
        cx.web = signer.web.clone();
        cx.session = signer.session.clone();
        cx.person = signer.session.as_ref().and_then(|session| session.person.clone());
        share.map_or(Ok(()), |share| share.check(cx, call))?;
        turn(cx, call)
    }

    /// The holder and the secret of the credentials that the request names.
    async fn signer(&self, cx: &Context, key: &str) -> Result<(Arc<Signer>, String), Error> {
        let named = Named { key, token: cx.head.text(SECURITY_TOKEN)?, account: cx.key_account };
        self.keys.find(named, self.cell.env.clock.wall(), cx.started, cx.deadline).await
    }

    /// The owner of a bucket, as far as this node knows.
    fn owner_of(&self, bucket: &str) -> Option<AccountId> {
        self.cell.index.local().bucket(bucket).ok()?.map(|bucket| bucket.owner)
    }

    /// Reads the request's XML body. If the client sends it slowly, the request gives up its share of the concurrency limit and is admitted again.
    async fn take_document(&self, cx: &mut Context, call: Call) -> Result<(), Error> {
        let read = if call == Call::CompleteMultipartUpload { Stated::read_but_checksums } else { Stated::read };
        let stated = read(&cx.head)?;
        if call == Call::DeleteObjects && !stated.has_digest() {
            let message = "Missing required header for this request: Content-MD5 OR x-amz-checksum-*";
            return Err(Error::new(Code::InvalidRequest, message));
        }
        let budget = self.cell.budgets.incoming.of(cx.account()?);
        let reading = read_document(cx.body.take(), cx.meter()?, &stated, &budget);
        cx.document = match &cx.admitted {
            Some(admitted) => admitted.intake(reading).await?,
            None => reading.await?,
        };
        Ok(())
    }
}

/// Makes the first half of a copy between cells a request for the source. The client's own head was needed to verify the signature.
fn turn(cx: &mut Context, call: Call) -> Result<Call, Error> {
    if cx.half != Some(Half::Source) {
        return Ok(call);
    }
    copies::turn_to_source(cx.head_mut()?)?;
    Ok(Call::GetObject)
}
