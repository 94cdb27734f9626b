//! The state of one request, kept until the last byte of its response has been sent. Dropping it records the request in
//! the log, the metrics and the node's journals.
//!
//! Log events never contain secrets, object keys or object data.

use super::{
    S3Api, access_log,
    audit::{self, AffectedResources},
    body::{ChunkVerification, IncomingBody, TrafficMeter, object_body},
    body_declaration::BodyDeclaration,
    condition_values::RequestConditionValues,
    cross_cell_copy::CrossCellCopySide,
    error::{Code, Error},
    form::PostForm,
    head::RequestHead,
};
use bulkhead_cell_admission::{AdmittedRequest, quarantine::InFlightGuard};
use bulkhead_cell_index::{command::Rejection, metering::Hour, traffic::ServedRequest};
use bulkhead_cell_limits::{PART_BYTES_MAX, REQUEST_TIMEOUT, REQUEST_TIMEOUT_MAX, REQUESTS_PER_LOG_SAMPLE};
use bulkhead_cell_ops::{
    AuthorizationContext, Caller, NodeContext, OpError,
    body::Body,
    caller::CallerPolicies,
    identities::{attributes::SessionAttributes, sessions::Session},
};
use bulkhead_model::{AccessKeyId, AccountId, Epoch, RequestId, api::cell::RequestGroup, headers, rejection::Reason};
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

pub struct RequestContext {
    pub api: Arc<S3Api>,
    /// Shared with the [`RequestConditionValues`] that supply condition keys to policies.
    pub head: Arc<RequestHead>,
    pub request_id: RequestId,
    pub started_at: Instant,
    /// For a long poll (a request that waits for messages or events), how long it waited in the router's earlier
    /// attempts to forward it.
    pub earlier_attempts_wait_time: Duration,
    pub deadline: Instant,
    /// The account and its epoch (a counter that increases when the account changes cells) according to the router.
    /// `None` without a router.
    pub routed_account_epoch: Option<(AccountId, Epoch)>,
    /// Whether the router reports that an earlier attempt of this write may have been executed.
    pub is_retry: bool,
    /// The account that owns the signer's access key, according to the router. That account may be served by another
    /// cell.
    pub access_key_account: Option<AccountId>,
    /// Set if the request is the source half or the target half of a copy between cells.
    pub cross_cell_copy_side: Option<CrossCellCopySide>,
    pub span: Span,
    /// The S3 call that the request makes, and the time at which authentication finished. `None` until both are known.
    pub identified_call: Option<(Call, Instant)>,
    /// The access key that signed the request; `None` for temporary credentials.
    pub access_key_id: Option<AccessKeyId>,
    /// The user, account or anonymous client that makes the request.
    pub identity: bulkhead_policy::Caller,
    pub policies: CallerPolicies,
    /// Whether to tell the caller why access was denied. Set if the caller asked for this and is allowed to see it.
    pub explains_denials: bool,
    /// The caller's claims from an identity provider.
    pub web_identity: Option<Arc<WebIdentity>>,
    /// The session whose credentials signed the request, if this cell serves its account.
    pub session: Option<Arc<Session>>,
    /// The name of the person who uses the credentials, for audit records (see [`Session::audit_subject`]). If another
    /// cell serves the signer's account, that cell supplies the value when it confirms the signer's identity.
    pub audit_subject: Option<String>,
    /// The session tags in the OpenID Connect token that authenticates the request, if there is one.
    pub identity_token_tags: Option<SessionAttributes>,
    /// The caller's identity and policies together with the request's condition values. Set by the first call to
    /// [`RequestContext::caller`].
    requester: OnceLock<Arc<AuthorizationContext>>,
    /// The account whose limits and usage the request counts against: the account whose key signed it, or the bucket's
    /// owner.
    pub account: Option<AccountId>,
    /// How to verify the signatures of the body's chunks. Set only for Signature Version 4.
    pub chunk_verification: Option<ChunkVerification>,
    /// The number of rejections to count if this request is rejected. Most requests over a limit are rejected before
    /// their signature is verified, and are not counted. A random sample of them is verified, and each sampled request
    /// is counted in place of those that were not. See [`super::request_guards`].
    pub rejection_sample_weight: u64,
    /// Counts the request's bytes. Set once the request has been checked against the account's rate limits and
    /// accepted.
    pub traffic_meter: Option<Arc<TrafficMeter>>,
    /// Holds the request's share of the node's concurrency limit, once admission control has accepted the request.
    pub admitted_request: Option<Arc<AdmittedRequest>>,
    /// Marks the request as in flight, so that it can be identified and quarantined if it crashes the node.
    pub in_flight_guard: Option<InFlightGuard>,
    /// Counts the request as a running upload, which a move waits for before it blocks the account in this cell.
    pub running_upload_guard: Option<bulkhead_cell_ops::streamed_uploads::RunningUploadGuard>,
    /// The body, until it is read.
    pub body: Option<IncomingBody>,
    /// The form fields of a PostObject request.
    pub form: Option<PostForm>,
    /// The complete body of a call whose body is not object data, such as an XML document, a JSON document or an IAM
    /// form.
    pub buffered_body: Bytes,
    /// The origin of the version that an import key writes.
    pub version_origin: Option<Box<bulkhead_cell_index::bucket_import::VersionOrigin>>,
    pub response_state: ResponseState,
    /// The resources that the request changes, for the audit journal and the access log.
    pub affected_resources: AffectedResources,
}

/// The state of the response so far.
pub struct ResponseState {
    pub status: StatusCode,
    pub error_code: Option<Code>,
    pub rejection_reason: Option<Reason>,
    /// When the head of the response was ready.
    pub ready_at: Instant,
    /// The number of body bytes that have been passed to the connection.
    pub bytes_sent: u64,
    pub end: ResponseEnd,
    /// The size of the whole object, if the response reports it.
    pub object_len: Option<u64>,
    /// Set if the request may have been executed although it got no response or failed inside the cell.
    pub is_outcome_unknown: bool,
}

/// How a response ended.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ResponseEnd {
    Complete,
    /// The client disconnected.
    Disconnected,
    /// The rest of the body could not be read.
    Failed,
}

/// The status that is logged for a request whose client disconnected before the response. It is never sent to a client.
const STATUS_CLIENT_DISCONNECTED: u16 = 499;

impl RequestContext {
    /// Creates the context of a request, using the request id, deadline and routing headers that the router adds.
    pub fn new(api: Arc<S3Api>, parts: Parts, body: Option<IncomingBody>) -> Self {
        let env = &api.node.env;
        let started_at = env.clock.now();
        let request_headers = &parts.headers;
        let id = parse_header(request_headers, headers::REQUEST_ID).unwrap_or_else(|| RequestId(env.rng.u128()));
        let span = tracing::info_span!("s3", request_id = %id);
        trace_context::set_parent(&span, request_headers);

        let timeout =
            parse_header(request_headers, headers::DEADLINE_MS).map_or(REQUEST_TIMEOUT, Duration::from_millis);
        let status = StatusCode::from_u16(STATUS_CLIENT_DISCONNECTED).expect("three digits");
        Self {
            request_id: id,
            started_at,
            earlier_attempts_wait_time: Duration::from_millis(
                parse_header(request_headers, headers::WAITED_MS).unwrap_or_default(),
            ),
            deadline: started_at + timeout.min(REQUEST_TIMEOUT_MAX),
            routed_account_epoch: parse_header(request_headers, headers::ACCOUNT)
                .zip(parse_header(request_headers, headers::EPOCH)),
            is_retry: request_headers.contains_key(headers::RETRY_OF_UNKNOWN_OUTCOME),
            access_key_account: parse_header(request_headers, headers::SIGNER),
            span,
            cross_cell_copy_side: None,
            identified_call: None,
            access_key_id: None,
            identity: bulkhead_policy::Caller::Anonymous,
            policies: CallerPolicies::default(),
            explains_denials: false,
            web_identity: None,
            session: None,
            audit_subject: None,
            identity_token_tags: None,
            requester: OnceLock::new(),
            account: None,
            chunk_verification: None,
            rejection_sample_weight: 1,
            traffic_meter: None,
            admitted_request: None,
            in_flight_guard: None,
            running_upload_guard: None,
            body,
            form: None,
            version_origin: None,
            affected_resources: AffectedResources::BucketOrObjectInUrl,
            buffered_body: Bytes::new(),
            response_state: ResponseState {
                status,
                error_code: None,
                rejection_reason: None,
                ready_at: started_at,
                bytes_sent: 0,
                end: ResponseEnd::Disconnected,
                object_len: None,
                is_outcome_unknown: true,
            },
            head: Arc::new(RequestHead::new(parts)),
            api,
        }
    }

    /// Returns the account that the request counts against.
    ///
    /// # Errors
    /// Fails with `AccessDenied` if the request has not been assigned to an account yet.
    pub fn account(&self) -> Result<AccountId, Error> {
        Ok(self.account.ok_or(Code::AccessDenied)?)
    }

    /// # Errors
    /// Fails with `InternalError` if the account's rate limits have not accepted the request yet.
    pub fn traffic_meter(&self) -> Result<Arc<TrafficMeter>, Error> {
        Ok(Arc::clone(self.traffic_meter.as_ref().ok_or(Code::InternalError)?))
    }

    /// Returns the caller for [`bulkhead_cell_ops`]. Must not be called before the request's XML body has been read,
    /// because policy conditions may refer to its content.
    ///
    /// # Errors
    /// Fails with `AccessDenied` if the request has not been assigned to an account yet.
    pub fn caller(&self) -> Result<Caller, Error> {
        let requester = self.requester.get_or_init(|| Arc::new(self.build_requester()));
        Ok(self.build_caller(Arc::clone(requester), self.account()?))
    }

    /// Like [`Self::caller`], but for a request that has not been assigned to an account yet. The returned caller
    /// counts against `account`.
    pub fn caller_for_account(&self, account: AccountId) -> Caller {
        self.build_caller(Arc::new(self.build_requester()), account)
    }

    fn build_caller(&self, requester: Arc<AuthorizationContext>, account: AccountId) -> Caller {
        let Self { request_id: id, deadline, routed_account_epoch, .. } = *self;
        let call = self.identified_call.map(|(call, _)| call);
        Caller {
            account,
            requester,
            call,
            request_id: id,
            routed_account_and_epoch: routed_account_epoch,
            deadline,
            admission: self.admitted_request.clone(),
            version_origin: self.version_origin.clone(),
        }
    }

    fn build_requester(&self) -> AuthorizationContext {
        let head = Arc::clone(&self.head);
        let xml_body = self.buffered_body.clone();
        let post_signature_algorithm = self.form.as_ref().and_then(PostForm::signature_algorithm);
        let time = self.node().env.clock.wall_time();
        let web_identity = self.web_identity.clone();

        let condition_values = RequestConditionValues {
            head,
            parsed: Default::default(),
            xml_body,
            time,
            post_signature_algorithm,
            web_identity,
            region: Arc::clone(&self.node().region),
            is_source_ip_unverified: crate::condition_values::is_source_ip_unverified(&self.head, self.node()),
        };

        AuthorizationContext {
            identity: self.identity.clone(),
            caller_policies: CallerPolicies {
                wants_denial_explanations: self.explains_denials,
                payer: self.admitted_request.clone(),
                ..self.policies.clone()
            },
            condition_values: Box::new(condition_values),
            policy_cache: self.api.policy_cache.clone(),
        }
    }

    /// Returns the call that the request makes.
    ///
    /// # Errors
    /// Fails with `InternalError` if the call has not been identified yet.
    pub fn call(&self) -> Result<Call, Error> {
        Ok(self.identified_call.ok_or(Code::InternalError)?.0)
    }

    /// Returns the request head for modification.
    ///
    /// # Errors
    /// Fails with `InternalError` once the head's `Arc` has been cloned.
    pub fn head_mut(&mut self) -> Result<&mut RequestHead, Error> {
        Ok(Arc::get_mut(&mut self.head).ok_or(Code::InternalError)?)
    }

    /// The ARN of the caller, or of its identity provider; `None` if it is anonymous.
    pub fn caller_arn(&self) -> Option<String> {
        match &self.identity {
            bulkhead_policy::Caller::Authenticated(identity) => Some(identity.arn()),
            bulkhead_policy::Caller::WebIdentity(web_identity) => Some(web_identity.provider_arn.clone()),
            bulkhead_policy::Caller::Anonymous | bulkhead_policy::Caller::Service(_) => None,
        }
    }

    pub fn node(&self) -> &NodeContext {
        &self.api.node
    }

    /// The bucket in the request's address; empty for calls on the account.
    pub fn bucket(&self) -> String {
        self.head.address.bucket.clone().unwrap_or_default()
    }

    /// The object's key in the request's address.
    pub fn key(&self) -> String {
        self.head.address.key.clone().unwrap_or_default()
    }

    /// Wraps the request body as object data, with the length and digests that the headers declare. Does not read the
    /// body yet.
    ///
    /// # Errors
    /// Fails if the declared length is missing or too large.
    pub fn take_object_body(&mut self, mut declaration: BodyDeclaration) -> Result<Body, Error> {
        let len = declaration.len.or(self.body.is_none().then_some(0)).ok_or(Code::MissingContentLength)?;
        if len > PART_BYTES_MAX {
            return Err(OpError::Rejected(Rejection::EntityTooLarge { len, max: PART_BYTES_MAX }).into());
        }
        declaration.len = Some(len);
        let meter = self.traffic_meter()?;
        object_body(self.body.take(), meter, declaration, self.chunk_verification.take())
    }

    /// Records that the request panicked and returns the error for the client. The panic hook has already logged the
    /// message and location.
    pub fn record_panic(&self) -> Error {
        metrics::counter!("bulkhead_s3_panics_total").increment(1);
        tracing::error!(
            request_id = %self.request_id,
            account = self.account.map(tracing::field::display),
            operation = self.call_name(),
            "a request panicked, and was answered with 500"
        );
        Code::InternalError.into()
    }

    /// Returns the name of the call, or `unknown` if the request was rejected before the call was identified.
    fn call_name(&self) -> &'static str {
        self.identified_call.map_or("unknown", |(call, _)| call.name())
    }

    /// Counts the request's outcome for `bulkhead health`. Probes, unauthenticated requests and expected errors, such
    /// as an exceeded account limit, are left out.
    fn record_outcome_for_health(&self) {
        let ResponseState { status, error_code: code, rejection_reason: reason, end, .. } = self.response_state;
        let is_expected_error = matches!(reason, Some(Reason::AccountLimit | Reason::AccountMoving))
            || matches!(status.as_u16(), STATUS_CLIENT_DISCONNECTED | 501);
        if is_expected_error || self.account.is_none_or(|account| account == AccountId::PROBE) {
            return;
        }

        let node = self.node();
        let has_failed = status.is_server_error() || reason.is_some() || end == ResponseEnd::Failed;
        // Ignore failures while the cell is being certified, because that load test overloads and fills the cell on
        // purpose.
        if has_failed && node.fault_injector.as_ref().is_some_and(|fault_injector| fault_injector.is_certifying()) {
            return;
        }

        let error_name = reason.map(Reason::name).or(code.map(Code::name)).unwrap_or("an incomplete response");
        let group = match self.head.method {
            Method::GET | Method::HEAD => RequestGroup::Reads,
            Method::PUT => RequestGroup::Uploads,
            _ => RequestGroup::Others,
        };

        node.recent_request_counts.record(node.env.clock.wall_time(), group, has_failed.then_some(error_name));
    }

    fn record_metrics_and_log(&mut self) {
        let _entered = self.span.enter();
        let ResponseState { status, error_code: code, rejection_reason: reason, ready_at, bytes_sent, end, .. } =
            self.response_state;
        let operation = self.call_name();
        let now = self.api.node.env.clock.now();
        let total_duration = now - self.started_at;
        let authenticated_at = self.identified_call.map_or(self.started_at, |(_, identified_at)| identified_at);
        trace_context::set_attribute(&self.span, "operation", operation);
        metrics::counter!("bulkhead_s3_requests_total", "operation" => operation, "status" => status.as_str().to_owned())
            .increment(1);
        metrics::histogram!("bulkhead_s3_request_seconds", "operation" => operation)
            .record(total_duration.as_secs_f64());

        let received_bytes = self.traffic_meter.as_ref().map_or(0, |meter| meter.received_bytes());
        for (direction, bytes) in [("in", received_bytes), ("out", bytes_sent)] {
            if bytes > 0 {
                metrics::counter!("bulkhead_s3_bytes_total", "direction" => direction).increment(bytes);
            }
        }

        let succeeded = status.as_u16() < 400 && end == ResponseEnd::Complete;
        if let Some((call, _)) = self.identified_call {
            let is_server_error = code.is_some_and(super::reply::is_cell_failure) || end == ResponseEnd::Failed;
            let served_request = ServedRequest {
                class: call.class(),
                has_failed: is_server_error || status.as_u16() >= 400,
                is_server_error,
                bytes_in: received_bytes,
                bytes_out: bytes_sent,
            };

            let node = &self.api.node;
            let bucket = self.head.address.bucket.as_deref();
            node.traffic.record(Hour::containing(node.env.clock.wall_time()), bucket, self.account, served_request);
        }

        if let Some(in_flight) = self.in_flight_guard.take().filter(|_| succeeded) {
            in_flight.mark_completed();
        }

        macro_rules! log_request {
            ($level:ident) => {
                tracing::$level!(
                    event = "request",
                    request_id = %self.request_id,
                    trace_id = trace_context::trace_id(&self.span),
                    account = self.account.map(tracing::field::display),
                    bucket = self.account.and(self.head.address.bucket.as_deref()),
                    operation,
                    status = status.as_u16(),
                    code = code.map(Code::name),
                    reason = reason.map(Reason::name),
                    end = ?end,
                    bytes_in = received_bytes,
                    bytes_out = bytes_sent,
                    verify_us = micros(authenticated_at.saturating_duration_since(self.started_at)),
                    call_us = micros(ready_at.saturating_duration_since(authenticated_at)),
                    send_us = micros(now.saturating_duration_since(ready_at)),
                    total_us = micros(total_duration),
                )
            };
        }

        // Only a sample of the successful and the throttled requests is logged at info level. Metrics count all of
        // them, and logging each rejection would cost more than the rejection itself.
        let is_subject_to_sampling = succeeded || code == Some(Code::SlowDown);
        match (
            status.is_server_error() || end == ResponseEnd::Failed,
            is_subject_to_sampling,
            self.request_id.0.is_multiple_of(REQUESTS_PER_LOG_SAMPLE),
        ) {
            (true, false, _) => log_request!(warn),
            (false, false, _) | (_, true, true) => log_request!(info),
            (_, true, false) => log_request!(debug),
        }
    }
}

impl Drop for RequestContext {
    fn drop(&mut self) {
        // Routers probe nodes with this request, and container health checks cause one every few seconds.
        if self.routed_account_epoch.is_none() && self.head.method == Method::HEAD && self.head.uri.path() == "/" {
            return;
        }

        self.record_metrics_and_log();
        self.record_outcome_for_health();
        if let Some(journals) = &self.node().journals {
            audit::record(self, &journals.change_journal);
            if let Err(error) = access_log::log_request(self, &journals.access_logs) {
                tracing::error!(request_id = %self.request_id, %error, "the request is missing in its bucket's access \
                    log");
            }
        }
    }
}

/// Parses a header as a `T`. A malformed value counts as absent.
fn parse_header<T: FromStr>(headers: &HeaderMap, name: &str) -> Option<T> {
    headers.get(name)?.to_str().ok()?.parse().ok()
}

fn micros(duration: Duration) -> u64 {
    u64::try_from(duration.as_micros()).unwrap_or(u64::MAX)
}
