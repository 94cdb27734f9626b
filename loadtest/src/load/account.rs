//! An account with its bucket, and the client through which benchmarks and drills send their requests. A workload only
//! chooses the next [`Request`].
//!
//! The content of an object is generated from its key, so every read is verified and every write can be retried.

use crate::{
    client::{
        ListQuery, Outcome, Payload, PayloadSigning, PutRequest, RawRequest, S3Target, Session, create_first_bucket,
        try_outcome,
    },
    clock,
    closed_loop::{LoadWorker, OperationResult, join_tasks, spawn_for_each},
    fleet::ProcessInfo,
    workload::{ObjectContent, content::ContentMismatch},
};
use bulkhead_model::headers;
use http::Method;
use std::{net::SocketAddr, ops::Range, sync::Arc};

const CONTENT_VERSION: u64 = 1;

/// An account that sends requests: endpoint, credentials and bucket.
#[derive(Debug, Clone)]
pub struct LoadAccount {
    pub target: Arc<S3Target>,
    /// Must exist, and must not be used by anything else.
    pub bucket: String,
}

/// A request to a bucket.
#[derive(Debug, Clone)]
pub enum Request {
    Put {
        key: String,
        bytes: u64,
    },
    /// A PUT whose deadline has already passed, so that a node's admission control rejects it.
    ExpiredPut {
        key: String,
        bytes: u64,
    },
    Get {
        key: String,
        bytes: u64,
    },
    Head {
        key: String,
    },
    Delete {
        key: String,
    },
    ListFirstPage {
        prefix: &'static str,
    },
    /// Continues the client's listing, which restarts after its last page.
    ListNextPage {
        prefix: String,
        delimiter: Option<&'static str>,
    },
}

/// The outcome of a request: the bytes that were transferred or the entries that were listed, or the first mismatch of
/// a read.
pub type VerifiedOutcome = Outcome<Result<u64, ContentMismatch>>;

/// Sends requests to one bucket, one at a time and without retries.
pub struct BucketClient {
    /// The requests use these sessions in turn.
    sessions: Vec<Session>,
    bucket: String,
    /// The number of the next request, which determines its session.
    pub request_number: u64,
    continuation_token: Option<String>,
}

/// A closed-loop worker that computes each request from its number.
pub struct RequestLoop {
    client: BucketClient,
    request_for_number: Box<dyn FnMut(u64) -> Request + Send>,
}

impl LoadAccount {
    /// Creates a bucket whose name is `prefix` and a timestamp.
    ///
    /// # Errors
    /// Fails if the bucket cannot be created.
    pub async fn with_new_bucket(target: &Arc<S3Target>, prefix: &str) -> anyhow::Result<Self> {
        let bucket = format!("{prefix}-{}", clock::unix_millis());
        create_first_bucket(target, &bucket).await?;
        Ok(Self { target: target.clone(), bucket })
    }

    /// Returns the same account, reached at another address.
    pub fn with_address(&self, address: SocketAddr) -> Self {
        Self { target: Arc::new(self.target.with_address(address)), bucket: self.bucket.clone() }
    }

    /// Returns the same account, reached directly at a node.
    ///
    /// # Errors
    /// Fails if the node's address or certificate is unknown.
    pub fn at_node(&self, node: &ProcessInfo) -> anyhow::Result<Self> {
        let target = self.target.with_address(node.address("s3")?).with_tls(node.tls_client()?);
        Ok(Self { target: Arc::new(target), bucket: self.bucket.clone() })
    }

    /// Returns a new session that does not sign its payloads.
    pub fn session(&self) -> Session {
        Session::new(self.target.clone(), PayloadSigning::Unsigned)
    }

    pub fn client(&self) -> BucketClient {
        BucketClient::new(vec![self.session()], &self.bucket)
    }

    /// Returns a client that uses the target's addresses with these indexes in turn.
    pub fn client_for_addresses(&self, indexes: Range<usize>) -> BucketClient {
        BucketClient::new(indexes.map(|index| self.session().with_address_index(index)).collect(), &self.bucket)
    }

    /// Writes one object for each number unless it exists, using at most `connections` connections. Failed writes are
    /// retried.
    ///
    /// # Errors
    /// Fails if an object cannot be written.
    pub async fn populate(
        &self,
        numbers: Range<u64>,
        bytes: u64,
        connections: u64,
        key_for_number: impl Fn(u64) -> String + Send + 'static,
    ) -> anyhow::Result<()> {
        let connections = connections.min(numbers.end.saturating_sub(numbers.start));
        let writers = (0..connections).map(|_| (self.session(), self.bucket.clone())).collect();

        let tasks = spawn_for_each(writers, numbers.map(key_for_number), move |(session, bucket), key: String| {
            Box::pin(async move {
                let content = ObjectContent::new(&key, CONTENT_VERSION, bytes);
                let outcome = session.ensure_object(bucket, &key, CONTENT_VERSION, content).await;
                outcome.require_ok(&format!("filling {key}"))
            })
        });
        join_tasks(tasks).await.map(drop)
    }
}

impl BucketClient {
    /// `sessions` must not be empty.
    pub fn new(sessions: Vec<Session>, bucket: &str) -> Self {
        Self { sessions, bucket: bucket.to_owned(), request_number: 0, continuation_token: None }
    }

    pub fn send(&mut self, request: &Request) -> impl Future<Output = VerifiedOutcome> {
        self.send_observing(request, || ())
    }

    /// Like [`Self::send`]. For a GET, calls `before_body` when the wait for the response's headers is over.
    pub async fn send_observing(&mut self, request: &Request, before_body: impl FnOnce()) -> VerifiedOutcome {
        let session_index = self.request_number as usize % self.sessions.len();
        let session = &mut self.sessions[session_index];
        let bucket = &self.bucket;
        self.request_number += 1;

        match request {
            Request::Put { key, bytes } => {
                let put = PutRequest::with_generated_content(bucket, key, CONTENT_VERSION, *bytes);
                session.put(&put).await.map(|_| Ok(*bytes))
            }
            Request::ExpiredPut { key, bytes } => {
                let put = RawRequest::new(Method::PUT, bucket, key)
                    .with_header(headers::DEADLINE_MS, "0")
                    .with_payload(Payload::from_content(ObjectContent::new(key, CONTENT_VERSION, *bytes)));
                session.send(put).await.map(|_| Ok(*bytes))
            }
            Request::Get { key, bytes } => {
                let expected = ObjectContent::new(key, CONTENT_VERSION, *bytes);
                let outcome = session.get(bucket, key).await;
                before_body();
                try_outcome!(outcome).verify(expected, 0).await
            }
            Request::Head { key } => session.head(bucket, key).await.map(|_| Ok(0)),
            Request::Delete { key } => session.delete(bucket, key).await.map(|()| Ok(0)),
            Request::ListFirstPage { prefix } => {
                let query = ListQuery { bucket, prefix, ..ListQuery::default() };
                session.list_page(&query, None).await.map(|page| Ok(page.objects.len() as u64))
            }
            Request::ListNextPage { prefix, delimiter } => {
                let query = ListQuery { bucket, prefix, delimiter: *delimiter, max_keys: None };
                let token = self.continuation_token.take();
                session.list_page(&query, token.as_deref()).await.map(|page| {
                    self.continuation_token = page.next_continuation_token;
                    Ok((page.objects.len() + page.prefixes.len()) as u64)
                })
            }
        }
    }

    /// Whether an object exists.
    pub async fn has_object(&mut self, key: String) -> bool {
        matches!(self.send(&Request::Head { key }).await, Outcome::Ok(_))
    }

    pub fn into_worker(self, request_for_number: impl FnMut(u64) -> Request + Send + 'static) -> RequestLoop {
        RequestLoop { client: self, request_for_number: Box::new(request_for_number) }
    }
}

impl LoadWorker for RequestLoop {
    async fn run_operation(&mut self) -> OperationResult {
        let request = (self.request_for_number)(self.client.request_number);
        self.client.send(&request).await.into()
    }
}
