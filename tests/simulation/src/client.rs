//! Clients: they send signed S3 requests to one of the routers and classify the outcomes.

use crate::{
    book::{Book, KEYS},
    furnish::BucketKind,
    host::REGION,
    line::Exchange,
    net::{CLIENTS, HostId, S3_PORT, Wires, address},
};
use bulkhead_loadtest::client::{Answer, Call, Credentials, Outcome, PayloadHash, Refusal, Session, Target};
use bulkhead_model::{AccessKeyId, AccountId};
use bulkhead_service::Env;
use bytes::Bytes;
use std::{sync::Arc, time::Duration};

pub const BUCKET: &str = "bucket";
pub const SECRET: &str = "a-secret-that-only-the-simulation-knows";
/// The largest answer that a client reads: more than the largest object.
const ANSWER_BYTES_MAX: usize = 8 << 20;
/// Timeout of a request. Longer than a router keeps trying.
const TIMEOUT: Duration = Duration::from_secs(40);
/// One in this many requests uses the client's short timeout. There must be few, because a
/// timeout leaves an unknown outcome, and the check of a history tries those in all orders.
const HASTY_ONE_IN: u64 = 6;
/// The longest pause before a patient client tries again.
const PAUSE: Duration = Duration::from_millis(400);
/// How often it tries.
const TRIES: usize = 40;

/// How an operation ended.
#[derive(Debug)]
pub enum Ended<T> {
    Done(T),
    /// Refused for what it asks, for example by a condition. Nothing was done.
    Refused(Refusal),
    /// Not executed: the router says so, or no connection was made.
    Not,
    /// It may have been executed.
    Unknown,
}

/// One client.
pub struct Client {
    pub id: usize,
    pub env: Env,
    pub wires: Wires,
    pub book: Arc<Book>,
    pub bucket: BucketKind,
    /// The longest pause between two operations.
    pub think: Duration,
    /// A session to each router, and one more to each with the client's short timeout.
    sessions: [Vec<Session>; 2],
    /// The router that it uses most of the time.
    home: usize,
}

impl Client {
    /// A client of these routers. Some use a short timeout now and then, and some do not sign their payloads.
    pub fn new(
        id: usize,
        env: Env,
        wires: Wires,
        (book, bucket): (Arc<Book>, BucketKind),
        think: Duration,
        routers: &[HostId],
    ) -> Self {
        let hash = if id.is_multiple_of(2) { PayloadHash::Unsigned } else { PayloadHash::Signed };
        let hasty = match id {
            4 => Duration::from_millis(2_500),
            5 => Duration::from_millis(700),
            _ => TIMEOUT,
        };
        let session = |router: &HostId, patience| {
            let exchange = Exchange { host: CLIENTS, wires: wires.clone(), clock: env.clock.clone() };
            Session::new(target(*router), hash).over(Arc::new(exchange)).with_timeout(patience)
        };
        let sessions =
            [TIMEOUT, hasty].map(|patience| routers.iter().map(|router| session(router, patience)).collect());
        let home = id % routers.len();
        Self { id, env, wires, book, bucket, think, sessions, home }
    }

    /// A session to one of the routers, which may be down.
    pub fn session(&mut self) -> &mut Session {
        let rng = &self.env.rng;
        let sessions = &mut self.sessions[usize::from(rng.below(HASTY_ONE_IN) == 0)];
        let strays = rng.below(8) == 0;
        let router = if strays { rng.below(sessions.len() as u64) } else { self.home as u64 };
        &mut sessions[usize::try_from(router).expect("few routers")]
    }

    /// The wall time, milliseconds.
    pub fn wall(&self) -> u64 {
        self.env.clock.wall().0
    }

    /// A random key.
    pub fn key(&self) -> &'static str {
        KEYS[usize::try_from(self.env.rng.below(KEYS.len() as u64)).expect("few keys")]
    }

    /// Sends one request and reads the whole answer.
    pub async fn ask(&mut self, what: &str, call: Call<'_>) -> Ended<Reply> {
        let answer = self.session().call(call).await;
        let reply = match answer {
            Outcome::Ok(answer) => whole(answer).await,
            Outcome::Refused(refusal) => Outcome::Refused(refusal),
            Outcome::Unsent(why) => Outcome::Unsent(why),
            Outcome::Unknown(lost) => Outcome::Unknown(lost),
        };
        self.ended(what, reply)
    }

    /// Classifies the outcome of a request.
    pub fn ended<T>(&self, what: &str, outcome: Outcome<T>) -> Ended<T> {
        let refusal = match outcome {
            Outcome::Ok(value) => return Ended::Done(value),
            Outcome::Unsent(_) => return Ended::Not,
            Outcome::Unknown(_) => return Ended::Unknown,
            Outcome::Refused(refusal) => refusal,
        };
        self.wires.note(format_args!("client {} {what}: {refusal}", self.id));
        match (refusal.status, refusal.code.as_str()) {
            (404 | 405 | 412, _) => Ended::Refused(refusal),
            (400, "InvalidArgument") | (403, "AccessDenied") if is_of_lock(&refusal) => Ended::Refused(refusal),
            // The router found no node, or all nodes said that they did not execute the request, or its body was cut off.
            (503, _) | (400, "RequestTimeout" | "IncompleteBody") => Ended::Not,
            (500 | 502, _) => Ended::Unknown,
            _ => {
                self.book.violation(format!("client {} {what}: answered with {refusal}", self.id));
                Ended::Unknown
            }
        }
    }

    /// Whether this is the client that reads everything at the end. It tries again after a failure.
    pub fn is_patient(&self) -> bool {
        self.id == 0
    }

    /// How often it tries a read.
    pub fn tries(&self) -> usize {
        if self.is_patient() { TRIES } else { 1 }
    }

    /// Pauses before the next try.
    pub async fn pause(&self) {
        if self.is_patient() {
            tokio::time::sleep(self.env.rng.jitter(PAUSE)).await;
        }
    }
}

/// A whole answer.
#[derive(Debug)]
pub struct Reply {
    pub body: Bytes,
    /// The object's `Last-Modified`, seconds since 1970.
    pub modified: Option<i64>,
    /// The id of the version that was read, written or deleted.
    pub version: Option<String>,
    /// Whether `version` is a delete marker.
    pub is_marker: bool,
}

async fn whole(answer: Answer) -> Outcome<Reply> {
    let modified = answer.header("last-modified").and_then(seconds);
    let version = answer.header("x-amz-version-id").map(str::to_owned);
    let is_marker = answer.header("x-amz-delete-marker") == Some("true");
    answer.read(ANSWER_BYTES_MAX).await.map(|body| Reply { body, modified, version, is_marker })
}

/// Whether a version's lock is the reason, or a date in the past for one.
fn is_of_lock(refusal: &Refusal) -> bool {
    ["object lock", "retain until date must be in the future"].iter().any(|part| refusal.message.contains(part))
}

/// `Tue, 15 Nov 1994 08:12:31 GMT` in seconds since 1970.
fn seconds(text: &str) -> Option<i64> {
    let format = time::macros::format_description!(
        "[weekday repr:short], [day] [month repr:short] [year] [hour]:[minute]:[second] GMT"
    );
    Some(time::PrimitiveDateTime::parse(text, format).ok()?.assume_utc().unix_timestamp())
}

fn target(router: HostId) -> Arc<Target> {
    let credentials = Credentials {
        access_key_id: access_key().to_string(),
        secret_access_key: SECRET.to_owned(),
        region: REGION.to_owned(),
    };
    let endpoint = format!("http://{}", address(S3_PORT, router));
    Arc::new(Target::new(&endpoint, credentials).expect("an address needs no resolving"))
}

/// The account of all clients.
pub fn account() -> AccountId {
    AccountId::new(AccountId::FIRST).expect("in range")
}

/// Its access key.
pub fn access_key() -> AccessKeyId {
    "A".repeat(20).parse().expect("twenty characters")
}
