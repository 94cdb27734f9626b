//! Golden tests for the rotation of secrets, which format 15 adds.

use super::GoldenLines;
use crate::{
    command::{Command, CommandEnvelope},
    keys,
    move_state::{AccountSecret, TransferPrivateKey},
    secrets::{CellSecrets, Reencryption, SecretCommand},
};
use bulkhead_model::{AccountId, Timestamp, restrictions::Restriction};

#[test]
fn secrets_match_golden_bytes() {
    let account: AccountId = "100000000007".parse().expect("valid");
    let secret = || AccountSecret(vec![2]);
    let secrets = CellSecrets { rotation: 1, account_secret_seed: secret() };
    let envelope = |command| CommandEnvelope {
        proposed_at: Timestamp(3),
        request_id: None,
        routed_account_and_epoch: None,
        request_details: None,
        command: Command::Secret(command),
    };

    let mut lines = GoldenLines(Vec::new());
    lines.add("Record", &secrets);
    let transfer_key = TransferPrivateKey(vec![4]);
    lines.add("Replace", &envelope(SecretCommand::ReplaceCellSecrets { secrets, transfer_key }));
    let change = Reencryption::AccountSecret { account, old: None, new: secret() };
    lines.add("Reencrypt", &envelope(SecretCommand::Reencrypt(vec![change])));
    let revocation = Restriction::RevokedAccountSecret("f".into());
    lines.add("Rekey", &envelope(SecretCommand::ReplaceAccountSecret { account, secret: secret(), revocation }));

    assert_eq!(
        lines.0,
        [
            "Record 0f010102",
            "Replace 0f03000036000101020104",
            "Reencrypt 0f030000360101010c313030303030303030303037000102",
            "Rekey 0f03000036020c31303030303030303030303701021a0166"
        ]
    );
    assert_eq!(keys::meta::cell_secrets().key, [0x29]);
}
