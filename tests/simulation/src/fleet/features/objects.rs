//! Tenants create and delete buckets, and write, read, tag and delete objects.

use super::{Action, Actor, Fate, Feature, Rule, endpoints};
use crate::fleet::{
    audit,
    history::{History, Write},
    oracle::exemptions,
    plan::{ACCOUNTS, Step},
    programs::ROUTERS,
    scenario::Fleet,
    tenant::{Entrance, Reply, Request, elements},
};
use async_trait::async_trait;

/// Both accounts compete for this name.
const CONTESTED: &str = "contested";
/// Larger objects are stored as chunks.
pub const INLINE_MAX: usize = 2 << 10;

pub struct Objects;

#[async_trait(?Send)]
impl Feature for Objects {
    fn actions(&self) -> Vec<Action> {
        let others = [
            ("upload", 4),
            ("get", 4),
            ("delete", 4),
            ("delete-version", 4),
            ("tag", 3),
            ("create-bucket", 4),
            ("delete-bucket", 2),
        ];
        let others = others.map(|(name, weight)| Actor::Tenant.does(name, weight));
        [Actor::Tenant.does("put", 20).early()].into_iter().chain(others).collect()
    }

    async fn set_up(&self, fleet: &Fleet) {
        for account in 0..ACCOUNTS {
            for bucket in [plain(account), versioned(account)] {
                let created = fleet.insist(account, create(&bucket)).await;
                assert!(created.is_done(), "{bucket}: {created}");
                let write = new_write(fleet, account, bucket, "first", true);
                store(fleet, write.clone(), put_request(&write)).await;
            }
        }
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let name = step.action.name;
        let account = step.account;
        let via = public_entrance(fleet, step);
        let earlier = step.pick_any("write", &fleet.history().acknowledged(account));
        match (name, earlier) {
            ("put", _) => drop(put(fleet, step, choose(fleet, step), |request| request).await),
            ("upload", _) => {
                let write = choose(fleet, step);
                upload(fleet, step, write.clone(), |part| part.body(write.body())).await;
            }
            ("create-bucket", _) => {
                let created = fleet.change(name, account, CONTESTED.into(), create(CONTESTED).via(via)).await;
                if created.is_done() {
                    put(fleet, step, Write { bucket: CONTESTED.into(), ..choose(fleet, step) }, |request| request)
                        .await;
                }
            }
            ("delete-bucket", _) => {
                let all = fleet.history().acknowledged(account);
                for write in all.iter().filter(|write| write.bucket == CONTESTED) {
                    fleet
                        .change("delete-version", account, write.name(), Request::of_version("DELETE", write, None))
                        .await;
                }
                fleet.change(name, account, CONTESTED.into(), Request::new("DELETE", CONTESTED).via(via)).await;
            }
            ("get", Some(write)) => get(fleet, &write, via).await,
            ("delete", Some(write)) => {
                fleet.change(name, account, write.path(), Request::new("DELETE", write.path()).via(via)).await;
            }
            ("delete-version", Some(write)) if write.version.is_some() => {
                fleet.change(name, account, write.name(), Request::of_version("DELETE", &write, None).via(via)).await;
            }
            ("tag", Some(write)) if write.version.is_some() => {
                let tags = format!(
                    "<Tagging><TagSet><Tag><Key>at</Key><Value>{}</Value></Tag></TagSet></Tagging>",
                    fleet.now()
                );
                let request = Request::of_version("PUT", &write, Some("tagging")).body(tags);
                fleet.change(name, account, write.name(), request.via(via)).await;
            }
            _ => {}
        }
    }

    fn fate(&self, history: &History, write: &Write, _: u64) -> Fate {
        let name = write.name();
        let path = write.path();
        let began = history.events[write.event].began;
        Fate::MayBeRemoved.when(match write.version {
            Some(_) => history.of(write.account, &["delete-version"]).any(|event| event.subject == name),
            None => history
                .of(write.account, &["put", "delete"])
                .any(|event| event.subject != name && event.subject.starts_with(&path) && event.until() >= began),
        })
    }

    async fn check(&self, fleet: &Fleet) {
        for account in (0..ACCOUNTS).filter(|account| !fleet.history().missing.contains(account)) {
            let last = |kinds: &[&str], subject: &str| {
                let history = fleet.history();
                let last =
                    history.last(history.of(account, kinds).filter(|event| event.subject == subject), fleet.now());
                last.filter(|last| !history.since(last.began, account, &["rewind", "merge"])).cloned()
            };
            if last(&["create-bucket", "delete-bucket"], CONTESTED).is_some_and(|last| last.kind == "delete-bucket") {
                let is_back = fleet.insist(account, Request::new("HEAD", CONTESTED)).await.is_done();
                fleet.require(!is_back, Rule::StaysDeleted, || {
                    format!("bucket {CONTESTED} of {} is back", fleet.id(account))
                });
            }
            let all = fleet.history().acknowledged(account);
            for (write, tagged) in all.iter().filter_map(|write| Some((write, last(&["tag"], &write.name())?))) {
                let reply = fleet.insist(account, Request::of_version("GET", write, Some("tagging"))).await;
                let is_right = !reply.is_done() || reply.text().contains(&tagged.began.to_string());
                fleet.require(is_right, Rule::Readable, || format!("{} has lost its tags", write.name()));
            }
        }
    }
}

pub fn plain(account: usize) -> String {
    format!("plain-{account}")
}

pub fn versioned(account: usize) -> String {
    format!("versioned-{account}")
}

pub fn create(bucket: &str) -> Request {
    Request::new("PUT", bucket).header("x-amz-bucket-object-lock-enabled", (!bucket.starts_with("plain")).to_string())
}

/// A router or a cell endpoint.
pub fn public_entrance(fleet: &Fleet, step: Step) -> Entrance {
    endpoints::choose(fleet, step).unwrap_or_else(|| step.pick("router", &ROUTERS).into())
}

/// A router, a cell endpoint, or sometimes the internal listener of a cell that has served the account.
pub fn entrance(fleet: &Fleet, step: Step) -> Entrance {
    let known: Vec<_> = fleet.history().of(step.account, &["put"]).filter_map(|event| event.cell).collect();
    let cell = step.pick_any("old cell", &known).filter(|_| step.one_in("direct", 8));
    match cell {
        Some(cell) => step.pick("entrance", &fleet.shape.nodes(cell)).into(),
        None => endpoints::choose(fleet, step).unwrap_or_else(|| step.pick("entrance", &ROUTERS).into()),
    }
}

pub fn new_write(fleet: &Fleet, account: usize, bucket: String, key: &'static str, is_large: bool) -> Write {
    fleet.count("objects".into());
    let size = fleet.counts.borrow()["objects"] as usize + if is_large { 3_000 } else { 100 };
    Write { account, bucket, key, size, event: 0, version: None, kms_key: None, overlapping: None }
}

/// The object that a step writes.
pub fn choose(fleet: &Fleet, step: Step) -> Write {
    let bucket = step.pick("bucket", &[plain(step.account), versioned(step.account)]);
    let key = step.pick("key", &["first", "second", "third", "temporary"]);
    new_write(fleet, step.account, bucket, key, step.one_in("large", 2))
}

pub fn put_request(write: &Write) -> Request {
    Request::new("PUT", write.path()).header("x-amz-storage-class", write.class()).body(write.body())
}

pub async fn put(fleet: &Fleet, step: Step, write: Write, amend: impl FnOnce(Request) -> Request) -> Reply {
    let request = put_request(&write).via(entrance(fleet, step));
    store(fleet, write, amend(request)).await
}

pub async fn store(fleet: &Fleet, write: Write, request: Request) -> Reply {
    let at = fleet.history().writes.len();
    let event = fleet.history().events.len();
    fleet.history_mut().writes.push(Write { event, ..write.clone() });
    let reply = fleet.change("put", write.account, write.name(), request).await;
    fleet.history_mut().writes[at].version = reply.header("x-amz-version-id").map(str::to_owned);
    reply
}

/// The upload stays open for a while, so that it has to follow its account.
pub async fn upload(fleet: &Fleet, step: Step, write: Write, fill: impl FnOnce(Request) -> Request) {
    let account = write.account;
    let path = write.path();
    let via = endpoints::choose(fleet, step).unwrap_or(Entrance::Host(ROUTERS[0]));
    let begin = Request::new("POST", format!("{path}?uploads=")).header("x-amz-storage-class", write.class());
    let begun = fleet.send(account, begin.via(via)).await;
    let Some(id) = elements(begun.text(), "UploadId").next() else { return };
    let part = fill(Request::new("PUT", format!("{path}?partNumber=1&uploadId={id}")));
    let event = fleet.history().events.len();
    let part = fleet.change("upload-part", account, write.name(), part.via(via)).await;
    let Some(etag) = part.header("etag").or_else(|| elements(part.text(), "ETag").next()) else { return };
    fleet.sleep(step.pick("open", &[10, 1_000, 4_000])).await;
    let parts = format!(
        "<CompleteMultipartUpload><Part><PartNumber>1</PartNumber><ETag>{etag}</ETag></Part></CompleteMultipartUpload>"
    );
    let reply = store(fleet, write, Request::new("POST", format!("{path}?uploadId={id}")).body(parts).via(via)).await;
    let history = fleet.history();
    let may_be_gone =
        history.may_be_undone(&history.events[event]) || history.since(0, account, &["purge", "delete-account"]);
    fleet.require(may_be_gone || !reply.text().contains("NoSuchUpload"), Rule::Readable, || {
        format!("the upload of {path} is lost")
    });
}

async fn get(fleet: &Fleet, write: &Write, via: Entrance) {
    let began = fleet.now();
    let path = write.path();
    let reply = fleet.send(write.account, Request::new("GET", &path).via(via)).await;
    let history = fleet.history();
    let is_current = reply.cell().is_some() && !exemptions::may_be_former_cell(&history, write.account, reply.cell());
    if let Some(expected) = history.current(write.account, &path, (began, fleet.now())).filter(|_| is_current) {
        audit::compare(fleet, Rule::OneWriter, &path, expected, &reply);
    }
}
