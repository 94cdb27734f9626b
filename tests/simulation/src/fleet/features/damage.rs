//! A chunk is damaged on every node of a cell. The object is repaired from a backup or another cell if one has it, and reported otherwise.

use super::{Action, Actor, Fate, Feature, Rule, objects};
use crate::{
    fleet::{
        history::{History, Write},
        plan::Step,
        programs::Program,
        scenario::Fleet,
        tenant::Request,
    },
    settle::named_blobs,
};
use async_trait::async_trait;
use bulkhead_cell_chunks::{
    ChunkId,
    disk::{Disk as _, FaultyDisk},
    format::PAGE_BYTES,
};
use bulkhead_cell_index::encryption::stored_bytes;
use bulkhead_cell_ops::dedup::pack::ENTRY_BYTES;
use bulkhead_worker::limits::backups::STORE_TIMEOUT;

pub struct Damage;

/// Flips a bit in every copy whose payload has one of these lengths, and in every shard of these blobs.
fn flip(disk: &FaultyDisk, lengths: &[u32], blobs: &[u128], byte: usize) {
    let is_target = |head: &[u8]| {
        let number = |at: usize| u32::from_le_bytes(head[at..at + 4].try_into().expect("four bytes"));
        let id = ChunkId { blob: u128::from_le_bytes(head[8..24].try_into().expect("16 bytes")), index: number(24) };
        if id.as_shard().is_some() { blobs.contains(&id.blob) } else { lengths.contains(&number(28)) }
    };
    for name in disk.names() {
        let file = disk.open(&name).expect("it was just listed");
        let mut bytes = Vec::new();
        file.read_at(&mut bytes, file.len().expect("a length") as usize, 0).expect("a readable file");
        for (page, head) in bytes.chunks(PAGE_BYTES as usize).enumerate() {
            if head.starts_with(b"BHRC") && is_target(head) {
                disk.flip(&name, (page * PAGE_BYTES as usize + byte) * 8);
            }
        }
    }
}

/// When the write's bytes were damaged, which its copies share.
fn damaged_at(history: &History, write: &Write) -> Vec<u64> {
    let faults = history.of(write.account, &["damage-chunk"]);
    let size = format!("({} bytes)", write.size);
    faults.filter(|event| event.subject.contains(&size)).map(|event| event.began).collect()
}

/// Whether two cells had the version at time `at`, of which one is still intact.
fn has_copy(history: &History, write: &Write, at: u64) -> bool {
    let account = write.account;
    let written = history.events[write.event].ended;
    let kinds = ["move", "undo", "drain", "failover", "release", "remove-standby", "jump"];
    let is_kept = |made: u64| {
        history
            .of(account, &kinds)
            .filter(|one| one.began <= at && one.until() >= made)
            .all(|one| one.kind == "move" && one.began <= made && one.until() < at)
    };
    history.copied.iter().any(|(&(of, _), &made)| of == account && (written..at).contains(&made) && is_kept(made))
        && damaged_at(history, write).len() == 1
        && history.lost.is_empty()
        && history.setbacks(account).next().is_none()
}

#[async_trait(?Send)]
impl Feature for Damage {
    fn actions(&self) -> Vec<Action> {
        vec![Actor::Fault.does("damage-chunk", 1)]
    }

    fn incidents(&self) -> &'static [&'static str] {
        &["move 800 damage-chunk 100 release 1500", "damage-chunk 100 move backup"]
    }

    async fn act(&self, fleet: &Fleet, step: Step) {
        let cell = fleet.target(step).await;
        let mut large = fleet.history().acknowledged(step.account);
        large.retain(|write| write.size > objects::INLINE_MAX && (write.version.is_some() || !step.is_aimed()));
        // A chunk is found by its length, and a pack with a single piece is longer than its object.
        let has_packs = fleet.history().events.iter().any(|event| event.kind == "deduplicate");
        let is_ambiguous = |size: usize| {
            has_packs && fleet.history().writes.iter().any(|other| other.size.abs_diff(size) == ENTRY_BYTES)
        };
        large.retain(|write| write.overlapping.is_none() && !is_ambiguous(write.size));
        let Some(write) = step.pick_any("object", &large) else { return };
        fleet.happen("damage-chunk", Some(step.account), format!("{} in c{cell}", write.name()));
        let nodes = fleet.shape.nodes(cell);
        let byte = 100 + fleet.history().events.len();
        let sizes = [write.size].into_iter().chain(has_packs.then_some(write.size + ENTRY_BYTES));
        let lengths: Vec<_> = sizes.map(|size| stored_bytes(size as u32)).collect();
        fleet.world.order(move |world| {
            // Chunks of different lengths have shards of the same length, so shards are found through the index.
            let named = nodes.iter().filter_map(|id| world.stores(*id)).flat_map(|(replica, _)| named_blobs(&replica));
            let blobs: Vec<u128> =
                named.filter(|(_, len, _)| lengths.contains(&(*len as u32))).map(|(blob, ..)| blob.into()).collect();
            for host in nodes.iter().filter_map(|id| world.hosts.get(id)) {
                let Program::Node(node) = &host.program else { continue };
                for disk in node.bays.disks().iter().chain([&node.chunks]) {
                    flip(disk, &lengths, &blobs, byte);
                }
            }
        });
    }

    fn fate(&self, history: &History, write: &Write, _: u64) -> Fate {
        Fate::MayBeDestroyed.when(!damaged_at(history, write).is_empty())
    }

    async fn check(&self, fleet: &Fleet) {
        let all = fleet.history().writes.clone();
        for write in all.iter().filter(|write| write.version.is_some()) {
            let Some(at) = damaged_at(&fleet.history(), write).first().copied() else { continue };
            let has_backup = {
                let history = fleet.history();
                let put = &history.events[write.event];
                history.of(write.account, &["backup"]).any(|backup| backup.began > put.ended && backup.until() < at)
                    && !history.since(0, write.account, &["damage-backup", "remove-backups"])
                    && !history.may_be_undone(put)
            };
            let has_backup = has_backup || has_copy(&fleet.history(), write, at);
            let is_handled = async || {
                let reply = fleet.send(write.account, Request::of_version("GET", write, None)).await;
                let is_reported = !has_backup && fleet.execute("health").await.text.contains(&write.path());
                if is_reported || (200..500).contains(&reply.status) { Ok(()) } else { Err(reply.to_string()) }
            };
            let mut handled = fleet.eventually(&is_handled).await;
            if handled.is_err() && fleet.history().events.iter().any(|event| event.kind == "store-fails") {
                // The search for an intact copy may be waiting for a response that never comes.
                fleet.sleep(STORE_TIMEOUT.as_secs() * 1_000).await;
                handled = fleet.eventually(&is_handled).await;
            }
            let rule = if has_backup { Rule::Readable } else { Rule::Health };
            fleet.require(handled.is_ok(), rule, || format!("{} is damaged: {handled:?}", write.name()));
        }
    }
}
