//! Golden-test samples of the records and commands that format 6 added: ACLs and the last uses of access keys. The
//! labels must match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, access_key_id, account, headers, object, put_object, upload};
use crate::{
    access::{BucketAccess, Grant, Grantee, Grants, ObjectOwnership, Permission},
    command::{BucketChange, Command, CommandEnvelope, ObjectChange, PutObject},
    identity::AccessKeyLastUse,
    record::{BucketId, Object, Upload, UploadId},
    version::VersionAttributes,
};
use bulkhead_model::Timestamp;

fn grants() -> Grants {
    let grant = |grantee, permission| Grant { grantee, permission };
    vec![
        grant(Grantee::AllUsers, Permission::Read),
        grant(Grantee::AuthenticatedUsers, Permission::Write),
        grant(Grantee::Account("id".into()), Permission::FullControl),
    ]
}

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let attributes =
        VersionAttributes { tags: vec![("a".into(), "b".into())], acl: grants(), ..VersionAttributes::default() };
    let last_use = AccessKeyLastUse { used_at: Timestamp(300), region: "r".into(), service: "s3".into() };
    lines.add("KeyUse", &last_use);

    let access = BucketAccess {
        ownership: ObjectOwnership::BucketOwnerPreferred,
        acl_grants: grants(),
        ..BucketAccess::default()
    };
    lines.add("BucketAccess.acls", &access);
    lines.add("Object.acl", &Object { attributes: attributes.clone(), ..object() });

    let upload = Upload { attributes: attributes.clone(), ..upload() };

    lines.add("Upload.acl", &upload);
    let bucket = BucketId(1);
    let create = Command::CreateUpload {
        bucket,
        key: "k".into(),
        upload_id: UploadId(7),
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
            Command::ChangeBucket { bucket, change: BucketChange::Ownership(ObjectOwnership::BucketOwnerPreferred) },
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
        ("NoteKeyUses", Command::RecordAccessKeyUses { uses: vec![(access_key_id(), last_use)] }),
    ] {
        lines.add(&format!("Command.{name}"), &CommandEnvelope::new(Timestamp(1), command));
    }
}
