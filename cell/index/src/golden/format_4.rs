//! Golden-test samples of the records and commands that format 4 added: versions, tags, object locks and lifecycle
//! rules. The labels must match the golden file, so some are former names of the types and commands.

use super::{GoldenLines, account, condition, etag, headers, object, put_object, upload};
use crate::{
    bookkeeping::{BucketState, LifecyclePass, LifecycleReport, LifecycleRuleReport, RecordedOutcome},
    command::{
        BucketChange, BucketModeConflict, Command, CommandEnvelope, CommandResponse, DeleteObject, DeleteResult,
        ExpirationTarget, LifecycleActionOutcome, ObjectChange, Outcome, PutObject, Rejection,
    },
    lifecycle::{
        Expiration, FilterXmlForm, Lifecycle, LifecycleRule, NoncurrentExpiration, ObjectFilter, TransitionMinSize,
    },
    record::{Bucket, BucketId, ChecksumAlgorithm, ChecksumKind, Object, Upload, UploadId, Usage},
    version::{
        BucketMode, BucketTags, ClientVersionId, DefaultRetention, DeleteMarker, ObjectLockConfig, Retention,
        RetentionMode, RetentionPeriod, Tags, Version, VersionAttributes, VersionId, Versioning,
    },
};
use bulkhead_model::{ClaimId, Timestamp};

const VERSION_ID: VersionId = VersionId((300 << 64) | 7);

fn tags() -> Tags {
    vec![("a".into(), "b".into())]
}

fn retention() -> Retention {
    Retention { mode: RetentionMode::Compliance, until: Timestamp(300) }
}

fn attributes() -> VersionAttributes {
    VersionAttributes {
        tags: tags(),
        retention: Some(retention()),
        has_legal_hold: true,
        ..VersionAttributes::default()
    }
}

fn bucket_mode() -> BucketMode {
    let default_retention =
        Some(DefaultRetention { mode: RetentionMode::Governance, period: RetentionPeriod::Years(2) });
    BucketMode {
        versioning: Versioning::Enabled,
        object_lock: Some(ObjectLockConfig { default_retention }),
        has_lifecycle: true,
    }
}

fn lifecycle_rule() -> LifecycleRule {
    LifecycleRule {
        id: "r".into(),
        is_enabled: true,
        filter: ObjectFilter {
            xml_form: FilterXmlForm::And,
            prefix: Some("p".into()),
            tags: tags(),
            larger_than: Some(1),
            smaller_than: Some(300),
        },
        expiration: Some(Expiration::Days(3)),
        noncurrent_expiration: Some(NoncurrentExpiration { days: 4, versions_to_keep: Some(5) }),
        abort_uploads_after_days: Some(6),
        transitions: Vec::new(),
    }
}

fn lifecycle_pass() -> LifecyclePass {
    LifecyclePass { started_at: Timestamp(300), node: 2, reported_at: Timestamp(3), next_bucket: Some(BucketId(4)) }
}

fn lifecycle_report() -> LifecycleReport {
    let rules = vec![LifecycleRuleReport {
        rule_id: "r".into(),
        examined_count: 1,
        expired_count: 2,
        freed_bytes: 3,
        locked_count: 4,
        remaining_count: 5,
    }];
    LifecycleReport { revision: 3, started_at: Timestamp(1), finished_at: Timestamp(2), rules }
}

fn bucket_changes() -> Vec<BucketChange> {
    vec![
        BucketChange::Versioning { enabled: true },
        BucketChange::ObjectLock {
            default_retention: bucket_mode().object_lock.and_then(|lock| lock.default_retention),
        },
        BucketChange::Tags(tags()),
        BucketChange::MergeTags { put: tags(), remove: vec!["c".into()] },
        BucketChange::Lifecycle {
            rules: vec![lifecycle_rule()],
            transition_min_size: TransitionMinSize::VariesByClass,
        },
    ]
}

fn commands() -> Vec<(&'static str, Command)> {
    let bucket = BucketId(1);
    let key = || "k".to_owned();
    let upload_id = UploadId(7);
    let checksum = Some((ChecksumAlgorithm::Sha256, ChecksumKind::Composite));
    let deletion = DeleteObject {
        key: key(),
        version: Some(ClientVersionId::Id(VERSION_ID)),
        condition: condition(),
        if_match_modified_at: Some(Timestamp(1)),
        if_match_size: Some(2),
    };

    let change_object =
        |change| Command::ChangeObject { bucket, key: key(), version: Some(ClientVersionId::Null), change };
    vec![
        (
            "CreateBucketAs",
            Command::CreateBucket {
                name: "bucket".into(),
                owner: account(),
                claim: ClaimId(5),
                location: None,
                changes: bucket_changes(),
            },
        ),
        ("ChangeBucket", Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: false } }),
        ("PutMarkedObject", Command::PutObject(PutObject { attributes: attributes(), ..put_object() })),
        (
            "CreateMarkedUpload",
            Command::CreateUpload {
                bucket,
                key: key(),
                upload_id,
                headers: headers(),
                checksum,
                attributes: attributes(),
                encryption: None,
            },
        ),
        ("DeleteVersions", Command::DeleteObjects { bucket, objects: vec![deletion], bypass_governance: true }),
        ("ChangeObject.Tags", change_object(ObjectChange::Tags(tags()))),
        (
            "ChangeObject.Retention",
            change_object(ObjectChange::Retention { retention: Some(retention()), bypass_governance: false }),
        ),
        ("ChangeObject.LegalHold", change_object(ObjectChange::LegalHold(true))),
        (
            "Expire",
            Command::ExpireByLifecycle {
                bucket,
                revision: 2,
                items: vec![
                    ExpirationTarget::Current { key: key(), version: VERSION_ID },
                    ExpirationTarget::Noncurrent { key: key(), version: VERSION_ID },
                    ExpirationTarget::DeleteMarker { key: key(), version: VERSION_ID },
                    ExpirationTarget::Upload { key: key(), upload_id },
                ],
            },
        ),
        (
            "ReportLifecycle",
            Command::RecordLifecycleProgress {
                pass: lifecycle_pass(),
                bucket_report: Some((bucket, lifecycle_report())),
            },
        ),
    ]
}

fn outcomes() -> Vec<(&'static str, Outcome)> {
    let put = Box::new(CommandResponse::ObjectPut { etag: etag(), modified_at: Timestamp(9) });
    let delete_results = vec![
        Ok(DeleteResult { version: Some(ClientVersionId::Id(VERSION_ID)), is_delete_marker: true }),
        Err(Rejection::ObjectLocked { until: Some(Timestamp(300)) }),
    ];

    vec![
        ("Versioned", Ok(CommandResponse::Versioned { version: VERSION_ID, response: put })),
        ("VersionsDeleted", Ok(CommandResponse::VersionsDeleted(delete_results))),
        (
            "Expired",
            Ok(CommandResponse::LifecycleActionsApplied(vec![
                LifecycleActionOutcome::Applied { freed_bytes: 300 },
                LifecycleActionOutcome::Locked,
                LifecycleActionOutcome::ChangedConcurrently,
            ])),
        ),
        ("Locked", Err(Rejection::ObjectLocked { until: None })),
        ("NoSuchVersion", Err(Rejection::NoSuchVersion)),
        ("TooManyTags", Err(Rejection::TooManyTags { tags: 51, max: 50 })),
        ("NoObjectLock", Err(Rejection::ObjectLockNotEnabled)),
        ("LockWithoutVersioning", Err(Rejection::BucketModeConflict(BucketModeConflict::LockWithoutVersioning))),
        ("SuspendedUnderLock", Err(Rejection::BucketModeConflict(BucketModeConflict::SuspendVersioningWithObjectLock))),
        (
            "IsMarker",
            Err(Rejection::IsDeleteMarker {
                version: Version { id: VERSION_ID, name: crate::version::VersionName::Null },
                is_current: true,
            }),
        ),
    ]
}

pub(super) fn add_samples(lines: &mut GoldenLines) {
    let owner = account();
    let claim = ClaimId(5);
    let usage = Usage { bytes: 300, objects: 2 };
    let version = Some(Version { id: VERSION_ID, name: crate::version::VersionName::Null });
    lines.add("Object.version", &Object { version, attributes: attributes(), ..object() });

    lines.add("Upload.marks", &Upload { attributes: attributes(), ..upload() });

    let bucket = Bucket {
        id: BucketId(1),
        owner,
        created_at: Timestamp(2),
        claim_id: claim,
        location: None,
        mode: bucket_mode(),
        encryption: Default::default(),
    };

    lines.add("Bucket.mode", &bucket);
    let name = "bucket".into();
    let bucket_mode = bucket_mode();
    let state = BucketState {
        usage,
        upload_count: 1,
        mode: bucket_mode,
        version_counter: 300,
        last_lifecycle_revision: 4,
        ..BucketState::new(owner, name)
    };

    lines.add("BucketState.mode", &state);
    lines.add("VersionId", &VERSION_ID);
    lines.add("Marker", &DeleteMarker { name: crate::version::VersionName::Null, ..DeleteMarker::default() });
    lines.add("Tags", &BucketTags(tags()));
    lines.add(
        "Lifecycle",
        &Lifecycle {
            revision: 3,
            rules: vec![lifecycle_rule()],
            transition_min_size: TransitionMinSize::AllClasses128K,
            paused_rule_ids: [].into(),
        },
    );

    lines.add("LifecyclePass", &lifecycle_pass());
    lines.add("LifecycleReport", &lifecycle_report());
    for (name, command) in commands() {
        let envelope = CommandEnvelope::new(Timestamp(1), command);
        lines.add(&format!("Command.{name}"), &envelope);
    }

    for (name, outcome) in outcomes() {
        lines.add(&format!("Outcome.{name}"), &outcome);
    }

    let outcome = Err(Rejection::NoSuchVersion);
    lines.add("Replay.NoSuchVersion", &RecordedOutcome { applied_tick: 3, outcome });
}
