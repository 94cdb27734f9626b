//! Tests of the state store on a real RocksDB: reads, durability and the installation of checkpoints.

use super::*;
use crate::{
    machine::{ApplyOutput, StateMachine, StateReader},
    unreplicated::BlocksRead,
};
use openraft::impls::leader_id_adv::LeaderId;
use rocksdb::{BlockBasedOptions, DB, Options};
use tempfile::TempDir;

const SMALL_VALUES_FAMILY: StateColumnFamily =
    StateColumnFamily { index: 0, name: "plain", has_large_values: false, is_listed: true };
const LARGE_VALUES_FAMILY: StateColumnFamily =
    StateColumnFamily { index: 1, name: "large", has_large_values: true, is_listed: false };
static FAMILIES: [StateColumnFamily; 2] = [SMALL_VALUES_FAMILY, LARGE_VALUES_FAMILY];

pub(crate) struct NoopMachine;

impl StateMachine for NoopMachine {
    fn families(&self) -> &'static [StateColumnFamily] {
        &[StateColumnFamily { index: 0, name: "f", has_large_values: false, is_listed: false }]
    }

    fn apply(&self, _view: &dyn StateReader, _command: &[u8]) -> Result<ApplyOutput, StoreError> {
        Ok(ApplyOutput::default())
    }
}

/// Opens the store in the folder `state` of `dir`.
pub(crate) fn open_in(
    dir: &std::path::Path,
    families: &'static [StateColumnFamily],
    mode: OpenMode,
) -> Result<Store, StoreError> {
    Store::open(dir.join("state"), families, 1 << 20, Default::default(), StorageMedium::Files, mode)
}

fn open(dir: &TempDir) -> Store {
    open_in(dir.path(), &FAMILIES, OpenMode::CreateIfMissing).expect("the store opens")
}

fn new_store() -> (TempDir, Store) {
    let dir = TempDir::new().expect("a directory");
    let store = open(&dir);
    (dir, store)
}

pub(crate) fn log_id(index: u64) -> LogId {
    LogId::new(LeaderId { term: 1, node_id: 1 }, index)
}

/// Applies one log entry that sets the key `k` to `value` in both column families.
fn apply_entry(store: &Store, index: u64, value: &[u8]) {
    let database = store.database();
    let mut batch = database.new_batch();
    for family in FAMILIES {
        database.put(&mut batch, family, b"k", value).expect("the column family exists");
    }
    database.commit(batch, &log_id(index), None, None, WriteStallPolicy::Wait).expect("written");
    store.publish_applied(&log_id(index));
}

fn read_value(reader: &dyn StateReader, family: StateColumnFamily) -> Option<Vec<u8>> {
    reader.get(family, b"k").expect("readable").map(Vec::from)
}

fn take_checkpoint(store: &Store, dir: &TempDir) -> PathBuf {
    let path = dir.path().join("copy");
    store.database().checkpoint(&path).expect("a checkpoint");
    path
}

/// Returns a store that has applied the value `three` at index 3, and the path of a checkpoint of that state.
fn store_with_checkpoint() -> (TempDir, Store, PathBuf) {
    let (dir, store) = new_store();
    apply_entry(&store, 3, b"three");
    let checkpoint_dir = take_checkpoint(&store, &dir);
    (dir, store, checkpoint_dir)
}

#[test]
fn applied_entries_survive_a_restart() {
    let (dir, store) = new_store();
    apply_entry(&store, 7, &[1; 5000]);
    drop(store);
    let store = open(&dir);
    assert_eq!(read_value(&store.view(), LARGE_VALUES_FAMILY), Some(vec![1; 5000]));
    assert_eq!(*store.watch_applied_position().borrow(), 8);
}

#[test]
fn range_deletion_keeps_later_writes_and_cursor_stops_at_bound() {
    let (_dir, store) = new_store();
    apply_entry(&store, 1, b"old");

    let database = store.database();
    let mut batch = database.new_batch();
    database
        .delete_range(&mut batch, SMALL_VALUES_FAMILY, &(b"k".to_vec()..b"l".to_vec()))
        .expect("the column family exists");
    database.put(&mut batch, SMALL_VALUES_FAMILY, b"k2", b"new").expect("the column family exists");
    database.commit(batch, &log_id(2), None, None, WriteStallPolicy::Wait).expect("written");

    let view = store.view();
    assert_eq!(
        (read_value(&view, SMALL_VALUES_FAMILY), read_value(&view, LARGE_VALUES_FAMILY)),
        (None, Some(b"old".to_vec()))
    );

    for reader in [&view as &dyn StateReader, &*database] {
        for (end, expected_key) in [(b"k2", None), (b"k3", Some(&b"k2"[..]))] {
            let mut cursor = reader.cursor_with_upper_bound(SMALL_VALUES_FAMILY, end);
            cursor.seek(b"").expect("readable");
            assert_eq!(cursor.entry().map(|(key, _)| key), expected_key);
        }
    }
}

#[test]
fn every_view_reads_its_own_state_although_rows_are_cached() {
    let (_dir, store) = new_store();
    let database = store.database();
    let family = SMALL_VALUES_FAMILY;
    let mut views = vec![(store.view(), None)];

    for (index, change) in (1..).zip(["put", "put", "delete", "put", "delete range", "put"]) {
        let value = vec![index];
        let mut batch = database.new_batch();
        match change {
            "put" => database.put(&mut batch, family, b"k", &value),
            "delete" => database.delete(&mut batch, family, b"k"),
            _ => database.delete_range(&mut batch, family, &(b"a".to_vec()..b"z".to_vec())),
        }
        .expect("the column family exists");
        database.commit(batch, &log_id(index.into()), None, None, WriteStallPolicy::Wait).expect("written");
        let expected = (change == "put").then_some(value);
        views.push((store.view(), expected.clone()));

        for (view, expected) in views.iter().chain(views.iter().rev()) {
            assert_eq!(&read_value(view, family), expected, "after change {index}");
            assert_eq!(read_value(view, LARGE_VALUES_FAMILY), None);
        }
        assert_eq!(read_value(&*database, family), expected, "after change {index}");
    }
}

/// Applies one entry that sets many keys to incompressible values, and compacts them into one file of the lowest level.
fn write_many_keys_and_compact(store: &Store, key_count: u64) {
    let database = store.database();
    let mut batch = database.new_batch();
    let mut random = 1_u64;
    for key in 0..key_count {
        let value: Vec<u8> = (0..12)
            .flat_map(|_| {
                random = random.wrapping_mul(6_364_136_223_846_793_005).wrapping_add(1);
                random.to_le_bytes()
            })
            .collect();
        database.put(&mut batch, SMALL_VALUES_FAMILY, &key.to_be_bytes(), &value).expect("the column family exists");
    }

    database.commit(batch, &log_id(0), None, None, WriteStallPolicy::Wait).expect("written");
    let Database::Rocks(rocks) = &*database else { panic!("the state is on RocksDB") };
    rocks.db().compact_range_cf(
        rocks.db().cf_handle(SMALL_VALUES_FAMILY.name).expect("the column family exists"),
        None::<&[u8]>,
        None::<&[u8]>,
    );
}

#[test]
fn long_run_of_deleted_keys_is_compacted_and_scattered_ones_are_not() {
    for is_on_disk in [false, true] {
        let (_dir, store) = new_store();
        let database = store.database();
        let Database::Rocks(rocks) = &*database else { panic!("the state is on RocksDB") };
        let key = |number: u64| number.to_be_bytes().to_vec();
        let write = |numbers: Vec<u64>, is_deletion: bool| {
            let mut batch = database.new_batch();
            for key in numbers.into_iter().map(key) {
                match is_deletion {
                    true => database.delete(&mut batch, SMALL_VALUES_FAMILY, &key),
                    false => database.put(&mut batch, SMALL_VALUES_FAMILY, &key, b"value"),
                }
                .expect("the column family exists");
            }
            database.commit(batch, &log_id(1), None, None, WriteStallPolicy::Wait).expect("written");
        };
        if is_on_disk {
            write_many_keys_and_compact(&store, 30_000);
        } else {
            write((0..30_000).collect(), false);
        }

        write((20_000..30_000).step_by(2).collect(), true);
        assert!(!rocks.compact_next_deleted_run().expect("readable"));

        write((1..10_000).collect(), true);
        let family = rocks.db().cf_handle(SMALL_VALUES_FAMILY.name).expect("the column family exists");
        let nearby_keys = || rocks.live_neighbours(family, &key(5_000), 1).ok();
        assert_eq!(nearby_keys(), None);

        let skipped_until = |end| {
            let view = store.view();
            let seek = || view.cursor_with_upper_bound(SMALL_VALUES_FAMILY, &key(end)).seek(&key(1)).expect("readable");
            deleted_runs::count_skipped_deletions(seek).1
        };
        assert_eq!([skipped_until(101), skipped_until(20_000)], [100, 9_999]);

        assert!(rocks.compact_next_deleted_run().expect("readable"));
        assert_eq!(nearby_keys(), Some([Some(key(0)), Some(key(10_000))]));
        assert!(!rocks.compact_next_deleted_run().expect("readable"));
    }
}

#[test]
fn blob_gc_frees_overwritten_values_in_files_that_also_hold_live_ones() {
    let (dir, store) = new_store();
    let database = store.database();
    let Database::Rocks(rocks) = &*database else { panic!("the state is on RocksDB") };
    let rounds = 48_u64;
    let overwritten_keys = 20_u64;

    for round in 0..rounds {
        let mut batch = database.new_batch();
        // Each round overwrites the same 20 keys, and writes one new key that is never overwritten.
        for key in (0..overwritten_keys).chain([overwritten_keys + round]) {
            database
                .put(&mut batch, LARGE_VALUES_FAMILY, &key.to_be_bytes(), &[7; 4 << 10])
                .expect("the column family exists");
        }
        database.commit(batch, &log_id(round), None, None, WriteStallPolicy::Wait).expect("written");
        database.checkpoint(&dir.path().join(format!("copy-{round}"))).expect("a checkpoint");
        database.flush_and_compact().expect("flushed and compacted");
    }

    let family = rocks.db().cf_handle(LARGE_VALUES_FAMILY.name).expect("the column family exists");
    let used_bytes = rocks.db().property_int_value_cf(family, "rocksdb.live-blob-file-size").expect("a property");
    // Each round left a blob file with one live value, so without garbage collection no file would be deleted.
    let used_bytes = used_bytes.expect("a number");
    let written_bytes = rounds * (overwritten_keys + 1) * (4 << 10);
    assert!(used_bytes < written_bytes / 2, "{used_bytes} bytes are left of {written_bytes}");
}

#[test]
fn reclaiming_frees_deleted_large_values_without_further_writes() {
    let (_dir, store) = new_store();
    let database = store.database();
    let Database::Rocks(rocks) = &*database else { panic!("the state is on RocksDB") };
    let family = rocks.db().cf_handle(LARGE_VALUES_FAMILY.name).expect("the column family exists");
    for key in 0..400_u64 {
        rocks.db().put_cf(family, key.to_be_bytes(), [7; 4 << 10]).expect("written");
        if key % 10 == 9 {
            database.flush_and_compact().expect("flushed and compacted");
        }
    }
    (0..400_u64).step_by(2).for_each(|key| rocks.db().delete_cf(family, key.to_be_bytes()).expect("deleted"));

    rocks.db().flush_cf(family).expect("flushed");

    let used_bytes = || rocks.db().property_int_value_cf(family, "rocksdb.live-blob-file-size").expect("a property");
    assert!(!database.reclaim_large_values(u64::MAX).expect("nothing to do"));
    database.reclaim_large_values(0).expect("the deletions are merged");
    assert!(database.reclaimable_bytes().expect("a property") > 150 * (4 << 10));

    // The checkpoint keeps the old files, so one call must not rewrite all of them.
    assert!(database.reclaim_large_values(0).expect("compacted"));
    assert!(used_bytes() > Some(370 * (4 << 10)), "{:?} bytes are left", used_bytes());

    let freeing_count = (0..30).filter(|_| database.reclaim_large_values(0).expect("compacted")).count();
    assert!(freeing_count > 0 && used_bytes() < Some(230 * (4 << 10)), "{:?} bytes are left", used_bytes());
    assert!(
        (1..400_u64)
            .step_by(2)
            .all(|key| rocks.db().get_cf(family, key.to_be_bytes()).is_ok_and(|value| value.is_some()))
    );
}

#[tokio::test]
async fn verification_continues_in_a_later_checkpoint() {
    let (dir, store) = new_store();
    let database = store.database();
    let Database::Rocks(rocks) = &*database else { panic!("the state is on RocksDB") };
    let family = rocks.db().cf_handle(LARGE_VALUES_FAMILY.name).expect("the column family exists");
    for key in 0..3_u8 {
        rocks.db().put_cf(family, [key], vec![key; CHECKPOINT_VERIFY_STEP_BYTES]).expect("written");
        database.flush_and_compact().expect("flushed");
    }

    // Each value is one batch, and has a file of its own. Damage the last.
    let first_checkpoint = dir.path().join("first");
    database.checkpoint(&first_checkpoint).expect("a checkpoint");
    let paths = files::list_dir(&first_checkpoint).expect("listed").into_iter();
    let last_blob = paths.filter(|path| path.extension().is_some_and(|extension| extension == "blob")).max();
    let last_blob = last_blob.expect("a blob file");
    let mut bytes = fs::read(&last_blob).expect("read");
    bytes[100_000] ^= 1;
    fs::write(last_blob, bytes).expect("damaged");

    let env = bulkhead_service::Env::for_tests(1);
    let mut unread = None;
    for number in 0..20 {
        let checkpoint = dir.path().join(number.to_string());
        database.checkpoint(&checkpoint).expect("a checkpoint");
        match verify::verify_part(checkpoint, verify::VerifyPurpose::Installation, unread, || true, &env).await {
            Ok(rest) => unread = Some(rest.expect("the damage is not skipped")),
            Err(error) => return assert!(number > 0 && matches!(error, verify::VerifyError::Damaged(_)), "{error}"),
        }
    }
    panic!("the verification makes no progress");
}

/// The most bytes that one lookup may read: one filter block, one index block and one data block, which vary a little
/// in size.
const LOOKUP_BYTES_MAX: u64 = 16 << 10;

#[test]
fn bytes_read_per_lookup_and_memory_stay_small_with_many_keys() {
    let dir = TempDir::new().expect("a directory");
    let key_count = 200_000;
    write_many_keys_and_compact(&open(&dir), key_count);

    // Reopen the store, so that its cache is empty.
    let store = open(&dir);
    let database = store.database();
    let mut max_bytes_read = 0;
    for key in (0..key_count).step_by(97) {
        let before = BlocksRead::by_this_thread().bytes;
        assert!(database.get(SMALL_VALUES_FAMILY, &key.to_be_bytes()).expect("readable").is_some());
        max_bytes_read = max_bytes_read.max(BlocksRead::by_this_thread().bytes - before);
    }

    assert!((1..=LOOKUP_BYTES_MAX).contains(&max_bytes_read), "a lookup read {max_bytes_read} bytes");
    let Database::Rocks(rocks) = &*database else { panic!("the state is on RocksDB") };
    let pinned_bytes =
        rocks.db().property_int_value("rocksdb.block-cache-pinned-usage").expect("a property").expect("an int");
    let memory = database.memory_usage().expect("RocksDB reports its memory usage");
    assert!(pinned_bytes + memory.open_file_bytes < key_count / 4, "{pinned_bytes} bytes are pinned, and {memory:?}");
    assert!(memory.cache_bytes <= (1 << 20) + pinned_bytes, "{memory:?}");
}

#[test]
fn files_with_unpartitioned_index_and_filter_stay_readable() {
    let dir = TempDir::new().expect("a directory");
    drop(open(&dir));
    let mut table = BlockBasedOptions::default();
    table.set_bloom_filter(10.0, false);

    let mut options = Options::default();
    options.set_block_based_table_factory(&table);
    let names = ["default", "plain", "large", "_replica"];
    let old_db = DB::open_cf_with_opts(
        &options,
        dir.path().join("state/g-0000000001"),
        names.map(|name| (name, options.clone())),
    );

    let old_db = old_db.expect("a database");
    let small_values_family = old_db.cf_handle(SMALL_VALUES_FAMILY.name).expect("the column family exists");
    old_db.put_cf(small_values_family, b"k", b"v").expect("written");
    old_db.flush_cf(small_values_family).expect("written");
    drop(old_db);
    assert_eq!(read_value(&open(&dir).view(), SMALL_VALUES_FAMILY), Some(b"v".to_vec()));
}

#[test]
fn older_build_opens_a_store_with_an_unknown_family() {
    let dir = TempDir::new().expect("a directory");
    apply_entry(&open(&dir), 7, b"v");
    let old_store = open_in(dir.path(), &FAMILIES[..1], OpenMode::CreateIfMissing);

    assert_eq!(read_value(&old_store.expect("the store opens").view(), SMALL_VALUES_FAMILY), Some(b"v".to_vec()));
    assert_eq!(read_value(&open(&dir).view(), LARGE_VALUES_FAMILY), Some(b"v".to_vec()), "nothing was lost meanwhile");
}

#[test]
fn view_does_not_see_later_writes() {
    let (_dir, store) = new_store();
    apply_entry(&store, 0, b"old");

    let view = store.view();
    apply_entry(&store, 1, b"new");
    assert_eq!(read_value(&view, SMALL_VALUES_FAMILY), Some(b"old".to_vec()));

    let mut cursor = view.cursor(SMALL_VALUES_FAMILY);
    cursor.seek(b"").expect("readable");
    assert_eq!(cursor.entry(), Some((&b"k"[..], &b"old"[..])));
    assert_eq!(read_value(&store.view(), SMALL_VALUES_FAMILY), Some(b"new".to_vec()));
}

#[test]
fn replaced_state_stays_readable_until_its_last_view_is_dropped() {
    let (dir, store) = new_store();
    apply_entry(&store, 3, &[3; 5000]);

    let checkpoint_dir = take_checkpoint(&store, &dir);
    apply_entry(&store, 4, b"later");
    let old_generation_dir = dir.path().join("state/g-0000000001");
    let view = store.view();
    store.install_checkpoint(&checkpoint_dir, Some(&log_id(3))).expect("replaced");
    assert_eq!(*store.watch_applied_position().borrow(), 4);
    assert_eq!(read_value(&store.view(), LARGE_VALUES_FAMILY), Some(vec![3; 5000]));
    assert_eq!(read_value(&view, LARGE_VALUES_FAMILY), Some(b"later".to_vec()));
    assert!(old_generation_dir.exists());
    drop(view);
    assert!(!old_generation_dir.exists());
    drop(store);
    assert_eq!(read_value(&open(&dir).view(), LARGE_VALUES_FAMILY), Some(vec![3; 5000]));
}

#[test]
fn checkpoint_with_unexpected_log_id_changes_nothing() {
    let (dir, store, checkpoint_dir) = store_with_checkpoint();
    apply_entry(&store, 4, b"four");
    assert!(store.install_checkpoint(&checkpoint_dir, Some(&log_id(9))).is_err());
    assert_eq!(read_value(&store.view(), SMALL_VALUES_FAMILY), Some(b"four".to_vec()));
    assert!(!dir.path().join("state/g-0000000002").exists());
    drop(store);

    assert_eq!(
        read_value(&open(&dir).view(), SMALL_VALUES_FAMILY),
        Some(b"four".to_vec()),
        "the old state is still current after a restart"
    );
}

#[test]
fn unreferenced_generation_is_deleted_at_startup() {
    let (dir, store, checkpoint_dir) = store_with_checkpoint();
    drop(store);
    // Simulate a crash after the checkpoint was copied to a new generation, but before `CURRENT` was switched to it.
    files::link_or_copy_database(&checkpoint_dir, &dir.path().join("state/g-0000000002")).expect("linked");

    let store = open(&dir);
    assert!(!dir.path().join("state/g-0000000002").exists());
    assert_eq!(read_value(&store.view(), SMALL_VALUES_FAMILY), Some(b"three".to_vec()));
}

#[test]
fn missing_current_file_is_reported_as_corruption() {
    let dir = TempDir::new().expect("a directory");
    drop(open(&dir));
    std::fs::remove_file(dir.path().join("state/CURRENT")).expect("removed");

    let reopened = open_in(dir.path(), &FAMILIES, OpenMode::CreateIfMissing);

    assert!(matches!(reopened.map(drop), Err(StoreError::Corrupt { .. })));
}

#[test]
fn missing_generation_is_an_error_for_an_existing_node() {
    let dir = TempDir::new().expect("a directory");
    drop(open(&dir));
    fs::remove_dir_all(dir.path().join("state/g-0000000001")).expect("removed");

    let reopened = open_in(dir.path(), &FAMILIES, OpenMode::MustExist);

    assert!(
        matches!(reopened.map(drop), Err(StoreError::Store(_))),
        "an existing node must not start with an empty state, because its log may be purged"
    );
}

#[test]
fn only_applied_entries_can_be_made_durable() {
    let (_dir, store) = new_store();
    apply_entry(&store, 3, b"three");
    store.make_durable(&log_id(3)).expect("applied");
    assert!(store.make_durable(&log_id(4)).is_err());
}

/// A point at which the installation of a checkpoint can crash. The tuple holds its name, whether the new state is
/// already current, and a function that sets up the files as the crash would leave them. The function receives the
/// checkpoint directory and the state directory.
type CrashPoint = (&'static str, bool, fn(&Path, &Path));

#[test]
fn crash_during_installation_leaves_old_or_new_state_intact() {
    let crash_points: [CrashPoint; 7] = [
        ("nothing yet", false, |_, _| {}),
        ("an empty generation", false, |_, state_dir| fs::create_dir(state_dir.join("g-0000000002")).expect("made")),
        ("half of the files", false, |checkpoint_dir, state_dir| {
            files::link_or_copy_database(checkpoint_dir, &state_dir.join("g-0000000002")).expect("linked");
            for file in files::list_dir(&state_dir.join("g-0000000002")).expect("listable").iter().step_by(2) {
                fs::remove_file(file).expect("the file exists");
            }
        }),
        ("all files", false, |checkpoint_dir, state_dir| {
            files::link_or_copy_database(checkpoint_dir, &state_dir.join("g-0000000002")).expect("linked")
        }),
        ("opened", false, |checkpoint_dir, state_dir| {
            files::link_or_copy_database(checkpoint_dir, &state_dir.join("g-0000000002")).expect("linked");
            drop(
                Database::open(
                    state_dir.join("g-0000000002"),
                    &FAMILIES,
                    1 << 20,
                    Default::default(),
                    &StorageMedium::Files,
                    OpenMode::MustExist,
                )
                .expect("the copied database opens"),
            );
        }),
        ("a pointer that is not in place", false, |checkpoint_dir, state_dir| {
            files::link_or_copy_database(checkpoint_dir, &state_dir.join("g-0000000002")).expect("linked");
            fs::write(state_dir.join("CURRENT.tmp"), "g-0000000002").expect("written");
        }),
        ("the pointer, and the old generation still there", true, |checkpoint_dir, state_dir| {
            files::link_or_copy_database(checkpoint_dir, &state_dir.join("g-0000000002")).expect("linked");
            files::replace_atomically(&state_dir.join("CURRENT"), b"g-0000000002").expect("CURRENT is replaced");
        }),
    ];

    for (crash_point, is_new_state_current, simulate_crash) in crash_points {
        let (dir, store, checkpoint_dir) = store_with_checkpoint();
        apply_entry(&store, 4, b"four");
        drop(store);
        simulate_crash(&checkpoint_dir, &dir.path().join("state"));

        let store = open(&dir);
        let expected = if is_new_state_current { (b"three".to_vec(), 4) } else { (b"four".to_vec(), 5) };
        let applied_position = *store.watch_applied_position().borrow();
        assert_eq!(
            (read_value(&store.view(), SMALL_VALUES_FAMILY), applied_position),
            (Some(expected.0), expected.1),
            "{crash_point}"
        );

        let generations = files::list_dir(&dir.path().join("state")).expect("listable");
        assert_eq!(generations.iter().filter(|path| path.is_dir()).count(), 1, "{crash_point}");
        // The checkpoint can be installed again after the crash.
        store.install_checkpoint(&checkpoint_dir, Some(&log_id(3))).expect("installed");
        assert_eq!(read_value(&store.view(), LARGE_VALUES_FAMILY), Some(b"three".to_vec()), "{crash_point}");
    }
}

#[test]
fn observers_learn_that_a_checkpoint_was_installed() {
    struct ReplacementObserver(parking_lot::Mutex<bool>);

    impl crate::StateObserver for ReplacementObserver {
        fn on_rows_written(&self, _: &mut dyn Iterator<Item = (StateColumnFamily, &[u8], Option<&[u8]>)>) {}

        fn on_state_replaced(&self) {
            *self.0.lock() = true;
        }
    }

    let dir = TempDir::new().expect("a directory");
    let replacement_observer = Arc::new(ReplacementObserver(false.into()));
    let store = open(&dir);
    apply_entry(&store, 3, b"three");
    store.observers.write().push(Arc::<ReplacementObserver>::clone(&replacement_observer));
    store.install_checkpoint(&take_checkpoint(&store, &dir), Some(&log_id(3))).expect("replaced");
    assert!(*replacement_observer.0.lock());
}
