//! The state of one request, kept until the last byte of its response. Dropping it records the request: one structured event, counters and a latency.
//!
//! Events never contain secrets, object keys or object data.

use super::{
    S3Api, access_log,
    body::{Incoming, Meter, object_bytes},
    changes::{self, Subject},
    copies::Half,
    error::{Code, Error},
    form::Form,
    head::Head,
    signature::SigningKey,
    stated::Stated,
    values::RequestValues,
};
use bulkhead_cell_admission::{AdmittedRequest, poison::InFlightRecord};
use bulkhead_cell_index::{command::Refusal, metering::Hour, traffic::Served};
use bulkhead_cell_limits::{PART_BYTES_MAX, REQUEST_EVENT_SAMPLE, REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX};
use bulkhead_cell_ops::{
    Caller, NodeContext, OpError, Requester,
    body::Body,
    caller::OwnPolicies,
    identities::{attributes::SessionTags, sessions::Session},
};
use bulkhead_model::{AccessKeyId, AccountId, Epoch, RequestId, api::cell::RequestGroup, headers, refusal::Reason};
use bulkhead_policy::WebIdentity;
use bulkhead_s3::Call;
use bulkhead_service::telemetry::trace_context;
use bytes::Bytes;
use http::{HeaderMap, Method, StatusCode, request::Parts};
use std::{
    str::FromStr,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio::time::Instant;
use tracing::Span;

pub struct Context {
    pub front: Arc<S3Api>,
    /// Shared with the values that policies ask for.
    pub head: Arc<Head>,
    pub id: RequestId,
    pub started: Instant,
    /// The part of a long poll that earlier tries have used.
    pub waited: Duration,
    pub deadline: Instant,
    /// The account and its epoch according to the router; absent without a router.
    pub routed: Option<(AccountId, Epoch)>,
    /// Whether the router says that an earlier try of this write may have been executed.
    pub is_retry: bool,
    /// The account of the access key according to the router. Another cell may serve it.
    pub key_account: Option<AccountId>,
    /// Which half of a copy between cells the request is.
    pub half: Option<Half>,
    pub span: Span,
    /// The call, and when authentication ended.
    pub called: Option<(Call, Instant)>,
    /// The access key that signed the request; `None` for temporary credentials.
    pub signed_by: Option<AccessKeyId>,
    /// The user, account or anonymous client that makes the request.
    pub identity: bulkhead_policy::Caller,
    pub policies: OwnPolicies,
    /// Whether the caller asked for the reasons of denials and may see them.
    pub explains_denials: bool,
    /// What an identity provider says about the caller.
    pub web: Option<Arc<WebIdentity>>,
    /// The session whose credentials signed the request, if this cell serves its account.
    pub session: Option<Arc<Session>>,
    /// The [`Session::person`] of the credentials, which may also come from a voucher.
    pub person: Option<String>,
    /// The session tags in the identity token of the request.
    pub token_tags: Option<SessionTags>,
    /// The same with what policies may ask about the request; set by the first call for [`Context::caller`].
    requester: OnceLock<Arc<Requester>>,
    /// The account that the request counts against: that whose key signed it, or the bucket's owner.
    pub account: Option<AccountId>,
    /// Signing key and signature (version 4 only), from which the signatures of the body's chunks continue.
    pub signed: Option<(SigningKey, String)>,
    /// How many requests of the account this one counts for if it is refused: see [`super::protection`].
    pub counts_for: u64,
    /// Counts the request's bytes; set once the account's limits have let it through.
    pub meter: Option<Arc<Meter>>,
    /// The request's share of the node's concurrency limit.
    pub admitted: Option<Arc<AdmittedRequest>>,
    /// Marks the request as in flight, in case it crashes the node.
    pub in_flight: Option<InFlightRecord>,
    /// Counts the request as an upload that a fence waits for.
    pub streamed: Option<bulkhead_cell_ops::streamed::StreamedUpload>,
    /// The body, until it is read.
    pub body: Option<Incoming>,
    /// The fields of an upload by form.
    pub form: Option<Form>,
    /// The XML body of a call that takes one.
    pub document: Bytes,
    pub answered: Answered,
    /// The objects or identities that the request changes, for the journals.
    pub subject: Subject,
}

/// The response, as far as it was sent.
pub struct Answered {
    pub status: StatusCode,
    pub code: Option<Code>,
    pub reason: Option<Reason>,
    /// When the head of the response was ready.
    pub at: Instant,
    /// Bytes of the body that the connection has taken.
    pub sent: u64,
    pub end: End,
    /// The size of the whole object, if the response states it.
    pub object_len: Option<u64>,
    /// The request has no answer or failed in the cell, and may have been executed.
    pub uncertain: bool,
}

/// How a response ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum End {
    Whole,
    /// The client disconnected.
    Dropped,
    /// The rest of the body could not be read.
    Failed,
}

/// The status recorded for a request whose client disconnected before the response. Never sent.
const NO_ANSWER: u16 = 499;

impl Context {
    /// Reads the headers that the router adds.
    pub fn new(front: Arc<S3Api>, parts: Parts, body: Option<Incoming>) -> Self {
        let env = &front.cell.env;
        let started = env.clock.now();
        let sent = &parts.headers;
        let id = read(sent, headers::REQUEST_ID).unwrap_or_else(|| RequestId(env.rng.u128()));
        let span = tracing::info_span!("s3", request_id = %id);
        trace_context::set_parent(&span, sent);
        let patience = read(sent, headers::DEADLINE).map_or(REQUEST_TIMEOUT, Duration::from_millis);
        let status = StatusCode::from_u16(NO_ANSWER).expect("three digits");
        Self {
            id,
            started,
            waited: Duration::from_millis(read(sent, headers::WAITED).unwrap_or_default()),
            deadline: started + patience.min(REQUEST_TIMEOUT_MAX),
            routed: read(sent, headers::ACCOUNT).zip(read(sent, headers::EPOCH)),
            is_retry: sent.contains_key(headers::UNSETTLED),
            key_account: read(sent, headers::SIGNER),
            span,
            half: None,
            called: None,
            signed_by: None,
            identity: bulkhead_policy::Caller::Anonymous,
            policies: OwnPolicies::default(),
            explains_denials: false,
            web: None,
            session: None,
            person: None,
            token_tags: None,
            requester: OnceLock::new(),
            account: None,
            signed: None,
            counts_for: 1,
            meter: None,
            admitted: None,
            in_flight: None,
            streamed: None,
            body,
            form: None,
            subject: Subject::Address,
            document: Bytes::new(),
            answered: Answered {
                status,
                code: None,
                reason: None,
                at: started,
                sent: 0,
                end: End::Dropped,
                object_len: None,
                uncertain: true,
            },
            head: Arc::new(Head::new(parts)),
            front,
        }
    }

    /// The account that the request counts against.
    ///
    /// # Errors
    /// `AccessDenied` if nobody has let the request in.
    pub fn account(&self) -> Result<AccountId, Error> {
        Ok(self.account.ok_or(Code::AccessDenied)?)
    }

    /// # Errors
    /// `InternalError` if the account's limits have not let the request through yet.
    pub fn meter(&self) -> Result<Arc<Meter>, Error> {
        Ok(Arc::clone(self.meter.as_ref().ok_or(Code::InternalError)?))
    }

    /// The caller, for [`bulkhead_cell_ops`]. Not before the request's document is read, because policies may ask for what is in it.
    ///
    /// # Errors
    /// `AccessDenied` if nobody has let the request in.
    pub fn caller(&self) -> Result<Caller, Error> {
        let requester = self.requester.get_or_init(|| Arc::new(self.requester()));
        Ok(self.caller_as(Arc::clone(requester), self.account()?))
    }

    /// The caller of a request that counts against `account` and is not let in yet.
    pub fn caller_of(&self, account: AccountId) -> Caller {
        self.caller_as(Arc::new(self.requester()), account)
    }

    fn caller_as(&self, requester: Arc<Requester>, account: AccountId) -> Caller {
        let Self { id, deadline, routed, .. } = *self;
        let call = self.called.map(|(call, _)| call);
        Caller { account, requester, call, request: id, routed, deadline, admitted: self.admitted.clone() }
    }

    fn requester(&self) -> Requester {
        let head = Arc::clone(&self.head);
        let document = self.document.clone();
        let form = self.form.as_ref().and_then(Form::algorithm);
        let time = self.cell().env.clock.wall();
        let web = self.web.clone();
        let values = RequestValues { head, document, time, form, web, region: Arc::clone(&self.cell().region) };
        Requester {
            identity: self.identity.clone(),
            own: OwnPolicies { explains_denials: self.explains_denials, ..self.policies.clone() },
            values: Box::new(values),
            policies: self.front.policies.clone(),
        }
    }

    /// The call that the request makes.
    ///
    /// # Errors
    /// `InternalError` before it is known.
    pub fn call(&self) -> Result<Call, Error> {
        Ok(self.called.ok_or(Code::InternalError)?.0)
    }

    /// The head, to complete it.
    ///
    /// # Errors
    /// `InternalError` once others use it.
    pub fn head_mut(&mut self) -> Result<&mut Head, Error> {
        Ok(Arc::get_mut(&mut self.head).ok_or(Code::InternalError)?)
    }

    /// The ARN of the caller, or of its identity provider; `None` if it is anonymous.
    pub fn caller_arn(&self) -> Option<String> {
        match &self.identity {
            bulkhead_policy::Caller::Known(identity) => Some(identity.arn()),
            bulkhead_policy::Caller::Web(web) => Some(web.provider.clone()),
            bulkhead_policy::Caller::Anonymous | bulkhead_policy::Caller::Service(_) => None,
        }
    }

    pub fn cell(&self) -> &NodeContext {
        &self.front.cell
    }

    /// The bucket in the request's address; empty for calls on the account.
    pub fn bucket(&self) -> String {
        self.head.address.bucket.clone().unwrap_or_default()
    }

    /// The object's key in the request's address.
    pub fn key(&self) -> String {
        self.head.address.key.clone().unwrap_or_default()
    }

    /// The request's body as object data, with what its headers state about it. Reads nothing yet.
    ///
    /// # Errors
    /// When no length is stated, or one that is too large.
    pub fn object_bytes(&mut self, mut stated: Stated) -> Result<Body, Error> {
        let len = stated.len.or(self.body.is_none().then_some(0)).ok_or(Code::MissingContentLength)?;
        if len > PART_BYTES_MAX {
            return Err(OpError::Refused(Refusal::EntityTooLarge { len, max: PART_BYTES_MAX }).into());
        }
        stated.len = Some(len);
        let meter = self.meter()?;
        object_bytes(self.body.take(), meter, stated, self.signed.take())
    }

    /// The answer to a request that panicked. The panic hook has logged the message and the place.
    pub fn panicked(&self) -> Error {
        metrics::counter!("bulkhead_s3_panics_total").increment(1);
        tracing::error!(
            request_id = %self.id,
            account = self.account.map(tracing::field::display),
            operation = self.operation(),
            "a request panicked, and was answered with 500"
        );
        Code::InternalError.into()
    }

    /// The name of the call, or `unknown` when the request was refused before it was known.
    fn operation(&self) -> &'static str {
        self.called.map_or("unknown", |(call, _)| call.name())
    }

    /// Counts a request for `bulkhead health`, unless its outcome says nothing about the service that tenants get.
    fn count_outcome(&self) {
        let Answered { status, code, reason, end, .. } = self.answered;
        let is_expected = matches!(reason, Some(Reason::AccountLimit | Reason::AccountMoves))
            || matches!(status.as_u16(), NO_ANSWER | 501);
        if is_expected || self.account.is_none_or(|account| account == AccountId::PROBE) {
            return;
        }

        let cell = self.cell();
        let has_failed = status.is_server_error() || reason.is_some() || end == End::Failed;
        // Certification overloads and fills the cell on purpose.
        if has_failed && cell.injector.as_ref().is_some_and(|injector| injector.is_certifying()) {
            return;
        }
        let error = reason.map(Reason::name).or(code.map(Code::name)).unwrap_or("an incomplete response");
        let group = match self.head.method {
            Method::GET | Method::HEAD => RequestGroup::Reads,
            Method::PUT => RequestGroup::Uploads,
            _ => RequestGroup::Others,
        };
        cell.outcomes.record(cell.env.clock.wall(), group, has_failed.then_some(error));
    }

    fn record(&mut self) {
        let _entered = self.span.enter();
        let Answered { status, code, reason, at, sent, end, .. } = self.answered;
        let operation = self.operation();
        let now = self.front.cell.env.clock.now();
        let total = now - self.started;
        let called = self.called.map_or(self.started, |(_, at)| at);
        trace_context::describe(&self.span, "operation", operation);
        metrics::counter!("bulkhead_s3_requests_total", "operation" => operation, "status" => status.as_str().to_owned())
            .increment(1);
        metrics::histogram!("bulkhead_s3_request_seconds", "operation" => operation).record(total.as_secs_f64());
        let received = self.meter.as_ref().map_or(0, |meter| meter.received());
        for (direction, bytes) in [("in", received), ("out", sent)] {
            if bytes > 0 {
                metrics::counter!("bulkhead_s3_bytes_total", "direction" => direction).increment(bytes);
            }
        }
        let went_well = status.as_u16() < 400 && end == End::Whole;
        if let Some((call, _)) = self.called {
            let is_fault = code.is_some_and(super::answer::is_our_fault) || end == End::Failed;
            let served = Served {
                class: call.class(),
                failed: is_fault || status.as_u16() >= 400,
                is_fault,
                bytes_in: received,
                bytes_out: sent,
            };
            let cell = &self.front.cell;
            let bucket = self.head.address.bucket.as_deref();
            cell.traffic.note(Hour::of(cell.env.clock.wall()), bucket, self.account, served);
        }
        if let Some(in_flight) = self.in_flight.take().filter(|_| went_well) {
            in_flight.executed();
        }
        macro_rules! tell {
            ($level:ident) => {
                tracing::$level!(
                    event = "request",
                    request_id = %self.id,
                    trace_id = trace_context::trace_id(&self.span),
                    account = self.account.map(tracing::field::display),
                    bucket = self.account.and(self.head.address.bucket.as_deref()),
                    operation,
                    status = status.as_u16(),
                    code = code.map(Code::name),
                    reason = reason.map(Reason::name),
                    end = ?end,
                    bytes_in = received,
                    bytes_out = sent,
                    verify_us = micros(called.saturating_duration_since(self.started)),
                    call_us = micros(at.saturating_duration_since(called)),
                    send_us = micros(now.saturating_duration_since(at)),
                    total_us = micros(total),
                )
            };
        }
        // Successes and load shedding are sampled: metrics count them all, and logging each refusal would cost more than the refusal.
        let is_common = went_well || code == Some(Code::SlowDown);
        match (
            status.is_server_error() || end == End::Failed,
            is_common,
            self.id.0.is_multiple_of(REQUEST_EVENT_SAMPLE),
        ) {
            (true, false, _) => tell!(warn),
            (false, false, _) | (_, true, true) => tell!(info),
            (_, true, false) => tell!(debug),
        }
    }
}

impl Drop for Context {
    fn drop(&mut self) {
        self.record();
        self.count_outcome();
        if let Some(journals) = &self.cell().journals {
            changes::record(self, &journals.changes);
            if let Err(error) = access_log::record(self, &journals.access) {
                tracing::error!(request_id = %self.id, %error, "the request is missing in its bucket's access log");
            }
        }
    }
}

/// A header that holds one `T`; anything else counts as absent.
fn read<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
