//! Tests of what a damaged log may lose, and what it must not.

use super::*;
use crate::{
    log::LogStore,
    store::{
        WriteStallPolicy,
        tests::{NoopMachine, log_id, open_in},
    },
    types::{Peer, StoredMembership},
};
use openraft::storage::{RaftLogReader as _, RaftLogStorage as _, RaftLogStorageExt as _};
use std::{collections::BTreeMap, fs};
use tempfile::TempDir;

const LAST_INDEX: u64 = 9;
const APPLIED_INDEX: u64 = 6;
const ONE_FILE: usize = 1 << 20;
const SEVERAL_FILES: usize = 200;

fn text(index: u64) -> String {
    format!("command number {index}")
}

fn entry(index: u64) -> Entry {
    Entry::new(log_id(index), EntryPayload::Normal(Command(text(index).into())))
}

fn last_vote() -> Vote {
    Vote::new(7, 1)
}

async fn open_log(dir: &Path, file_bytes_max: usize) -> LogStore {
    LogStore::open(&dir.join("log"), file_bytes_max, Box::new(|_| Ok(()))).await.expect("the log opens")
}

/// Creates node 1 of a group. Its last vote lies between the entries 3 and 4.
async fn replica(node_count: u64, file_bytes_max: usize) -> (TempDir, ClosedReplica) {
    let dir = TempDir::new().expect("a directory");
    let families = crate::StateMachine::families(&NoopMachine);
    let nodes: BTreeMap<_, _> = (1..=node_count).map(|id| (id, Peer::default())).collect();
    let membership = Membership::new(vec![nodes.keys().copied().collect()], nodes).expect("a valid group");
    let membership = StoredMembership::new(Some(log_id(0)), membership);
    let database = open_in(dir.path(), families, OpenMode::CreateIfMissing).expect("a state").database();
    let batch = database.new_batch();
    database.commit(batch, &log_id(APPLIED_INDEX), Some(&membership), None, WriteStallPolicy::Wait).expect("written");

    fs::create_dir(dir.path().join("log")).expect("writable");
    let mut log = open_log(dir.path(), file_bytes_max).await;
    log.save_vote(&Vote::new(1, 1)).await.expect("saved");
    log.blocking_append((0..4).map(entry)).await.expect("appended");
    log.save_vote(&last_vote()).await.expect("saved");
    log.blocking_append((4..=LAST_INDEX).map(entry)).await.expect("appended");

    identity::create_incarnation(dir.path(), NodeId(1), &Env::for_tests(1).rng).expect("written");
    let replica = ClosedReplica { dir: dir.path().to_owned(), node_id: NodeId(1), families };
    (dir, replica)
}

/// Returns the file and the offset of an entry's command.
fn locate(replica: &ClosedReplica, index: u64) -> (PathBuf, usize) {
    let find = |path: PathBuf| {
        let bytes = fs::read(&path).expect("readable");
        let offset = bytes.windows(text(index).len()).position(|window| window == text(index).as_bytes())?;
        Some((path, offset))
    };
    files::list_dir(&replica.dir.join("log")).expect("listable").into_iter().find_map(find).expect("the entry")
}

fn flip_bit(path: &Path, offset: usize) {
    let mut bytes = fs::read(path).expect("readable");
    bytes[offset] ^= 1;
    fs::write(path, bytes).expect("writable");
}

/// Flips a bit at a distance from the start of an entry's command.
fn damage(replica: &ClosedReplica, index: u64, distance: isize) {
    let (path, offset) = locate(replica, index);
    flip_bit(&path, offset.strict_add_signed(distance));
}

/// The distance of the vote from the command of the entry that follows it.
const VOTE_DISTANCE: isize = -50;
/// A flipped bit at this distance makes the entry longer than the file.
const LENGTH_DISTANCE: isize = -3;

async fn vote_and_commands(replica: &ClosedReplica) -> (Option<Vote>, Vec<String>) {
    let mut log = open_log(&replica.dir, ONE_FILE).await;
    assert_eq!(log.get_log_state().await.expect("readable").last_purged_log_id, Some(log_id(APPLIED_INDEX)));
    let command = |entry: Entry| match entry.payload {
        EntryPayload::Normal(command) => String::from_utf8_lossy(&command.0).into_owned(),
        EntryPayload::Blank | EntryPayload::Membership(_) => String::new(),
    };
    let entries = log.try_get_log_entries(APPLIED_INDEX + 1..).await.expect("readable");
    (log.read_vote().await.expect("readable"), entries.into_iter().map(command).collect())
}

fn unapplied_commands() -> Vec<String> {
    (APPLIED_INDEX + 1..=LAST_INDEX).map(text).collect()
}

#[tokio::test]
async fn damage_in_an_applied_entry_loses_neither_the_vote_nor_later_entries() {
    for (file_bytes_max, distance) in [(ONE_FILE, 0), (ONE_FILE, LENGTH_DISTANCE), (SEVERAL_FILES, 0)] {
        let (_dir, replica) = replica(3, file_bytes_max).await;
        assert!(!replica.repair_without_loss(false).expect("the log is intact"));

        damage(&replica, 4, distance);
        assert!(is_damaged(&replica.dir).expect("readable"));
        assert!(replica.repair_without_loss(false).expect("repaired"));
        assert_eq!(vote_and_commands(&replica).await, (Some(last_vote()), unapplied_commands()));
    }
}

#[tokio::test]
async fn no_flipped_bit_loses_a_vote_or_an_entry_unnoticed() {
    let (_dir, replica) = replica(3, ONE_FILE).await;
    let (path, last_applied_offset) = locate(&replica, APPLIED_INDEX);
    // Damage in the last record cannot always be told from a write that a crash has cut short.
    for offset in 0..locate(&replica, LAST_INDEX - 1).1 {
        flip_bit(&path, offset);
        let salvage = Salvage::read(&replica.dir.join("log"), APPLIED_INDEX + 1).expect("readable");
        flip_bit(&path, offset);

        assert!(salvage.damage.is_some(), "{offset}");
        assert!(salvage.may_lack_vote || salvage.vote == Some(last_vote()), "{offset}");
        assert!(salvage.may_lack_entries || salvage.entries.len() == unapplied_commands().len(), "{offset}");
        assert!(!salvage.may_lack_entries || offset > last_applied_offset, "{offset}");
    }
}

#[tokio::test]
async fn only_a_sole_node_may_forget_its_vote() {
    for node_count in [1, 3] {
        let (_dir, replica) = replica(node_count, ONE_FILE).await;
        damage(&replica, 4, VOTE_DISTANCE);
        assert_eq!(replica.repair_without_loss(false).is_ok(), node_count == 1);
    }
}

#[tokio::test]
async fn damaged_length_of_an_unapplied_entry_is_not_taken_for_the_end_of_the_log() {
    let (_dir, replica) = replica(3, ONE_FILE).await;
    damage(&replica, APPLIED_INDEX + 1, LENGTH_DISTANCE);
    assert!(replica.check_newest_file().is_err());
}

#[tokio::test]
async fn zeroed_sector_before_a_commit_is_no_torn_tail_of_a_sole_node() {
    const SECTOR_BYTES: usize = 512;
    for (node_count, committed_index, starts) in [(1, 50, false), (1, LAST_INDEX - 1, true), (3, 50, true)] {
        let (_dir, replica) = replica(node_count, ONE_FILE).await;
        let mut log = open_log(&replica.dir, ONE_FILE).await;
        log.blocking_append((LAST_INDEX + 1..=50).map(entry)).await.expect("appended");
        log.save_committed(Some(log_id(committed_index))).await.expect("saved");
        log.blocking_append([entry(51)]).await.expect("appended");
        drop(log);

        let (path, offset) = locate(&replica, LAST_INDEX + 1);
        let mut bytes = fs::read(&path).expect("readable");
        bytes[offset.next_multiple_of(SECTOR_BYTES)..][..SECTOR_BYTES].fill(0);
        fs::write(path, bytes).expect("writable");
        assert_eq!(replica.check_newest_file().is_ok(), starts, "{node_count} {committed_index}");
    }
}

#[tokio::test]
async fn offline_repair_keeps_the_intact_entries_and_the_damaged_files() {
    let (_dir, replica) = replica(1, ONE_FILE).await;
    let env = Env::for_tests(1);
    let repair = || repair_offline(replica.clone(), Some("after the loss".into()), &env);
    assert_eq!(repair().await.expect("the log is intact"), None);

    damage(&replica, APPLIED_INDEX + 2, 0);
    assert!(replica.repair_without_loss(false).is_err());
    let repaired = repair().await.expect("repaired").expect("the log was damaged");
    assert!(repaired.may_lack_entries && repaired.damaged_files_dir.is_some_and(|dir| dir.is_dir()));
    assert_eq!(vote_and_commands(&replica).await.1, [text(APPLIED_INDEX + 1), "after the loss".into()]);

    fs::remove_dir_all(replica.dir.join("log")).expect("removable");
    assert!(repair().await.expect("repaired").is_some_and(|repaired| repaired.may_lack_entries));
    assert_eq!(vote_and_commands(&replica).await.1, ["after the loss"]);
}

#[tokio::test]
async fn offline_repair_refuses_a_member_of_a_larger_group() {
    let (_dir, replica) = replica(3, ONE_FILE).await;
    damage(&replica, LAST_INDEX - 1, 0);
    let error = repair_offline(replica.clone(), None, &Env::for_tests(1)).await.expect_err("refused");
    assert!(error.to_string().contains("not the only member"), "{error}");
    assert!(is_damaged(&replica.dir).expect("readable"));
}
