//! Golden tests for the records and commands of named keys (tenants' KMS keys), which format 10 added.

use super::{GoldenLines, account};
use crate::{
    command::{Command, CommandEnvelope},
    encryption::NamedKeyId,
    identity::{AccountConfigChange, AccountConfigRevision},
    named_key::{KeyAlias, KeyDeletionSchedule, KeyRotation, KeyState, NamedKey},
};
use bulkhead_model::Timestamp;

#[test]
fn named_keys_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let id = NamedKeyId([7; 16]);
    let key = NamedKey {
        id,
        created_at: Timestamp(1),
        description: "d".into(),
        state: KeyState::Enabled,
        policy: "{}".into(),
        tags: vec![("k".into(), "v".into())],
        rotation: Some(KeyRotation { period_days: 90, period_started_at: Timestamp(2) }),
        on_demand_rotation_count: 1,
        wrapped_versions: vec![vec![1, 2].into(), vec![3].into()],
    };

    let deletion = KeyDeletionSchedule {
        waiting_period_ends_at: Timestamp(3),
        waiting_period_days: 7,
        locked_until: Some(Timestamp(4)),
    };
    lines.add("NamedKey", &key);
    lines.add("NamedKey.Disabled", &NamedKey { state: KeyState::Disabled, rotation: None, ..key.clone() });
    lines.add("NamedKey.PendingDeletion", &NamedKey { state: KeyState::PendingDeletion(deletion), ..key.clone() });

    let alias = KeyAlias { name: "alias/a".into(), key_id: id, created_at: Timestamp(1), updated_at: Timestamp(2) };
    lines.add("Alias", &alias);
    for (name, change) in [
        ("NamedKey", AccountConfigChange::NamedKey { id, key: Some(key) }),
        ("NamedKey.deleted", AccountConfigChange::NamedKey { id, key: None }),
        ("Alias", AccountConfigChange::Alias { name: alias.name.clone(), alias: Some(alias) }),
        ("Alias.deleted", AccountConfigChange::Alias { name: "alias/a".into(), alias: None }),
    ] {
        let command = Command::ChangeAccountConfig {
            account: account(),
            revision: AccountConfigRevision(2),
            changes: vec![change],
        };
        let envelope = CommandEnvelope::new(Timestamp(1), command);
        lines.add(&format!("Command.ChangeIdentities.{name}"), &envelope);
    }

    lines.assert_matches(include_str!("v10_named_keys.txt"));
}
