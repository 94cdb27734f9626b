//! Tests of the simulated disk: openraft's conformance suite, and the data that survives a crash.

use super::*;
use crate::{
    apply::StateMachineAdapter,
    medium::StorageMedium,
    snapshot::Checkpoints,
    store::{
        OpenMode, Store, WriteStallPolicy,
        tests::{NoopMachine, log_id},
    },
    types::{Command, Entry, TypeConfig},
};
use bulkhead_service::{Env, env::Rng};
use openraft::{
    EntryPayload, StorageError,
    entry::RaftEntry,
    storage::{RaftLogReader, RaftLogStorage, RaftLogStorageExt},
    testing::log::{StoreBuilder, Suite},
    type_config::TypeConfigExt,
};
use std::sync::Arc;
use tempfile::TempDir;

const FAMILY: StateColumnFamily = StateColumnFamily { index: 0, name: "f", has_large_values: false, is_listed: false };

struct TestStoreBuilder;

impl StoreBuilder<TypeConfig, MemoryLog, StateMachineAdapter, TempDir> for TestStoreBuilder {
    async fn build(&self) -> Result<(TempDir, MemoryLog, StateMachineAdapter), StorageError<TypeConfig>> {
        let dir = TempDir::new().expect("a directory");
        let disk = MemoryDisk::default();
        let env = Env::for_tests(1);
        let store = open_store(&dir, &disk);
        let checkpoints = Arc::new(Checkpoints::open(dir.path()).expect("checkpoints"));
        let log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let machine = Arc::new(NoopMachine);
        let tasks = env.tasks;
        Ok((dir, log, StateMachineAdapter { store: Arc::new(store), machine, checkpoints, tasks }))
    }
}

fn open_store(dir: &TempDir, disk: &MemoryDisk) -> Store {
    let medium = StorageMedium::Memory(disk.clone());
    Store::open(dir.path().join("state"), &[FAMILY], 0, Default::default(), medium, OpenMode::CreateIfMissing)
        .expect("the store opens")
}

#[test]
fn simulated_log_and_state_pass_openraft_suite() {
    TypeConfig::run(async { Suite::test_all(TestStoreBuilder).await }).expect("openraft's suite");
}

fn apply_entry(store: &Store, index: u64) {
    let database = store.database();
    let mut batch = database.new_batch();
    database.put(&mut batch, FAMILY, &index.to_be_bytes(), b"v").expect("in-memory operations cannot fail");
    database
        .commit(batch, &log_id(index), None, None, WriteStallPolicy::Wait)
        .expect("in-memory operations cannot fail");
}

#[test]
fn crash_keeps_synced_writes_and_a_prefix_of_the_rest() {
    for seed in 0..50 {
        let dir = TempDir::new().expect("a directory");
        let disk = MemoryDisk::default();
        let store = open_store(&dir, &disk);
        (0..10).for_each(|index| apply_entry(&store, index));
        store.make_durable(&log_id(9)).expect("applied");
        (10..20).for_each(|index| apply_entry(&store, index));
        drop(store);
        disk.crash(&Rng::from_seed(seed));

        let database = open_store(&dir, &disk).database();
        let last_index =
            database.applied_state().expect("in-memory read").last_log_id.expect("ten were synced").index();
        assert!((9..20).contains(&last_index), "applied up to {last_index}");
        for index in 0..20_u64 {
            let is_present =
                database.get(FAMILY, &index.to_be_bytes()).expect("in-memory operations cannot fail").is_some();
            assert_eq!(is_present, index <= last_index, "entry {index} of {last_index}");
        }
    }
}

#[tokio::test]
async fn acknowledged_append_survives_a_crash() {
    for seed in 0..50 {
        let disk = MemoryDisk::default();
        let env = Env::for_tests(seed);
        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let entry = |index| Entry::new(log_id(index), EntryPayload::Normal(Command(vec![7; 9].into())));
        log.blocking_append((0..5).map(entry)).await.expect("appended");
        log.truncate_after(Some(log_id(3))).await.expect("truncated");
        disk.crash(&Rng::from_seed(seed));

        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let last = log.get_log_state().await.expect("in-memory operations cannot fail").last_log_id;
        assert!(last == Some(log_id(3)) || last == Some(log_id(4)), "{last:?}");
        assert!(log.try_get_log_entries(0..4).await.expect("in-memory operations cannot fail").len() == 4);
    }
}

#[tokio::test]
async fn failed_sync_is_reported_and_its_records_stay_lost() {
    for seed in 0..20 {
        let disk = MemoryDisk::default();
        let env = Env::for_tests(seed);
        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let entry = |index| Entry::new(log_id(index), EntryPayload::Normal(Command(vec![7; 9].into())));
        log.blocking_append((0..2).map(entry)).await.expect("appended");
        disk.fail_next_sync(Rng::from_seed(seed));
        assert!(log.blocking_append((2..6).map(entry)).await.is_err(), "the injected sync failure is reported");
        assert!(log.blocking_append((6..8).map(entry)).await.is_err(), "appends are rejected after a failed sync");

        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let last = log.get_log_state().await.expect("in-memory operations cannot fail").last_log_id;
        assert_eq!(last.map(|last| last.index), Some(5 - disk.counters().lost_records), "seed {seed}");
    }
}

#[tokio::test]
async fn append_after_failed_sync_and_reopen_survives_a_crash() {
    for seed in 0..20 {
        let disk = MemoryDisk::default();
        let env = Env::for_tests(seed);
        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let entry = |index| Entry::new(log_id(index), EntryPayload::Normal(Command(vec![7; 9].into())));
        disk.fail_next_sync(Rng::from_seed(seed));
        assert!(log.blocking_append((0..4).map(entry)).await.is_err(), "the injected sync failure is reported");

        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let next = log
            .get_log_state()
            .await
            .expect("in-memory operations cannot fail")
            .last_log_id
            .map_or(0, |last| last.index + 1);

        log.blocking_append([entry(next)]).await.expect("appended");
        disk.crash(&Rng::from_seed(seed));
        let mut log = MemoryLog::open(&disk, Box::new(|_| Ok(())), &env).expect("a log");
        let last = log.get_log_state().await.expect("in-memory operations cannot fail").last_log_id;
        assert_eq!(last.map(|last| last.index), Some(next), "seed {seed}");
    }
}

fn put(key: &str) -> Mutation {
    Mutation::Put { family: FAMILY, key: key.into(), value: key.into() }
}

#[test]
fn cursor_iterates_in_byte_order_from_seek_position() {
    let mut store = MemoryStore::default();
    store.write(vec![put("c"), put("a"), put("b"), Mutation::Delete { family: FAMILY, key: b"c".to_vec() }]);
    let mut cursor = store.cursor(FAMILY);
    assert_eq!(cursor.entry(), None);
    cursor.seek(b"aa").expect("in-memory operations cannot fail");
    assert_eq!(cursor.entry(), Some((&b"b"[..], &b"b"[..])));
    cursor.advance().expect("in-memory operations cannot fail");
    assert_eq!(cursor.entry(), None);
    cursor.seek(b"").expect("in-memory operations cannot fail");
    assert_eq!(cursor.entry(), Some((&b"a"[..], &b"a"[..])));
}
