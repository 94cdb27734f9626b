//! Golden-test samples of the records and commands that format 8 added: identity providers.

use super::{GoldenLines, account};
use crate::{
    command::{Command, CommandEnvelope},
    identity::{AccountConfigChange, AccountConfigRevision, IdentityProvider},
};
use bulkhead_model::Timestamp;

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let provider = IdentityProvider {
        issuer: "https://i/a".into(),
        client_ids: vec!["c".into()],
        thumbprints: vec!["ab".into()],
        tags: vec![("k".into(), "v".into())],
        created_at: Timestamp(1),
    };

    lines.add("IdentityProvider", &provider);
    let name = || "i/a".to_owned();
    let changes = vec![
        AccountConfigChange::Provider { name: name(), provider: Some(provider) },
        AccountConfigChange::Provider { name: name(), provider: None },
    ];

    let command = Command::ChangeAccountConfig { account: account(), revision: AccountConfigRevision(2), changes };
    lines.add("Command.ChangeIdentities.Provider", &CommandEnvelope::new(Timestamp(1), command));
}
