//! Named keys and aliases as rows of their account.

use bulkhead_cell_index::{
    command::Command,
    copy,
    keys::{named_keys, tags::Belongs},
    testing::{World, account, named_keys::key},
};

#[test]
fn keys_and_aliases_are_copied_and_deleted_with_their_account() {
    let mut world = World::new();
    for (owner, n) in [(1, 1), (1, 2), (2, 3)] {
        world.named_key(owner, key(n));
    }
    let copied =
        copy::account(&world.store, account(1), &[Belongs::ToTenant], &[], usize::MAX).expect("memory does not fail");
    let has = |row: Vec<u8>| copied.iter().any(|change| change.key == row);
    assert!(has(named_keys::key(account(1), key(2).id).key));
    assert!(has(named_keys::alias(account(1), &format!("alias/{}", key(2).id)).key));

    world.must(Command::DeleteAccount { account: account(1) });
    let left = named_keys::following(&world.store, None, 10).expect("memory does not fail");
    assert_eq!(left, [(account(2), key(3))]);
    let aliases = [1, 2].map(|owner| world.view().aliases(account(owner)).expect("memory does not fail").len());
    assert_eq!(aliases, [0, 1]);
}

#[test]
fn the_keys_of_all_accounts_are_found_one_after_the_other() {
    let mut world = World::new();
    let all = [(1, 1), (1, 255), (2, 0)];
    all.into_iter().for_each(|(owner, n)| world.named_key(owner, key(n)));
    let mut after = None;
    for (owner, n) in all {
        assert_eq!(named_keys::following(&world.store, after, 1).expect("memory"), [(account(owner), key(n))]);
        after = Some((account(owner), key(n).id));
    }
    assert_eq!(named_keys::following(&world.store, after, 1).expect("memory"), []);
}
