//! One connection of an account in the open-loop load generator. It takes scheduled requests from the account's queue,
//! sends them, and checks the responses.

use super::{
    engine::AccountState,
    keys::{ExpectedKeyState, InFlightWrite, KeyStatus, KeyTracker},
    recorder::{Recorder, RequestResult},
    scheduler::RequestQueue,
    workload::{KeyPopularity, RequestKind},
};
use crate::{
    client::{
        GetResponse, ListQuery, Outcome, PayloadSigning, PutRequest, Rejection, ResponseError, S3Target, Session,
        WriteCondition, try_outcome,
    },
    clock,
    limits::MULTIPART_PART_BYTES,
    workload::ObjectContent,
};
use rand::{SeedableRng as _, rngs::StdRng};
use rand_distr::{Distribution as _, Zipf};
use std::sync::Arc;
use tokio::task::JoinSet;

/// The number of parts in each multipart upload.
const MULTIPART_PARTS: u64 = 3;

/// A client that sends one account's requests over one connection.
pub struct Client {
    session: Session,
    account: Arc<AccountState>,
    recorder: Arc<Recorder>,
}

impl Client {
    pub fn new(account: Arc<AccountState>, target: Arc<S3Target>, recorder: Arc<Recorder>) -> Self {
        Self { session: Session::new(target, PayloadSigning::Unsigned), account, recorder }
    }

    /// Starts a task that sends requests from the queue until the run is over.
    pub fn spawn(self, queue: Arc<RequestQueue>, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.run(queue));
    }

    async fn run(mut self, queue: Arc<RequestQueue>) {
        while let Some(request) = queue.next().await {
            let result = self.send_and_check(request.kind, request.random_bits).await;
            self.recorder.record(
                request.schedule_position,
                request.kind,
                result,
                clock::now().saturating_duration_since(request.due_at),
            );
        }
    }

    async fn send_and_check(&mut self, kind: RequestKind, random_bits: u64) -> RequestResult {
        let key_number = self.pick_key_number(random_bits);
        match kind {
            RequestKind::Put => self.put(key_number, WriteCondition::Unconditional).await,
            RequestKind::PutIfAbsent => self.put(key_number, WriteCondition::IfAbsent).await,
            RequestKind::Get => read_result(self.account.get(&mut self.session, key_number).await),
            RequestKind::GetRange => read_result(self.get_range(key_number, random_bits).await),
            RequestKind::Head => read_result(self.head(key_number).await),
            RequestKind::Delete => self.delete(key_number).await,
            RequestKind::List => self.list(key_number, None).await,
            RequestKind::ListPrefixes => self.list(key_number, Some("/")).await,
            RequestKind::Multipart => to_request_result(self.upload_multipart(key_number).await),
        }
    }

    fn pick_key_number(&self, random_bits: u64) -> u32 {
        let count = self.account.keys.count();
        match self.account.group.key_popularity {
            KeyPopularity::Uniform => (random_bits % u64::from(count)) as u32,
            KeyPopularity::Zipf(exponent) => {
                let zipf = Zipf::new(f64::from(count), exponent)
                    .expect("the key count and the exponent were validated with the workload");
                // Ranks begin at 1. The multiplication spreads the most popular keys over the key space.
                let rank = zipf.sample(&mut StdRng::seed_from_u64(random_bits)) as u64;
                (rank.wrapping_mul(0x9E37_79B1) % u64::from(count)) as u32
            }
        }
    }

    fn content(&self, key_name: &str, version: u64) -> ObjectContent {
        self.account.group.sizes.content_for(key_name, version)
    }

    async fn put(&mut self, preferred_key_number: u32, condition: WriteCondition) -> RequestResult {
        let Some(InFlightWrite { key_number, version, previous_status }) =
            self.account.keys.begin_write(preferred_key_number)
        else {
            return RequestResult::NoFreeKey;
        };
        let key_name = KeyTracker::key_name(key_number);
        let content = self.content(&key_name, version);
        let requires_absent = condition == WriteCondition::IfAbsent;
        let put =
            PutRequest { bucket: &self.account.bucket, key: &key_name, content_version: version, content, condition };
        let outcome = self.session.put(&put).await;
        self.account.keys.end_write(key_number, KeyStatus::Version(version), outcome.write_outcome());

        match outcome {
            // `If-None-Match: *` was rejected because the key exists, which is a correct response.
            Outcome::Rejected(Rejection { status: 412, .. }) if requires_absent => RequestResult::Success { bytes: 0 },
            Outcome::Ok(_) if requires_absent && matches!(previous_status, Some(KeyStatus::Version(_))) => {
                RequestResult::WrongResponse(format!("{key_name}: If-None-Match: * wrote over {previous_status:?}"))
            }
            outcome => to_request_result(outcome.map(|_| content.len())),
        }
    }

    async fn delete(&mut self, preferred_key_number: u32) -> RequestResult {
        let Some(InFlightWrite { key_number, .. }) = self.account.keys.begin_write(preferred_key_number) else {
            return RequestResult::NoFreeKey;
        };
        let outcome = self.session.delete(&self.account.bucket, &KeyTracker::key_name(key_number)).await;
        self.account.keys.end_write(key_number, KeyStatus::Absent, outcome.write_outcome());
        to_request_result(outcome.map(|()| 0))
    }

    /// Uploads a multipart object. It uses a separate key prefix, because its size differs from the size that readers
    /// expect for ordinary keys.
    async fn upload_multipart(&mut self, key_number: u32) -> Outcome<u64> {
        let key_name = format!("multipart/{}", KeyTracker::key_name(key_number));
        let bucket = self.account.bucket.clone();
        let content = ObjectContent::new(&key_name, 1, MULTIPART_PARTS * MULTIPART_PART_BYTES);
        let upload = try_outcome!(self.session.create_upload(&bucket, &key_name, 1).await);

        let mut parts = Vec::new();
        for number in 0..MULTIPART_PARTS {
            let range = number * MULTIPART_PART_BYTES..(number + 1) * MULTIPART_PART_BYTES;
            parts.push(try_outcome!(self.session.upload_part(&upload, number as u32 + 1, content, range).await));
        }

        self.session.complete_upload(&upload, &parts, &WriteCondition::Unconditional).await.map(|_| content.len())
    }

    async fn get_range(&mut self, key_number: u32, random_bits: u64) -> CheckedRead {
        let key_name = KeyTracker::key_name(key_number);
        let expected = self.account.keys.begin_read(key_number);
        let Some(version) = expected.version() else { return self.account.get(&mut self.session, key_number).await };
        let length = self.content(&key_name, version).len();
        let from = random_bits % length.max(1) * 9 / 10;
        let range = from..(from + length / 10 + 1).min(length.max(1));

        match self.session.get_range(&self.account.bucket, &key_name, range).await {
            // A shorter version has replaced the object since the range was chosen.
            Outcome::Rejected(Rejection { status: 416, .. })
                if self.account.keys.may_have_changed(key_number, &expected) =>
            {
                Outcome::Ok(Ok(None))
            }
            outcome => self.account.check_read(key_number, &key_name, &expected, ReadKind::From(from), outcome).await,
        }
    }

    async fn head(&mut self, key_number: u32) -> CheckedRead {
        let key_name = KeyTracker::key_name(key_number);
        let expected = self.account.keys.begin_read(key_number);
        let outcome = self.session.head(&self.account.bucket, &key_name).await;
        self.account.check_read(key_number, &key_name, &expected, ReadKind::Head, outcome).await
    }

    async fn list(&mut self, key_number: u32, delimiter: Option<&str>) -> RequestResult {
        let prefix = match delimiter {
            Some(_) => String::new(),
            None => format!("{:02}/", key_number % 100),
        };
        let query = ListQuery { bucket: &self.account.bucket, prefix: &prefix, delimiter, max_keys: None };
        to_request_result(self.session.list_page(&query, None).await.map(|_| 0))
    }
}

/// The number of bytes that a read returned, or `None` if it returned no object. The error describes a wrong response.
pub(super) type CheckedRead = Outcome<Result<Option<u64>, String>>;

#[derive(Clone, Copy, PartialEq, Eq)]
enum ReadKind {
    Whole,
    /// A range that starts at this offset.
    From(u64),
    Head,
}

impl AccountState {
    /// Reads a whole object and checks it.
    pub(super) async fn get(&self, session: &mut Session, key_number: u32) -> CheckedRead {
        let key_name = KeyTracker::key_name(key_number);
        let expected = self.keys.begin_read(key_number);
        let outcome = session.get(&self.bucket, &key_name).await;
        self.check_read(key_number, &key_name, &expected, ReadKind::Whole, outcome).await
    }

    /// Checks that a response has the content of the version that it reports, and that the key may have that version.
    async fn check_read(
        &self,
        key_number: u32,
        key_name: &str,
        expected: &ExpectedKeyState,
        kind: ReadKind,
        outcome: Outcome<GetResponse>,
    ) -> CheckedRead {
        if let Outcome::Rejected(Rejection { status: 404, .. }) = outcome {
            return Outcome::Ok(self.keys.end_read(key_number, expected, KeyStatus::Absent).map(|()| None));
        }

        let response = try_outcome!(outcome);
        let length = response.length;
        let version = response.content_version.unwrap_or(0);
        let content = self.group.sizes.content_for(key_name, version);
        let verified_bytes = match kind {
            ReadKind::Whole => try_outcome!(response.verify(content, 0).await),
            ReadKind::From(offset) => try_outcome!(response.verify(content, offset).await),
            ReadKind::Head => Ok(0),
        };

        Outcome::Ok(match verified_bytes {
            Err(mismatch) => Err(format!("{key_name} version {version}: {mismatch}")),
            Ok(bytes) if kind == ReadKind::Whole && bytes != content.len() => {
                Err(format!("{key_name} version {version} has {length} bytes"))
            }
            Ok(_) if kind == ReadKind::Head && length != content.len() => {
                Err(format!("{key_name} version {version} is said to have {length} bytes"))
            }
            Ok(bytes) => self.keys.end_read(key_number, expected, KeyStatus::Version(version)).map(|()| Some(bytes)),
        })
    }
}

fn read_result(read: CheckedRead) -> RequestResult {
    match read {
        Outcome::Ok(Ok(bytes)) => RequestResult::Success { bytes: bytes.unwrap_or(0) },
        Outcome::Ok(Err(message)) => RequestResult::WrongResponse(message),
        failure => to_request_result(failure.map(|_| 0)),
    }
}

/// Converts the outcome of a request into the category under which it is counted.
fn to_request_result(outcome: Outcome<u64>) -> RequestResult {
    match outcome {
        Outcome::Ok(bytes) => RequestResult::Success { bytes },
        Outcome::Rejected(rejection) if rejection.is_slow_down() => RequestResult::Shed,
        Outcome::Rejected(rejection) => RequestResult::Failed(format!("{} {}", rejection.status, rejection.code)),
        Outcome::Unsent(_) => RequestResult::Failed("no connection".into()),
        Outcome::Unknown(ResponseError::TimedOut) => RequestResult::Failed("no answer in time".into()),
        Outcome::Unknown(ResponseError::Disconnected(_)) => RequestResult::Failed("the connection was lost".into()),
        Outcome::Unknown(ResponseError::Malformed(message)) => RequestResult::WrongResponse(message),
    }
}
