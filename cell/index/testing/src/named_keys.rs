//! KMS keys for a [`TestIndex`].

use super::{TestIndex, account};
use bulkhead_cell_index::{
    command::Command,
    encryption::NamedKeyId,
    identity::AccountConfigChange,
    named_key::{KeyAlias, KeyState, NamedKey},
};
use bulkhead_model::Timestamp;

/// Returns an enabled key with one dummy version that cannot be unwrapped.
pub fn test_named_key(n: u8) -> NamedKey {
    NamedKey {
        id: NamedKeyId([n; 16]),
        created_at: Timestamp(1),
        description: String::new(),
        state: KeyState::Enabled,
        policy: String::new(),
        tags: Vec::new(),
        rotation: None,
        on_demand_rotation_count: 0,
        wrapped_versions: vec![vec![n].into()],
    }
}

impl TestIndex {
    /// Stores a key, with the alias `alias/ID`.
    pub fn put_named_key(&mut self, owner: u64, key: NamedKey) {
        let id = key.id;
        let name = format!("alias/{}", key.id);
        let account = account(owner);
        let alias = Some(KeyAlias { name: name.clone(), key_id: id, created_at: self.time, updated_at: self.time });
        let changes =
            vec![AccountConfigChange::NamedKey { id, key: Some(key) }, AccountConfigChange::Alias { name, alias }];
        let revision = self.view().account_config_revision(account).expect("the in-memory store cannot fail");
        self.run_ok(Command::ChangeAccountConfig { account, revision, changes });
    }
}
