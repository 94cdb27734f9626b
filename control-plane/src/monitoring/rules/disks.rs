//! Problems of a node's disks, and of the chunks that it should hold.

use super::{Found, NOTHING_YET, outage, warning};
use bulkhead_api::health::Kind;
use bulkhead_model::{
    api::cell::{DiskCondition, NodeDisk, NodeDiskState, NodeStorage, Redundancy, ShardDisks},
    text,
};
use std::time::Duration;

/// `node` is the node's name, and `slow` lists the operations for which it is much slower than the other nodes.
pub(super) fn of_storage(node: &str, storage: &NodeStorage, slow: &[String]) -> Vec<Found> {
    let subject = &format!("node {node}");
    let mut found = match storage.disks.len() {
        0 | 1 => of_only_disk(node, &storage.disk.condition, slow),
        _ => storage.disks.iter().filter_map(|disk| of_disk(node, disk)).collect(),
    };
    let shortage = storage.shard_disks.and_then(|disks| of_shard_disks(node, disks));
    if storage.disk.full {
        let tenants = "writes are refused once most disks of the cell are full";
        found.push(warning(Kind::DiskFull, subject, "its disk is full", tenants, "free disk space, or delete objects"));
    }
    // Every node counts its chunks after a start, which is not a problem unless a disk is out.
    let has_disk_out = storage.disks.iter().any(|disk| !disk.state.is_in_service());
    let is_repairing = storage.redundancy.is_some_and(|left| has_disk_out || left.missing_bytes > 0);
    let waits_for_disk = shortage.as_ref().is_some_and(|found| found.kind == Kind::CopiesMissing);
    if storage.without_source > 0 {
        let what = format!("no node has a copy of {}", text::count(storage.without_source, "chunk"));
        found.push(outage(Kind::DataUnreadable, subject, what, "objects cannot be read", "bulkhead cell damaged"));
    } else if !waits_for_disk && (storage.missing > 0 || is_repairing) {
        let count = || format!("rebuilding {}", text::count(storage.missing, "missing chunk copy"));
        let what = storage.redundancy.map_or_else(count, repair_progress);
        found.push(warning(Kind::CopiesMissing, subject, what, "none", "wait for the repair to finish"));
    }
    found.extend(shortage);
    found
}

/// Explains why a node cannot store all its shards, if it cannot.
pub fn shard_disk_shortage(ShardDisks { needed, writable, with_room, .. }: ShardDisks) -> Option<String> {
    let (usable, state) = if writable < needed { (writable, "in service") } else { (with_room, "with free space") };
    let disks = text::count(usable, "data disk");
    (usable < needed)
        .then(|| format!("cannot store or rebuild all its shards: it has {disks} {state} and needs {needed}"))
}

fn of_shard_disks(node: &str, disks: ShardDisks) -> Option<Found> {
    let (kind, first) = if disks.writable < disks.needed {
        (Kind::CopiesMissing, "replace the failed disk")
    } else {
        (Kind::DiskFull, "free disk space")
    };
    let tenants = "none yet; new data is not coded, so the cell fills up faster";
    let help = format!("{first}, or run bulkhead disk add {node} MOUNT_POINT");
    Some(warning(kind, &format!("node {node}"), shard_disk_shortage(disks)?, tenants, help))
}

/// Describes the remaining repair work, with the time until full redundancy.
pub fn repair_progress(left: Redundancy) -> String {
    let (bytes, rate) = (text::bytes(left.missing_bytes), text::bytes(left.bytes_per_second));
    match (left.missing_bytes, left.seconds_left) {
        (0, _) => "checking for missing chunk copies; the time until full redundancy is not known yet".into(),
        (_, None) => format!("rebuilding {bytes} of chunk copies; the time until full redundancy is not known yet"),
        (_, Some(seconds)) => {
            let time = text::duration(Duration::from_secs(seconds));
            format!("rebuilding {bytes} of chunk copies at {rate}/s; full redundancy in about {time}")
        }
    }
}

fn of_disk(node: &str, disk: &NodeDisk) -> Option<Found> {
    let path = &disk.path;
    let replace = match (disk.has_index, disk.state.is_in_service()) {
        (true, _) => format!("bulkhead node replace {node}"),
        (false, true) => format!("bulkhead disk replace {node} {path} --with NEW_MOUNT_POINT"),
        (false, false) => format!("mount a new disk in its place, then run bulkhead disk replace {node} {path}"),
    };
    let (kind, state, first) = match disk.state {
        NodeDiskState::Healthy => return None,
        NodeDiskState::Slow => (Kind::DiskSlow, "is slow", "stop other programs that use it; if there are none: "),
        NodeDiskState::Starting => (Kind::NodeWaits, "is starting", "wait; if this persists: "),
        NodeDiskState::Suspect => (Kind::DiskFailed, "has returned errors", "check the kernel log; if they recur: "),
        NodeDiskState::Hung => (Kind::DiskFailed, "is hung", "check the kernel log; if it does not recover: "),
        NodeDiskState::Missing => (Kind::DiskFailed, "is missing", "mount it again; if it is lost: "),
        NodeDiskState::Failed => (Kind::DiskFailed, "has failed", ""),
        NodeDiskState::Offline | NodeDiskState::Unknown => (Kind::DiskFailed, "is out of service", ""),
    };
    let why = disk.why.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
    let tenants = if kind == Kind::DiskSlow { "slower requests" } else { NOTHING_YET };
    let what = format!("disk {path} {state}{why}");
    Some(warning(kind, &format!("node {node}"), what, tenants, format!("{first}{replace}")))
}

/// For a node with one disk, or with an older build that reports its disks as one.
fn of_only_disk(node: &str, condition: &DiskCondition, slow: &[String]) -> Vec<Found> {
    let subject = &format!("node {node}");
    let replace = &format!("bulkhead node replace {node}");
    let failure = match condition {
        DiskCondition::Healthy => None,
        DiskCondition::Suspect { why } => Some(format!("its disk has failed before: {why}")),
        DiskCondition::Failed { why } => Some(format!("its disk no longer accepts writes: {why}")),
    };
    let mut found = Vec::from_iter(failure.map(|what| warning(Kind::DiskFailed, subject, what, NOTHING_YET, replace)));
    for what in slow {
        let help = format!("stop other programs that use the disk; if there are none: {replace}");
        found.push(warning(Kind::DiskSlow, subject, format!("its disk is slow ({what})"), "slower requests", help));
    }
    found
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_with_too_few_disks_for_its_shards_asks_for_a_disk() {
        let found =
            |writable, with_room| of_shard_disks("c1-2", ShardDisks { needed: 3, writable, with_room, settled: true });
        assert_eq!(found(4, 3), None);
        assert!(found(2, 2).is_some_and(|one| one.kind == Kind::CopiesMissing && one.help.starts_with("replace")));
        assert!(found(3, 2).is_some_and(|one| one.kind == Kind::DiskFull && one.what.contains("2 data disks")));
    }

    #[test]
    fn a_hung_disk_is_reported_with_the_command_that_replaces_it() {
        for (has_index, command) in [(false, "disk replace c1-2 /d/3"), (true, "node replace c1-2")] {
            let disk = NodeDisk { path: "/d/3".into(), state: NodeDiskState::Hung, has_index, ..NodeDisk::default() };
            let found = of_disk("c1-2", &disk).expect("a problem");
            assert!(found.what == "disk /d/3 is hung" && found.help.ends_with(command), "{found:?}");
        }
    }

    #[test]
    fn the_time_until_full_redundancy_is_shown_only_if_it_is_known() {
        let left = Redundancy { missing_bytes: 7_200 << 20, bytes_per_second: 1 << 20, seconds_left: Some(7_200) };
        assert!(repair_progress(left).ends_with("at 1.0 MiB/s; full redundancy in about 2h"));
        assert!(repair_progress(Redundancy { seconds_left: None, ..left }).ends_with("not known yet"));
    }
}
