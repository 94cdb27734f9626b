//! Imports in the fleet simulation. An import key opens a bucket, stores versions with the ids, dates and ETags of
//! another service, and usually finishes the import, while the other steps of the run continue. The tenant tries to
//! write to the bucket in the meantime.

mod checks;
mod limits;

use super::{Action, Actor, Feature, Invariant, objects};
use crate::fleet::{
    history::ObjectWrite,
    programs::write_file,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::{Request, xml_elements},
};
use async_trait::async_trait;
use bulkhead_model::{
    Timestamp,
    api::import::{BucketImport, DATE_HEADER, ETAG_HEADER, KEY_ID_PREFIX, VERSION_ID_HEADER},
};
use std::cell::RefCell;

const IMPORT: &str = "import";
const OPEN: &str = "open-import";
const CHANGE: &str = "import-change";
const FINISH: &str = "finish-import";
const TENANT_PUT: &str = "put-during-import";

/// The start of the names of imported buckets. Only this feature checks their versions.
pub const BUCKET_PREFIX: &str = "imported-";
/// The date of the first imported version, in January 2015.
const FIRST_DATE_MS: u64 = 1_420_100_000_000;
/// The key to which the tenant writes, and the version id that the tenant tries to choose.
const TENANT_KEY: &str = "tenant";
const TENANT_VERSION_ID: &str = "the-id-that-a-tenant-chose";

const FIRST_ID: &str = "f1d8a2c4-0b7e-4c55-9a31-000000000001";
const SECOND_ID: &str = "03b6e9d7-52aa-4f08-8c1d-000000000002";
const THIRD_ID: &str = "8c4f7710-e3d2-49b6-b7e5-000000000003";
const MARKER_ID: &str = "5a90c1be-7d46-4e23-a0f9-000000000004";

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Operation {
    Put,
    MultipartUpload,
    /// Repeats the last `Put` of this id, as an importer does after a timeout or a failover.
    PutAgain,
    AddMarker,
    Delete,
}

/// An operation with its key, its version id, and its date in hours after [`FIRST_DATE_MS`].
type ScriptEntry = (Operation, &'static str, &'static str, u64);

const VERSIONED_SCRIPT: &[ScriptEntry] = &[
    (Operation::Put, "history", FIRST_ID, 0),
    (Operation::Put, "history", "null", 1),
    (Operation::AddMarker, "history", MARKER_ID, 2),
    (Operation::MultipartUpload, "history", SECOND_ID, 4),
    // The source's clock went back.
    (Operation::Put, "history", THIRD_ID, 3),
    (Operation::Put, "changed", FIRST_ID, 5),
    (Operation::Put, "changed", SECOND_ID, 5),
    (Operation::Put, "changed", "null", 6),
    (Operation::PutAgain, "history", THIRD_ID, 3),
    (Operation::Put, "changed", FIRST_ID, 7),
    (Operation::Delete, "changed", SECOND_ID, 0),
    (Operation::AddMarker, "changed", "null", 8),
];

const UNVERSIONED_SCRIPT: &[ScriptEntry] = &[
    (Operation::Put, "changed", "null", 0),
    (Operation::Put, "deleted", "null", 2),
    (Operation::MultipartUpload, "uploaded", "null", 3),
    (Operation::Put, "changed", "null", 4),
    (Operation::Delete, "deleted", "null", 0),
];

/// An attempt of the importer to store or delete a version.
#[derive(Debug, Clone)]
struct Change {
    operation: Operation,
    /// For a delete marker or a deletion, only the path and the event have a meaning.
    write: ObjectWrite,
    version_id: &'static str,
    date: Timestamp,
}

impl Change {
    fn etag(&self) -> String {
        let part_count = if self.operation == Operation::MultipartUpload { "-3" } else { "" };
        format!("{:032x}{part_count}", self.write.size)
    }
}

#[derive(Default)]
pub struct Imports {
    started_accounts: RefCell<Vec<usize>>,
    changes: RefCell<Vec<Change>>,
}

#[async_trait(?Send)]
impl Feature for Imports {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Tenant.action(IMPORT, 0)]
    }

    fn extra_actions(&self, seed: u64) -> Vec<&'static str> {
        if seed.is_multiple_of(3) { Vec::new() } else { vec![IMPORT] }
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[FINISH, checks::REQUIRED_VERSIONS_COUNTER, checks::REQUIRED_DELETIONS_COUNTER]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        if self.started_accounts.borrow().contains(&step.account) {
            return;
        }

        self.started_accounts.borrow_mut().push(step.account);
        let is_versioned = !step.with_chance_one_in("unversioned", 4);
        if fleet.retry_for(5_000, async || open_bucket(fleet, step, is_versioned).await).await.is_err() {
            return;
        }

        let script = if is_versioned { VERSIONED_SCRIPT } else { UNVERSIONED_SCRIPT };
        for (index, entry) in script.iter().enumerate() {
            fleet.sleep_ms(step.pick(&format!("pause {index}"), &[5, 100, 400, 1_000])).await;
            self.send_change(fleet, step, *entry, is_versioned).await;
            if step.with_chance_one_in(&format!("tenant {index}"), 4) {
                put_as_tenant(fleet, step.account, index % 2 == 0).await;
            }
        }

        if !step.with_chance_one_in("stays open", 3) {
            let request = as_importer(step, state_request(step.account, false));
            fleet.send_and_record(FINISH, step.account, bucket(step.account), request).await;
        }

        for has_import_headers in [true, false] {
            put_as_tenant(fleet, step.account, has_import_headers).await;
        }
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            if fleet.history().has_event_since(0, account, &[OPEN]) {
                let mut changes = self.changes.borrow().clone();
                changes.retain(|change| change.write.account == account);
                checks::check_bucket(fleet, account, &changes).await;
            }
        }
    }
}

impl Imports {
    async fn send_change(&self, fleet: &Fleet, step: Step, entry: ScriptEntry, is_versioned: bool) {
        let (operation, key, version_id, hours) = entry;
        let account = step.account;
        let is_same_version = |change: &&Change| {
            (change.write.account, change.write.key, change.version_id) == (account, key, version_id)
        };
        let earlier_write = self.changes.borrow().iter().rfind(is_same_version).map(|change| change.write.clone());
        let mut write = earlier_write.filter(|_| operation == Operation::PutAgain).unwrap_or_else(|| {
            let is_large = step.with_chance_one_in(&format!("large {hours}"), 2);
            objects::new_write(fleet, account, bucket(account), key, is_large)
        });
        write.version_id = is_versioned.then(|| version_id.to_owned());

        let mut change = Change { operation, write, version_id, date: Timestamp(FIRST_DATE_MS + hours * 3_600_000) };
        let Some(request) = change_request(fleet, step, &change).await else { return };
        let subject = format!("{operation:?} {} as {version_id}", change.write.label());
        change.write.event_index = fleet.history().events.len();
        self.changes.borrow_mut().push(change);
        fleet.send_and_record(CHANGE, account, subject, as_importer(step, request)).await;
    }
}

fn bucket(account: usize) -> String {
    format!("{BUCKET_PREFIX}{account}")
}

/// The id of the key that imports the account's bucket.
fn key_id(account: usize) -> String {
    format!("{KEY_ID_PREFIX}{account}")
}

/// Each key has its own secret, because a rekey revokes the ones that were used.
fn secret(key_id: &str) -> String {
    format!("the secret of {key_id}")
}

fn signed_by(key_id: String, mut request: Request) -> Request {
    let secret = secret(&key_id);
    request.credentials = Some((key_id, secret));
    request
}

fn as_importer(step: Step, request: Request) -> Request {
    signed_by(key_id(step.account), request)
}

fn state_request(account: usize, is_open: bool) -> Request {
    let state = BucketImport { source: "http://minio.example.com".into(), is_open };
    let body = serde_json::to_string(&state).expect("plain values");
    Request::new("PUT", format!("{}?import-state=", bucket(account))).body(body)
}

async fn create_key(fleet: &Fleet, account: usize, key_id: &str) {
    write_file("secrets/import", &secret(key_id));
    let command_line =
        format!("key create {} --key-id {key_id} --secret-file secrets/import", fleet.account_id(account));
    let result = fleet.run_cli(&command_line).await;
    fleet.log(format!("# creating the key {key_id}: {:?}: {:.200}", result.outcome, result.text));
}

/// Takes over an import that may still be open with a new key, and closes it, so that the tenant can empty the bucket.
pub async fn close_bucket(fleet: &Fleet, account: usize) {
    let key_id = format!("{}-closing", key_id(account));
    let send = |is_open| fleet.send(account, signed_by(key_id.clone(), state_request(account, is_open)));
    let attempt = async || {
        create_key(fleet, account, &key_id).await;
        let open_reply = send(true).await;
        let reply = send(false).await;
        let is_closed = reply.is_success() || open_reply.text().contains("BucketNotEmpty");
        is_closed.then_some(()).ok_or_else(|| reply.to_string())
    };

    let result = fleet.eventually(attempt).await;
    fleet.require(result.is_ok(), Invariant::OperationsFinish, || format!("an import cannot be closed: {result:?}"));
}

/// Creates the import key and the bucket, and opens the bucket. Every part can be repeated.
async fn open_bucket(fleet: &Fleet, step: Step, is_versioned: bool) -> Result<(), String> {
    let account = step.account;
    create_key(fleet, account, &key_id(account)).await;

    let create_request =
        Request::new("PUT", bucket(account)).header("x-amz-bucket-object-lock-enabled", is_versioned.to_string());
    fleet.send(account, as_importer(step, create_request)).await;

    let open_request = as_importer(step, state_request(account, true));
    let reply = fleet.send_and_record(OPEN, account, bucket(account), open_request).await;
    reply.is_success().then_some(()).ok_or_else(|| reply.to_string())
}

/// Returns the request that makes the change, or `None` if the part of a multipart upload could not be stored.
async fn change_request(fleet: &Fleet, step: Step, change: &Change) -> Option<Request> {
    let write = &change.write;
    let request = match change.operation {
        Operation::Put | Operation::PutAgain => objects::put_request(write).header(ETAG_HEADER, change.etag()),
        Operation::MultipartUpload => upload_part(fleet, step, write).await?.header(ETAG_HEADER, change.etag()),
        Operation::AddMarker => Request::new("DELETE", write.path()),
        Operation::Delete => {
            return Some(Request::new("DELETE", format!("{}?versionId={}", write.path(), change.version_id)));
        }
    };

    let request = request.header(VERSION_ID_HEADER, change.version_id).header(DATE_HEADER, change.date.0.to_string());
    Some(request.via(objects::choose_public_entry_point(fleet, step)))
}

/// Starts a multipart upload with one part, and returns the request that completes it.
async fn upload_part(fleet: &Fleet, step: Step, write: &ObjectWrite) -> Option<Request> {
    let path = write.path();
    let send = |request| fleet.send(write.account, as_importer(step, request));
    let create_reply = send(Request::new("POST", format!("{path}?uploads="))).await;
    let upload_id = xml_elements(create_reply.text(), "UploadId").next()?;

    let part_request = Request::new("PUT", format!("{path}?partNumber=1&uploadId={upload_id}")).body(write.body());
    let part_reply = send(part_request).await;
    let etag = part_reply.header("etag")?;
    fleet.sleep_ms(step.pick("open", &[10, 1_000])).await;

    let part = format!("<Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part>");
    let document = format!("<CompleteMultipartUpload>{part}</CompleteMultipartUpload>");
    Some(Request::new("POST", format!("{path}?uploadId={upload_id}")).body(document))
}

/// Writes to the bucket with the tenant's own root key.
async fn put_as_tenant(fleet: &Fleet, account: usize, has_import_headers: bool) {
    let write = objects::new_write(fleet, account, bucket(account), TENANT_KEY, false);
    let mut request = objects::put_request(&write);
    if has_import_headers {
        request = request.header(VERSION_ID_HEADER, TENANT_VERSION_ID).header(DATE_HEADER, FIRST_DATE_MS.to_string());
    }
    fleet.send_and_record(TENANT_PUT, account, write.label(), request).await;
}
