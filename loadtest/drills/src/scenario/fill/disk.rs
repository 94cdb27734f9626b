//! Fills the nodes' disks until only the reserve (the space that a node always keeps free) is left. Writes must be
//! rejected with a clear message, and reads and deletes must work. After most objects are deleted, writes must resume
//! without an operator.

use super::Filler;
use crate::{
    limits::{CONSECUTIVE_WRITES_TO_CONFIRM_STATE, SPACE_RECLAIM_TIMEOUT, STATUS_POLL_INTERVAL},
    scenario::{objects::ObjectSet, redundancy::node_reports, runner::Fixture},
};
use anyhow::Context;
use bulkhead_api::CellStorage;
use bulkhead_loadtest::{
    client::{Outcome, Rejection},
    clock,
    load::Request,
};
use std::{collections::BTreeMap, time::Duration};

const MIB: u64 = 1 << 20;
/// Objects of this size are stored inline in the index. They must be rejected too, because the index needs part of the
/// reserve to keep working.
const INLINE_OBJECT_BYTES: u64 = 12 << 10;
const DELETED_PERCENT: u32 = 90;

fn is_storage_full_error(rejection: &Rejection) -> bool {
    rejection.status == 503 && rejection.code == "SlowDown" && rejection.message.contains("full")
}

pub async fn run(fixture: &mut Fixture) -> anyhow::Result<()> {
    let initial_pids = node_pids(fixture).await?;
    let mut objects = ObjectSet::new(&fixture.account);
    let filler = Filler::new(is_storage_full_error);
    let accepted = filler.write_until_full(&mut objects, "large", large_object_length).await?;
    let bytes: u64 = objects.length_by_key.values().sum();
    println!("disk: {accepted} objects ({} MiB) acknowledged, then refused:{filler}", bytes / MIB);

    let storage = fixture.storage().await?;
    println!("  {}", format_disk_usage(&storage));
    anyhow::ensure!(node_reports(&storage).any(|node| node.disk_totals.full), "no node reports a full disk");
    check_inline_objects_rejected(fixture, &mut objects).await?;

    let read_stats = objects.verify().await.context("on full disks")?;
    println!("  read meanwhile: {read_stats}");
    let keys_to_delete = objects.random_subset(DELETED_PERCENT, &mut fixture.rng);
    let delete_stats = objects.delete(&keys_to_delete).await.context("on full disks")?;
    println!("  deleted: {delete_stats}");

    let time_to_resume = wait_until_writes_resume(fixture, &mut objects).await?;
    let storage = fixture.storage().await?;
    println!(
        "  writes resumed {:.0} s after the deletion\n  {}",
        time_to_resume.as_secs_f64(),
        format_disk_usage(&storage)
    );

    let final_read_stats = objects.verify().await.context("after the disks were full")?;
    anyhow::ensure!(initial_pids == self::node_pids(fixture).await?, "a node was restarted meanwhile");
    println!("fill passed: disks filled to their reserve; in the end {final_read_stats}; no process was restarted");
    Ok(())
}

/// Returns a pseudo-random object length between 256 KiB and 4 MiB.
fn large_object_length(number: u64) -> u64 {
    MIB / 4 + number.wrapping_mul(0x9E37_79B9_7F4A_7C15) % (4 * MIB - MIB / 4)
}

/// Checks that objects stored in the index are rejected before they use up the reserve.
async fn check_inline_objects_rejected(fixture: &Fixture, objects: &mut ObjectSet) -> anyhow::Result<()> {
    let mut client = fixture.account.client();
    let mut accepted_count = 0_u64;
    let filler = Filler::new(is_storage_full_error);
    loop {
        let key = format!("small/{accepted_count:06}");
        if !filler.write_unless_full(&mut client, &key, INLINE_OBJECT_BYTES).await? {
            break;
        }

        objects.length_by_key.insert(key, INLINE_OBJECT_BYTES);
        accepted_count += 1;
        if accepted_count.is_multiple_of(1_000) {
            let storage = fixture.storage().await?;
            let mut disks = node_reports(&storage).map(|node| &node.disk_totals);
            let all_below_reserve = disks
                .all(|disk| disk.free_bytes.is_some_and(|free| free < disk.reserve_bytes - disk.reserve_bytes / 8));
            anyhow::ensure!(
                !all_below_reserve,
                "{accepted_count} small objects used up a part of the reserve: {}",
                format_disk_usage(&storage)
            );
        }
    }

    println!("  {accepted_count} objects of {INLINE_OBJECT_BYTES} bytes more, then refused:{filler}");
    Ok(())
}

/// Tries to write until several writes in a row succeed. Returns how long that took.
async fn wait_until_writes_resume(fixture: &Fixture, objects: &mut ObjectSet) -> anyhow::Result<Duration> {
    let started_at = clock::now();
    let mut client = fixture.account.client();
    let mut consecutive_successes = 0;
    let mut first_success_at = None;

    while consecutive_successes < CONSECUTIVE_WRITES_TO_CONFIRM_STATE {
        let key = format!("after/{:06}", client.request_number);
        match client.send(&Request::Put { key: key.clone(), bytes: MIB }).await {
            Outcome::Ok(_) => {
                objects.length_by_key.insert(key, MIB);
                first_success_at.get_or_insert_with(clock::now);
                consecutive_successes += 1;
            }
            Outcome::Rejected(rejection) => {
                anyhow::ensure!(!rejection.had_no_effect(), "{key}: refused with {rejection}");
                consecutive_successes = 0;
            }
            Outcome::Unsent(_) | Outcome::Unknown(_) => consecutive_successes = 0,
        }

        if consecutive_successes == 0 {
            first_success_at = None;
            anyhow::ensure!(
                clock::now() - started_at < SPACE_RECLAIM_TIMEOUT,
                "writes did not resume within {SPACE_RECLAIM_TIMEOUT:?}"
            );
            tokio::time::sleep(STATUS_POLL_INTERVAL).await;
        }
    }

    Ok(first_success_at.unwrap_or(started_at) - started_at)
}

async fn node_pids(fixture: &Fixture) -> anyhow::Result<BTreeMap<String, Option<u32>>> {
    Ok(fixture.nodes().await?.into_iter().map(|process| (process.name, process.pid)).collect())
}

fn format_disk_usage(storage: &CellStorage) -> String {
    let format_node = |node: &bulkhead_model::api::cell::NodeStorage| {
        let free = node.disk_totals.free_bytes.map_or_else(|| "?".to_owned(), |free| (free / MIB).to_string());
        let full = if node.disk_totals.full { "full" } else { "not full" };
        format!("node {}: {full}, {free} MiB free, reserve {} MiB", node.node, node.disk_totals.reserve_bytes / MIB)
    };
    node_reports(storage).map(format_node).collect::<Vec<_>>().join("; ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_disk_full_message_counts_as_full() {
        let rejection = |message: &str| Rejection {
            status: 503,
            code: "SlowDown".into(),
            message: message.into(),
            retry_after_seconds: None,
            not_executed: false,
        };

        assert!(is_storage_full_error(&rejection("The cell's disks are full.")));
        assert!(!is_storage_full_error(&rejection("Please reduce your request rate.")));
    }

    #[test]
    fn large_object_lengths_are_between_256_kib_and_4_mib() {
        assert!((0..1_000).map(large_object_length).all(|length| (MIB / 4..4 * MIB).contains(&length)));
    }
}
