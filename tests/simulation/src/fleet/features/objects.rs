//! Basic S3 operations in the fleet simulation: tenants create and delete buckets, and write, read, tag and delete
//! objects.

use super::{Action, Actor, Feature, Invariant, VersionExpectation, endpoints};
use crate::fleet::{
    history::{History, ObjectWrite},
    object_audit,
    oracle::exemptions,
    programs::ROUTER_HOSTS,
    run::Fleet,
    steps::{ACCOUNT_COUNT, Step},
    tenant::{EntryPoint, Reply, Request, xml_elements},
};
use async_trait::async_trait;

/// A bucket name that both accounts try to create.
const CONTESTED_BUCKET: &str = "contested";
/// Larger objects are stored as chunks.
pub const INLINE_BYTES_MAX: usize = 2 << 10;

pub struct Objects;

#[async_trait(?Send)]
impl Feature for Objects {
    fn actions(&self) -> Vec<Action> {
        let other_actions = [
            ("upload", 4),
            ("get", 4),
            ("delete", 4),
            ("delete-version", 4),
            ("tag", 3),
            ("create-bucket", 4),
            ("delete-bucket", 2),
        ];

        let other_actions = other_actions.map(|(name, weight)| Actor::Tenant.action(name, weight));
        [Actor::Tenant.action("put", 20).mark_prerequisite()].into_iter().chain(other_actions).collect()
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNT_COUNT {
            for bucket in [unversioned_bucket(account), versioned_bucket(account)] {
                let create_reply = fleet.send_with_retries(account, create_bucket_request(&bucket)).await;
                assert!(create_reply.is_success(), "{bucket}: {create_reply}");
                let write = new_write(fleet, account, bucket, "first", true);
                send_and_record_write(fleet, write.clone(), put_request(&write)).await;
            }
        }
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let entry_point = choose_public_entry_point(fleet, step);
        let earlier_write = step.try_pick("write", &fleet.history().acknowledged_writes(account));
        match (name, earlier_write) {
            ("put", _) => drop(put(fleet, step, choose_write(fleet, step), |request| request).await),
            ("upload", _) => {
                let write = choose_write(fleet, step);
                multipart_upload(fleet, step, write.clone(), |part| part.body(write.body())).await;
            }
            ("create-bucket", _) => {
                let create_reply = fleet
                    .send_and_record(
                        name,
                        account,
                        CONTESTED_BUCKET.into(),
                        create_bucket_request(CONTESTED_BUCKET).via(entry_point),
                    )
                    .await;

                if create_reply.is_success() {
                    put(
                        fleet,
                        step,
                        ObjectWrite { bucket: CONTESTED_BUCKET.into(), ..choose_write(fleet, step) },
                        |request| request,
                    )
                    .await;
                }
            }
            ("delete-bucket", _) => {
                let writes = fleet.history().acknowledged_writes(account);
                for write in writes.iter().filter(|write| write.bucket == CONTESTED_BUCKET) {
                    fleet
                        .send_and_record(
                            "delete-version",
                            account,
                            write.label(),
                            Request::for_version("DELETE", write, None),
                        )
                        .await;
                }

                fleet
                    .send_and_record(
                        name,
                        account,
                        CONTESTED_BUCKET.into(),
                        Request::new("DELETE", CONTESTED_BUCKET).via(entry_point),
                    )
                    .await;
            }
            ("get", Some(write)) => get(fleet, &write, entry_point).await,
            ("delete", Some(write)) => {
                fleet
                    .send_and_record(name, account, write.path(), Request::new("DELETE", write.path()).via(entry_point))
                    .await;
            }
            ("delete-version", Some(write)) if write.version_id.is_some() => {
                fleet
                    .send_and_record(
                        name,
                        account,
                        write.label(),
                        Request::for_version("DELETE", &write, None).via(entry_point),
                    )
                    .await;
            }
            ("tag", Some(write)) if write.version_id.is_some() => {
                let tags = format!(
                    "<Tagging><TagSet><Tag><Key>at</Key><Value>{}</Value></Tag></TagSet></Tagging>",
                    fleet.now_ms()
                );
                let request = Request::for_version("PUT", &write, Some("tagging")).body(tags);
                fleet.send_and_record(name, account, write.label(), request.via(entry_point)).await;
            }
            _ => {}
        }
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, _: u64) -> VersionExpectation {
        let write_label = write.label();
        let path = write.path();
        let started_at = history.events[write.event_index].started_at;
        VersionExpectation::MayBeRemoved.if_true_else_must_exist(match write.version_id {
            Some(_) => {
                history.events_of_kinds(write.account, &["delete-version"]).any(|event| event.subject == write_label)
            }
            None => history.events_of_kinds(write.account, &["put", "delete"]).any(|event| {
                event.subject != write_label
                    && event.subject.starts_with(&path)
                    && event.latest_possible_effect_at() >= started_at
            }),
        })
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            let last_certain_change = |kinds: &[&str], subject: &str| {
                let history = fleet.history();
                let last = history.last_change_if_certain(
                    history.events_of_kinds(account, kinds).filter(|event| event.subject == subject),
                    fleet.now_ms(),
                );
                last.filter(|last| !history.has_event_since(last.started_at, account, &["rewind", "merge"])).cloned()
            };

            if last_certain_change(&["create-bucket", "delete-bucket"], CONTESTED_BUCKET)
                .is_some_and(|last| last.kind == "delete-bucket")
            {
                let exists =
                    fleet.send_with_retries(account, Request::new("HEAD", CONTESTED_BUCKET)).await.is_success();
                fleet.require(!exists, Invariant::DeletedStaysDeleted, || {
                    format!("bucket {CONTESTED_BUCKET} of {} is back", fleet.account_id(account))
                });
            }

            let writes = fleet.history().acknowledged_writes(account);
            for (write, tag_event) in
                writes.iter().filter_map(|write| Some((write, last_certain_change(&["tag"], &write.label())?)))
            {
                let reply = fleet.send_with_retries(account, Request::for_version("GET", write, Some("tagging"))).await;
                let is_correct = !reply.is_success() || reply.text().contains(&tag_event.started_at.to_string());
                fleet.require(is_correct, Invariant::WritesReadable, || format!("{} has lost its tags", write.label()));
            }
        }
    }
}

pub fn unversioned_bucket(account: usize) -> String {
    format!("plain-{account}")
}

pub fn versioned_bucket(account: usize) -> String {
    format!("versioned-{account}")
}

pub fn create_bucket_request(bucket: &str) -> Request {
    Request::new("PUT", bucket).header("x-amz-bucket-object-lock-enabled", (!bucket.starts_with("plain")).to_string())
}

/// Chooses a router or a cell endpoint for a request.
pub fn choose_public_entry_point(fleet: &Fleet, step: Step) -> EntryPoint {
    endpoints::choose_cell_endpoint(fleet, step).unwrap_or_else(|| step.pick("router", &ROUTER_HOSTS).into())
}

/// Chooses a router, a cell endpoint, or sometimes the internal S3 listener (which only routers normally use) of a node
/// whose cell has served the account.
pub fn choose_any_entry_point(fleet: &Fleet, step: Step) -> EntryPoint {
    let cells_that_served_puts: Vec<_> =
        fleet.history().events_of_kinds(step.account, &["put"]).filter_map(|event| event.cell).collect();
    let cell = step.try_pick("old cell", &cells_that_served_puts).filter(|_| step.with_chance_one_in("direct", 8));
    match cell {
        Some(cell) => step.pick("entrance", &fleet.layout.initial_node_hosts(cell)).into(),
        None => {
            endpoints::choose_cell_endpoint(fleet, step).unwrap_or_else(|| step.pick("entrance", &ROUTER_HOSTS).into())
        }
    }
}

pub fn new_write(fleet: &Fleet, account: usize, bucket: String, key: &'static str, is_large: bool) -> ObjectWrite {
    fleet.increment_counter("objects".into());
    let size = fleet.coverage_counters.borrow()["objects"] as usize + if is_large { 3_000 } else { 100 };
    ObjectWrite {
        account,
        bucket,
        key,
        size,
        event_index: 0,
        version_id: None,
        kms_key: None,
        body_with_shared_pieces: None,
    }
}

/// Chooses the object that a step writes.
pub fn choose_write(fleet: &Fleet, step: Step) -> ObjectWrite {
    let bucket = step.pick("bucket", &[unversioned_bucket(step.account), versioned_bucket(step.account)]);
    let key = step.pick("key", &["first", "second", "third", "temporary"]);
    new_write(fleet, step.account, bucket, key, step.with_chance_one_in("large", 2))
}

pub fn put_request(write: &ObjectWrite) -> Request {
    Request::new("PUT", write.path()).header("x-amz-storage-class", write.storage_class()).body(write.body())
}

pub async fn put(
    fleet: &Fleet,
    step: Step,
    write: ObjectWrite,
    customize_request: impl FnOnce(Request) -> Request,
) -> Reply {
    let request = put_request(&write).via(choose_any_entry_point(fleet, step));
    send_and_record_write(fleet, write, customize_request(request)).await
}

pub async fn send_and_record_write(fleet: &Fleet, write: ObjectWrite, request: Request) -> Reply {
    let write_index = fleet.history().writes.len();
    let event_index = fleet.history().events.len();
    fleet.history_mut().writes.push(ObjectWrite { event_index, ..write.clone() });
    let reply = fleet.send_and_record("put", write.account, write.label(), request).await;
    fleet.history_mut().writes[write_index].version_id = reply.header("x-amz-version-id").map(str::to_owned);
    reply
}

/// Writes an object with a multipart upload. The upload stays open for a while, so that it must survive a move of its
/// account.
pub async fn multipart_upload(
    fleet: &Fleet,
    step: Step,
    write: ObjectWrite,
    set_part_source: impl FnOnce(Request) -> Request,
) {
    let account = write.account;
    let path = write.path();
    let entry_point = endpoints::choose_cell_endpoint(fleet, step).unwrap_or(EntryPoint::RouterOrNode(ROUTER_HOSTS[0]));
    let create_request =
        Request::new("POST", format!("{path}?uploads=")).header("x-amz-storage-class", write.storage_class());
    let create_reply = fleet.send(account, create_request.via(entry_point)).await;
    let Some(upload_id) = xml_elements(create_reply.text(), "UploadId").next() else { return };
    let part_request = set_part_source(Request::new("PUT", format!("{path}?partNumber=1&uploadId={upload_id}")));
    let event_index = fleet.history().events.len();
    let part_reply = fleet.send_and_record("upload-part", account, write.label(), part_request.via(entry_point)).await;
    let Some(etag) = part_reply.header("etag").or_else(|| xml_elements(part_reply.text(), "ETag").next()) else {
        return;
    };
    fleet.sleep_ms(step.pick("open", &[10, 1_000, 4_000])).await;

    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    );
    let reply = send_and_record_write(
        fleet,
        write,
        Request::new("POST", format!("{path}?uploadId={upload_id}")).body(parts).via(entry_point),
    )
    .await;
    let history = fleet.history();
    let may_be_lost = history.may_be_rolled_back(&history.events[event_index])
        || history.has_event_since(0, account, &["purge", "delete-account"]);
    fleet.require(may_be_lost || !reply.text().contains("NoSuchUpload"), Invariant::WritesReadable, || {
        format!("the upload of {path} is lost")
    });
}

async fn get(fleet: &Fleet, write: &ObjectWrite, entry_point: EntryPoint) {
    let started_at = fleet.now_ms();
    let path = write.path();
    let reply = fleet.send(write.account, Request::new("GET", &path).via(entry_point)).await;
    let history = fleet.history();
    let is_from_current_cell =
        reply.cell().is_some() && !exemptions::may_still_serve_after_rollback(&history, write.account, reply.cell());

    if let Some(expected) =
        history.known_value_during(write.account, &path, (started_at, fleet.now_ms())).filter(|_| is_from_current_cell)
    {
        object_audit::check_get_response(fleet, Invariant::SingleWritableCell, &path, expected, &reply);
    }
}
