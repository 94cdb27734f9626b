//! Basic S3 operations in the fleet simulation: tenants create and delete buckets, and write, read, tag and delete
//! objects.

use super::{Action, Actor, Feature, Rule, VersionOutcome, endpoints};
use crate::fleet::{
    audit,
    history::{History, Write},
    oracle::exemptions,
    plan::{ACCOUNTS, Step},
    programs::ROUTERS,
    scenario::Fleet,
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
        [Actor::Tenant.action("put", 20).prerequisite()].into_iter().chain(other_actions).collect()
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNTS {
            for bucket in [plain_bucket(account), versioned_bucket(account)] {
                let create_reply = fleet.send_with_retries(account, create_bucket_request(&bucket)).await;
                assert!(create_reply.is_done(), "{bucket}: {create_reply}");
                let write = new_write(fleet, account, bucket, "first", true);
                store(fleet, write.clone(), put_request(&write)).await;
            }
        }
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let entry_point = public_entry_point(fleet, step);
        let earlier_write = step.pick_any("write", &fleet.history().acknowledged_writes(account));
        match (name, earlier_write) {
            ("put", _) => drop(put(fleet, step, choose_write(fleet, step), |request| request).await),
            ("upload", _) => {
                let write = choose_write(fleet, step);
                upload(fleet, step, write.clone(), |part| part.body(write.body())).await;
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

                if create_reply.is_done() {
                    put(
                        fleet,
                        step,
                        Write { bucket: CONTESTED_BUCKET.into(), ..choose_write(fleet, step) },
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
                            write.name(),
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
            ("delete-version", Some(write)) if write.version.is_some() => {
                fleet
                    .send_and_record(
                        name,
                        account,
                        write.name(),
                        Request::for_version("DELETE", &write, None).via(entry_point),
                    )
                    .await;
            }
            ("tag", Some(write)) if write.version.is_some() => {
                let tags = format!(
                    "<Tagging><TagSet><Tag><Key>at</Key><Value>{}</Value></Tag></TagSet></Tagging>",
                    fleet.now()
                );
                let request = Request::for_version("PUT", &write, Some("tagging")).body(tags);
                fleet.send_and_record(name, account, write.name(), request.via(entry_point)).await;
            }
            _ => {}
        }
    }

    fn version_outcome(&self, history: &History, write: &Write, _: u64) -> VersionOutcome {
        let name = write.name();
        let path = write.path();
        let started_at = history.events[write.event_index].started_at;
        VersionOutcome::MayBeRemoved.only_if(match write.version {
            Some(_) => history.events_of(write.account, &["delete-version"]).any(|event| event.subject == name),
            None => history.events_of(write.account, &["put", "delete"]).any(|event| {
                event.subject != name && event.subject.starts_with(&path) && event.latest_effect_at() >= started_at
            }),
        })
    }

    async fn check(&self, fleet: &Fleet) {
        for account in (0..ACCOUNTS).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            let last_change = |kinds: &[&str], subject: &str| {
                let history = fleet.history();
                let last = history.last_certain_change(
                    history.events_of(account, kinds).filter(|event| event.subject == subject),
                    fleet.now(),
                );
                last.filter(|last| !history.has_event_since(last.started_at, account, &["rewind", "merge"])).cloned()
            };

            if last_change(&["create-bucket", "delete-bucket"], CONTESTED_BUCKET)
                .is_some_and(|last| last.kind == "delete-bucket")
            {
                let exists = fleet.send_with_retries(account, Request::new("HEAD", CONTESTED_BUCKET)).await.is_done();
                fleet.require(!exists, Rule::StaysDeleted, || {
                    format!("bucket {CONTESTED_BUCKET} of {} is back", fleet.account_id(account))
                });
            }

            let writes = fleet.history().acknowledged_writes(account);
            for (write, tag_event) in
                writes.iter().filter_map(|write| Some((write, last_change(&["tag"], &write.name())?)))
            {
                let reply = fleet.send_with_retries(account, Request::for_version("GET", write, Some("tagging"))).await;
                let is_correct = !reply.is_done() || reply.text().contains(&tag_event.started_at.to_string());
                fleet.require(is_correct, Rule::Readable, || format!("{} has lost its tags", write.name()));
            }
        }
    }
}

pub fn plain_bucket(account: usize) -> String {
    format!("plain-{account}")
}

pub fn versioned_bucket(account: usize) -> String {
    format!("versioned-{account}")
}

pub fn create_bucket_request(bucket: &str) -> Request {
    Request::new("PUT", bucket).header("x-amz-bucket-object-lock-enabled", (!bucket.starts_with("plain")).to_string())
}

/// Chooses a router or a cell endpoint for a request.
pub fn public_entry_point(fleet: &Fleet, step: Step) -> EntryPoint {
    endpoints::choose(fleet, step).unwrap_or_else(|| step.pick("router", &ROUTERS).into())
}

/// Chooses a router, a cell endpoint, or sometimes the internal listener of a cell that has served the account.
pub fn any_entry_point(fleet: &Fleet, step: Step) -> EntryPoint {
    let previous_cells: Vec<_> =
        fleet.history().events_of(step.account, &["put"]).filter_map(|event| event.cell).collect();
    let cell = step.pick_any("old cell", &previous_cells).filter(|_| step.one_in("direct", 8));
    match cell {
        Some(cell) => step.pick("entrance", &fleet.layout.nodes(cell)).into(),
        None => endpoints::choose(fleet, step).unwrap_or_else(|| step.pick("entrance", &ROUTERS).into()),
    }
}

pub fn new_write(fleet: &Fleet, account: usize, bucket: String, key: &'static str, is_large: bool) -> Write {
    fleet.increment_count("objects".into());
    let size = fleet.counts.borrow()["objects"] as usize + if is_large { 3_000 } else { 100 };
    Write { account, bucket, key, size, event_index: 0, version: None, kms_key: None, overlapping_body: None }
}

/// Chooses the object that a step writes.
pub fn choose_write(fleet: &Fleet, step: Step) -> Write {
    let bucket = step.pick("bucket", &[plain_bucket(step.account), versioned_bucket(step.account)]);
    let key = step.pick("key", &["first", "second", "third", "temporary"]);
    new_write(fleet, step.account, bucket, key, step.one_in("large", 2))
}

pub fn put_request(write: &Write) -> Request {
    Request::new("PUT", write.path()).header("x-amz-storage-class", write.class()).body(write.body())
}

pub async fn put(fleet: &Fleet, step: Step, write: Write, customize: impl FnOnce(Request) -> Request) -> Reply {
    let request = put_request(&write).via(any_entry_point(fleet, step));
    store(fleet, write, customize(request)).await
}

pub async fn store(fleet: &Fleet, write: Write, request: Request) -> Reply {
    let write_index = fleet.history().writes.len();
    let event_index = fleet.history().events.len();
    fleet.history_mut().writes.push(Write { event_index, ..write.clone() });
    let reply = fleet.send_and_record("put", write.account, write.name(), request).await;
    fleet.history_mut().writes[write_index].version = reply.header("x-amz-version-id").map(str::to_owned);
    reply
}

/// Writes an object with a multipart upload. The upload stays open for a while, so that it must survive a move of its
/// account.
pub async fn upload(fleet: &Fleet, step: Step, write: Write, set_part_source: impl FnOnce(Request) -> Request) {
    let account = write.account;
    let path = write.path();
    let entry_point = endpoints::choose(fleet, step).unwrap_or(EntryPoint::Host(ROUTERS[0]));
    let create_request = Request::new("POST", format!("{path}?uploads=")).header("x-amz-storage-class", write.class());
    let create_reply = fleet.send(account, create_request.via(entry_point)).await;
    let Some(id) = xml_elements(create_reply.text(), "UploadId").next() else { return };
    let part_request = set_part_source(Request::new("PUT", format!("{path}?partNumber=1&uploadId={id}")));
    let event_index = fleet.history().events.len();
    let part_reply = fleet.send_and_record("upload-part", account, write.name(), part_request.via(entry_point)).await;
    let Some(etag) = part_reply.header("etag").or_else(|| xml_elements(part_reply.text(), "ETag").next()) else {
        return;
    };
    fleet.sleep(step.pick("open", &[10, 1_000, 4_000])).await;

    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    );
    let reply =
        store(fleet, write, Request::new("POST", format!("{path}?uploadId={id}")).body(parts).via(entry_point)).await;
    let history = fleet.history();
    let may_be_lost = history.may_be_undone(&history.events[event_index])
        || history.has_event_since(0, account, &["purge", "delete-account"]);
    fleet.require(may_be_lost || !reply.text().contains("NoSuchUpload"), Rule::Readable, || {
        format!("the upload of {path} is lost")
    });
}

async fn get(fleet: &Fleet, write: &Write, entry_point: EntryPoint) {
    let started_at = fleet.now();
    let path = write.path();
    let reply = fleet.send(write.account, Request::new("GET", &path).via(entry_point)).await;
    let history = fleet.history();
    let is_current = reply.cell().is_some() && !exemptions::may_be_former_cell(&history, write.account, reply.cell());

    if let Some(expected) =
        history.certain_value(write.account, &path, (started_at, fleet.now())).filter(|_| is_current)
    {
        audit::check_get_response(fleet, Rule::OneWriter, &path, expected, &reply);
    }
}
