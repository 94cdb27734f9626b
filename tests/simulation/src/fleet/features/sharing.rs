//! Shared data in the fleet simulation: tenants copy objects and ranges, and upload overlapping bodies to deduplicating
//! buckets. The other features treat the results like any other object.

use super::{Action, Actor, Feature, Invariant, imports, leaks, objects};
use crate::{
    fleet::{
        history::{DAY_MS, ObjectWrite, Outcome},
        oracle::exemptions,
        run::Fleet,
        steps::{ACCOUNT_COUNT, Step},
        tenant::{Request, xml_elements},
    },
    pieces::{self, PIECE_BYTES},
    sharing::unexpected_duplicate_blobs,
};
use async_trait::async_trait;
use bulkhead_api::Standby;
use bulkhead_cell_index::{
    account_scan::bucket_content_rows,
    bookkeeping::BlobState,
    format, keys,
    record::{BlobId, Object},
    unsent,
};
use bulkhead_index_testing::{consistency, sharing};
use bulkhead_model::{
    AccountId,
    api::cell::{NodeJobs, PausedActions},
};
use bulkhead_pieces::{
    frame::{self, Encoding},
    messages::{BatchOutcomes, CopyObjects, CopyOutcome, PutObjects, etags_digest},
};
use bulkhead_raft_store::StateReader;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
};

const SHARED_INLINE_BODIES_COUNTER: &str = "shared inline bodies";
const SHARED_PACKS_COUNTER: &str = "shared packs";
const TRANSFERRED_SHARED_BLOBS_COUNTER: &str = "shared blobs from another cell";
const PACK_REWRITING_NODES_COUNTER: &str = "nodes that rewrote packs";
const BATCH_COPIES_COUNTER: &str = "objects copied in batches";
const EMPTIED_FLEETS_COUNTER: &str = "fleets emptied by their tenants";

#[derive(Default)]
pub struct DataSharing {
    /// Has an entry for each account that has performed one of this feature's actions. The value is whether the account
    /// has tried to enable deduplication.
    tried_deduplication_by_account: RefCell<BTreeMap<usize, bool>>,
}

#[async_trait(?Send)]
impl Feature for DataSharing {
    fn actions(&self) -> Vec<Action> {
        vec![
            Actor::Tenant.action("put-overlapping", 4).mark_prerequisite(),
            Actor::Tenant.action("copy", 5).mark_prerequisite(),
            Actor::Tenant.action("copy-range", 3),
        ]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &[
            "put-overlapping replicate 400 copy copy-range 300 move 1500 copy delete 1000 rewind",
            "put-overlapping backup 1500 copy copy-range 300 backup 1500 lose-cell 100 write-off 2000",
            "add-standby put-overlapping 1200 partition 50 copy put-overlapping 400 failover",
        ]
    }

    fn required_coverage_counters(&self) -> &'static [&'static str] {
        &[
            SHARED_INLINE_BODIES_COUNTER,
            SHARED_PACKS_COUNTER,
            TRANSFERRED_SHARED_BLOBS_COUNTER,
            PACK_REWRITING_NODES_COUNTER,
            BATCH_COPIES_COUNTER,
            EMPTIED_FLEETS_COUNTER,
        ]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let has_tried_deduplication =
            *self.tried_deduplication_by_account.borrow_mut().entry(step.account).or_default();
        match step.action.name {
            "copy" if step.with_chance_one_in("archive", 3) => put_and_copy_in_batches(fleet, step).await,
            "copy" => copy(fleet, step).await,
            "copy-range" => copy_range(fleet, step).await,
            _ => {
                if !has_tried_deduplication {
                    self.tried_deduplication_by_account.borrow_mut().insert(step.account, true);
                    enable_deduplication(fleet, step).await;
                }

                // The second body is a prefix of the first. In an unversioned bucket it overwrites the first, and so
                // leaves most of their shared pack unused.
                for piece_count in [5, 1] {
                    objects::put(fleet, step, overlapping_write(fleet, step, piece_count), |request| request).await;
                }
            }
        }

        self.check_invariants(fleet).await;
    }

    /// Checks the blob reference counts, and that no shared data is stored twice. In runs without this feature's
    /// actions the check takes no simulated time, so that the recorded regression runs replay unchanged.
    async fn check_invariants(&self, fleet: &Fleet) {
        if self.tried_deduplication_by_account.borrow().is_empty() {
            return;
        }

        let (replicas, stored_blobs) =
            fleet.world.submit_and_wait(|world| (world.replicas(), world.stored_blobs())).await;
        for (host, replica) in replicas {
            let view = replica.local_view();
            consistency::check_references(&view);
            for account in
                (0..ACCOUNT_COUNT).filter(|account| !exemptions::may_have_duplicate_blobs(&fleet.history(), *account))
            {
                let id = fleet.account_id(account);
                let mut duplicates = unexpected_duplicate_blobs(&view, fleet.account_id(account));
                duplicates.retain(|origin_blob_id| !belongs_to_unsent_write(&view, id, *origin_blob_id));
                duplicates.retain(|origin_blob_id| stored_copy_count(&view, *origin_blob_id, id, &stored_blobs) > 1);
                fleet.require(duplicates.is_empty(), Invariant::SharedDataStoredOnce, || {
                    let mut copies = sharing::shared_blobs(&view);
                    copies.retain(|_, copy| duplicates.contains(&copy.origin_blob_id));
                    format!("{id} has grown on host {host}: {duplicates:?}, stored as {copies:?}")
                });
            }

            for (blob, shared_blob) in sharing::shared_blobs(&view)
                .iter()
                .filter(|(_, shared_blob)| shared_blob.ref_counts_by_bucket.values().sum::<u64>() > 1)
            {
                let counter_conditions = [
                    (SHARED_INLINE_BODIES_COUNTER, shared_blob.chunk_bytes == 0),
                    (SHARED_PACKS_COUNTER, shared_blob.piece_count > 0),
                    (TRANSFERRED_SHARED_BLOBS_COUNTER, shared_blob.origin_blob_id != *blob),
                ];

                counter_conditions
                    .into_iter()
                    .filter(|(_, applies)| *applies)
                    .for_each(|(name, _)| fleet.increment_counter(name.into()));
            }
        }
    }

    /// Makes the tenants delete everything, and checks that all space, including in the standbys, is freed once the
    /// undo logs have expired.
    async fn run_destructive_checks(&self, fleet: &Fleet) {
        if self.tried_deduplication_by_account.borrow().is_empty() {
            return;
        }

        count_pack_rewrites(fleet).await;
        let has_legal_holds = (0..ACCOUNT_COUNT).any(|account| fleet.history().has_event_since(0, account, &["hold"]));
        if fleet.seed % 8 != 1 || has_legal_holds || exemptions::may_have_leftover_rollout_object(&fleet.history()) {
            return;
        }

        fleet.jump_clocks(61 * DAY_MS).await;
        fleet.sleep_ms(3_000).await;
        for account in (0..ACCOUNT_COUNT).filter(|account| !fleet.history().missing_accounts.contains(account)) {
            let buckets = fleet.send_with_retries(account, Request::new("GET", "")).await;
            for bucket in xml_elements(buckets.text(), "Name") {
                if bucket.starts_with(imports::BUCKET_PREFIX) {
                    imports::close_bucket(fleet, account).await;
                }
                empty_bucket(fleet, account, bucket).await;
            }
            let_unsent_writes_expire(fleet, account).await;
        }

        fleet.sleep_ms(2_500).await;
        let index_check = fleet.eventually(async || {
            fleet.jump_clocks(8 * DAY_MS).await;
            fleet.sleep_ms(2_500).await;
            for (host, replica) in fleet.world.submit_and_wait(|world| world.replicas()).await {
                let view = replica.local_view();
                // Once no blobs remain, this check also verifies that the index has no leftover records of shared
                // blobs, counters of saved bytes or entries for deduplicated pieces.
                consistency::check_references(&view);
                for family in [keys::blobs::FAMILY, keys::inline::FAMILY] {
                    let mut cursor = view.cursor(family);
                    cursor.seek(&[]).expect("an in-memory index cannot fail");
                    if let Some((key, value)) = cursor.entry() {
                        let blob = keys::blobs::parse_id(key).expect("a blob id");
                        let state = format::decode::<BlobState>(value).ok();
                        let ref_counts = keys::undo::ref_counts(blob).get(&view);
                        return Err(format!(
                            "host {host} still has {blob:?} in {}: {state:?}, {ref_counts:?}",
                            family.name
                        ));
                    }
                }
            }

            Ok(())
        });

        let index_check = index_check.await;
        // Remove the standbys first, because each regularly writes a chunk to test its cell, which would keep the cell
        // from becoming empty.
        for Standby { account_id: id, cell, .. } in
            fleet.query_cli_with_retries::<Vec<Standby>>("account standby").await
        {
            fleet
                .run_cli_and_record(
                    "give-up",
                    fleet.account_index(id),
                    format!("account standby remove {id} {cell} --yes"),
                )
                .await;
        }

        let result = index_check.and(leaks::wait_until_no_chunks(fleet).await);
        fleet.increment_counter(EMPTIED_FLEETS_COUNTER.into());
        fleet.require(result.is_ok(), Invariant::SharedDataStoredOnce, || {
            format!("all objects are deleted, but {result:?}")
        });
    }
}

async fn let_unsent_writes_expire(fleet: &Fleet, account: usize) {
    let id = fleet.account_id(account);
    for paused_actions in fleet.query_cli_with_retries::<Vec<PausedActions>>(&format!("account timers {id}")).await {
        for paused in paused_actions.paused_rules.iter().filter(|paused| unsent::is_hidden_bucket(&paused.bucket)) {
            let command_line = format!("account timers {id} --confirm --bucket {} --yes", paused.bucket);
            fleet.run_cli_and_record("confirm-rules", account, command_line).await;
        }
    }
}

/// Counts the blobs of one origin that have bytes. A cell never shares a blob that is lost, because the next reference
/// may bring intact bytes, so a move can leave several blobs that have none.
fn stored_copy_count(
    view: &dyn StateReader,
    origin: BlobId,
    account: AccountId,
    stored_blobs: &BTreeSet<u128>,
) -> usize {
    let is_inline = |blob| {
        view.get(keys::inline::FAMILY, &keys::inline::key(blob)).expect("an in-memory index cannot fail").is_some()
    };
    let blobs = sharing::duplicate_blobs(view, account).remove(&origin).unwrap_or_default();
    blobs.into_iter().filter(|blob| is_inline(*blob) || stored_blobs.contains(&(*blob).into())).count()
}

/// Whether a blob belongs to an unsent write that was saved after a failover. `origin_blob_id` is the blob's id in the
/// cell that first wrote it.
fn belongs_to_unsent_write(view: &dyn StateReader, account: AccountId, origin_blob_id: BlobId) -> bool {
    let Some(bucket) = unsent::hidden_bucket(view, account).expect("an in-memory index cannot fail") else {
        return false;
    };
    let rows = bucket_content_rows(view, bucket.id, None, usize::MAX).expect("an in-memory index cannot fail");
    rows.into_iter().filter_map(|row| row.value).any(|value| {
        let Object { encryption, .. } = format::decode(&value).expect("the hidden bucket has only objects");
        encryption.is_some_and(|encryption| {
            encryption.origin_blob_ids.into_values().any(|blob_origin| blob_origin == origin_blob_id)
        })
    })
}

async fn count_pack_rewrites(fleet: &Fleet) {
    for node in fleet.provisioner.cells().into_iter().flat_map(|cell| fleet.layout.initial_node_hosts(cell)) {
        let status = leaks::admin_get::<NodeJobs>(node, "/admin/v1/jobs").await;
        let mut jobs = status.iter().flat_map(|status| &status.jobs);
        if jobs.any(|job| job.job == "packs" && job.progress.get("rewritten") > Some(&0)) {
            fleet.increment_counter(PACK_REWRITING_NODES_COUNTER.into());
        }
    }
}

async fn enable_deduplication(fleet: &Fleet, step: Step) {
    let account = step.account;
    for bucket in
        [objects::unversioned_bucket(account), objects::versioned_bucket(account), format!("replicas-{account}")]
    {
        if step.is_scripted() || !step.with_chance_one_in(&bucket, 4) {
            let setting = "<DeduplicationConfiguration><Status>Enabled</Status></DeduplicationConfiguration>";
            let request = Request::new("PUT", format!("{bucket}?deduplication=")).body(setting);
            fleet.send_and_record("deduplicate", account, bucket, request).await;
        }
    }
}

/// Returns a write of `piece_count` deduplication pieces plus a remainder. The remainder is larger than every other
/// object. The `damage-chunk` fault finds chunks by their length, and could otherwise mistake the pack that stores this
/// write's pieces for another object's chunk.
fn overlapping_write(fleet: &Fleet, step: Step, piece_count: usize) -> ObjectWrite {
    let write = objects::choose_write(fleet, step);
    let size = piece_count * PIECE_BYTES + 4_000 + write.size;
    ObjectWrite {
        size,
        body_with_shared_pieces: Some(pieces::generate_body(step.pick("pieces", &Vec::from_iter(0..64)), size)),
        ..write
    }
}

/// Returns a function that adds the headers with which a request copies exactly this write, or fails.
async fn copy_source_headers(fleet: &Fleet, source: &ObjectWrite) -> Option<impl FnOnce(Request) -> Request + use<>> {
    let head_reply = fleet.send(source.account, Request::for_version("HEAD", source, None)).await;
    let is_expected_version =
        head_reply.is_success() && head_reply.header("content-length") == Some(source.size.to_string().as_str());
    let etag = head_reply.header("etag").filter(|_| is_expected_version)?.to_owned();
    let version = source.version_id.as_ref().map(|version| format!("?versionId={version}"));
    let path = source.path() + &version.unwrap_or_default();
    Some(move |request: Request| request.header("x-amz-copy-source", path).header("x-amz-copy-source-if-match", etag))
}

async fn copy(fleet: &Fleet, step: Step) {
    let Some(source) = step.try_pick("source", &fleet.history().acknowledged_writes(step.account)) else { return };
    let Some(add_copy_source) = copy_source_headers(fleet, &source).await else { return };
    let write = ObjectWrite {
        size: source.size,
        body_with_shared_pieces: source.body_with_shared_pieces,
        ..objects::choose_write(fleet, step)
    };
    if fleet.history().writes.iter().all(|other| other.label() != write.label()) {
        let request = Request::new("PUT", write.path()).header("x-amz-storage-class", write.storage_class());
        objects::send_and_record_write(
            fleet,
            write,
            add_copy_source(request).via(objects::choose_any_entry_point(fleet, step)),
        )
        .await;
    }
}

/// Stores an object and copies it with the batch calls that `bulkhead archive` uses. These calls support no storage
/// classes and return no version ids.
async fn put_and_copy_in_batches(fleet: &Fleet, step: Step) {
    let bucket = objects::unversioned_bucket(step.account);
    let entry_point = objects::choose_any_entry_point(fleet, step);
    let standard_write =
        (0..3).map(|_| objects::choose_write(fleet, step)).find(|write| write.storage_class() == "STANDARD");
    let write = ObjectWrite {
        bucket: bucket.clone(),
        ..standard_write.expect("consecutive writes cycle through the storage classes")
    };

    let source = ObjectWrite { key: "archived", ..write.clone() };
    let post = |call, body| Request::new("POST", format!("{bucket}?bulkhead-{call}=")).body(body).via(entry_point);
    fn etag(body: &[u8]) -> Option<String> {
        frame::decode::<BatchOutcomes<String>>(body).ok()?.items.pop()?.ok()
    }

    let batch = PutObjects { objects: vec![(source.key.into(), source.body())] };
    let mut put = post("put", frame::encode(&batch, Encoding::Plain));
    put.parse_outcome = |body| etag(body).map_or(Outcome::Unknown, |_| Outcome::Succeeded);

    let Some(etag) = etag(&objects::send_and_record_write(fleet, source.clone(), put).await.body) else { return };
    fleet.sleep_ms(step.pick("pause", &[0, 500, 2_000])).await;
    let batch = CopyObjects {
        source_prefix: source.key.into(),
        target_prefix: write.key.into(),
        names: vec![String::new()],
        expected_etags_digest: etags_digest([etag]),
    };

    let mut copy = post("copy", frame::encode(&batch, Encoding::Plain));
    copy.parse_outcome = |body| match frame::decode(body).expect("a frame") {
        CopyOutcome::AllCopied => Outcome::Succeeded,
        CopyOutcome::NoneCopied(_) => Outcome::Rejected,
    };

    if objects::send_and_record_write(fleet, write, copy).await.is_success() {
        fleet.increment_counter(BATCH_COPIES_COUNTER.into());
    }
}

/// Stores a source object under a separate key, and copies about a quarter of it. If the source is then deleted, the
/// cell rewrites its mostly unused blob.
async fn copy_range(fleet: &Fleet, step: Step) {
    let bucket =
        step.pick("source", &[objects::unversioned_bucket(step.account), objects::versioned_bucket(step.account)]);
    let source = ObjectWrite { bucket, key: "whole", ..overlapping_write(fleet, step, 5) };
    objects::put(fleet, step, source.clone(), |request| request).await;

    let Some(add_copy_source) = copy_source_headers(fleet, &source).await else { return };
    let write = overlapping_write(fleet, step, 1);
    let first_byte = step.pick("offset", &[0, 777, 3 * PIECE_BYTES]);
    let last_byte = first_byte + write.size - 1;
    let write = ObjectWrite { body_with_shared_pieces: Some(source.body().slice(first_byte..=last_byte)), ..write };
    let range = format!("bytes={first_byte}-{last_byte}");
    objects::multipart_upload(fleet, step, write, |part| {
        add_copy_source(part).header("x-amz-copy-source-range", range)
    })
    .await;
    if step.with_chance_one_in("deletes the source", 2) {
        fleet.send_and_record("delete", step.account, source.path(), Request::new("DELETE", source.path())).await;
    }
}

/// Deletes all versions and uploads of a bucket.
async fn empty_bucket(fleet: &Fleet, account: usize, bucket: &str) {
    for (subresource, element_name, id_element, id_parameter) in
        [("versions", "Version", "VersionId", "versionId"), ("uploads", "Upload", "UploadId", "uploadId")]
    {
        let listing = fleet.send_with_retries(account, Request::new("GET", format!("{bucket}?{subresource}="))).await;
        for entry in xml_elements(listing.text(), element_name) {
            let [key, id] = ["Key", id_element].map(|name| xml_elements(entry, name).next().expect(name));
            let reply = fleet
                .send_with_retries(account, Request::new("DELETE", format!("{bucket}/{key}?{id_parameter}={id}")))
                .await;
            fleet.log(format!("tenant {}: delete {bucket}/{key} {id}: {reply}", fleet.account_id(account)));
        }
    }
}
