//! The fleet simulation's data damage: a chunk is corrupted on every node of a cell. The object must be repaired from a
//! backup or another cell if one has it, and reported otherwise.

use super::{Action, Actor, Feature, Invariant, VersionExpectation, objects};
use crate::{
    final_checks::referenced_blobs,
    fleet::{
        history::{History, ObjectWrite},
        programs::Program,
        run::Fleet,
        steps::Step,
        tenant::Request,
    },
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId,
    disk::{Disk as _, FaultyDisk},
    format::PAGE_BYTES,
};
use bulkhead_cell_index::encryption::encrypted_size;
use bulkhead_cell_ops::dedup::pack::TABLE_ENTRY_BYTES;
use bulkhead_worker::limits::backups::S3_REQUEST_TIMEOUT;

pub struct ChunkDamage;

/// Flips a bit in every chunk copy whose payload has one of these lengths, and in every shard of these blobs.
fn flip_bits(disk: &FaultyDisk, chunk_lengths: &[u32], blobs: &[u128], byte_offset: usize) {
    let is_target = |record_header: &[u8]| {
        let read_u32 =
            |offset: usize| u32::from_le_bytes(record_header[offset..offset + 4].try_into().expect("four bytes"));
        let id = ChunkId {
            blob: u128::from_le_bytes(record_header[8..24].try_into().expect("16 bytes")),
            index: read_u32(24),
        };
        if id.as_shard().is_some() { blobs.contains(&id.blob) } else { chunk_lengths.contains(&read_u32(28)) }
    };

    for name in disk.file_names() {
        let file = disk.open(&name).expect("the file was just listed");
        let mut bytes = Vec::new();
        file.read_at(&mut bytes, file.len().expect("a length") as usize, 0).expect("a readable file");
        for (page, record_header) in bytes.chunks(PAGE_BYTES as usize).enumerate() {
            if record_header.starts_with(b"BHRC") && is_target(record_header) {
                disk.flip_bit(&name, (page * PAGE_BYTES as usize + byte_offset) * 8);
            }
        }
    }
}

/// The times at which a `damage-chunk` fault hit the write's data, either directly or through a copy of the object that
/// shares the data.
fn damage_times(history: &History, write: &ObjectWrite) -> Vec<u64> {
    let faults = history.events_of_kinds(write.account, &["damage-chunk"]);
    let size = format!("({} bytes)", write.size);
    faults.filter(|event| event.subject.contains(&size)).map(|event| event.started_at).collect()
}

/// Whether a second cell had a copy of the version at `damage_time`, and only one of the two cells' copies was damaged.
fn has_copy_in_other_cell(history: &History, write: &ObjectWrite, damage_time: u64) -> bool {
    let account = write.account;
    let written_at = history.events[write.event_index].ended_at;
    let copy_changing_event_kinds = ["move", "undo", "drain", "failover", "release", "remove-standby", "jump"];
    let is_copy_still_kept = |copied_at: u64| {
        history
            .events_of_kinds(account, &copy_changing_event_kinds)
            .filter(|event| event.started_at <= damage_time && event.latest_possible_effect_at() >= copied_at)
            .all(|event| {
                event.kind == "move" && event.started_at <= copied_at && event.latest_possible_effect_at() < damage_time
            })
    };

    history.copy_sync_times.iter().any(|(&(copied_account, _), &copied_at)| {
        copied_account == account && (written_at..damage_time).contains(&copied_at) && is_copy_still_kept(copied_at)
    }) && damage_times(history, write).len() == 1
        && history.lost_cells.is_empty()
        && history.rollbacks(account).next().is_none()
}

#[async_trait(?Send)]
impl Feature for ChunkDamage {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.action("damage-chunk", 1)]
    }

    fn scripted_scenarios(&self) -> &'static [&'static str] {
        &["move 800 damage-chunk 100 release 1500", "damage-chunk 100 move backup"]
    }

    async fn perform_action(&self, fleet: &Fleet, step: Step) {
        let cell = fleet.pick_affected_cell(step).await;
        let mut candidates = fleet.history().acknowledged_writes(step.account);
        candidates.retain(|write| {
            write.size > objects::INLINE_BYTES_MAX && (write.version_id.is_some() || !step.is_scripted())
        });

        // The chunk to damage is identified on disk by its length. A deduplication pack with one piece is
        // `TABLE_ENTRY_BYTES` longer than its object, because of the pack's table of pieces. Skip objects whose size
        // differs from another's by exactly that much.
        let has_deduplication = fleet.history().events.iter().any(|event| event.kind == "deduplicate");
        let is_ambiguous = |size: usize| {
            has_deduplication
                && fleet.history().writes.iter().any(|other| other.size.abs_diff(size) == TABLE_ENTRY_BYTES)
        };
        candidates.retain(|write| write.body_with_shared_pieces.is_none() && !is_ambiguous(write.size));

        let Some(write) = step.try_pick("object", &candidates) else { return };
        fleet.record_fault("damage-chunk", Some(step.account), format!("{} in c{cell}", write.label()));
        let node_hosts = fleet.layout.initial_node_hosts(cell);
        let byte_offset = 100 + fleet.history().events.len();
        let sizes = [write.size].into_iter().chain(has_deduplication.then_some(write.size + TABLE_ENTRY_BYTES));
        let chunk_lengths: Vec<_> = sizes.map(|size| encrypted_size(size as u32)).collect();

        fleet.world.submit(move |world| {
            // Chunks of different lengths have shards of the same length, so shards are found through the index.
            let referenced = node_hosts
                .iter()
                .filter_map(|id| world.replica_and_chunk_store(*id))
                .flat_map(|(replica, _)| referenced_blobs(&replica));
            let blobs: Vec<u128> = referenced
                .filter(|(_, len, _)| chunk_lengths.contains(&(*len as u32)))
                .map(|(blob, ..)| blob.into())
                .collect();

            for host in node_hosts.iter().filter_map(|id| world.hosts.get(id)) {
                let Program::Node(node) = &host.program else { continue };
                for disk in node.disk_slots.disks().iter().chain([&node.chunk_disk]) {
                    flip_bits(disk, &chunk_lengths, &blobs, byte_offset);
                }
            }
        });
    }

    fn version_expectation(&self, history: &History, write: &ObjectWrite, _: u64) -> VersionExpectation {
        VersionExpectation::MayBeDestroyed.if_true_else_must_exist(!damage_times(history, write).is_empty())
    }

    async fn check_invariants(&self, fleet: &Fleet) {
        let writes = fleet.history().writes.clone();
        for write in writes.iter().filter(|write| write.version_id.is_some()) {
            let Some(damage_time) = damage_times(&fleet.history(), write).first().copied() else { continue };
            let has_backup = {
                let history = fleet.history();
                let put = &history.events[write.event_index];
                history
                    .events_of_kinds(write.account, &["backup"])
                    .any(|backup| backup.started_at > put.ended_at && backup.latest_possible_effect_at() < damage_time)
                    && !history.has_event_since(0, write.account, &["damage-backup", "remove-backups"])
                    && !history.may_be_rolled_back(put)
            };

            let has_intact_source = has_backup || has_copy_in_other_cell(&fleet.history(), write, damage_time);
            let is_repaired_or_reported = async || {
                let reply = fleet.send(write.account, Request::for_version("GET", write, None)).await;
                let is_reported = !has_intact_source && fleet.run_cli("health").await.text.contains(&write.path());
                if is_reported || (200..500).contains(&reply.status) { Ok(()) } else { Err(reply.to_string()) }
            };

            let mut result = fleet.eventually(&is_repaired_or_reported).await;
            if result.is_err() && fleet.history().events.iter().any(|event| event.kind == "store-fails") {
                // The search for an intact copy may be waiting for a backup store request that hangs. Wait until that
                // request times out.
                fleet.sleep_ms(S3_REQUEST_TIMEOUT.as_secs() * 1_000).await;
                result = fleet.eventually(&is_repaired_or_reported).await;
            }

            let invariant = if has_intact_source { Invariant::WritesReadable } else { Invariant::HealthReportsRisks };
            fleet.require(result.is_ok(), invariant, || format!("{} is damaged: {result:?}", write.label()));
        }
    }
}
