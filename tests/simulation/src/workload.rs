//! What a client does: reads, writes, conditional writes, deletes, multipart uploads and listings, on a few keys.

use crate::{
    book::{self, KEYS, content},
    client::{BUCKET, Client, Ended, Reply},
    furnish::BucketKind,
    versions::{self, remember},
};
use bulkhead_cell_index::record::Etag;
use bulkhead_cell_ops::etag;
use bulkhead_loadtest::{
    client::{Call, Condition, ListQuery, Part, Payload, Upload},
    oracle::{Action, Operation, When},
};
use bytes::Bytes;
use http::Method;
use std::collections::BTreeMap;

/// Objects up to this size are stored in the index.
const SMALL: u64 = 2 << 10;
/// The largest object of a single PUT: three chunks. Routers stream bodies above 64 KiB.
const LARGE: u64 = 180 << 10;
/// The smallest size that S3 allows for a part that is not the last.
const PART: usize = 5 << 20;

/// Runs random operations until simulated millisecond `until`. In a bucket that keeps versions, a third of them are about those.
pub async fn work(mut client: Client, until: u64) {
    let client = &mut client;
    let mut last_seen: BTreeMap<&'static str, u64> = BTreeMap::new();
    while client.wires.0.lock().now < until {
        if client.bucket != BucketKind::Plain && client.env.rng.below(3) == 0 {
            versions::work(client).await;
        } else {
            work_on_objects(client, &mut last_seen).await;
        }
        tokio::time::sleep(client.env.rng.jitter(client.think)).await;
    }
}

/// Runs a random operation that means the same in every bucket.
async fn work_on_objects(client: &mut Client, last_seen: &mut BTreeMap<&'static str, u64>) {
    let key = client.key();
    match client.env.rng.below(100) {
        0..34 => {
            if let Some(Some(version)) = read(client, key).await {
                last_seen.insert(key, version);
            }
        }
        34..58 => put(client, key, When::Always).await,
        58..65 => put(client, key, When::Absent).await,
        65..74 => match last_seen.get(key) {
            Some(version) => put(client, key, When::Is(*version)).await,
            None => put(client, key, When::Absent).await,
        },
        74..82 => delete(client, key, When::Always).await,
        82..85 => {
            if let Some(version) = last_seen.get(key) {
                delete(client, key, When::Is(*version)).await;
            }
        }
        85..93 => list(client).await,
        _ => upload(client, key).await,
    }
}

fn condition(client: &Client, when: When) -> Condition {
    match when {
        When::Always => Condition::Always,
        When::Absent => Condition::Absent,
        When::Is(version) => {
            let etag = client.book.etag(version).expect("a version that was read was written");
            Condition::Matches(format!("\"{}\"", etag::show(&etag)))
        }
    }
}

fn under<'a>(condition: &Condition, call: Call<'a>) -> Call<'a> {
    match condition {
        Condition::Always => call,
        Condition::Absent => call.header("if-none-match", "*"),
        Condition::Matches(etag) => call.header("if-match", etag.clone()),
    }
}

/// Records how a write ended.
fn enter(client: &Client, key: &str, begun: u64, write: (Option<u64>, When), ended: &Ended<Reply>) {
    let (to, when) = write;
    remember(client, key, begun, to, ended);
    let now = Some(client.book.moment());
    let operation = match ended {
        Ended::Done(_) => {
            if let Some(version) = to {
                client.book.acknowledged(key, begun, version);
            }
            Operation { begun, ended: now, action: Action::Wrote(to, when) }
        }
        Ended::Unknown => Operation { begun, ended: None, action: Action::Wrote(to, when) },
        Ended::Refused(refusal) if refusal.status == 412 || refusal.code == "NoSuchKey" => {
            Operation { begun, ended: now, action: Action::Refused(when) }
        }
        Ended::Not => return client.book.given_up(),
        Ended::Refused(other) => {
            return client.book.violation(format!("client {}: a write of {key} was refused: {other}", client.id));
        }
    };
    client.book.enter(key, operation);
}

/// Reads a key and returns its version; `None` if there was no answer.
pub async fn read(client: &mut Client, key: &'static str) -> Option<Option<u64>> {
    for _ in 0..client.tries() {
        let begun = client.book.moment();
        let seen = match client.ask("get", Call::new(Method::GET, BUCKET, key)).await {
            Ended::Done(reply) => {
                let Some(version) = client.book.recognise(&reply.body) else {
                    client.book.violation(format!("{key}: {} bytes that nobody wrote were read", reply.body.len()));
                    return None;
                };
                client.book.dated(version, reply.modified);
                Some(version)
            }
            Ended::Refused(refusal) if refusal.code == "NoSuchKey" => None,
            Ended::Refused(other) => {
                client.book.violation(format!("a read of {key} was refused: {other}"));
                return None;
            }
            Ended::Not | Ended::Unknown => {
                client.pause().await;
                continue;
            }
        };
        let ended = Some(client.book.moment());
        client.book.enter(key, Operation { begun, ended, action: Action::Read(seen) });
        return Some(seen);
    }
    None
}

/// Registers content for an object, and returns its version.
pub fn new_content(client: &Client) -> u64 {
    let most = if client.env.rng.below(3) == 0 { LARGE } else { SMALL };
    let len = 8 + usize::try_from(client.env.rng.below(most)).expect("small");
    client.book.write(|version| {
        let bytes = content(version, len);
        let etag = book::etag(&bytes);
        (bytes, etag)
    })
}

async fn put(client: &mut Client, key: &'static str, when: When) {
    let version = new_content(client);
    let call = Call::new(Method::PUT, BUCKET, key).payload(Payload::Bytes(client.book.content(version)));
    let call = under(&condition(client, when), call);
    let begun = client.book.moment();
    let ended = client.ask("put", call).await;
    enter(client, key, begun, (Some(version), when), &ended);
}

async fn delete(client: &mut Client, key: &'static str, when: When) {
    let call = under(&condition(client, when), Call::new(Method::DELETE, BUCKET, key));
    let begun = client.book.moment();
    let ended = client.ask("delete", call).await;
    enter(client, key, begun, (None, when), &ended);
}

/// Lists everything, in pages.
pub async fn list(client: &mut Client) {
    // Only a single page shows one state of the index, so most listings have one page.
    let max_keys = if client.env.rng.below(4) == 0 { Some(3) } else { None };
    let query = ListQuery { bucket: BUCKET, max_keys, ..ListQuery::default() };
    let mut token: Option<String> = None;
    let mut after: Option<String> = None;
    loop {
        let begun = client.book.moment();
        let page = client.session().list_page(&query, token.as_deref()).await;
        let page = match client.ended("list", page) {
            Ended::Done(page) => page,
            Ended::Refused(other) => return client.book.violation(format!("a listing was refused: {other}")),
            Ended::Not | Ended::Unknown => return,
        };
        let last = page.next.as_ref().and(page.objects.last()).map(|object| object.key.clone());
        let mut listed: BTreeMap<String, Etag> = BTreeMap::new();
        for object in page.objects {
            match etag::parse(&object.etag) {
                Some(etag) => drop(listed.insert(object.key, etag)),
                None => client.book.violation(format!("a listing shows {} with {:?}", object.key, object.etag)),
            }
        }
        client.book.enter_list(begun, (after.as_deref(), last.as_deref()), &listed);
        if page.next.is_none() {
            return;
        }
        token = page.next;
        after = last;
    }
}

async fn upload(client: &mut Client, key: &'static str) {
    let created = client.session().create_upload(BUCKET, key, 0).await;
    let upload = match client.ended("create upload", created) {
        Ended::Done(upload) => upload,
        Ended::Refused(why) => return client.book.violation(format!("an upload to {key} was refused: {why}")),
        Ended::Not | Ended::Unknown => return,
    };
    let parts = parts(client);
    let version = client.book.write(|version| {
        // An object begins with its version, and therefore its first part does.
        let mut parts = parts.clone();
        let first = [&version.to_be_bytes()[..], &parts[0][8..]].concat();
        parts[0] = first.into();
        (parts.concat().into(), book::etag_of_parts(&parts))
    });
    let whole = client.book.content(version);
    let mut stored = Vec::new();
    let mut at = 0;
    for (number, part) in (1_u32..).zip(&parts) {
        let bytes = whole.slice(at..at + part.len());
        at += part.len();
        let etag = format!("\"{}\"", etag::show(&book::etag(&bytes)));
        let call = Call::new(Method::PUT, BUCKET, key)
            .query("partNumber", number.to_string())
            .query("uploadId", upload.id.clone())
            .payload(Payload::Bytes(bytes));
        match client.ask("part", call).await {
            Ended::Done(_) => stored.push(Part { number, etag }),
            Ended::Refused(why) => return client.book.violation(format!("part {number} of {key} was refused: {why}")),
            Ended::Not | Ended::Unknown => return abort(client, &upload).await,
        }
    }
    let when = if client.env.rng.below(3) == 0 { When::Absent } else { When::Always };
    let condition = condition(client, when);
    let begun = client.book.moment();
    let ended = complete(client, &upload, &stored, &condition).await;
    enter(client, key, begun, (Some(version), when), &ended);
    if matches!(ended, Ended::Refused(_)) {
        abort(client, &upload).await;
    }
}

/// Completes an upload with these parts. The load test's client does the same, but does not return the object's version id.
pub async fn complete(client: &mut Client, upload: &Upload, parts: &[Part], condition: &Condition) -> Ended<Reply> {
    let part =
        |Part { number, etag }: &Part| format!("<Part><PartNumber>{number}</PartNumber><ETag>{etag}</ETag></Part>");
    let parts = parts.iter().map(part).collect::<Vec<_>>().concat();
    let document = format!("<CompleteMultipartUpload>{parts}</CompleteMultipartUpload>");
    let call = Call::new(Method::POST, &upload.bucket, &upload.key).query("uploadId", upload.id.clone());
    let call = under(condition, call.payload(Payload::Bytes(document.into())));
    match client.ask("complete", call).await {
        // Status 200 may be followed by an error.
        Ended::Done(reply) if !reply.body.windows(6).any(|at| at == b"<ETag>") => Ended::Unknown,
        ended => ended,
    }
}

async fn abort(client: &mut Client, upload: &Upload) {
    // The result does not matter: nobody completes the upload any more.
    let _whatever = client.session().abort_upload(upload).await;
}

/// One part of any size, or rarely two, of which the first is large.
fn parts(client: &Client) -> Vec<Bytes> {
    let any = |salt: u64, most: u64| {
        let len = 8 + usize::try_from(client.env.rng.below(most)).expect("small");
        content(client.env.rng.u64() ^ salt, len)
    };
    if client.env.rng.below(24) == 0 {
        vec![content(client.env.rng.u64(), PART), any(1, SMALL)]
    } else {
        vec![any(2, LARGE)]
    }
}

/// Reads every key twice, and lists, after all faults have ended. Then does the same for all versions.
pub async fn read_everything(mut client: Client) {
    let client = &mut client;
    for key in KEYS {
        for _ in 0..2 {
            if read(client, key).await.is_none() {
                client.book.violation(format!("{key} cannot be read although all faults have ended"));
            }
        }
    }
    list(client).await;
    if client.bucket != BucketKind::Plain {
        versions::read_everything(client).await;
    }
}
