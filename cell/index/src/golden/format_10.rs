//! Golden-test samples of the records and commands for encryption, which format 10 added.

use super::{GoldenLines, account, blob, object, put_object};
use crate::{
    bookkeeping::BucketState,
    command::{BucketChange, Command, Envelope, Outcome, PutObject, Rejection},
    encryption::{
        AccountKey, AccountKeyId, BucketEncryption, DefaultEncryption, DefaultKey, EncryptObject, Encryption,
        KeyCommand, KeyKind, NamedKeyId, NamedKeyUse, RootKeyName, RootKeys, UploadEncryptionHeaders,
    },
    record::{Bucket, BucketId, ContentHeaders, Layout, Object, Upload, UploadId, Usage},
    version::{ClientVersionId, VersionAttributes},
};
use bulkhead_model::{ClaimId, Timestamp};

fn encryption(kind: KeyKind) -> Encryption {
    Encryption::new(AccountKeyId([1; 8]), kind)
}

fn default_encryption() -> DefaultEncryption {
    DefaultEncryption { key: DefaultKey::Named(Some("alias/a".into())), bucket_key: true }
}

fn account_key() -> AccountKey {
    AccountKey { id: AccountKeyId([1; 8]), root: RootKeyName("r".into()), wrapped: b"w".to_vec().into() }
}

pub(super) fn add(lines: &mut GoldenLines) {
    let context = [("a".to_owned(), "b".to_owned())].into();
    let key_use = NamedKeyUse { key: NamedKeyId([2; 16]), version: 300, context, bucket_key: true };
    let moved_encryption = Encryption {
        requested: UploadEncryptionHeaders::Algorithm,
        origins: [(blob(), 1.into())].into(),
        ..encryption(KeyKind::Account)
    };

    let kms_encryption = Encryption {
        requested: UploadEncryptionHeaders::Key("k".into()),
        ..encryption(KeyKind::Named(Box::new(key_use)))
    };

    let customer_encryption = encryption(KeyKind::Customer { check: [3; 16] });
    for (name, encryption) in
        [("moved", moved_encryption), ("named", kms_encryption), ("customer", customer_encryption.clone())]
    {
        lines.add(&format!("Object.encryption.{name}"), &Object { encryption: Some(encryption), ..object() });
    }

    let initiated = Timestamp(1);
    let headers = ContentHeaders::default();
    let attributes = VersionAttributes::default();
    lines.add(
        "Upload.encryption",
        &Upload { initiated, headers, checksum: None, attributes, encryption: Some(customer_encryption), weight: 0 },
    );

    let owner = account();
    let mode = Default::default();
    let usage = Usage::default();
    let encryption = BucketEncryption { default: default_encryption(), allows_customer_keys: true };
    let id = BucketId(1);
    let created = Timestamp(1);
    let claim = ClaimId(2);
    lines.add("Bucket.encryption", &Bucket { id, owner, created, claim, location: None, mode, encryption });

    let name = "b".into();
    let metered = Default::default();
    let has_default_key = true;
    let state = BucketState {
        owner,
        name,
        usage,
        uploads: 0,
        mode,
        last_version: 0,
        last_lifecycle: 0,
        metered,
        has_default_key,
        metered_as: None,
    };

    lines.add("BucketState.has_default_key", &state);
    lines.add("AccountKey", &account_key());
    lines.add(
        "RootKeys",
        &RootKeys { current: account_key().root, retiring: vec![RootKeyName("o".into())], revision: 300 },
    );

    lines.add("Outcome.KeysChanged", &Outcome::Err(Rejection::KeysChanged));
    for (name, command) in commands() {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
        );
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let bucket = BucketId(1);
    let account = account();
    let account_encryption = encryption(KeyKind::Account);
    let put = PutObject { encryption: Some(account_encryption.clone()), assumes_no_default_key: true, ..put_object() };
    let create = Command::CreateUpload {
        bucket,
        key: "k".into(),
        upload: UploadId(1),
        headers: ContentHeaders::default(),
        checksum: None,
        attributes: VersionAttributes::default(),
        encryption: Some(account_encryption.clone()),
    };

    let encrypt = EncryptObject {
        bucket,
        key: "k".into(),
        version: ClientVersionId::Null,
        replaces: Some(1.into()),
        layout: Layout::Inline(blob()),
        body: Some(b"b".to_vec().into()),
        encryption: account_encryption,
    };

    let change = BucketChange::Encryption { default: Some(default_encryption()), allows_customer_keys: Some(true) };
    vec![
        ("PutObject.encryption", Command::PutObject(put)),
        ("CreateUpload.encryption", create),
        ("ChangeBucket.Encryption", Command::ChangeBucket { bucket, change }),
        ("Key.Create", Command::Key(KeyCommand::Create { account, key: account_key() })),
        ("Key.UseRoot", Command::Key(KeyCommand::UseRoot(account_key().root))),
        ("Key.Rewrap", Command::Key(KeyCommand::Rewrap(vec![(account, account_key())]))),
        ("Key.Retire", Command::Key(KeyCommand::Retire { revision: 300 })),
        ("EncryptObject", Command::EncryptObject(Box::new(encrypt))),
    ]
}
