//! Golden-test samples of the records and commands for encryption, which format 10 added. The labels must match the
//! golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, blob, object, put_object};
use crate::{
    bookkeeping::BucketState,
    command::{BucketChange, Command, CommandEnvelope, Outcome, PutObject, Rejection},
    encryption::{
        AccountKey, AccountKeyCommand, AccountKeyId, BucketEncryption, DefaultEncryption, DefaultKey, EncryptObject,
        Encryption, EncryptionKeyKind, NamedKeyId, NamedKeyRef, RootKeyName, RootKeys, UploadEncryptionHeaders,
    },
    record::{Bucket, BucketId, ContentHeaders, Layout, Object, Upload, UploadId, Usage},
    version::{ClientVersionId, VersionAttributes},
};
use bulkhead_model::{ClaimId, Timestamp};

fn encryption(kind: EncryptionKeyKind) -> Encryption {
    Encryption::new(AccountKeyId([1; 8]), kind)
}

fn default_encryption() -> DefaultEncryption {
    DefaultEncryption { key: DefaultKey::Named(Some("alias/a".into())), uses_bucket_key: true }
}

fn account_key() -> AccountKey {
    AccountKey { id: AccountKeyId([1; 8]), root_key_name: RootKeyName("r".into()), wrapped_key: b"w".to_vec().into() }
}

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let context = [("a".to_owned(), "b".to_owned())].into();
    let key_ref = NamedKeyRef { key_id: NamedKeyId([2; 16]), version: 300, context, uses_bucket_key: true };
    let moved_object_encryption = Encryption {
        request_headers: UploadEncryptionHeaders::AlgorithmOnly,
        origin_blob_ids: [(blob(), 1.into())].into(),
        ..encryption(EncryptionKeyKind::Account)
    };

    let kms_encryption = Encryption {
        request_headers: UploadEncryptionHeaders::AlgorithmAndKey("k".into()),
        ..encryption(EncryptionKeyKind::Named(Box::new(key_ref)))
    };

    let customer_encryption = encryption(EncryptionKeyKind::Customer { key_check_value: [3; 16] });
    for (name, encryption) in
        [("moved", moved_object_encryption), ("named", kms_encryption), ("customer", customer_encryption.clone())]
    {
        lines.add(&format!("Object.encryption.{name}"), &Object { encryption: Some(encryption), ..object() });
    }

    let initiated_at = Timestamp(1);
    let headers = ContentHeaders::default();
    let attributes = VersionAttributes::default();
    lines.add(
        "Upload.encryption",
        &Upload {
            initiated_at,
            headers,
            checksum: None,
            attributes,
            encryption: Some(customer_encryption),
            shared_parts_metadata_size: 0,
        },
    );

    let owner = account();
    let mode = Default::default();
    let usage = Usage::default();
    let encryption = BucketEncryption { default_encryption: default_encryption(), allows_customer_keys: true };
    let id = BucketId(1);
    let created_at = Timestamp(1);
    let claim_id = ClaimId(2);
    lines.add("Bucket.encryption", &Bucket { id, owner, created_at, claim_id, location: None, mode, encryption });

    let name = "b".into();
    let storage_meter = Default::default();
    let has_default_kms_key = true;
    let state = BucketState { usage, mode, storage_meter, has_default_kms_key, ..BucketState::new(owner, name) };

    lines.add("BucketState.has_default_key", &state);
    lines.add("AccountKey", &account_key());
    lines.add(
        "RootKeys",
        &RootKeys { current: account_key().root_key_name, retiring: vec![RootKeyName("o".into())], revision: 300 },
    );

    lines.add("Outcome.KeysChanged", &Outcome::Err(Rejection::EncryptionKeysChanged));
    for (name, command) in commands() {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(Timestamp(1), command));
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let bucket = BucketId(1);
    let account = account();
    let account_encryption = encryption(EncryptionKeyKind::Account);
    let put =
        PutObject { encryption: Some(account_encryption.clone()), assumes_no_default_kms_key: true, ..put_object() };
    let create = Command::CreateUpload {
        bucket,
        key: "k".into(),
        upload_id: UploadId(1),
        headers: ContentHeaders::default(),
        checksum: None,
        attributes: VersionAttributes::default(),
        encryption: Some(account_encryption.clone()),
    };

    let encrypt = EncryptObject {
        bucket,
        key: "k".into(),
        version: ClientVersionId::Null,
        expected_first_blob: Some(1.into()),
        layout: Layout::Inline(blob()),
        body: Some(b"b".to_vec().into()),
        encryption: account_encryption,
    };

    let change = BucketChange::Encryption { default: Some(default_encryption()), allows_customer_keys: Some(true) };
    vec![
        ("PutObject.encryption", Command::PutObject(put)),
        ("CreateUpload.encryption", create),
        ("ChangeBucket.Encryption", Command::ChangeBucket { bucket, change }),
        ("Key.Create", Command::EncryptionKey(AccountKeyCommand::Create { account, key: account_key() })),
        ("Key.UseRoot", Command::EncryptionKey(AccountKeyCommand::SetRootKey(account_key().root_key_name))),
        ("Key.Rewrap", Command::EncryptionKey(AccountKeyCommand::Rewrap(vec![(account, account_key())]))),
        ("Key.Retire", Command::EncryptionKey(AccountKeyCommand::RetireOldRootKeys { revision: 300 })),
        ("EncryptObject", Command::EncryptObject(Box::new(encrypt))),
    ]
}
