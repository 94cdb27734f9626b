//! One connection of an account in the open-loop load generator. It takes scheduled requests from the account's queue,
//! sends them, and checks the responses.

use super::{
    engine::Tenant,
    keys::{KeyStatus, KeyTracker, PendingWrite, ReadSnapshot, WriteOutcome},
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

/// Parts of a multipart object.
const PARTS: u64 = 3;

/// One connection.
pub struct Client {
    session: Session,
    tenant: Arc<Tenant>,
    recorder: Arc<Recorder>,
}

impl Client {
    pub fn new(tenant: Arc<Tenant>, target: Arc<S3Target>, recorder: Arc<Recorder>) -> Self {
        Self { session: Session::new(target, PayloadSigning::Unsigned), tenant, recorder }
    }

    /// Starts a task that serves requests from the queue until the run is over.
    pub fn spawn(self, queue: Arc<RequestQueue>, tasks: &mut JoinSet<()>) {
        tasks.spawn(self.run(queue));
    }

    async fn run(mut self, queue: Arc<RequestQueue>) {
        while let Some(request) = queue.next().await {
            let result = self.serve(request.kind, request.random_bits).await;
            self.recorder.record(
                request.due_time,
                request.kind,
                result,
                clock::now().saturating_duration_since(request.due_at),
            );
        }
    }

    async fn serve(&mut self, kind: RequestKind, random_bits: u64) -> RequestResult {
        let key = self.pick_key(random_bits);
        match kind {
            RequestKind::Put => self.put(key, WriteCondition::Always).await,
            RequestKind::PutIfAbsent => self.put(key, WriteCondition::Absent).await,
            RequestKind::Get => self.get(key).await,
            RequestKind::GetRange => self.get_range(key, random_bits).await,
            RequestKind::Head => self.head(key).await,
            RequestKind::Delete => self.delete(key).await,
            RequestKind::List => self.list(key, None).await,
            RequestKind::ListPrefixes => self.list(key, Some("/")).await,
            RequestKind::Multipart => self.multipart(key).await,
        }
    }

    fn pick_key(&self, random_bits: u64) -> u32 {
        let count = self.tenant.keys.count();
        match self.tenant.group.popularity {
            KeyPopularity::Uniform => (random_bits % u64::from(count)) as u32,
            KeyPopularity::Zipf(exponent) => {
                let zipf = Zipf::new(f64::from(count), exponent).expect("keys and exponent were checked");
                // Ranks begin at 1. The multiplication spreads the most popular keys over the key space.
                let rank = zipf.sample(&mut StdRng::seed_from_u64(random_bits)) as u64;
                (rank.wrapping_mul(0x9E37_79B1) % u64::from(count)) as u32
            }
        }
    }

    fn content(&self, name: &str, version: u64) -> ObjectContent {
        self.tenant.group.sizes.content_for(name, version)
    }

    async fn put(&mut self, preferred_key: u32, condition: WriteCondition) -> RequestResult {
        let Some(PendingWrite { key, version, previous }) = self.tenant.keys.begin_write(preferred_key) else {
            return RequestResult::NoKey;
        };
        let name = KeyTracker::name(key);
        let content = self.content(&name, version);
        let requires_absent = condition == WriteCondition::Absent;
        let put = PutRequest { bucket: &self.tenant.bucket, key: &name, version, content, condition };
        let outcome = self.session.put(&put).await;
        let new_status = KeyStatus::Version(version);

        // `If-None-Match: *` was rejected because the key exists, which is a correct response.
        if let Outcome::Rejected(Rejection { status: 412, .. }) = outcome
            && requires_absent
        {
            self.tenant.keys.end_write(key, WriteOutcome::Rejected);
            return RequestResult::Success { bytes: 0 };
        }

        let violated_condition =
            requires_absent && matches!((&outcome, previous), (Outcome::Ok(_), Some(KeyStatus::Version(_))));
        let result = self.finish_write(key, new_status, outcome.map(|_| content.len()));
        if violated_condition {
            RequestResult::WrongResponse(format!("{name}: If-None-Match: * wrote over {previous:?}"))
        } else {
            result
        }
    }

    async fn delete(&mut self, preferred_key: u32) -> RequestResult {
        let Some(PendingWrite { key, .. }) = self.tenant.keys.begin_write(preferred_key) else {
            return RequestResult::NoKey;
        };
        let outcome = self.session.delete(&self.tenant.bucket, &KeyTracker::name(key)).await;
        self.finish_write(key, KeyStatus::Absent, outcome.map(|()| 0))
    }

    /// Uploads a multipart object. It uses a separate key prefix, because its size differs from the size that readers
    /// expect for ordinary keys.
    async fn multipart(&mut self, key: u32) -> RequestResult {
        let name = format!("multipart/{}", KeyTracker::name(key));
        let bucket = self.tenant.bucket.clone();
        let content = ObjectContent::new(&name, 1, PARTS * MULTIPART_PART_BYTES);
        let upload = match self.session.create_upload(&bucket, &name, 1).await {
            Outcome::Ok(upload) => upload,
            other => return classify(other.map(|_| 0)),
        };

        let mut parts = Vec::new();
        for number in 0..PARTS {
            let range = number * MULTIPART_PART_BYTES..(number + 1) * MULTIPART_PART_BYTES;
            match self.session.upload_part(&upload, number as u32 + 1, content, range).await {
                Outcome::Ok(part) => parts.push(part),
                other => return classify(other.map(|_| 0)),
            }
        }

        let outcome = self.session.complete_upload(&upload, &parts, &WriteCondition::Always).await;
        classify(outcome.map(|_| content.len()))
    }

    fn finish_write(&self, key: u32, new_status: KeyStatus, outcome: Outcome<u64>) -> RequestResult {
        let write_outcome = match &outcome {
            Outcome::Ok(_) => WriteOutcome::Applied(new_status),
            Outcome::Rejected(rejection) if rejection.had_no_effect() => WriteOutcome::Rejected,
            Outcome::Unsent(_) => WriteOutcome::Rejected,
            Outcome::Rejected(_) | Outcome::Unknown(_) => WriteOutcome::Unknown(new_status),
        };
        self.tenant.keys.end_write(key, write_outcome);
        classify(outcome)
    }

    async fn get(&mut self, key: u32) -> RequestResult {
        let name = KeyTracker::name(key);
        let snapshot = self.tenant.keys.begin_read(key);
        match self.session.get(&self.tenant.bucket, &name).await {
            Outcome::Ok(download) => {
                let version = download.version.unwrap_or(0);
                let length = download.length;
                let content = self.content(&name, version);
                match download.verify(content, 0).await {
                    Outcome::Ok(Ok(bytes)) if bytes == content.len() => {
                        self.check_read(key, &snapshot, KeyStatus::Version(version), bytes)
                    }
                    Outcome::Ok(Ok(_)) => {
                        RequestResult::WrongResponse(format!("{name} version {version} has {length} bytes"))
                    }
                    Outcome::Ok(Err(mismatch)) => {
                        RequestResult::WrongResponse(format!("{name} version {version}: {mismatch}"))
                    }
                    other => classify(other.map(|_| 0)),
                }
            }
            other => self.handle_no_object(key, &snapshot, other),
        }
    }

    async fn get_range(&mut self, key: u32, random_bits: u64) -> RequestResult {
        let name = KeyTracker::name(key);
        let snapshot = self.tenant.keys.begin_read(key);
        let Some(version) = snapshot.version() else { return self.get(key).await };
        let length = self.content(&name, version).len();
        let from = random_bits % length.max(1) * 9 / 10;
        let range = from..(from + length / 10 + 1).min(length.max(1));

        match self.session.get_range(&self.tenant.bucket, &name, range.clone()).await {
            Outcome::Ok(download) => {
                let read_version = download.version.unwrap_or(0);
                match download.verify(self.content(&name, read_version), range.start).await {
                    Outcome::Ok(Ok(bytes)) => self.check_read(key, &snapshot, KeyStatus::Version(read_version), bytes),
                    Outcome::Ok(Err(mismatch)) => {
                        RequestResult::WrongResponse(format!("{name} version {read_version}: {mismatch}"))
                    }
                    other => classify(other.map(|_| 0)),
                }
            }
            // A shorter version has replaced the object since the range was chosen.
            Outcome::Rejected(Rejection { status: 416, .. }) if self.tenant.keys.may_have_changed(key, &snapshot) => {
                RequestResult::Success { bytes: 0 }
            }
            other => self.handle_no_object(key, &snapshot, other),
        }
    }

    async fn head(&mut self, key: u32) -> RequestResult {
        let name = KeyTracker::name(key);
        let snapshot = self.tenant.keys.begin_read(key);
        match self.session.head(&self.tenant.bucket, &name).await {
            Outcome::Ok(GetResponse { version, length, .. }) => {
                let version = version.unwrap_or(0);
                if length != self.content(&name, version).len() {
                    return RequestResult::WrongResponse(format!(
                        "{name} version {version} is said to have {length} bytes"
                    ));
                }
                self.check_read(key, &snapshot, KeyStatus::Version(version), 0)
            }
            other => self.handle_no_object(key, &snapshot, other),
        }
    }

    /// Evaluates a read that did not return an object.
    fn handle_no_object(&self, key: u32, snapshot: &ReadSnapshot, outcome: Outcome<GetResponse>) -> RequestResult {
        match outcome {
            Outcome::Rejected(Rejection { status: 404, .. }) => self.check_read(key, snapshot, KeyStatus::Absent, 0),
            other => classify(other.map(|_| 0)),
        }
    }

    fn check_read(&self, key: u32, snapshot: &ReadSnapshot, status: KeyStatus, bytes: u64) -> RequestResult {
        match self.tenant.keys.end_read(key, snapshot, status) {
            Ok(()) => RequestResult::Success { bytes },
            Err(message) => RequestResult::WrongResponse(message),
        }
    }

    async fn list(&mut self, key: u32, delimiter: Option<&str>) -> RequestResult {
        let prefix = match delimiter {
            Some(_) => String::new(),
            None => format!("{:02}/", key % 100),
        };
        let query = ListQuery { bucket: &self.tenant.bucket, prefix: &prefix, delimiter, max_keys: None };
        classify(self.session.list_page(&query, None).await.map(|_| 0))
    }
}

/// Converts the outcome of a request into the category under which it is counted.
fn classify(outcome: Outcome<u64>) -> RequestResult {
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
