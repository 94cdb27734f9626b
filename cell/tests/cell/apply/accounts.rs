//! Accounts, access keys and routing epochs.

use super::put_small;
use bulkhead_cell_index::{
    command::{CapacityDimension, Command, Envelope, Refusal, SetAccount},
    record::{Account, Credential, LimitsRecord, Settings},
    testing::{World, account, create_bucket, delete_bucket, put_account},
};
use bulkhead_cell_limits::KEYS_PER_ACCOUNT_MAX;
use bulkhead_model::{
    AccessKeyId, AccountLimits, Epoch,
    api::control_plane::{Figures, Quota},
    blueprint::Capacity,
};

fn key(n: u64) -> AccessKeyId {
    format!("K{n:019}").parse().expect("twenty characters")
}

fn put_key(n: u64, owner: u64) -> Command {
    Command::PutCredential { key: key(n), credential: Credential { account: account(owner), sealed_secret: vec![7] } }
}

#[test]
fn an_account_beyond_capacity_is_refused_and_a_known_one_is_not() {
    let mut world = World::with(Capacity::holding(1, 1, 2));
    let full = Refusal::CellFull { what: CapacityDimension::Accounts, used: 2, max: 2 };
    assert_eq!(world.refused(put_account(3, 1)), full);
    world.must(put_account(1, 1));
    world.must(Command::DeleteAccount { account: account(1) });
    world.must(put_account(3, 1));
}

#[test]
fn an_account_s_epoch_never_goes_back() {
    let mut world = World::new();
    world.must(put_account(1, 5));
    assert_eq!(world.refused(put_account(1, 4)), Refusal::Moved { current: Epoch(5) });
}

#[test]
fn an_account_with_buckets_stays() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    assert_eq!(world.refused(Command::DeleteAccount { account: account(1) }), Refusal::AccountNotEmpty { buckets: 1 });
    world.must(delete_bucket(bucket, "b"));
    world.must(Command::DeleteAccount { account: account(1) });
    world.must(Command::DeleteAccount { account: account(1) });
    assert_eq!(world.view().account(account(1)).expect("memory"), None);
}

#[test]
fn an_account_takes_its_access_keys_along() {
    let mut world = World::new();
    world.must(put_key(1, 1));
    world.must(put_key(2, 2));
    world.must(Command::DeleteAccount { account: account(1) });
    assert_eq!(world.view().credential(&key(1)).expect("memory"), None);
    assert!(world.view().credential(&key(2)).expect("memory").is_some());
}

#[test]
fn an_access_key_belongs_to_one_account() {
    let mut world = World::new();
    world.must(put_key(1, 1));
    assert_eq!(world.refused(put_key(1, 2)), Refusal::KeyOfAnotherAccount);
    let theirs = Command::DeleteCredential { key: key(1), account: account(2) };
    assert_eq!(world.refused(theirs), Refusal::KeyOfAnotherAccount);
    assert_eq!(world.refused(put_key(9, 9)), Refusal::NoSuchAccount);
    for _ in 0..2 {
        world.must(Command::DeleteCredential { key: key(1), account: account(1) });
    }
}

#[test]
fn an_account_has_a_bounded_number_of_access_keys() {
    let mut world = World::new();
    for n in 0..KEYS_PER_ACCOUNT_MAX {
        world.must(put_key(n, 1));
    }
    let full = Refusal::TooManyKeys { used: KEYS_PER_ACCOUNT_MAX, max: KEYS_PER_ACCOUNT_MAX };
    assert_eq!(world.refused(put_key(1_000, 1)), full);
    world.must(put_key(0, 1));
    world.must(Command::DeleteCredential { key: key(0), account: account(1) });
    world.must(put_key(1_000, 1));
}

#[test]
fn a_command_routed_under_another_epoch_does_nothing() {
    let mut world = World::new();
    let before = world.view().cell_usage().expect("memory");
    for (account, epoch, current) in [(account(1), 2, Epoch(1)), (account(9), 1, Epoch(0))] {
        let command = create_bucket("b", 1, 1);
        let routed = Some((account, Epoch(epoch)));
        let envelope = Envelope { time: world.time, request: None, routed, cause: None, command };
        assert_eq!(world.apply(&envelope), Err(Refusal::Moved { current }));
    }
    assert_eq!(world.view().cell_usage().expect("memory"), before);
    let routed = Some((account(1), Epoch(1)));
    let envelope = Envelope { time: world.time, request: None, routed, cause: None, command: create_bucket("b", 1, 1) };
    assert!(world.apply(&envelope).is_ok());
}

#[test]
fn limits_hold_for_an_account_that_is_here_and_the_latest_change_wins() {
    let mut world = World::new();
    let put = |n: u64, version: u64, writes: u64| {
        let limits = AccountLimits { write_requests: Some(writes), ..AccountLimits::default() };
        Command::PutLimits { account: account(n), limits: LimitsRecord { limits, version } }
    };
    let writes = |world: &World| world.view().account_limits(account(1)).expect("memory").limits.write_requests;
    world.must(put_account(1, 1));
    world.must(put(1, 2, 60));
    world.must(put(1, 1, 50));
    assert_eq!(writes(&world), Some(60), "an older change that comes late changes nothing");
    world.must(put_account(1, 2));
    assert_eq!(writes(&world), Some(60), "an account that is put again keeps its limits");
    world.must(Command::DeleteAccount { account: account(1) });
    assert_eq!(world.refused(put(1, 3, 70)), Refusal::NoSuchAccount);
    assert_eq!(writes(&world), None);
}

fn put_settings(n: u64, settings: Settings) -> Command {
    Command::PutSettings { account: account(n), settings }
}

#[test]
fn an_account_gets_exactly_its_quota_and_what_frees_as_much_as_it_takes_has_room() {
    let mut world = World::new();
    let bucket = world.bucket("b", 1);
    let bytes = Some(10);
    let objects = Some(2);
    let buckets = Some(1);
    world.must(put_settings(1, Settings { bytes, objects, buckets, version: 1, ..Settings::default() }));
    put_small(&mut world, bucket, "a", 1, 10);
    let second = world.small(bucket, "b", 1, 1);
    let full = Refusal::AccountFull { what: CapacityDimension::Bytes, used: 10, max: 10 };
    assert_eq!(world.refused(Command::PutObject(second)), full);
    put_small(&mut world, bucket, "a", 1, 10);
    assert_eq!(world.refused(create_bucket("c", 1, 2)), Refusal::TooManyBuckets { used: 1, max: 1 });
    world.bucket("theirs", 2);
}

#[test]
fn what_is_reserved_and_not_held_yet_is_known_and_a_default_quota_reserves_nothing() {
    let mut world = World::new();
    let theirs = world.bucket("b", 1);
    let others = world.bucket("c", 2);
    for (bucket, n, size) in [(theirs, 1, 10), (others, 2, 30)] {
        put_small(&mut world, bucket, "a", n, size);
    }
    let default = Quota { bytes: Some(100), objects: Some(5), buckets: None };
    for (version, bytes, objects, expected) in [
        (1, None, None, (0, 0)),
        (2, Some(100), Some(5), (0, 0)),
        (3, Some(50), Some(5), (40, 0)),
        (4, Some(4), Some(9), (0, 8)),
    ] {
        world.must(put_settings(1, Settings { bytes, objects, version, ..Settings::default() }));
        let held = world.view().reserved_unused(&default).expect("memory");
        assert_eq!((held.bytes, held.objects), expected, "{bytes:?} {objects:?}");
    }
    // A reservation counts instead of the quota.
    for (version, reserved, expected) in [(5, (0, 0), (0, 0)), (6, (25, 1), (15, 0))] {
        let reserved = Some(Figures { bytes: reserved.0, objects: reserved.1, ..Figures::default() });
        world.must(put_settings(1, Settings { bytes: Some(50), reserved, version, ..Settings::default() }));
        let held = world.view().reserved_unused(&default).expect("memory");
        assert_eq!((held.bytes, held.objects), expected, "{reserved:?}");
    }
}

#[test]
fn settings_hold_for_an_account_that_is_here_and_the_latest_change_wins() {
    let mut world = World::new();
    let suspended = |suspended, version| put_settings(1, Settings { suspended, version, ..Settings::default() });
    world.must(suspended(true, 2));
    world.must(suspended(false, 1));
    assert!(world.view().account_settings(account(1)).expect("memory").suspended);
    assert_eq!(world.refused(put_settings(9, Settings::default())), Refusal::NoSuchAccount);
    world.must(Command::DeleteAccount { account: account(1) });
    world.must(put_account(1, 1));
    assert!(!world.view().account_settings(account(1)).expect("memory").suspended, "they go with the account");
}

#[test]
fn a_document_is_applied_as_a_whole_and_a_late_one_undoes_nothing() {
    let document = |version, creates, new_key: u64, deleted_keys| {
        Command::SetAccount(Box::new(SetAccount {
            account: account(3),
            creates,
            record: Account { display_name: "n".into(), email: "n@example.org".into(), epoch: Epoch(1) },
            limits: LimitsRecord { version, ..LimitsRecord::default() },
            settings: Settings { bytes: Some(version), version, ..Settings::default() },
            new_key: Some((key(new_key), Credential { account: account(3), sealed_secret: vec![7] })),
            deleted_keys,
        }))
    };
    let mut world = World::new();
    world.must(put_key(1, 1));
    assert_eq!(world.refused(document(1, true, 1, Vec::new())), Refusal::KeyOfAnotherAccount);
    assert_eq!(world.refused(document(1, false, 2, Vec::new())), Refusal::NoSuchAccount, "no half of it was made");
    world.must(document(1, true, 2, Vec::new()));
    world.must(document(3, false, 3, vec![key(2)]));
    world.must(document(2, false, 4, Vec::new()));
    let view = world.view();
    assert_eq!(view.account_settings(account(3)).expect("readable").bytes, Some(3));
    assert_eq!(view.account_limits(account(3)).expect("readable").version, 3);
    assert_eq!([2, 3, 4].map(|n| view.credential(&key(n)).expect("readable").is_some()), [false, true, true]);
}

#[test]
fn a_full_cell_takes_probes_and_counts_nothing_of_them() {
    let mut world = World::with(Capacity::holding(1, 1, 2));
    let before = world.view().cell_usage().expect("readable");
    let probes = bulkhead_model::AccountId::PROBE.value() - bulkhead_model::AccountId::FIRST;
    world.must(put_account(probes, 1));
    let bucket = world.bucket("probes", probes);
    put_small(&mut world, bucket, "key", 1, 100);
    assert_eq!(world.view().cell_usage().expect("readable"), before);
    assert_eq!(world.view().reserved_buckets().expect("readable"), [], "no certification clears it away");
}
