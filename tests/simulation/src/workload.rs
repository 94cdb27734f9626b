//! The workload of a simulated client: reads, writes, conditional writes, deletes, multipart uploads and listings, on a
//! few keys.

use crate::{
    client::{BUCKET, Client, Reply, RequestOutcome},
    recorder::{self, OBJECT_KEYS, generate_content},
    setup::BucketKind,
    versions::{self, record_version},
};
use bulkhead_cell_index::record::Etag;
use bulkhead_cell_ops::etag;
use bulkhead_loadtest::{
    client::{ListQuery, MultipartUpload, Part, Payload, RawRequest, WriteCondition},
    oracle::{Action, Operation, Precondition},
};
use bytes::Bytes;
use http::Method;
use std::collections::BTreeMap;

/// Objects up to this size are stored in the index.
const INLINE_OBJECT_BYTES_MAX: u64 = 2 << 10;
/// The largest object of a single PUT: three chunks. Routers stream bodies above 64 KiB.
const LARGE_OBJECT_BYTES_MAX: u64 = 180 << 10;
/// The smallest size that S3 allows for a part that is not the last.
const PART_BYTES_MIN: usize = 5 << 20;
const READS_PER_BURST: usize = 20;

/// Runs random operations until simulated millisecond `until_ms`. In a versioned bucket, a third of them operate on
/// versions.
pub async fn run_client(mut client: Client, until_ms: u64) {
    let client = &mut client;
    let mut last_read_content_ids: BTreeMap<&'static str, u64> = BTreeMap::new();
    while client.network.0.lock().now_ms < until_ms {
        if client.bucket_kind != BucketKind::Unversioned && client.env.rng.below(3) == 0 {
            versions::run_random_operation(client).await;
        } else {
            run_object_operation(client, &mut last_read_content_ids).await;
        }
        tokio::time::sleep(client.env.rng.jitter(client.think_time_max)).await;
    }
}

/// Runs a random operation that behaves the same in every kind of bucket.
async fn run_object_operation(client: &mut Client, last_read_content_ids: &mut BTreeMap<&'static str, u64>) {
    let key = client.random_key();
    match client.env.rng.below(100) {
        0..6 => read_repeatedly(client).await,
        6..34 => {
            if let Some(Some(content_id)) = read(client, key).await {
                last_read_content_ids.insert(key, content_id);
            }
        }
        34..58 => put(client, key, Precondition::Unconditional).await,
        58..65 => put(client, key, Precondition::Absent).await,
        65..74 => match last_read_content_ids.get(key) {
            Some(content_id) => put(client, key, Precondition::Matches(*content_id)).await,
            None => put(client, key, Precondition::Absent).await,
        },
        74..82 => delete(client, key, Precondition::Unconditional).await,
        82..85 => {
            if let Some(content_id) = last_read_content_ids.get(key) {
                delete(client, key, Precondition::Matches(*content_id)).await;
            }
        }
        85..93 => list(client).await,
        _ => multipart_upload(client, key).await,
    }
}

fn to_write_condition(client: &Client, precondition: Precondition) -> WriteCondition {
    match precondition {
        Precondition::Unconditional => WriteCondition::Unconditional,
        Precondition::Absent => WriteCondition::IfAbsent,
        Precondition::Matches(content_id) => {
            let etag = client.recorder.etag_of(content_id).expect("a version that was read was written");
            WriteCondition::IfMatch(format!("\"{}\"", etag::format(&etag)))
        }
    }
}

fn with_condition<'a>(condition: &WriteCondition, request: RawRequest<'a>) -> RawRequest<'a> {
    match condition {
        WriteCondition::Unconditional => request,
        WriteCondition::IfAbsent => request.with_header("if-none-match", "*"),
        WriteCondition::IfMatch(etag) => request.with_header("if-match", etag.clone()),
    }
}

/// Records the outcome of a write.
fn record_write(
    client: &Client,
    key: &str,
    started_at: u64,
    write: (Option<u64>, Precondition),
    outcome: &RequestOutcome<Reply>,
) {
    let (new_content_id, precondition) = write;
    record_version(client, key, started_at, new_content_id, outcome);
    let ended_at = Some(client.recorder.next_logical_time());
    let operation = match outcome {
        RequestOutcome::Succeeded(_) => {
            if let Some(content_id) = new_content_id {
                client.recorder.record_acknowledged_write(key, started_at, content_id);
            }
            Operation { started_at, finished_at: ended_at, action: Action::Wrote(new_content_id, precondition) }
        }
        RequestOutcome::Unknown => {
            Operation { started_at, finished_at: None, action: Action::Wrote(new_content_id, precondition) }
        }
        RequestOutcome::Rejected(rejection) if rejection.status == 412 || rejection.code == "NoSuchKey" => {
            Operation { started_at, finished_at: ended_at, action: Action::Rejected(precondition) }
        }
        RequestOutcome::NotExecuted => return client.recorder.record_not_executed(),
        RequestOutcome::Rejected(rejection) => {
            return client
                .recorder
                .record_violation(format!("client {}: a write of {key} was refused: {rejection}", client.id));
        }
    };

    client.recorder.record_operation(key, operation);
}

/// Reads a key and returns its content id, or `Some(None)` if the key does not exist. The outer `None` means that there
/// was no valid response.
pub async fn read(client: &mut Client, key: &'static str) -> Option<Option<u64>> {
    for _ in 0..client.read_attempts_max() {
        let started_at = client.recorder.next_logical_time();
        let observed = match client.send("get", RawRequest::new(Method::GET, BUCKET, key)).await {
            RequestOutcome::Succeeded(reply) => {
                let Some(content_id) = client.recorder.content_id_of_body(&reply.body) else {
                    client
                        .recorder
                        .record_violation(format!("{key}: {} bytes that nobody wrote were read", reply.body.len()));
                    return None;
                };
                client.recorder.record_last_modified(content_id, reply.last_modified);
                Some(content_id)
            }
            RequestOutcome::Rejected(rejection) if rejection.code == "NoSuchKey" => None,
            RequestOutcome::Rejected(rejection) => {
                client.recorder.record_violation(format!("a read of {key} was refused: {rejection}"));
                return None;
            }
            RequestOutcome::NotExecuted | RequestOutcome::Unknown => {
                client.pause_before_retry().await;
                continue;
            }
        };

        let ended_at = Some(client.recorder.next_logical_time());
        client
            .recorder
            .record_operation(key, Operation { started_at, finished_at: ended_at, action: Action::Read(observed) });
        return Some(observed);
    }

    None
}

/// Reads without a pause, so that nodes request read leases.
async fn read_repeatedly(client: &mut Client) {
    for _ in 0..READS_PER_BURST {
        let key = client.random_key();
        if read(client, key).await.is_none() {
            return;
        }
    }
}

/// Registers content for an object, and returns its content id.
pub fn new_content(client: &Client) -> u64 {
    let max_len = if client.env.rng.below(3) == 0 { LARGE_OBJECT_BYTES_MAX } else { INLINE_OBJECT_BYTES_MAX };
    let len = 8 + usize::try_from(client.env.rng.below(max_len)).expect("small");
    client.recorder.register_content(|content_id| {
        let bytes = generate_content(content_id, len);
        let etag = recorder::single_part_etag(&bytes);
        (bytes, etag)
    })
}

async fn put(client: &mut Client, key: &'static str, precondition: Precondition) {
    let content_id = new_content(client);
    put_content(client, key, content_id, precondition).await;
}

pub async fn put_content(client: &mut Client, key: &'static str, content_id: u64, precondition: Precondition) {
    let request =
        RawRequest::new(Method::PUT, BUCKET, key).with_payload(Payload::Bytes(client.recorder.content_of(content_id)));
    let request = with_condition(&to_write_condition(client, precondition), request);
    let started_at = client.recorder.next_logical_time();
    let outcome = client.send("put", request).await;
    record_write(client, key, started_at, (Some(content_id), precondition), &outcome);
}

async fn delete(client: &mut Client, key: &'static str, precondition: Precondition) {
    let request =
        with_condition(&to_write_condition(client, precondition), RawRequest::new(Method::DELETE, BUCKET, key));
    let started_at = client.recorder.next_logical_time();
    let outcome = client.send("delete", request).await;
    record_write(client, key, started_at, (None, precondition), &outcome);
}

/// Lists all objects in the bucket, page by page.
pub async fn list(client: &mut Client) {
    // Use a single page for most listings, because only a single page shows a consistent state of the index.
    let max_keys = if client.env.rng.below(4) == 0 { Some(3) } else { None };
    let query = ListQuery { bucket: BUCKET, max_keys, ..ListQuery::default() };
    let mut continuation_token: Option<String> = None;
    let mut after: Option<String> = None;

    loop {
        let started_at = client.recorder.next_logical_time();
        let page = client.pick_session().list_page(&query, continuation_token.as_deref()).await;
        let page = match client.classify("list", page) {
            RequestOutcome::Succeeded(page) => page,
            RequestOutcome::Rejected(rejection) => {
                return client.recorder.record_violation(format!("a listing was refused: {rejection}"));
            }
            RequestOutcome::NotExecuted | RequestOutcome::Unknown => return,
        };

        let last = page.next_continuation_token.as_ref().and(page.objects.last()).map(|object| object.key.clone());
        let mut listed_objects: BTreeMap<String, Etag> = BTreeMap::new();
        for object in page.objects {
            match etag::parse(&object.etag) {
                Some(etag) => drop(listed_objects.insert(object.key, etag)),
                None => {
                    client.recorder.record_violation(format!("a listing shows {} with {:?}", object.key, object.etag))
                }
            }
        }

        client.recorder.record_list_page(started_at, (after.as_deref(), last.as_deref()), &listed_objects);
        if page.next_continuation_token.is_none() {
            return;
        }

        continuation_token = page.next_continuation_token;
        after = last;
    }
}

async fn multipart_upload(client: &mut Client, key: &'static str) {
    let create_outcome = client.pick_session().create_upload(BUCKET, key, 0).await;
    let upload = match client.classify("create upload", create_outcome) {
        RequestOutcome::Succeeded(upload) => upload,
        RequestOutcome::Rejected(reason) => {
            return client.recorder.record_violation(format!("an upload to {key} was refused: {reason}"));
        }
        RequestOutcome::NotExecuted | RequestOutcome::Unknown => return,
    };

    let parts = random_parts(client);
    let content_id = client.recorder.register_content(|content_id| {
        // An object's content starts with its content id, so its first part must too.
        let mut parts = parts.clone();
        let first = [&content_id.to_be_bytes()[..], &parts[0][8..]].concat();
        parts[0] = first.into();
        (parts.concat().into(), recorder::etag_of_parts(&parts))
    });

    let body = client.recorder.content_of(content_id);
    let mut uploaded_parts = Vec::new();
    let mut offset = 0;
    for (number, part) in (1_u32..).zip(&parts) {
        let bytes = body.slice(offset..offset + part.len());
        offset += part.len();
        let etag = format!("\"{}\"", etag::format(&recorder::single_part_etag(&bytes)));
        let request = RawRequest::new(Method::PUT, BUCKET, key)
            .with_query("partNumber", number.to_string())
            .with_query("uploadId", upload.id.clone())
            .with_payload(Payload::Bytes(bytes));

        match client.send("part", request).await {
            RequestOutcome::Succeeded(_) => uploaded_parts.push(Part { number, etag }),
            RequestOutcome::Rejected(reason) => {
                return client.recorder.record_violation(format!("part {number} of {key} was refused: {reason}"));
            }
            RequestOutcome::NotExecuted | RequestOutcome::Unknown => return abort(client, &upload).await,
        }
    }

    let precondition = if client.env.rng.below(3) == 0 { Precondition::Absent } else { Precondition::Unconditional };
    let condition = to_write_condition(client, precondition);
    let started_at = client.recorder.next_logical_time();
    let outcome = complete_upload(client, &upload, &uploaded_parts, &condition).await;
    record_write(client, key, started_at, (Some(content_id), precondition), &outcome);
    if matches!(outcome, RequestOutcome::Rejected(_)) {
        abort(client, &upload).await;
    }
}

/// Completes an upload with these parts. The load test's client does the same, but does not return the object's version
/// id.
pub async fn complete_upload(
    client: &mut Client,
    upload: &MultipartUpload,
    parts: &[Part],
    condition: &WriteCondition,
) -> RequestOutcome<Reply> {
    let part =
        |Part { number, etag }: &Part| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    let parts = parts.iter().map(part).collect::<Vec<_>>().concat();
    let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    let request = RawRequest::new(Method::POST, &upload.bucket, &upload.key).with_query("uploadId", upload.id.clone());
    let request = with_condition(condition, request.with_payload(Payload::Bytes(document.into())));

    match client.send("complete", request).await {
        // S3 may report an error in the body after status 200. The outcome is then unknown.
        RequestOutcome::Succeeded(reply) if !reply.body.windows(6).any(|window| window == b"<ETag>") => {
            RequestOutcome::Unknown
        }
        outcome => outcome,
    }
}

async fn abort(client: &mut Client, upload: &MultipartUpload) {
    // The result is ignored, because no client will complete the upload.
    let _result = client.pick_session().abort_upload(upload).await;
}

/// Generates the parts of an upload: usually one of random size, and rarely two, of which the first has the minimum
/// part size.
fn random_parts(client: &Client) -> Vec<Bytes> {
    let random_part = |salt: u64, max_len: u64| {
        let len = 8 + usize::try_from(client.env.rng.below(max_len)).expect("small");
        generate_content(client.env.rng.u64() ^ salt, len)
    };

    if client.env.rng.below(24) == 0 {
        vec![generate_content(client.env.rng.u64(), PART_BYTES_MIN), random_part(1, INLINE_OBJECT_BYTES_MAX)]
    } else {
        vec![random_part(2, LARGE_OBJECT_BYTES_MAX)]
    }
}

/// Reads every key twice and lists the bucket, after all faults have ended. Then reads and lists all versions.
pub async fn read_everything(mut client: Client) {
    let client = &mut client;
    for key in OBJECT_KEYS {
        for _ in 0..2 {
            if read(client, key).await.is_none() {
                client.recorder.record_violation(format!("{key} cannot be read although all faults have ended"));
            }
        }
    }

    list(client).await;
    if client.bucket_kind != BucketKind::Unversioned {
        versions::read_everything(client).await;
    }
}
