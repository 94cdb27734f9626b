//! Golden-test samples of the records and commands that format 4 added: versions, tags, locks and lifecycle rules.

use super::{GoldenLines, account, condition, etag, headers, object, put_object};
use crate::{
    bookkeeping::{BucketState, LifecyclePass, LifecycleReport, RecordedOutcome, RuleReport},
    command::{
        BucketChange, Command, CommandResponse, DeleteObject, DeleteResult, Envelope, ExpirationOutcome,
        ExpirationTarget, ModeConflict, ObjectChange, Outcome, PutObject, Rejection,
    },
    lifecycle::{Expiration, Filter, FilterForm, Lifecycle, NoncurrentExpiration, Rule, TransitionMinimum},
    metering::Meter,
    record::{Bucket, BucketId, ChecksumAlgorithm, ChecksumKind, Object, Upload, UploadId, Usage},
    version::{
        BucketMode, BucketTags, ClientVersionId, DefaultRetention, DeleteMarker, ObjectLock, Period, Retention,
        RetentionMode, Tags, Version, VersionAttributes, VersionId, Versioning,
    },
};
use bulkhead_model::{ClaimId, Timestamp};

const ID: VersionId = VersionId((300 << 64) | 7);

fn tags() -> Tags {
    vec![("a".into(), "b".into())]
}

fn retention() -> Retention {
    Retention { mode: RetentionMode::Compliance, until: Timestamp(300) }
}

fn attributes() -> VersionAttributes {
    VersionAttributes { tags: tags(), retention: Some(retention()), legal_hold: true, ..VersionAttributes::default() }
}

fn mode() -> BucketMode {
    let default = Some(DefaultRetention { mode: RetentionMode::Governance, period: Period::Years(2) });
    BucketMode { versioning: Versioning::Enabled, object_lock: Some(ObjectLock { default }), has_lifecycle: true }
}

fn rule() -> Rule {
    Rule {
        id: "r".into(),
        is_enabled: true,
        filter: Filter {
            form: FilterForm::And,
            prefix: Some("p".into()),
            tags: tags(),
            larger_than: Some(1),
            smaller_than: Some(300),
        },
        expiration: Some(Expiration::Days(3)),
        noncurrent: Some(NoncurrentExpiration { days: 4, keep: Some(5) }),
        abort_uploads_days: Some(6),
        transitions: Vec::new(),
    }
}

fn lifecycle_pass() -> LifecyclePass {
    LifecyclePass { started_at: Timestamp(300), node: 2, reported_at: Timestamp(3), next: Some(BucketId(4)) }
}

fn report() -> LifecycleReport {
    let rules = vec![RuleReport { rule: "r".into(), examined: 1, expired: 2, freed_bytes: 3, locked: 4, remaining: 5 }];
    LifecycleReport { revision: 3, started_at: Timestamp(1), finished_at: Timestamp(2), rules }
}

fn changes() -> Vec<BucketChange> {
    vec![
        BucketChange::Versioning { enabled: true },
        BucketChange::ObjectLock { default: mode().object_lock.and_then(|lock| lock.default) },
        BucketChange::Tags(tags()),
        BucketChange::MergeTags { put: tags(), remove: vec!["c".into()] },
        BucketChange::Lifecycle { rules: vec![rule()], minimum: TransitionMinimum::VariesByClass },
    ]
}

fn commands() -> Vec<(&'static str, Command)> {
    let bucket = BucketId(1);
    let key = || "k".to_owned();
    let upload = UploadId(7);
    let checksum = Some((ChecksumAlgorithm::Sha256, ChecksumKind::Composite));
    let deletion = DeleteObject {
        key: key(),
        version: Some(ClientVersionId::Id(ID)),
        condition: condition(),
        modified: Some(Timestamp(1)),
        len: Some(2),
    };

    let change = |change| Command::ChangeObject { bucket, key: key(), version: Some(ClientVersionId::Null), change };
    vec![
        (
            "CreateBucketAs",
            Command::CreateBucket {
                name: "bucket".into(),
                owner: account(),
                claim: ClaimId(5),
                location: None,
                changes: changes(),
            },
        ),
        ("ChangeBucket", Command::ChangeBucket { bucket, change: BucketChange::Versioning { enabled: false } }),
        ("PutMarkedObject", Command::PutObject(PutObject { attributes: attributes(), ..put_object() })),
        (
            "CreateMarkedUpload",
            Command::CreateUpload {
                bucket,
                key: key(),
                upload,
                headers: headers(),
                checksum,
                attributes: attributes(),
                encryption: None,
            },
        ),
        ("DeleteVersions", Command::DeleteObjects { bucket, objects: vec![deletion], bypass_governance: true }),
        ("ChangeObject.Tags", change(ObjectChange::Tags(tags()))),
        (
            "ChangeObject.Retention",
            change(ObjectChange::Retention { retention: Some(retention()), bypass_governance: false }),
        ),
        ("ChangeObject.LegalHold", change(ObjectChange::LegalHold(true))),
        (
            "Expire",
            Command::Expire {
                bucket,
                revision: 2,
                items: vec![
                    ExpirationTarget::Current { key: key(), version: ID },
                    ExpirationTarget::Noncurrent { key: key(), version: ID },
                    ExpirationTarget::Marker { key: key(), version: ID },
                    ExpirationTarget::Upload { key: key(), upload },
                ],
            },
        ),
        (
            "ReportLifecycle",
            Command::ReportLifecycle { pass: lifecycle_pass(), bucket_report: Some((bucket, report())) },
        ),
    ]
}

fn outcomes() -> Vec<(&'static str, Outcome)> {
    let put = Box::new(CommandResponse::ObjectPut { etag: etag(), modified: Timestamp(9) });
    let delete_results = vec![
        Ok(DeleteResult { version: Some(ClientVersionId::Id(ID)), is_marker: true }),
        Err(Rejection::Locked { until: Some(Timestamp(300)) }),
    ];

    vec![
        ("Versioned", Ok(CommandResponse::Versioned { version: ID, response: put })),
        ("VersionsDeleted", Ok(CommandResponse::VersionsDeleted(delete_results))),
        (
            "Expired",
            Ok(CommandResponse::Expired(vec![
                ExpirationOutcome::Applied { freed_bytes: 300 },
                ExpirationOutcome::Locked,
                ExpirationOutcome::Changed,
            ])),
        ),
        ("Locked", Err(Rejection::Locked { until: None })),
        ("NoSuchVersion", Err(Rejection::NoSuchVersion)),
        ("TooManyTags", Err(Rejection::TooManyTags { tags: 51, max: 50 })),
        ("NoObjectLock", Err(Rejection::NoObjectLock)),
        ("LockWithoutVersioning", Err(Rejection::BucketMode(ModeConflict::LockWithoutVersioning))),
        ("SuspendedUnderLock", Err(Rejection::BucketMode(ModeConflict::SuspendedUnderLock))),
        ("IsMarker", Err(Rejection::IsMarker { version: Version { id: ID, is_null: true }, is_current: true })),
    ]
}

pub(super) fn add(lines: &mut GoldenLines) {
    let owner = account();
    let claim = ClaimId(5);
    let usage = Usage { bytes: 300, objects: 2 };
    let version = Some(Version { id: ID, is_null: true });
    lines.add("Object.version", &Object { version, attributes: attributes(), ..object() });

    lines.add(
        "Upload.marks",
        &Upload {
            initiated: Timestamp(1),
            headers: headers(),
            checksum: None,
            attributes: attributes(),
            encryption: None,
            weight: 0,
        },
    );

    let bucket = Bucket {
        id: BucketId(1),
        owner,
        created: Timestamp(2),
        claim,
        location: None,
        mode: mode(),
        encryption: Default::default(),
    };

    lines.add("Bucket.mode", &bucket);
    let name = "bucket".into();
    let mode = mode();
    let state = BucketState {
        owner,
        name,
        usage,
        uploads: 1,
        mode,
        last_version: 300,
        last_lifecycle: 4,
        metered: Meter::default(),
        has_default_key: false,
        metered_as: None,
    };

    lines.add("BucketState.mode", &state);
    lines.add("VersionId", &ID);
    lines.add("Marker", &DeleteMarker { is_null: true, replication: None });
    lines.add("Tags", &BucketTags(tags()));
    lines.add(
        "Lifecycle",
        &Lifecycle {
            revision: 3,
            rules: vec![rule()],
            transition_minimum: TransitionMinimum::All128K,
            paused: [].into(),
        },
    );

    lines.add("LifecyclePass", &lifecycle_pass());
    lines.add("LifecycleReport", &report());
    for (name, command) in commands() {
        let envelope = Envelope { time: Timestamp(1), request: None, routed_epoch: None, cause: None, command };
        lines.add(&format!("Command.{name}"), &envelope);
    }

    for (name, outcome) in outcomes() {
        lines.add(&format!("Outcome.{name}"), &outcome);
    }

    let outcome = Err(Rejection::NoSuchVersion);
    lines.add("Replay.NoSuchVersion", &RecordedOutcome { applied_tick: 3, outcome });
}
