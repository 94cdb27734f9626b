//! Tenants copy objects and ranges, and upload overlapping bodies to deduplicating buckets. The other features treat the results like any other object.

use super::{Action, Actor, Feature, Rule, leaks, objects};
use crate::{
    fleet::{
        history::{DAY, Outcome, Write},
        oracle::exemptions,
        plan::{ACCOUNTS, Step},
        scenario::Fleet,
        tenant::{Request, elements},
    },
    pieces::{self, PIECE_BYTES},
    sharing::stored_twice,
};
use async_trait::async_trait;
use bulkhead_api::Standby;
use bulkhead_cell_index::{
    bookkeeping::BlobState,
    copy::contents,
    format, keys,
    record::{BlobId, Object},
    testing::{audit, sharing},
    unsent,
};
use bulkhead_model::{
    AccountId,
    api::cell::{NodeJobs, Timers},
};
use bulkhead_pieces::{
    frame::{self, Encoding},
    messages::{Copied, CopyObjects, Outcomes, PutObjects, etags_digest},
};
use bulkhead_replica::Reader;
use std::{cell::RefCell, collections::BTreeMap};

const INLINE: &str = "shared inline bodies";
const PACKS: &str = "shared packs";
const TRANSFERRED: &str = "shared blobs from another cell";
const REWRITTEN: &str = "nodes that rewrote packs";
const BATCHES: &str = "objects copied in batches";
const EMPTIED: &str = "fleets emptied by their tenants";

#[derive(Default)]
pub struct Sharing {
    /// The accounts that have performed one of the actions, and whether they have tried to enable deduplication.
    users: RefCell<BTreeMap<usize, bool>>,
}

#[async_trait(?Send)]
impl Feature for Sharing {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Tenant.does("put-overlapping", 4).early(),
            Actor::Tenant.does("copy", 5).early(),
            Actor::Tenant.does("copy-range", 3),
        ]
    }

    fn incidents(&self) -> &'static [&'static str] {
        &[
            "put-overlapping replicate 400 copy copy-range 300 move 1500 copy delete 1000 rewind",
            "put-overlapping backup 1500 copy copy-range 300 backup 1500 lose-cell 100 write-off 2000",
            "add-standby put-overlapping 1200 partition 50 copy put-overlapping 400 failover",
        ]
    }

    fn required_counts(&self) -> &'static [&'static str] {
        &[INLINE, PACKS, TRANSFERRED, REWRITTEN, BATCHES, EMPTIED]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let is_enabled = *self.users.borrow_mut().entry(step.account).or_default();
        match step.action.name {
            "copy" if step.one_in("archive", 3) => archive(fleet, step).await,
            "copy" => copy(fleet, step).await,
            "copy-range" => copy_range(fleet, step).await,
            _ => {
                if !is_enabled {
                    self.users.borrow_mut().insert(step.account, true);
                    deduplicate(fleet, step).await;
                }
                // The second body is the start of the first, and in a plain bucket leaves most of the pack unused.
                for count in [5, 1] {
                    objects::put(fleet, step, overlapping(fleet, step, count), |request| request).await;
                }
            }
        }
        self.check(fleet).await;
    }

    /// Runs without these actions take no time here, so that recorded runs stay the same.
    async fn check(&self, fleet: &Fleet) {
        if self.users.borrow().is_empty() {
            return;
        }
        for (host, replica) in fleet.world.with(|world| world.replicas()).await {
            let view = replica.local_view();
            audit::references(&view);
            for account in
                (0..ACCOUNTS).filter(|account| !exemptions::may_have_duplicate_blobs(&fleet.history(), *account))
            {
                let id = fleet.id(account);
                let mut duplicates = stored_twice(&view, fleet.id(account));
                duplicates.retain(|origin| !is_unsent(&view, id, *origin));
                fleet.require(duplicates.is_empty(), Rule::Space, || {
                    let mut copies = sharing::shared_blobs(&view);
                    copies.retain(|_, copy| duplicates.contains(&copy.origin));
                    format!("{id} has grown on host {host}: {duplicates:?}, stored as {copies:?}")
                });
            }
            for (blob, one) in
                sharing::shared_blobs(&view).iter().filter(|(_, one)| one.holders.values().sum::<u64>() > 1)
            {
                let counts =
                    [(INLINE, one.chunk_bytes == 0), (PACKS, one.pieces > 0), (TRANSFERRED, one.origin != *blob)];
                counts.into_iter().filter(|(_, applies)| *applies).for_each(|(name, _)| fleet.count(name.into()));
            }
        }
    }

    /// The tenants delete everything. All space must return once the undo logs have expired, in the standbys too.
    async fn tear_down(&self, fleet: &Fleet) {
        if self.users.borrow().is_empty() {
            return;
        }
        count_rewrites(fleet).await;
        let has_holds = (0..ACCOUNTS).any(|account| fleet.history().since(0, account, &["hold"]));
        if fleet.seed % 8 != 1 || has_holds || exemptions::may_have_rollout_object(&fleet.history()) {
            return;
        }
        fleet.jump(61 * DAY).await;
        fleet.sleep(3_000).await;
        for account in (0..ACCOUNTS).filter(|account| !fleet.history().missing.contains(account)) {
            let buckets = fleet.insist(account, Request::new("GET", "")).await;
            for bucket in elements(buckets.text(), "Name") {
                empty(fleet, account, bucket).await;
            }
            expire_unsent_writes(fleet, account).await;
        }
        fleet.sleep(2_500).await;
        let forgotten = fleet.eventually(async || {
            fleet.jump(8 * DAY).await;
            fleet.sleep(2_500).await;
            for (host, replica) in fleet.world.with(|world| world.replicas()).await {
                let view = replica.local_view();
                // Without blobs, the recount allows no shares, savings or hints either.
                audit::references(&view);
                for family in [keys::blobs::FAMILY, keys::inline::FAMILY] {
                    let mut cursor = view.cursor(family);
                    cursor.seek(&[]).expect("memory");
                    if let Some((key, value)) = cursor.entry() {
                        let blob = keys::blobs::blob(key).expect("a blob id");
                        let state = format::decode::<BlobState>(value).ok();
                        let shares = keys::undo::shares(blob).get(&view);
                        return Err(format!(
                            "host {host} still has {blob:?} in {}: {state:?}, {shares:?}",
                            family.name
                        ));
                    }
                }
            }
            Ok(())
        });
        let forgotten = forgotten.await;
        // A standby regularly writes a chunk to test its cell.
        for Standby { account_id: id, cell, .. } in fleet.read::<Vec<Standby>>("account standby").await {
            fleet.command("give-up", fleet.index(id), format!("account standby remove {id} {cell} --yes")).await;
        }
        let freed = forgotten.and(leaks::await_empty(fleet).await);
        fleet.count(EMPTIED.into());
        fleet.require(freed.is_ok(), Rule::Space, || format!("all objects are deleted, but {freed:?}"));
    }
}

async fn expire_unsent_writes(fleet: &Fleet, account: usize) {
    let id = fleet.id(account);
    for timers in fleet.read::<Vec<Timers>>(&format!("account timers {id}")).await {
        for paused in timers.paused_rules.iter().filter(|paused| unsent::is_hidden(&paused.bucket)) {
            let line = format!("account timers {id} --confirm --bucket {} --yes", paused.bucket);
            fleet.command("confirm-rules", account, line).await;
        }
    }
}

/// Whether a saved unsent write has a blob with this origin.
fn is_unsent(view: &dyn Reader, account: AccountId, origin: BlobId) -> bool {
    let Some(bucket) = unsent::bucket(view, account).expect("memory") else { return false };
    let rows = contents(view, bucket.id, None, usize::MAX).expect("memory");
    rows.into_iter().filter_map(|row| row.value).any(|value| {
        let Object { encryption, .. } = format::decode(&value).expect("the hidden bucket has only objects");
        encryption.is_some_and(|encryption| encryption.origins.into_values().any(|own| own == origin))
    })
}

async fn count_rewrites(fleet: &Fleet) {
    for node in fleet.provisioner.cells().into_iter().flat_map(|cell| fleet.shape.nodes(cell)) {
        let status = leaks::ask::<NodeJobs>(node, "/admin/v1/jobs").await;
        let mut jobs = status.iter().flat_map(|status| &status.jobs);
        if jobs.any(|job| job.job == "packs" && job.progress.get("rewritten") > Some(&0)) {
            fleet.count(REWRITTEN.into());
        }
    }
}

async fn deduplicate(fleet: &Fleet, step: Step) {
    let account = step.account;
    for bucket in [objects::plain(account), objects::versioned(account), format!("replicas-{account}")] {
        if step.is_aimed() || !step.one_in(&bucket, 4) {
            let setting = "<DeduplicationConfiguration><Status>Enabled</Status></DeduplicationConfiguration>";
            let request = Request::new("PUT", format!("{bucket}?deduplication=")).body(setting);
            fleet.change("deduplicate", account, bucket, request).await;
        }
    }
}

/// A write of `count` pieces and a rest. The rest is larger than all other objects, so that `damage-chunk` does not mistake its pack for one of theirs.
fn overlapping(fleet: &Fleet, step: Step, count: usize) -> Write {
    let write = objects::choose(fleet, step);
    let size = count * PIECE_BYTES + 4_000 + write.size;
    Write { size, overlapping: Some(pieces::body(step.pick("pieces", &Vec::from_iter(0..64)), size)), ..write }
}

/// Makes a request copy exactly this write, or fail.
async fn from(fleet: &Fleet, source: &Write) -> Option<impl FnOnce(Request) -> Request + use<>> {
    let head = fleet.send(source.account, Request::of_version("HEAD", source, None)).await;
    let is_same = head.is_done() && head.header("content-length") == Some(source.size.to_string().as_str());
    let etag = head.header("etag").filter(|_| is_same)?.to_owned();
    let version = source.version.as_ref().map(|version| format!("?versionId={version}"));
    let path = source.path() + &version.unwrap_or_default();
    Some(move |request: Request| request.header("x-amz-copy-source", path).header("x-amz-copy-source-if-match", etag))
}

async fn copy(fleet: &Fleet, step: Step) {
    let Some(source) = step.pick_any("source", &fleet.history().acknowledged(step.account)) else { return };
    let Some(amend) = from(fleet, &source).await else { return };
    let write = Write { size: source.size, overlapping: source.overlapping, ..objects::choose(fleet, step) };
    if fleet.history().writes.iter().all(|other| other.name() != write.name()) {
        let request = Request::new("PUT", write.path()).header("x-amz-storage-class", write.class());
        objects::store(fleet, write, amend(request).via(objects::entrance(fleet, step))).await;
    }
}

/// Stores an object and copies it as `bulkhead archive` does. Batches have no storage classes, and return no version ids.
async fn archive(fleet: &Fleet, step: Step) {
    let bucket = objects::plain(step.account);
    let entrance = objects::entrance(fleet, step);
    let standard = (0..3).map(|_| objects::choose(fleet, step)).find(|write| write.class() == "STANDARD");
    let write = Write { bucket: bucket.clone(), ..standard.expect("the classes take turns") };
    let source = Write { key: "archived", ..write.clone() };
    let post = |call, body| Request::new("POST", format!("{bucket}?bulkhead-{call}=")).body(body).via(entrance);
    fn etag(body: &[u8]) -> Option<String> {
        frame::decode::<Outcomes<String>>(body).ok()?.items.pop()?.ok()
    }
    let batch = PutObjects { objects: vec![(source.key.into(), source.body())] };
    let mut put = post("put", frame::encode(&batch, Encoding::Plain));
    put.outcome = |body| etag(body).map_or(Outcome::Unknown, |_| Outcome::Done);
    let Some(etag) = etag(&objects::store(fleet, source.clone(), put).await.body) else { return };
    fleet.sleep(step.pick("pause", &[0, 500, 2_000])).await;
    let batch = CopyObjects {
        from: source.key.into(),
        to: write.key.into(),
        names: vec![String::new()],
        digest: etags_digest([etag]),
    };
    let mut copy = post("copy", frame::encode(&batch, Encoding::Plain));
    copy.outcome = |body| match frame::decode(body).expect("a frame") {
        Copied::All => Outcome::Done,
        Copied::Nothing(_) => Outcome::Refused,
    };
    if objects::store(fleet, write, copy).await.is_done() {
        fleet.count(BATCHES.into());
    }
}

/// Stores a source under a key of its own, and copies a quarter of it. The blob is rewritten once the source is gone.
async fn copy_range(fleet: &Fleet, step: Step) {
    let bucket = step.pick("source", &[objects::plain(step.account), objects::versioned(step.account)]);
    let source = Write { bucket, key: "whole", ..overlapping(fleet, step, 5) };
    objects::put(fleet, step, source.clone(), |request| request).await;
    let Some(amend) = from(fleet, &source).await else { return };
    let write = overlapping(fleet, step, 1);
    let first = step.pick("offset", &[0, 777, 3 * PIECE_BYTES]);
    let last = first + write.size - 1;
    let write = Write { overlapping: Some(source.body().slice(first..=last)), ..write };
    let range = format!("bytes={first}-{last}");
    objects::upload(fleet, step, write, |part| amend(part).header("x-amz-copy-source-range", range)).await;
    if step.one_in("deletes the source", 2) {
        fleet.change("delete", step.account, source.path(), Request::new("DELETE", source.path())).await;
    }
}

/// Deletes all versions and uploads of a bucket.
async fn empty(fleet: &Fleet, account: usize, bucket: &str) {
    for (list, entry, id, parameter) in
        [("versions", "Version", "VersionId", "versionId"), ("uploads", "Upload", "UploadId", "uploadId")]
    {
        let listing = fleet.insist(account, Request::new("GET", format!("{bucket}?{list}="))).await;
        for entry in elements(listing.text(), entry) {
            let [key, id] = ["Key", id].map(|name| elements(entry, name).next().expect(name));
            let reply = fleet.insist(account, Request::new("DELETE", format!("{bucket}/{key}?{parameter}={id}"))).await;
            fleet.log(format!("tenant {}: delete {bucket}/{key} {id}: {reply}", fleet.id(account)));
        }
    }
}
