//! The clients that generate load when two S3 services are compared. Each runs in a closed loop and verifies every byte
//! that it reads.

use super::{case::BenchmarkCase, service::ComparedService};
use crate::{
    client::{ListQuery, Outcome, PayloadSigning, PutRequest, Session},
    closed_loop::{LoadWorker, OperationResult},
    workload::{ObjectContent, content::ContentMismatch},
};
use std::sync::Arc;

/// The maximum number of objects of each size that are read. `READ_BYTES_MAX` limits their total size.
const READ_KEYS_MAX: u64 = 256;
const READ_BYTES_MAX: u64 = 256 << 20;
/// The maximum number of keys that a client writes before it overwrites them. `WRITE_BYTES_MAX` limits their total
/// size.
const WRITE_KEYS_MAX: u64 = 1_000;
const WRITE_BYTES_MAX: u64 = 64 << 20;
const KEYS_MIN: u64 = 4;
/// The number of keys under each common prefix in the listing benchmark.
const KEYS_PER_PREFIX: u64 = 100;

/// Returns the number of distinct objects that are read when their size is `bytes`.
pub fn read_key_count(bytes: u64) -> u64 {
    (READ_BYTES_MAX / bytes.max(1)).clamp(KEYS_MIN, READ_KEYS_MAX)
}

/// Returns the key of an object that is read.
pub fn key_to_read(bytes: u64, number: u64) -> String {
    format!("read/{bytes}/{number:04}")
}

/// Returns the key with this number in the listing benchmark that has `key_count` keys.
pub fn listed_key(key_count: u64, number: u64) -> String {
    format!("list-{key_count}/{:05}/{number:08}", number / KEYS_PER_PREFIX)
}

/// Returns the key of an object for the DELETE benchmark.
pub fn key_to_delete(number: u64) -> String {
    format!("doomed/{number:06}")
}

fn select_session(sessions: &mut [Session], request_number: u64) -> &mut Session {
    let index = request_number as usize % sessions.len();
    &mut sessions[index]
}

/// The outcome of a request: the amount transferred, or the first mismatch of a read.
type VerifiedOutcome = Outcome<Result<u64, ContentMismatch>>;

/// A client of one of the two services. `client_or_key_number` is the number of the client, or in the DELETE benchmark
/// the number of the key that it deletes next.
pub struct Client {
    /// The client's requests use these sessions in turn.
    sessions: Vec<Session>,
    bucket: String,
    case: BenchmarkCase,
    client_or_key_number: u64,
    request_number: u64,
    /// Token of the next listing page.
    continuation_token: Option<String>,
}

impl Client {
    /// Clients are spread over the service's nodes. If the case has fewer clients than there are nodes, each client
    /// uses all nodes in turn, so that the result does not depend on which node it has got.
    pub fn new(service: &ComparedService, case: BenchmarkCase, index: usize) -> Self {
        let node_count = service.target.address_count();
        let session_count = if case.clients() < node_count { node_count } else { 1 };
        let session =
            |node| Session::new(Arc::clone(&service.target), PayloadSigning::Unsigned).with_address_index(node);

        Self {
            sessions: (index..index + session_count).map(session).collect(),
            bucket: service.bucket.clone(),
            case,
            client_or_key_number: index as u64,
            request_number: 0,
            continuation_token: None,
        }
    }

    /// Sets the number of the key that this client deletes next.
    pub fn set_key_to_delete(&mut self, number: u64) -> &mut Self {
        self.client_or_key_number = number;
        self
    }

    /// Sets the number of the next request, which determines its node, its key and its operation in the mix.
    pub fn set_request_number(&mut self, number: u64) -> &mut Self {
        self.request_number = number;
        self
    }

    async fn put(&mut self, bytes: u64) -> VerifiedOutcome {
        let key = self.next_key_to_write(bytes);
        let session = select_session(&mut self.sessions, self.request_number);
        session.put(&PutRequest::with_generated_content(&self.bucket, &key, 1, bytes)).await.map(|_| Ok(bytes))
    }

    fn next_key_to_write(&self, bytes: u64) -> String {
        let key_count = (WRITE_BYTES_MAX / bytes.max(1)).clamp(KEYS_MIN, WRITE_KEYS_MAX);
        format!("write/{bytes}/{}/{}", self.client_or_key_number, self.request_number % key_count)
    }

    /// Returns the next key to read. All clients read the same set of keys, but each starts at a different one.
    fn next_key_to_read(&self, bytes: u64) -> String {
        key_to_read(bytes, (self.client_or_key_number * 37 + self.request_number) % read_key_count(bytes))
    }

    async fn get(&mut self, bytes: u64) -> VerifiedOutcome {
        let key = self.next_key_to_read(bytes);
        let session = select_session(&mut self.sessions, self.request_number);
        session.get_verified(&self.bucket, &key, ObjectContent::new(&key, 1, bytes)).await
    }

    async fn head(&mut self, bytes: u64) -> VerifiedOutcome {
        let key = self.next_key_to_read(bytes);
        let session = select_session(&mut self.sessions, self.request_number);
        session.head(&self.bucket, &key).await.map(|_| Ok(0))
    }

    async fn delete(&mut self, key: &str) -> VerifiedOutcome {
        let session = select_session(&mut self.sessions, self.request_number);
        session.delete(&self.bucket, key).await.map(|()| Ok(0))
    }

    /// Chooses the operation from a fixed cycle of 100 requests, so that every window has the same mix.
    async fn send_mixed_request(&mut self, bytes: u64) -> VerifiedOutcome {
        match (self.request_number * 37 + self.client_or_key_number * 11) % 100 {
            0..45 => self.get(bytes).await,
            45..75 => self.head(bytes).await,
            75..90 => self.put(bytes).await,
            _ => self.delete(&self.next_key_to_write(bytes)).await,
        }
    }

    async fn list(&mut self, key_count: u64, uses_delimiter: bool) -> Outcome<u64> {
        let prefix = format!("list-{key_count}/");
        let query = ListQuery {
            bucket: &self.bucket,
            prefix: &prefix,
            delimiter: uses_delimiter.then_some("/"),
            max_keys: None,
        };
        let token = self.continuation_token.take();
        let session = select_session(&mut self.sessions, self.request_number);
        let page = session.list_page(&query, token.as_deref()).await;
        page.map(|page| {
            self.continuation_token = page.next_continuation_token;
            (page.objects.len() + page.prefixes.len()) as u64
        })
    }
}

impl LoadWorker for Client {
    /// For listings, the result's `bytes` field holds the number of keys or prefixes.
    async fn run_operation(&mut self) -> OperationResult {
        let outcome = match self.case {
            BenchmarkCase::Put { bytes, .. } => self.put(bytes).await,
            BenchmarkCase::Get { bytes, .. } => self.get(bytes).await,
            BenchmarkCase::Head { bytes, .. } => self.head(bytes).await,
            BenchmarkCase::Mixed { bytes, .. } => self.send_mixed_request(bytes).await,
            BenchmarkCase::List { key_count, uses_delimiter, .. } => self.list(key_count, uses_delimiter).await.map(Ok),
            BenchmarkCase::Delete { .. } => self.delete(&key_to_delete(self.client_or_key_number)).await,
        };

        self.request_number += 1;
        outcome.into()
    }
}
