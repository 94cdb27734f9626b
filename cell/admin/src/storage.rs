//! `GET /admin/v1/storage`: the state of this node's chunks, without asking other nodes.

use super::{Admin, coding};
use axum::{Json, extract::State};
use bulkhead_cell_chunks::{DiskFigures, DiskStore, ExtentFigures, Outage, health::DiskState, latency::Latency};
use bulkhead_cell_jobs::figures::{Census, Removed, Scrub, Snapshot};
use bulkhead_cell_limits::EXTENTS_LISTED;
use bulkhead_model::api::cell::{
    CensusStorage, DiskCondition, DiskLatency, DiskStorage, ExtentStorage, NodeDisk, NodeDiskState, NodeStorage,
    Redundancy, ScrubStorage, ShardDisks, TrashStorage,
};

pub(super) async fn show(State(admin): State<Admin>) -> Json<NodeStorage> {
    Json(report(&admin, |all| extents(all, admin.identity.lists_all_extents)))
}

pub(super) fn report(admin: &Admin, list: impl FnOnce(&[ExtentFigures]) -> Vec<ExtentStorage>) -> NodeStorage {
    let disk = admin.chunks.local().figures();
    let Snapshot { census, scrub, repair, freed, removed, queues: _ } = admin.figures.snapshot();
    let repairs = admin.chunks.repairs();
    NodeStorage {
        node: admin.identity.node,
        az: admin.identity.az.clone(),
        now: admin.env.clock.wall(),
        machine_clock: Some(admin.env.clock.machine()),
        chunks: disk.chunks as u64,
        extents: list(&disk.extents),
        trash: trash_of(&disk, &removed),
        missing: admin.figures.known_missing(&admin.chunks),
        corrupt: disk.corrupt as u64,
        repair_backlog: repairs.len() as u64,
        repaired_copies: repair.copies,
        repaired_bytes: repair.bytes,
        freed_chunks: freed.chunks,
        freed_bytes: freed.bytes,
        open_epochs: admin.index.open_epochs() as u64,
        census: census_of(&census),
        scrub: scrub_of(&scrub),
        disks: node_disks(admin),
        shard_disks: (admin.identity.disks_min > 1).then(|| shard_disks(admin)),
        redundancy: redundancy(admin),
        coding: coding::figures(admin),
        disk: disk_of(disk),
        // Read last, because a lost chunk stops counting as missing before its round of repair publishes the figure.
        without_source: repair.without_source.max(repairs.lost().len() as u64),
    }
}

/// `None` if the node is known to have all its chunks.
pub(super) fn redundancy(admin: &Admin) -> Option<Redundancy> {
    let outlook = admin.figures.repair_outlook(&admin.chunks, admin.env.clock.now());
    (outlook.seconds_left != Some(0)).then_some(Redundancy {
        missing_bytes: outlook.bytes_left.unwrap_or(0),
        bytes_per_second: outlook.bytes_per_second.unwrap_or(0),
        seconds_left: outlook.seconds_left,
    })
}

fn shard_disks(admin: &Admin) -> ShardDisks {
    // Counted first, because any later change of disks makes the number of missing copies unknown.
    let disks = admin.chunks.local().shard_disks(admin.identity.disks_min);
    let settled = super::cell::missing_copies(admin).is_some() && admin.chunks.repairs().here() == 0;
    ShardDisks { settled, ..disks }
}

pub(super) fn node_disks(admin: &Admin) -> Vec<NodeDisk> {
    admin.chunks.local().disks().iter().enumerate().map(|(position, disk)| node_disk(disk, position == 0)).collect()
}

pub(super) fn node_disk(disk: &DiskStore, has_index: bool) -> NodeDisk {
    let figures = disk.figures();
    let (state, why) = match (disk.outage(), figures.state) {
        (Some(Outage::Opening), _) => (NodeDiskState::Starting, None),
        (Some(Outage::Hung), _) => (NodeDiskState::Hung, None),
        (Some(Outage::Missing(why)), _) => (NodeDiskState::Missing, Some(why)),
        (Some(offline @ Outage::Offline), _) => (NodeDiskState::Offline, Some(offline.to_string())),
        (Some(Outage::Failed(why)), _) => (NodeDiskState::Failed, Some(why)),
        (None, DiskState::Suspect { last, .. } | DiskState::Failed { last }) => (NodeDiskState::Suspect, Some(last)),
        (None, DiskState::Healthy) => {
            let why = "receives no new chunks until it is added with `bulkhead disk add`";
            (NodeDiskState::Healthy, (!has_index && !disk.takes_writes()).then(|| why.to_owned()))
        }
    };
    NodeDisk {
        path: disk.path().display().to_string(),
        state,
        why,
        has_index,
        full: figures.full,
        free_bytes: figures.free_bytes,
        total_bytes: figures.total_bytes,
        extents: figures.extents.len() as u64,
        chunks: figures.chunks as u64,
        live_bytes: figures.extents.iter().map(|extent| extent.live).sum(),
        sync: latency(figures.sync),
        read: latency(figures.read),
    }
}

/// Lists the extents with the most dead bytes, and sums up the others in one entry.
fn extents(all: &[ExtentFigures], lists_all: bool) -> Vec<ExtentStorage> {
    if lists_all || all.len() <= EXTENTS_LISTED {
        return all.iter().map(extent).collect();
    }
    let mut listed: Vec<_> = all.iter().collect();
    listed.select_nth_unstable_by_key(EXTENTS_LISTED, |one| std::cmp::Reverse(one.dead));
    let others = listed.split_off(EXTENTS_LISTED);
    listed.sort_unstable_by_key(|one| one.id);
    let sum = ExtentStorage {
        extent: format!("{} others", others.len()),
        state: "mixed".into(),
        live: others.iter().map(|one| one.live).sum(),
        dead: others.iter().map(|one| one.dead).sum(),
        corrupt: others.iter().map(|one| u64::from(one.corrupt)).sum(),
    };
    listed.into_iter().map(extent).chain([sum]).collect()
}

fn trash_of(disk: &DiskFigures, removed: &Removed) -> TrashStorage {
    let Removed { extents, bytes, dead, dead_bytes, moved, rescued } = *removed;
    TrashStorage {
        extents: disk.trash_extents as u64,
        bytes: disk.trash_bytes,
        removed_extents: extents,
        removed_bytes: bytes,
        dead,
        dead_bytes,
        moved,
        rescued,
    }
}

fn disk_of(disk: DiskFigures) -> DiskStorage {
    let condition = match disk.state {
        DiskState::Healthy => DiskCondition::Healthy,
        DiskState::Suspect { last, .. } => DiskCondition::Suspect { why: last },
        DiskState::Failed { last } => DiskCondition::Failed { why: last },
    };
    DiskStorage {
        condition,
        full: disk.full,
        free_bytes: disk.free_bytes,
        reserve_bytes: disk.reserve_bytes,
        sync: latency(disk.sync),
        read: latency(disk.read),
    }
}

fn latency(seen: Latency) -> DiskLatency {
    let p99_microseconds = u64::try_from(seen.p99.as_micros()).unwrap_or(u64::MAX);
    DiskLatency { samples: seen.samples, p99_microseconds }
}

fn extent(figures: &ExtentFigures) -> ExtentStorage {
    ExtentStorage {
        extent: figures.id.to_string(),
        state: format!("{:?}", figures.state).to_lowercase(),
        live: figures.live,
        dead: figures.dead,
        corrupt: figures.corrupt.into(),
    }
}

fn census_of(census: &Census) -> CensusStorage {
    let Census { began, ended, chunks, freed, missing } = *census;
    CensusStorage { began, ended, chunks, freed, missing }
}

fn scrub_of(scrub: &Scrub) -> ScrubStorage {
    let Scrub { whole_since, began, read, of, damaged, .. } = *scrub;
    ScrubStorage { whole_since, began, read, of, damaged }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_chunks::{extent::ExtentId, index::ExtentState};

    #[test]
    fn a_shortened_list_keeps_the_totals_and_the_extents_with_most_dead_bytes() {
        let figures =
            |n| ExtentFigures { id: ExtentId(n), state: ExtentState::Sealed, live: 7, dead: n.into(), corrupt: 1 };
        let all: Vec<_> = (1..).map(figures).take(EXTENTS_LISTED + 3).collect();
        assert_eq!(extents(&all, true).len(), all.len());
        let listed = extents(&all, false);
        let [others] = &listed[EXTENTS_LISTED..] else { panic!("{} entries", listed.len()) };
        assert_eq!((others.extent.as_str(), others.live, others.dead, others.corrupt), ("3 others", 21, 6, 3));
    }
}
