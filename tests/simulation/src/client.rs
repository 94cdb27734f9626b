//! Simulated clients, which send signed S3 requests to one of the routers and classify the outcomes.

use crate::{
    connection::Dialer,
    host::REGION,
    net::{CLIENT_HOST, HostId, Network, S3_PORT, host_address},
    recorder::{HistoryRecorder, OBJECT_KEYS},
    setup::BucketKind,
};
use bulkhead_loadtest::client::{
    Credentials, Outcome, PayloadSigning, RawRequest, RawResponse, Rejection, S3Target, Session,
};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_service::Env;
use bytes::Bytes;
use std::{sync::Arc, time::Duration};

pub const BUCKET: &str = "bucket";
pub const SECRET_ACCESS_KEY: &str = "a-secret-that-only-the-simulation-knows";
/// The largest response that a client reads. It exceeds the largest object.
const RESPONSE_BYTES_MAX: usize = 8 << 20;
/// The timeout of a request. It is longer than the time for which a router keeps retrying.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(40);
/// One in this many requests uses the client's short timeout. There must be few, because a timeout leaves an unknown
/// outcome, and the linearizability check tries such operations in all orders.
const SHORT_TIMEOUT_ONE_IN: u64 = 6;
/// The longest pause before a retry by the final reader, the client that reads everything at the end of a run.
const RETRY_PAUSE_MAX: Duration = Duration::from_millis(400);
/// The number of attempts that the final reader makes.
const FINAL_READER_ATTEMPTS_MAX: usize = 40;

/// The outcome of a request.
#[derive(Debug)]
pub enum RequestOutcome<T> {
    Succeeded(T),
    /// The request was rejected for its content, for example by a precondition. It had no effect.
    Rejected(Rejection),
    /// The router reported that the request was not executed, or no connection was made.
    NotExecuted,
    /// The request may have been executed.
    Unknown,
}

/// A simulated S3 client.
pub struct Client {
    pub id: usize,
    pub env: Env,
    pub network: Network,
    pub recorder: Arc<HistoryRecorder>,
    pub bucket_kind: BucketKind,
    /// The longest pause between two operations.
    pub think_time_max: Duration,
    /// Two lists with one session per router. The sessions in the first list use the normal timeout, and those in the
    /// second use the client's short timeout.
    sessions: [Vec<Session>; 2],
    /// The router that the client uses most of the time.
    preferred_router: usize,
}

impl Client {
    /// Creates a client of these routers. Some clients occasionally use a short timeout, and some do not sign their
    /// payloads.
    pub fn new(
        id: usize,
        env: Env,
        network: Network,
        (recorder, bucket_kind): (Arc<HistoryRecorder>, BucketKind),
        think_time_max: Duration,
        routers: &[HostId],
    ) -> Self {
        let payload_signing = if id.is_multiple_of(2) { PayloadSigning::Unsigned } else { PayloadSigning::Signed };
        let short_timeout = match id {
            4 => Duration::from_millis(2_500),
            5 => Duration::from_millis(700),
            _ => REQUEST_TIMEOUT,
        };

        let session = |router: &HostId, timeout| {
            let dialer = Dialer { host: CLIENT_HOST, network: network.clone(), clock: env.clock.clone() };
            Session::new(s3_target(*router), payload_signing).with_network(Arc::new(dialer)).with_timeout(timeout)
        };

        let sessions = [REQUEST_TIMEOUT, short_timeout]
            .map(|timeout| routers.iter().map(|router| session(router, timeout)).collect());
        let preferred_router = id % routers.len();
        Self { id, env, network, recorder, bucket_kind, think_time_max, sessions, preferred_router }
    }

    /// Picks the session for the next request, usually to the preferred router. That router may be down.
    pub fn pick_session(&mut self) -> &mut Session {
        let rng = &self.env.rng;
        let sessions = &mut self.sessions[usize::from(rng.below(SHORT_TIMEOUT_ONE_IN) == 0)];
        let uses_random_router = rng.below(8) == 0;
        let router = if uses_random_router { rng.below(sessions.len() as u64) } else { self.preferred_router as u64 };
        &mut sessions[usize::try_from(router).expect("the router index fits in usize")]
    }

    /// The wall-clock time in milliseconds.
    pub fn wall_time_ms(&self) -> u64 {
        self.env.clock.wall_time().0
    }

    /// Returns a random object key.
    pub fn random_key(&self) -> &'static str {
        OBJECT_KEYS[usize::try_from(self.env.rng.below(OBJECT_KEYS.len() as u64)).expect("the key index fits in usize")]
    }

    /// Sends one request and reads the complete response.
    pub async fn send(&mut self, operation: &str, request: RawRequest<'_>) -> RequestOutcome<Reply> {
        let response = self.pick_session().send(request).await;
        let reply = match response {
            Outcome::Ok(response) => read_reply(response).await,
            Outcome::Rejected(rejection) => Outcome::Rejected(rejection),
            Outcome::Unsent(reason) => Outcome::Unsent(reason),
            Outcome::Unknown(error) => Outcome::Unknown(error),
        };
        self.classify(operation, reply)
    }

    /// Classifies the outcome of a request.
    pub fn classify<T>(&self, operation: &str, outcome: Outcome<T>) -> RequestOutcome<T> {
        let rejection = match outcome {
            Outcome::Ok(value) => return RequestOutcome::Succeeded(value),
            Outcome::Unsent(_) => return RequestOutcome::NotExecuted,
            Outcome::Unknown(_) => return RequestOutcome::Unknown,
            Outcome::Rejected(rejection) => rejection,
        };

        self.network.record_event(format_args!("client {} {operation}: {rejection}", self.id));
        match (rejection.status, rejection.code.as_str()) {
            (404 | 405 | 412, _) => RequestOutcome::Rejected(rejection),
            (400, "InvalidArgument") | (403, "AccessDenied") if is_object_lock_rejection(&rejection) => {
                RequestOutcome::Rejected(rejection)
            }
            // The router found no node, all nodes reported that they did not execute the request, or its body was cut
            // off.
            (503, _) | (400, "RequestTimeout" | "IncompleteBody") => RequestOutcome::NotExecuted,
            (500 | 502, _) => RequestOutcome::Unknown,
            _ => {
                self.recorder.record_violation(format!("client {} {operation}: answered with {rejection}", self.id));
                RequestOutcome::Unknown
            }
        }
    }

    /// Whether this is the client that reads everything at the end of a run. Only this client retries after a failure.
    pub fn is_final_reader(&self) -> bool {
        self.id == 0
    }

    /// The number of attempts that the client makes for a read.
    pub fn read_attempts_max(&self) -> usize {
        if self.is_final_reader() { FINAL_READER_ATTEMPTS_MAX } else { 1 }
    }

    /// Pauses before the next attempt.
    pub async fn pause_before_retry(&self) {
        if self.is_final_reader() {
            tokio::time::sleep(self.env.rng.jitter(RETRY_PAUSE_MAX)).await;
        }
    }
}

/// A completely read response.
#[derive(Debug)]
pub struct Reply {
    pub body: Bytes,
    /// The object's `Last-Modified` time, in seconds since 1970.
    pub last_modified: Option<i64>,
    /// The id of the version that was read, written or deleted.
    pub version_id: Option<String>,
    /// Whether the version is a delete marker.
    pub is_delete_marker: bool,
}

async fn read_reply(response: RawResponse) -> Outcome<Reply> {
    let modified = response.header("last-modified").and_then(parse_http_date);
    let version_id = response.header("x-amz-version-id").map(str::to_owned);
    let is_delete_marker = response.header("x-amz-delete-marker") == Some("true");
    response.read_body(RESPONSE_BYTES_MAX).await.map(|body| Reply {
        body,
        last_modified: modified,
        version_id,
        is_delete_marker,
    })
}

/// Whether the rejection is due to an object lock, or to a retention date in the past.
fn is_object_lock_rejection(rejection: &Rejection) -> bool {
    ["object lock", "retain until date must be in the future"].iter().any(|part| rejection.message.contains(part))
}

/// Parses a date such as `Tue, 15 Nov 1994 08:12:31 GMT` into seconds since 1970.
fn parse_http_date(text: &str) -> Option<i64> {
    let format = time::macros::format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    Some(time::PrimitiveDateTime::parse(text, format).ok()?.assume_utc().unix_timestamp())
}

fn s3_target(router: HostId) -> Arc<S3Target> {
    let credentials = Credentials {
        access_key_id: access_key().to_string(),
        secret_access_key: SECRET_ACCESS_KEY.to_owned(),
        region: REGION.to_owned(),
    };
    let endpoint = format!("http://{}", host_address(S3_PORT, router));
    Arc::new(S3Target::new(&endpoint, credentials).expect("an IP address needs no DNS lookup"))
}

/// The account of all clients.
pub fn test_account_id() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

/// The access key of the account that [`test_account_id`] returns.
pub fn access_key() -> AccessKeyId {
    "A".repeat(20).parse().expect("twenty characters")
}
