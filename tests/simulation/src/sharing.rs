//! Simulated clients that upload overlapping bodies, and copy and delete each other's objects, in two buckets of their
//! own.
//!
//! Each key is only ever written with one content. An acknowledged object must therefore be readable until a client
//! starts to delete it, regardless of what happens to the object from which it was copied.

use crate::{
    client::{Client, Reply, RequestOutcome, test_account_id},
    fleet::oracle::exemptions,
    pieces::{self, PIECE_BYTES},
    recorder, workload,
    world::CellSimulation,
};
use bulkhead_cell_index::{keys::inline, record::BlobId};
use bulkhead_cell_ops::etag;
use bulkhead_index_testing::{consistency, sharing};
use bulkhead_loadtest::client::{MultipartUpload, Part, Payload, RawRequest, WriteCondition};
use bulkhead_model::AccountId;
use bulkhead_raft_store::StateReader;
use bytes::Bytes;
use http::Method;
use parking_lot::Mutex;
use std::sync::Arc;

pub const DEDUPLICATING_BUCKET: &str = "deduplicating";
pub const BUCKETS: [&str; 2] = [DEDUPLICATING_BUCKET, "copies"];
/// Clients delete an object whenever more than this many exist. The limit is small, so that a copy often races with the
/// deletion of its source.
const LIVE_OBJECTS_MAX: usize = 8;

/// Whether a run has the clients that share data between objects, and whether their account keeps an undo log.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum DataSharingMode {
    Off,
    On,
    WithUndoLog,
}

impl DataSharingMode {
    pub fn for_seed(seed: u64) -> Self {
        match seed % 9 {
            0 => Self::WithUndoLog,
            3 | 6 => Self::On,
            _ => Self::Off,
        }
    }

    pub fn buckets(self) -> &'static [&'static str] {
        if self == Self::Off { &[] } else { &BUCKETS }
    }
}

#[derive(Clone)]
struct Object {
    bucket: &'static str,
    key: String,
    body: Bytes,
}

impl Object {
    fn request(&self, method: Method) -> RawRequest<'_> {
        RawRequest::new(method, self.bucket, &self.key)
    }

    fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key)
    }
}

/// The objects that the sharing clients have created. All those clients use the same set.
#[derive(Clone, Default)]
pub struct SharedObjects(Arc<Mutex<State>>);

#[derive(Default)]
struct State {
    /// The objects that were acknowledged, and whose deletion has not started.
    live_objects: Vec<Object>,
    attempted_objects: Vec<Object>,
    open_uploads: Vec<MultipartUpload>,
}

fn random_index(client: &Client, count: usize) -> usize {
    client.env.rng.below(count as u64) as usize
}

impl SharedObjects {
    /// Runs random operations until simulated millisecond `until_ms`.
    pub async fn run_client(self, mut client: Client, until_ms: u64) {
        let client = &mut client;
        while client.network.0.lock().now_ms < until_ms {
            let live_objects = self.0.lock().live_objects.clone();
            match (random_index(client, 10), live_objects.get(random_index(client, live_objects.len().max(1)))) {
                (choice, Some(object)) if choice == 0 || live_objects.len() > LIVE_OBJECTS_MAX => {
                    self.0.lock().live_objects.retain(|other| other.key != object.key);
                    client.send("delete", object.request(Method::DELETE)).await;
                }
                (1..3, Some(object)) => drop(self.read(client, object).await),
                (3..6, Some(source)) => self.copy(client, source).await,
                (6, Some(source)) => self.copy_range(client, source).await,
                _ => {
                    let max_len = if random_index(client, 4) == 0 { 2 << 10 } else { 6 * PIECE_BYTES };
                    let object = self.new_object(
                        client,
                        pieces::generate_body(client.env.rng.u64(), 1 + random_index(client, max_len)),
                    );
                    let request = object.request(Method::PUT).with_payload(Payload::Bytes(object.body.clone()));
                    match client.send("put", request).await {
                        RequestOutcome::Succeeded(_) => self.0.lock().live_objects.push(object),
                        RequestOutcome::Rejected(reason) => {
                            client.recorder.record_violation(format!("{} was refused: {reason}", object.path()))
                        }
                        RequestOutcome::NotExecuted | RequestOutcome::Unknown => {}
                    }
                }
            }

            tokio::time::sleep(client.env.rng.jitter(2 * client.think_time_max)).await;
        }
    }

    fn new_object(&self, client: &Client, body: Bytes) -> Object {
        let attempted_objects = &mut self.0.lock().attempted_objects;
        let object =
            Object { bucket: BUCKETS[random_index(client, 3) / 2], key: attempted_objects.len().to_string(), body };
        attempted_objects.push(object.clone());
        object
    }

    /// Sends a request that reads `source`, and that may be rejected only if the source has been deleted.
    async fn send_read_or_copy(
        &self,
        client: &mut Client,
        source: &Object,
        request: RawRequest<'_>,
    ) -> RequestOutcome<Reply> {
        let outcome = client.send("read of a shared object", request).await;
        if let RequestOutcome::Rejected(reason) = &outcome
            && (reason.code != "NoSuchKey" || self.0.lock().live_objects.iter().any(|object| object.key == source.key))
        {
            client.recorder.record_violation(format!("a read or copy of {} was refused: {reason}", source.path()));
        }
        outcome
    }

    /// Reads an object and checks its content. Returns whether the cell gave a definite response.
    async fn read(&self, client: &mut Client, object: &Object) -> bool {
        let outcome = self.send_read_or_copy(client, object, object.request(Method::GET)).await;
        if matches!(&outcome, RequestOutcome::Succeeded(reply) if reply.body != object.body) {
            client.recorder.record_violation(format!("{} has wrong bytes", object.path()));
        }
        matches!(outcome, RequestOutcome::Succeeded(_) | RequestOutcome::Rejected(_))
    }

    /// Sends a copy request, and returns whether the copy was acknowledged. The body must be checked, because S3 may
    /// report an error after status 200.
    async fn send_copy(&self, client: &mut Client, source: &Object, request: RawRequest<'_>) -> bool {
        let outcome =
            self.send_read_or_copy(client, source, request.with_header("x-amz-copy-source", source.path())).await;
        let is_acknowledged = matches!(outcome, RequestOutcome::Succeeded(reply) if reply.body.windows(6).any(|window| window == b"<ETag>"));
        client.recorder.update_counts(|counts| counts.copies += u64::from(is_acknowledged));
        is_acknowledged
    }

    async fn copy(&self, client: &mut Client, source: &Object) {
        let object =
            if random_index(client, 5) == 0 { source.clone() } else { self.new_object(client, source.body.clone()) };
        let request = object.request(Method::PUT).with_header("x-amz-metadata-directive", "REPLACE");
        if self.send_copy(client, source, request).await && object.key != source.key {
            self.0.lock().live_objects.push(object);
        }
    }

    /// Copies a range with a multipart upload. Some uploads stay open, so that an uncompleted part can hold the last
    /// reference to a blob.
    async fn copy_range(&self, client: &mut Client, source: &Object) {
        let first_byte = random_index(client, source.body.len());
        let last_byte = first_byte + random_index(client, source.body.len() - first_byte);
        let object = self.new_object(client, source.body.slice(first_byte..=last_byte));
        let create_outcome = client.pick_session().create_upload(object.bucket, &object.key, 0).await;
        let RequestOutcome::Succeeded(upload) = client.classify("create upload", create_outcome) else { return };
        let request =
            object.request(Method::PUT).with_query("partNumber", "1").with_query("uploadId", upload.id.clone());
        let request = request.with_header("x-amz-copy-source-range", format!("bytes={first_byte}-{last_byte}"));

        if self.send_copy(client, source, request).await && random_index(client, 4) > 0 {
            let parts =
                [Part { number: 1, etag: format!("\"{}\"", etag::format(&recorder::single_part_etag(&object.body))) }];
            match workload::complete_upload(client, &upload, &parts, &WriteCondition::Unconditional).await {
                RequestOutcome::Succeeded(_) => return self.0.lock().live_objects.push(object),
                RequestOutcome::Rejected(reason) => {
                    client.recorder.record_violation(format!("{} was not completed: {reason}", object.path()))
                }
                RequestOutcome::NotExecuted | RequestOutcome::Unknown => {}
            }
        }

        self.0.lock().open_uploads.push(upload);
    }

    /// Empties the buckets after the faults have ended. Each object is read only after all older ones have been
    /// deleted, which checks that a copy does not depend on the object from which it was copied.
    pub async fn read_and_delete(self, mut client: Client) {
        let client = &mut client;
        let open_uploads = std::mem::take(&mut self.0.lock().open_uploads);
        for upload in &open_uploads {
            let abort = || {
                RawRequest::new(Method::DELETE, &upload.bucket, &upload.key).with_query("uploadId", upload.id.clone())
            };
            while let RequestOutcome::NotExecuted | RequestOutcome::Unknown = client.send("abort", abort()).await {
                client.pause_before_retry().await;
            }
        }

        let attempted_objects = std::mem::take(&mut self.0.lock().attempted_objects);
        for object in &attempted_objects {
            // This loop needs no limit, because the simulation's own timeout ends it.
            while !self.read(client, object).await {
                client.pause_before_retry().await;
            }

            while let RequestOutcome::NotExecuted | RequestOutcome::Unknown =
                client.send("delete", object.request(Method::DELETE)).await
            {
                client.pause_before_retry().await;
            }
        }
    }
}

/// Returns the origin ids of the blobs that transfers between cells have stored more than once in an account. A blob's
/// origin id is its id in the cell that first wrote it.
pub fn unexpected_duplicate_blobs(view: &dyn StateReader, account: AccountId) -> Vec<BlobId> {
    let mut duplicates = sharing::duplicate_blobs(view, account);
    let is_inline =
        |blob| view.get(inline::FAMILY, &inline::key(blob)).expect("an in-memory index cannot fail").is_some();
    duplicates.retain(|origin, blobs| !exemptions::may_be_stored_twice(*origin, blobs, is_inline));
    duplicates.into_keys().collect()
}

impl CellSimulation {
    /// Recounts the references on every running node, and checks that no move has stored a blob twice.
    pub fn check_reference_counts(&self) {
        for handles in self.hosts.iter().filter_map(|host| host.node_handles()) {
            let view = handles.replica.local_view();
            consistency::check_references(&view);
            let duplicates = unexpected_duplicate_blobs(&view, test_account_id());
            if !duplicates.is_empty() {
                self.recorder
                    .record_violation(format!("the account has grown by copies of these blobs: {duplicates:?}"));
            }
        }
    }
}
