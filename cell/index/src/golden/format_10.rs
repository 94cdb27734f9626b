//! The records and values of encryption, which format 10 has brought.

use super::{Lines, account, blob, object, put_object};
use crate::{
    bookkeeping::BucketState,
    command::{BucketChange, Command, Envelope, Outcome, PutObject, Refusal},
    encryption::{
        AccountKey, AccountKeyId, BucketEncryption, DefaultEncryption, DefaultKey, EncryptObject, Encryption,
        KeyCommand, KeyKind, NamedKeyId, NamedKeyUse, RootKeyName, RootKeys, Stated,
    },
    record::{Bucket, BucketId, ContentHeaders, Layout, Object, Upload, UploadId, Usage},
    version::{Marks, VersionName},
};
use bulkhead_model::{ClaimId, Timestamp};

fn encryption(kind: KeyKind) -> Encryption {
    Encryption::new(AccountKeyId([1; 8]), kind)
}

fn default() -> DefaultEncryption {
    DefaultEncryption { key: DefaultKey::Named(Some("alias/a".into())), bucket_key: true }
}

fn key() -> AccountKey {
    AccountKey { id: AccountKeyId([1; 8]), root: RootKeyName("r".into()), wrapped: b"w".to_vec().into() }
}

pub(super) fn add(lines: &mut Lines) {
    let context = [("a".to_owned(), "b".to_owned())].into();
    let named = NamedKeyUse { key: NamedKeyId([2; 16]), version: 300, context, bucket_key: true };
    let moved =
        Encryption { stated: Stated::Algorithm, origins: [(blob(), 1.into())].into(), ..encryption(KeyKind::Account) };
    let named = Encryption { stated: Stated::Key("k".into()), ..encryption(KeyKind::Named(Box::new(named))) };
    let customer = encryption(KeyKind::Customer { check: [3; 16] });
    for (name, encryption) in [("moved", moved), ("named", named), ("customer", customer.clone())] {
        lines.add(&format!("Object.encryption.{name}"), &Object { encryption: Some(encryption), ..object() });
    }
    let initiated = Timestamp(1);
    let headers = ContentHeaders::default();
    let marks = Marks::default();
    lines.add(
        "Upload.encryption",
        &Upload { initiated, headers, checksum: None, marks, encryption: Some(customer), weight: 0 },
    );
    let owner = account();
    let mode = Default::default();
    let usage = Usage::default();
    let encryption = BucketEncryption { default: default(), allows_customer_keys: true };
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
    lines.add("AccountKey", &key());
    lines.add("RootKeys", &RootKeys { current: key().root, retiring: vec![RootKeyName("o".into())], revision: 300 });
    lines.add("Outcome.KeysChanged", &Outcome::Err(Refusal::KeysChanged));
    for (name, command) in commands() {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed: None, cause: None, command },
        );
    }
}

fn commands() -> Vec<(&'static str, Command)> {
    let bucket = BucketId(1);
    let account = account();
    let by_account = encryption(KeyKind::Account);
    let put = PutObject { encryption: Some(by_account.clone()), assumes_no_default_key: true, ..put_object() };
    let create = Command::CreateUpload {
        bucket,
        key: "k".into(),
        upload: UploadId(1),
        headers: ContentHeaders::default(),
        checksum: None,
        marks: Marks::default(),
        encryption: Some(by_account.clone()),
    };
    let encrypt = EncryptObject {
        bucket,
        key: "k".into(),
        version: VersionName::Null,
        replaces: Some(1.into()),
        layout: Layout::Inline(blob()),
        body: Some(b"b".to_vec().into()),
        encryption: by_account,
    };
    let change = BucketChange::Encryption { default: Some(default()), allows_customer_keys: Some(true) };
    vec![
        ("PutObject.encryption", Command::PutObject(put)),
        ("CreateUpload.encryption", create),
        ("ChangeBucket.Encryption", Command::ChangeBucket { bucket, change }),
        ("Key.Create", Command::Key(KeyCommand::Create { account, key: key() })),
        ("Key.UseRoot", Command::Key(KeyCommand::UseRoot(key().root))),
        ("Key.Rewrap", Command::Key(KeyCommand::Rewrap(vec![(account, key())]))),
        ("Key.Retire", Command::Key(KeyCommand::Retire { revision: 300 })),
        ("EncryptObject", Command::EncryptObject(Box::new(encrypt))),
    ]
}
