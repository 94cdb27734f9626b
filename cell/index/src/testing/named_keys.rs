//! KMS keys for a [`TestIndex`].

use super::{TestIndex, account};
use crate::{
    command::Command,
    encryption::NamedKeyId,
    identity::IdentityChange,
    named_key::{Alias, KeyState, NamedKey},
};
use bulkhead_model::Timestamp;

/// Returns an enabled key with one dummy version that cannot be unwrapped.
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

impl TestIndex {
    /// Stores a key, with the alias `alias/ID`.
    pub fn put_named_key(&mut self, owner: u64, key: NamedKey) {
        let id = key.id;
        let name = format!("alias/{}", key.id);
        let account = account(owner);
        let alias = Some(Alias { name: name.clone(), key: id, created: self.time, updated: self.time });
        let changes = vec![IdentityChange::NamedKey { id, key: Some(key) }, IdentityChange::Alias { name, alias }];
        let revision = self.view().identities_revision(account).expect("the in-memory store cannot fail");
        self.run_ok(Command::ChangeIdentities { account, revision, changes });
    }
}
