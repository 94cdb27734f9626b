//! One connection of an account in the open-loop load generator. It takes scheduled requests from the account's queue,
//! sends them, and checks the responses.

use super::{
    engine::AccountState,
    keys::{ExpectedKeyState, InFlightWrite, KeyStatus, KeyTracker, WriteOutcome},
    recorder::{Recorder, RequestResult},
    scheduler::RequestQueue,
    workload::{KeyPopularity, RequestKind},
};
use crate::{
    client::{
        GetResponse, ListQuery, Outcome, PayloadSigning, PutRequest, Rejection, ResponseError, S3Target, Session,
        WriteCondition,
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
            RequestKind::Get => self.get(key_number).await,
            RequestKind::GetRange => self.get_range(key_number, random_bits).await,
            RequestKind::Head => self.head(key_number).await,
            RequestKind::Delete => self.delete(key_number).await,
            RequestKind::List => self.list(key_number, None).await,
            RequestKind::ListPrefixes => self.list(key_number, Some("/")).await,
            RequestKind::Multipart => self.upload_multipart(key_number).await,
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
        let new_status = KeyStatus::Version(version);

        // `If-None-Match: *` was rejected because the key exists, which is a correct response.
        if let Outcome::Rejected(Rejection { status: 412, .. }) = outcome
            && requires_absent
        {
            self.account.keys.end_write(key_number, WriteOutcome::NotApplied);
            return RequestResult::Success { bytes: 0 };
        }

        let violated_condition =
            requires_absent && matches!((&outcome, previous_status), (Outcome::Ok(_), Some(KeyStatus::Version(_))));
        let result = self.finish_write(key_number, new_status, outcome.map(|_| content.len()));
        if violated_condition {
            RequestResult::WrongResponse(format!("{key_name}: If-None-Match: * wrote over {previous_status:?}"))
        } else {
            result
        }
    }

    async fn delete(&mut self, preferred_key_number: u32) -> RequestResult {
        let Some(InFlightWrite { key_number, .. }) = self.account.keys.begin_write(preferred_key_number) else {
            return RequestResult::NoFreeKey;
        };
        let outcome = self.session.delete(&self.account.bucket, &KeyTracker::key_name(key_number)).await;
        self.finish_write(key_number, KeyStatus::Absent, outcome.map(|()| 0))
    }

    /// Uploads a multipart object. It uses a separate key prefix, because its size differs from the size that readers
    /// expect for ordinary keys.
    async fn upload_multipart(&mut self, key_number: u32) -> RequestResult {
        let key_name = format!("multipart/{}", KeyTracker::key_name(key_number));
        let bucket = self.account.bucket.clone();
        let content = ObjectContent::new(&key_name, 1, MULTIPART_PARTS * MULTIPART_PART_BYTES);
        let upload = match self.session.create_upload(&bucket, &key_name, 1).await {
            Outcome::Ok(upload) => upload,
            other => return to_request_result(other.map(|_| 0)),
        };

        let mut parts = Vec::new();
        for number in 0..MULTIPART_PARTS {
            let range = number * MULTIPART_PART_BYTES..(number + 1) * MULTIPART_PART_BYTES;
            match self.session.upload_part(&upload, number as u32 + 1, content, range).await {
                Outcome::Ok(part) => parts.push(part),
                other => return to_request_result(other.map(|_| 0)),
            }
        }

        let outcome = self.session.complete_upload(&upload, &parts, &WriteCondition::Unconditional).await;
        to_request_result(outcome.map(|_| content.len()))
    }

    fn finish_write(&self, key_number: u32, new_status: KeyStatus, outcome: Outcome<u64>) -> RequestResult {
        let write_outcome = match &outcome {
            Outcome::Ok(_) => WriteOutcome::Applied(new_status),
            Outcome::Rejected(rejection) if rejection.had_no_effect() => WriteOutcome::NotApplied,
            Outcome::Unsent(_) => WriteOutcome::NotApplied,
            Outcome::Rejected(_) | Outcome::Unknown(_) => WriteOutcome::Unknown(new_status),
        };
        self.account.keys.end_write(key_number, write_outcome);
        to_request_result(outcome)
    }

    async fn get(&mut self, key_number: u32) -> RequestResult {
        let key_name = KeyTracker::key_name(key_number);
        let expected = self.account.keys.begin_read(key_number);
        match self.session.get(&self.account.bucket, &key_name).await {
            Outcome::Ok(get_response) => {
                let version = get_response.content_version.unwrap_or(0);
                let length = get_response.length;
                let content = self.content(&key_name, version);
                match get_response.verify(content, 0).await {
                    Outcome::Ok(Ok(bytes)) if bytes == content.len() => {
                        self.check_read(key_number, &expected, KeyStatus::Version(version), bytes)
                    }
                    Outcome::Ok(Ok(_)) => {
                        RequestResult::WrongResponse(format!("{key_name} version {version} has {length} bytes"))
                    }
                    Outcome::Ok(Err(mismatch)) => {
                        RequestResult::WrongResponse(format!("{key_name} version {version}: {mismatch}"))
                    }
                    other => to_request_result(other.map(|_| 0)),
                }
            }
            other => self.check_read_without_object(key_number, &expected, other),
        }
    }

    async fn get_range(&mut self, key_number: u32, random_bits: u64) -> RequestResult {
        let key_name = KeyTracker::key_name(key_number);
        let expected = self.account.keys.begin_read(key_number);
        let Some(version) = expected.version() else { return self.get(key_number).await };
        let length = self.content(&key_name, version).len();
        let from = random_bits % length.max(1) * 9 / 10;
        let range = from..(from + length / 10 + 1).min(length.max(1));

        match self.session.get_range(&self.account.bucket, &key_name, range.clone()).await {
            Outcome::Ok(get_response) => {
                let read_version = get_response.content_version.unwrap_or(0);
                match get_response.verify(self.content(&key_name, read_version), range.start).await {
                    Outcome::Ok(Ok(bytes)) => {
                        self.check_read(key_number, &expected, KeyStatus::Version(read_version), bytes)
                    }
                    Outcome::Ok(Err(mismatch)) => {
                        RequestResult::WrongResponse(format!("{key_name} version {read_version}: {mismatch}"))
                    }
                    other => to_request_result(other.map(|_| 0)),
                }
            }
            // A shorter version has replaced the object since the range was chosen.
            Outcome::Rejected(Rejection { status: 416, .. })
                if self.account.keys.may_have_changed(key_number, &expected) =>
            {
                RequestResult::Success { bytes: 0 }
            }
            other => self.check_read_without_object(key_number, &expected, other),
        }
    }

    async fn head(&mut self, key_number: u32) -> RequestResult {
        let key_name = KeyTracker::key_name(key_number);
        let expected = self.account.keys.begin_read(key_number);
        match self.session.head(&self.account.bucket, &key_name).await {
            Outcome::Ok(GetResponse { content_version: version, length, .. }) => {
                let version = version.unwrap_or(0);
                if length != self.content(&key_name, version).len() {
                    return RequestResult::WrongResponse(format!(
                        "{key_name} version {version} is said to have {length} bytes"
                    ));
                }
                self.check_read(key_number, &expected, KeyStatus::Version(version), 0)
            }
            other => self.check_read_without_object(key_number, &expected, other),
        }
    }

    /// Evaluates a read that did not return an object.
    fn check_read_without_object(
        &self,
        key_number: u32,
        expected: &ExpectedKeyState,
        outcome: Outcome<GetResponse>,
    ) -> RequestResult {
        match outcome {
            Outcome::Rejected(Rejection { status: 404, .. }) => {
                self.check_read(key_number, expected, KeyStatus::Absent, 0)
            }
            other => to_request_result(other.map(|_| 0)),
        }
    }

    fn check_read(&self, key_number: u32, expected: &ExpectedKeyState, status: KeyStatus, bytes: u64) -> RequestResult {
        match self.account.keys.end_read(key_number, expected, status) {
            Ok(()) => RequestResult::Success { bytes },
            Err(message) => RequestResult::WrongResponse(message),
        }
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
