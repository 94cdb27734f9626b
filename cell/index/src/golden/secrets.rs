//! Golden tests for the rotation of secrets, which format 15 adds.

use super::GoldenLines;
use crate::{
    command::{Command, CommandEnvelope},
    keys,
    move_state::{AccountSecret, TransferPrivateKey},
    restrictions::StoredRestriction,
    secrets::{CellSecrets, Reencryption, SecretCommand},
};
use bulkhead_model::{
    AccountId, Timestamp,
    restrictions::{Rekey, Restriction, SecretFilter},
};

#[test]
fn secrets_match_golden_bytes() {
    let account: AccountId = "100000000007".parse().expect("valid");
    let secret = || AccountSecret(vec![2]);
    let secrets = CellSecrets { rotation: 1, account_secret_seed: secret() };
    let envelope = |command| CommandEnvelope::new(Timestamp(3), Command::Secret(command));

    let mut lines = GoldenLines(Vec::new());
    lines.add("Record", &secrets);
    let transfer_key = TransferPrivateKey(vec![4]);
    lines.add("Replace", &envelope(SecretCommand::ReplaceCellSecrets { secrets, transfer_key }));
    let change = Reencryption::AccountSecret { account, old: None, new: secret() };
    lines.add("Reencrypt", &envelope(SecretCommand::Reencrypt(vec![change])));
    let rekey = Rekey { at: Timestamp(5), account_secret_fingerprint: "f".into() };
    lines.add(
        "UsedKeySecrets",
        &StoredRestriction {
            restriction: Restriction::UsedKeySecrets(SecretFilter::new([1; 32], Some(&rekey))),
            state: Default::default(),
            applied_at: Timestamp(6),
        },
    );
    let restrictions = vec![Restriction::Rekey(rekey)];
    lines.add("Rekey", &envelope(SecretCommand::ReplaceAccountSecret { account, secret: secret(), restrictions }));

    assert_eq!(
        lines.0,
        [
            "Record 0f010102",
            "Replace 0f03000036000101020104",
            "Reencrypt 0f030000360101010c313030303030303030303037000102",
            "UsedKeySecrets 0f1b05010002000000000000000000000000000000000000000000000000000000000000000006",
            "Rekey 0f03000036020c3130303030303030303030370102011a050166"
        ]
    );
    assert_eq!(keys::meta::cell_secrets().key, [0x29]);
}
