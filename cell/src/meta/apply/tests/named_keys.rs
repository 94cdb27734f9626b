//! Named keys and aliases as rows of their account.

use super::{World, account};
use crate::meta::{
    command::Command,
    copy,
    encryption::NamedKeyId,
    identity::IdentityChange,
    keys::{named_keys, tags::Belongs},
    named_key::{Alias, KeyState, NamedKey},
};
use bulkhead_model::Timestamp;

/// An enabled key with one version, which nothing can unwrap.
pub fn key(n: u8) -> NamedKey {
    NamedKey {
        id: NamedKeyId([n; 16]),
        created: Timestamp(1),
        description: String::new(),
        state: KeyState::Enabled,
        policy: String::new(),
        tags: Vec::new(),
        rotation: None,
        rotations_on_demand: 0,
        versions: vec![vec![n].into()],
    }
}

impl World {
    /// Stores a key, with the alias `alias/ID`.
    pub fn named_key(&mut self, owner: u64, key: NamedKey) {
        let (id, name, account) = (key.id, format!("alias/{}", key.id), account(owner));
        let alias = Some(Alias { name: name.clone(), key: id, created: self.time, updated: self.time });
        let changes = vec![IdentityChange::NamedKey { id, key: Some(key) }, IdentityChange::Alias { name, alias }];
        let revision = self.view().identities_revision(account).expect("memory does not fail");
        self.must(Command::ChangeIdentities { account, revision, changes });
    }
}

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
