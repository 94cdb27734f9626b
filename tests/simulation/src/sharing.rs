//! Clients that upload overlapping bodies, and copy and delete each other's objects, in two buckets of their own.
//!
//! A key only ever has one content. An acknowledged object must therefore be readable until a client begins to delete it, whatever happens to its source.

use crate::{
    book,
    client::{Client, Ended, Reply, account},
    fleet::oracle::exemptions,
    pieces::{self, PIECE_BYTES},
    workload,
    world::World,
};
use bulkhead_cell_index::{
    keys::inline,
    record::BlobId,
    testing::{audit, sharing},
};
use bulkhead_cell_ops::etag;
use bulkhead_loadtest::client::{Call, Condition, Part, Payload, Upload};
use bulkhead_model::AccountId;
use bulkhead_replica::Reader;
use bytes::Bytes;
use http::Method;
use parking_lot::Mutex;
use std::sync::Arc;

pub const DEDUPLICATING: &str = "deduplicating";
pub const BUCKETS: [&str; 2] = [DEDUPLICATING, "copies"];
/// Few, so that a copy often races with the deletion of its source.
const KEPT_MAX: usize = 8;

/// Whether a run has these clients.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Sharing {
    Off,
    On,
    WithUndoLog,
}

impl Sharing {
    pub fn of(seed: u64) -> Self {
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
    fn call(&self, method: Method) -> Call<'_> {
        Call::new(method, self.bucket, &self.key)
    }

    fn path(&self) -> String {
        format!("{}/{}", self.bucket, self.key)
    }
}

/// The objects of all these clients.
#[derive(Clone, Default)]
pub struct SharedObjects(Arc<Mutex<Inner>>);

#[derive(Default)]
struct Inner {
    /// Acknowledged, and no deletion has begun.
    kept: Vec<Object>,
    attempted: Vec<Object>,
    unfinished: Vec<Upload>,
}

fn below(client: &Client, count: usize) -> usize {
    client.env.rng.below(count as u64) as usize
}

impl SharedObjects {
    /// Runs random operations until simulated millisecond `until`.
    pub async fn work(self, mut client: Client, until: u64) {
        let client = &mut client;
        while client.wires.0.lock().now < until {
            let kept = self.0.lock().kept.clone();
            match (below(client, 10), kept.get(below(client, kept.len().max(1)))) {
                (choice, Some(object)) if choice == 0 || kept.len() > KEPT_MAX => {
                    self.0.lock().kept.retain(|other| other.key != object.key);
                    client.ask("delete", object.call(Method::DELETE)).await;
                }
                (1..3, Some(object)) => drop(self.read(client, object).await),
                (3..6, Some(source)) => self.copy(client, source).await,
                (6, Some(source)) => self.copy_range(client, source).await,
                _ => {
                    let most = if below(client, 4) == 0 { 2 << 10 } else { 6 * PIECE_BYTES };
                    let object = self.plan(client, pieces::body(client.env.rng.u64(), 1 + below(client, most)));
                    let call = object.call(Method::PUT).payload(Payload::Bytes(object.body.clone()));
                    match client.ask("put", call).await {
                        Ended::Done(_) => self.0.lock().kept.push(object),
                        Ended::Refused(why) => client.book.violation(format!("{} was refused: {why}", object.path())),
                        Ended::Not | Ended::Unknown => {}
                    }
                }
            }
            tokio::time::sleep(client.env.rng.jitter(2 * client.think)).await;
        }
    }

    fn plan(&self, client: &Client, body: Bytes) -> Object {
        let attempted = &mut self.0.lock().attempted;
        let object = Object { bucket: BUCKETS[below(client, 3) / 2], key: attempted.len().to_string(), body };
        attempted.push(object.clone());
        object
    }

    /// Sends a request that reads `source`, and that may only be refused if the source has been deleted.
    async fn ask(&self, client: &mut Client, source: &Object, call: Call<'_>) -> Ended<Reply> {
        let ended = client.ask("read of a shared object", call).await;
        if let Ended::Refused(why) = &ended
            && (why.code != "NoSuchKey" || self.0.lock().kept.iter().any(|object| object.key == source.key))
        {
            client.book.violation(format!("a read or copy of {} was refused: {why}", source.path()));
        }
        ended
    }

    /// Returns whether the cell answered.
    async fn read(&self, client: &mut Client, object: &Object) -> bool {
        let ended = self.ask(client, object, object.call(Method::GET)).await;
        if matches!(&ended, Ended::Done(reply) if reply.body != object.body) {
            client.book.violation(format!("{} has wrong bytes", object.path()));
        }
        matches!(ended, Ended::Done(_) | Ended::Refused(_))
    }

    /// Returns whether the copy was acknowledged. Status 200 may be followed by an error.
    async fn send_copy(&self, client: &mut Client, source: &Object, call: Call<'_>) -> bool {
        let ended = self.ask(client, source, call.header("x-amz-copy-source", source.path())).await;
        let is_done = matches!(ended, Ended::Done(reply) if reply.body.windows(6).any(|at| at == b"<ETag>"));
        client.book.count(|tally| tally.copies += u64::from(is_done));
        is_done
    }

    async fn copy(&self, client: &mut Client, source: &Object) {
        let object = if below(client, 5) == 0 { source.clone() } else { self.plan(client, source.body.clone()) };
        let call = object.call(Method::PUT).header("x-amz-metadata-directive", "REPLACE");
        if self.send_copy(client, source, call).await && object.key != source.key {
            self.0.lock().kept.push(object);
        }
    }

    /// Some uploads stay open, so that a part is the last holder of a blob.
    async fn copy_range(&self, client: &mut Client, source: &Object) {
        let first = below(client, source.body.len());
        let last = first + below(client, source.body.len() - first);
        let object = self.plan(client, source.body.slice(first..=last));
        let created = client.session().create_upload(object.bucket, &object.key, 0).await;
        let Ended::Done(upload) = client.ended("create upload", created) else { return };
        let call = object.call(Method::PUT).query("partNumber", "1").query("uploadId", upload.id.clone());
        let call = call.header("x-amz-copy-source-range", format!("bytes={first}-{last}"));
        if self.send_copy(client, source, call).await && below(client, 4) > 0 {
            let parts = [Part { number: 1, etag: format!("\"{}\"", etag::show(&book::etag(&object.body))) }];
            match workload::complete(client, &upload, &parts, &Condition::Always).await {
                Ended::Done(_) => return self.0.lock().kept.push(object),
                Ended::Refused(why) => client.book.violation(format!("{} was not completed: {why}", object.path())),
                Ended::Not | Ended::Unknown => {}
            }
        }
        self.0.lock().unfinished.push(upload);
    }

    /// Empties the buckets after the faults have ended. Each object is read after all older ones have been deleted.
    pub async fn read_and_delete(self, mut client: Client) {
        let client = &mut client;
        let unfinished = std::mem::take(&mut self.0.lock().unfinished);
        for upload in &unfinished {
            let abort = || Call::new(Method::DELETE, &upload.bucket, &upload.key).query("uploadId", upload.id.clone());
            while let Ended::Not | Ended::Unknown = client.ask("abort", abort()).await {
                client.pause().await;
            }
        }
        let attempted = std::mem::take(&mut self.0.lock().attempted);
        for object in &attempted {
            // The world limits the time for all retries.
            while !self.read(client, object).await {
                client.pause().await;
            }
            while let Ended::Not | Ended::Unknown = client.ask("delete", object.call(Method::DELETE)).await {
                client.pause().await;
            }
        }
    }
}

/// The origins of the blobs by which transfers have made an account grow.
pub fn stored_twice(view: &dyn Reader, account: AccountId) -> Vec<BlobId> {
    let mut found = sharing::duplicates(view, account);
    let is_inline = |blob| view.get(inline::FAMILY, &inline::key(blob)).expect("memory").is_some();
    found.retain(|origin, blobs| !exemptions::may_be_stored_twice(*origin, blobs, is_inline));
    found.into_keys().collect()
}

impl World {
    /// Recounts the references on every running node, and checks that no move has stored a blob twice.
    pub fn check_references(&self) {
        for parts in self.hosts.iter().filter_map(|host| host.parts()) {
            let view = parts.replica.local_view();
            audit::references(&view);
            let duplicates = stored_twice(&view, account());
            if !duplicates.is_empty() {
                self.book.violation(format!("the account has grown by copies of these blobs: {duplicates:?}"));
            }
        }
    }
}
