//! Golden-test samples of the records and commands that format 8 added: identity providers.

use super::{GoldenLines, account};
use crate::{
    command::{Command, Envelope},
    identity::{IdentityChange, IdentityProvider, Revision},
};
use bulkhead_model::Timestamp;

pub(super) fn add(lines: &mut GoldenLines) {
    let provider = IdentityProvider {
        issuer: "https://i/a".into(),
        clients: vec!["c".into()],
        thumbprints: vec!["ab".into()],
        tags: vec![("k".into(), "v".into())],
        created: Timestamp(1),
    };

    lines.add("IdentityProvider", &provider);
    let name = || "i/a".to_owned();
    let changes = vec![
        IdentityChange::Provider { name: name(), provider: Some(provider) },
        IdentityChange::Provider { name: name(), provider: None },
    ];

    let command = Command::ChangeIdentities { account: account(), revision: Revision(2), changes };
    lines.add(
        "Command.ChangeIdentities.Provider",
        &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
    );
}
