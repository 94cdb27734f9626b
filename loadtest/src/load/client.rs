//! One connection of an account in the open-loop load generator. It takes scheduled requests from the account's queue,
//! sends them, and checks the responses.

use super::{
    engine::AccountState,
    recorder::{Recorder, RequestResult},
    scheduler::RequestQueue,
    tracked_bucket::CheckedOutcome,
    workload::{KeyPopularity, RequestKind},
};
use crate::{
    client::{ListQuery, Outcome, PayloadSigning, ResponseError, S3Target, Session, WriteCondition, try_outcome},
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
        let keys = &self.account.keys;
        let session = &mut self.session;
        let outcome = match kind {
            RequestKind::Put => keys.put(session, key_number, WriteCondition::Unconditional).await,
            RequestKind::PutIfAbsent => keys.put(session, key_number, WriteCondition::IfAbsent).await,
            RequestKind::Delete => keys.delete(session, key_number).await,
            RequestKind::Get => Some(keys.get(session, key_number).await.map(bytes_read)),
            RequestKind::GetRange => Some(keys.get_range(session, key_number, random_bits).await.map(bytes_read)),
            RequestKind::Head => Some(keys.head(session, key_number).await.map(bytes_read)),
            RequestKind::List => Some(self.list(&format!("{:02}/", key_number % 100), None).await),
            RequestKind::ListPrefixes => Some(self.list("", Some("/")).await),
            RequestKind::Multipart => Some(self.upload_multipart(key_number).await.map(Ok)),
        };
        outcome.map_or(RequestResult::NoFreeKey, to_request_result)
    }

    fn pick_key_number(&self, random_bits: u64) -> u32 {
        let count = self.account.keys.ledger.key_count();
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

    /// Uploads a multipart object. It uses a separate key prefix, because its size differs from the size that readers
    /// expect for ordinary keys.
    async fn upload_multipart(&mut self, key_number: u32) -> Outcome<u64> {
        let key_name = format!("multipart/{}", self.account.keys.ledger.key_name(key_number));
        let bucket = &self.account.keys.account.bucket;
        let content = ObjectContent::new(&key_name, 1, MULTIPART_PARTS * MULTIPART_PART_BYTES);
        let upload = try_outcome!(self.session.create_upload(bucket, &key_name, 1).await);

        let mut parts = Vec::new();
        for number in 0..MULTIPART_PARTS {
            let range = number * MULTIPART_PART_BYTES..(number + 1) * MULTIPART_PART_BYTES;
            parts.push(try_outcome!(self.session.upload_part(&upload, number as u32 + 1, content, range).await));
        }

        self.session.complete_upload(&upload, &parts, &WriteCondition::Unconditional).await.map(|_| content.len())
    }

    async fn list(&mut self, prefix: &str, delimiter: Option<&str>) -> CheckedOutcome<u64> {
        let query = ListQuery { bucket: &self.account.keys.account.bucket, prefix, delimiter, max_keys: None };
        self.session.list_page(&query, None).await.map(|_| Ok(0))
    }
}

/// A read of an absent key transfers 0 bytes.
fn bytes_read(read: Result<Option<u64>, String>) -> Result<u64, String> {
    read.map(Option::unwrap_or_default)
}

/// Converts the outcome of a request into the category under which it is counted.
fn to_request_result(outcome: CheckedOutcome<u64>) -> RequestResult {
    match outcome {
        Outcome::Ok(Ok(bytes)) => RequestResult::Success { bytes },
        Outcome::Ok(Err(message)) => RequestResult::WrongResponse(message),
        Outcome::Rejected(rejection) if rejection.is_slow_down() => RequestResult::Shed,
        Outcome::Rejected(rejection) => RequestResult::Failed(format!("{} {}", rejection.status, rejection.code)),
        Outcome::Unsent(_) => RequestResult::Failed("no connection".into()),
        Outcome::Unknown(ResponseError::TimedOut) => RequestResult::Failed("no answer in time".into()),
        Outcome::Unknown(ResponseError::Disconnected(_)) => RequestResult::Failed("the connection was lost".into()),
        Outcome::Unknown(ResponseError::Malformed(message)) => RequestResult::WrongResponse(message),
    }
}
