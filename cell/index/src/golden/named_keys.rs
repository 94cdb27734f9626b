//! Golden tests for the records and commands of named keys (tenants' KMS keys), which format 10 added.

use super::{GoldenLines, account};
use crate::{
    command::{Command, Envelope},
    encryption::NamedKeyId,
    identity::{IdentityChange, Revision},
    named_key::{Alias, Deletion, KeyState, NamedKey, Rotation},
};
use bulkhead_model::Timestamp;

#[test]
fn named_keys_match_golden_bytes() {
    let mut lines = GoldenLines(Vec::new());
    let id = NamedKeyId([7; 16]);
    let key = NamedKey {
        id,
        created: Timestamp(1),
        description: "d".into(),
        state: KeyState::Enabled,
        policy: "{}".into(),
        tags: vec![("k".into(), "v".into())],
        rotation: Some(Rotation { days: 90, since: Timestamp(2) }),
        rotations_on_demand: 1,
        versions: vec![vec![1, 2].into(), vec![3].into()],
    };

    let deletion = Deletion { waiting_ends_at: Timestamp(3), days: 7, locked_until: Some(Timestamp(4)) };
    lines.add("NamedKey", &key);
    lines.add("NamedKey.Disabled", &NamedKey { state: KeyState::Disabled, rotation: None, ..key.clone() });
    lines.add("NamedKey.PendingDeletion", &NamedKey { state: KeyState::PendingDeletion(deletion), ..key.clone() });

    let alias = Alias { name: "alias/a".into(), key: id, created: Timestamp(1), updated: Timestamp(2) };
    lines.add("Alias", &alias);
    for (name, change) in [
        ("NamedKey", IdentityChange::NamedKey { id, key: Some(key) }),
        ("NamedKey.deleted", IdentityChange::NamedKey { id, key: None }),
        ("Alias", IdentityChange::Alias { name: alias.name.clone(), alias: Some(alias) }),
        ("Alias.deleted", IdentityChange::Alias { name: "alias/a".into(), alias: None }),
    ] {
        let command = Command::ChangeIdentities { account: account(), revision: Revision(2), changes: vec![change] };
        let envelope = Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command };
        lines.add(&format!("Command.ChangeIdentities.{name}"), &envelope);
    }

    let expected: Vec<_> = include_str!("v10_named_keys.txt").lines().collect();
    assert_eq!(lines.0, expected, "now:\n{}\n", lines.0.join("\n"));
}
