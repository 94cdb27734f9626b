//! Golden-test samples of the records and commands that format 6 added: ACLs and the last uses of access keys.

use super::{GoldenLines, account, headers, key, object, put_object};
use crate::{
    access::{BucketAccess, Grant, Grantee, Grants, Ownership, Permission},
    command::{BucketChange, Command, Envelope, ObjectChange, PutObject},
    identity::KeyUse,
    record::{BucketId, Object, Upload, UploadId},
    version::VersionAttributes,
};
use bulkhead_model::Timestamp;

fn grants() -> Grants {
    let grant = |grantee, permission| Grant { grantee, permission };
    vec![
        grant(Grantee::Everyone, Permission::Read),
        grant(Grantee::AnyAccount, Permission::Write),
        grant(Grantee::Account("id".into()), Permission::FullControl),
    ]
}

pub(super) fn add(lines: &mut GoldenLines) {
    let attributes =
        VersionAttributes { tags: vec![("a".into(), "b".into())], acl: grants(), ..VersionAttributes::default() };
    let last_use = KeyUse { time: Timestamp(300), region: "r".into(), service: "s3".into() };
    lines.add("KeyUse", &last_use);

    let access = BucketAccess { ownership: Ownership::Preferred, grants: grants(), ..BucketAccess::default() };
    lines.add("BucketAccess.acls", &access);
    lines.add("Object.acl", &Object { attributes: attributes.clone(), ..object() });

    let upload = Upload {
        initiated: Timestamp(1),
        headers: headers(),
        checksum: None,
        attributes: attributes.clone(),
        encryption: None,
        weight: 0,
    };

    lines.add("Upload.acl", &upload);
    let bucket = BucketId(1);
    let create = Command::CreateUpload {
        bucket,
        key: "k".into(),
        upload: UploadId(7),
        headers: headers(),
        checksum: None,
        attributes: attributes.clone(),
        encryption: None,
    };

    let change = ObjectChange::Acl(grants());
    for (name, command) in [
        ("PutMarkedObject.acl", Command::PutObject(PutObject { attributes, ..put_object() })),
        ("CreateMarkedUpload.acl", create),
        ("ChangeObject.Acl", Command::ChangeObject { bucket, key: "k".into(), version: None, change }),
        (
            "ChangeBucket.Ownership",
            Command::ChangeBucket { bucket, change: BucketChange::Ownership(Ownership::Preferred) },
        ),
        ("ChangeBucket.Acl", Command::ChangeBucket { bucket, change: BucketChange::Acl(grants()) }),
        (
            "CreateBucketAs.Acl",
            Command::CreateBucket {
                name: "bucket".into(),
                owner: account(),
                claim: bulkhead_model::ClaimId(5),
                location: None,
                changes: vec![BucketChange::Versioning { enabled: true }, BucketChange::Acl(grants())],
            },
        ),
        ("NoteKeyUses", Command::RecordKeyUses { uses: vec![(key(), last_use)] }),
    ] {
        lines.add(
            &format!("Command.{name}"),
            &Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command },
        );
    }
}
