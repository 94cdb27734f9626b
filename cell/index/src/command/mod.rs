//! Commands: every change of the index. A node proposes a command, and every replica applies it.
//!
//! The proposer sets times and ids; `apply` decides the outcome. Formats are frozen: see [`crate::format`].

use super::{
    access::{CorsRules, Grants, Ownership, PublicAccessBlock},
    bookkeeping::{LifecyclePass, LifecycleReport},
    cell_recovery::RecoveryCommand,
    coding::CodingCommand,
    encryption::{DefaultEncryption, EncryptObject, Encryption, KeyCommand},
    feed::FeedCommand,
    format::Record,
    identity::{IdentityChange, KeyUse, Revision},
    lifecycle::{Rule, TransitionMinimum},
    logging::Logging,
    metering::MeterCommand,
    notification::{Cause, ListenCommand, Notifications},
    queue::{QueueId, command::QueueCommand},
    record::{
        Account, BlobId, BucketId, Checksum, ChecksumAlgorithm, ChecksumKind, ContentHeaders, Credential, Etag, Layout,
        LimitsRecord, Part, Settings, UploadEpoch, UploadId, Usage,
    },
    relocation::PackCommand,
    replication::Replication,
    residence::MoveCommand,
    rewind::RewindCommand,
    sharing::ShareCommand,
    transition::DueTransition,
    undo::UndoCommand,
    version::{DefaultRetention, Marks, Retention, Tags, VersionId, VersionName},
    website::Website,
};
use crate::replication::ReplicationCommand;
use bulkhead_model::{AccessKeyId, AccountId, ClaimId, Epoch, FleetId, NodeId, RequestId, Timestamp};
use bulkhead_s3::Call;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

mod outcome;

pub use outcome::{CapacityDimension, Deleted, Done, ExpiredItem, ModeConflict, Outcome, Refusal};

/// A command with the fields that all commands have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Envelope {
    /// The proposer's wall clock. `apply` makes it monotonic.
    pub time: Timestamp,
    /// Id of the client's request. A repeated request returns the recorded outcome and is not applied again.
    pub request: Option<RequestId>,
    /// The account's epoch as the router knows it. If it is not the current one, the command is refused with [`Refusal::Moved`].
    pub routed: Option<(AccountId, Epoch)>,
    /// Describes the request in the events of the command. Needs format 14.
    pub cause: Option<Cause>,
    pub command: Command,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    PutAccount {
        account: AccountId,
        record: Account,
    },
    DeleteAccount {
        account: AccountId,
    },
    PutCredential {
        key: AccessKeyId,
        credential: Credential,
    },
    DeleteCredential {
        key: AccessKeyId,
        account: AccountId,
    },
    /// Opens the first upload epoch of a node's process and closes all older epochs of the node.
    OpenEpoch {
        node: NodeId,
    },
    /// The number of `CreateBucket` in format 1, as three more below are of other commands: see `format/commands.rs`.
    CreateBucketFirst(Retired),
    /// Deletes the bucket of this name only if it has this id: the name may belong to a newer bucket by now.
    DeleteBucket {
        bucket: BucketId,
        name: String,
    },
    SettleClaim {
        name: String,
        claim: ClaimId,
    },
    /// The control plane has acknowledged an outbox entry.
    OutboxDone {
        sequence: u64,
    },
    PutObjectFirst(Retired),
    DeleteObjectsFirst(Retired),
    CreateUploadFirst(Retired),
    PutPart {
        bucket: BucketId,
        key: String,
        upload: UploadId,
        number: u16,
        part: Part,
    },
    CompleteUpload(CompleteUpload),
    AbortUpload {
        bucket: BucketId,
        key: String,
        upload: UploadId,
    },
    /// Counts a tick. The leader proposes it when [`bulkhead_cell_limits::TICK`] has passed since it saw tick `after`. A duplicate changes
    /// nothing.
    Tick {
        after: u64,
    },
    /// Opens another upload epoch for a node, and closes its epochs up to `to` that are not in `keep`: no upload writes under them any
    /// more.
    RotateEpoch {
        node: NodeId,
        to: UploadEpoch,
        keep: Vec<UploadEpoch>,
    },
    /// Closes upload epochs that their nodes did not close themselves.
    CloseEpochs {
        epochs: Vec<UploadEpoch>,
    },
    /// Deletes garbage rows, each identified by release time and blob. Their bytes are freed, or will be as bytes that were never
    /// referenced.
    ExpireGarbage {
        rows: Vec<(Timestamp, BlobId)>,
    },
    /// Sets an account's rate limits. Changes nothing unless the version is newer than the stored one.
    PutLimits {
        account: AccountId,
        limits: LimitsRecord,
    },
    /// Sets the ballast: usage without data, which makes a cell full while it is certified.
    SetBallast {
        ballast: Usage,
    },
    /// Sets an account's quota, reservation, suspension and disabled keys. Changes nothing unless the version is newer than the stored one.
    PutSettings {
        account: AccountId,
        settings: Settings,
    },
    /// Creates a bucket, and changes it in the same step.
    CreateBucket {
        name: String,
        owner: AccountId,
        claim: ClaimId,
        location: Option<String>,
        changes: Vec<BucketChange>,
    },
    ChangeBucket {
        bucket: BucketId,
        change: BucketChange,
    },
    PutObject(PutObject),
    CreateUpload {
        bucket: BucketId,
        key: String,
        upload: UploadId,
        headers: ContentHeaders,
        checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
        marks: Marks,
        encryption: Option<Encryption>,
    },
    DeleteObjects {
        bucket: BucketId,
        objects: Vec<DeleteObject>,
        /// Governance retention does not count.
        bypass: bool,
    },
    /// Changes tags or locks of a version.
    ChangeObject {
        bucket: BucketId,
        key: String,
        /// `None` is the current one.
        version: Option<VersionName>,
        change: ObjectChange,
    },
    /// Deletes what lifecycle rules have found to be due. Does nothing unless the bucket still has the rules of this revision.
    Expire {
        bucket: BucketId,
        revision: u64,
        items: Vec<Expired>,
    },
    /// Saves the progress of the lifecycle pass and, when a bucket is done, what was done there.
    ReportLifecycle {
        pass: LifecyclePass,
        done: Option<(BucketId, LifecycleReport)>,
    },
    /// Changes users, groups, managed policies and users' access keys together. Refused if there was a change since `revision`.
    ChangeIdentities {
        account: AccountId,
        revision: Revision,
        changes: Vec<IdentityChange>,
    },
    /// Records the last uses of access keys.
    NoteKeyUses {
        uses: Vec<(AccessKeyId, KeyUse)>,
    },
    // From here on: format 7.
    /// Makes the cell a member of a fleet. Refused when it is one of another.
    JoinFleet {
        fleet: FleetId,
    },
    // From here on: format 9.
    Feed(FeedCommand),
    /// The number of a command that no build has proposed.
    ImportFirst(Retired),
    Meter(MeterCommand),
    SetAccount(Box<SetAccount>),
    // From here on: format 10.
    Key(KeyCommand),
    EncryptObject(Box<EncryptObject>),
    // From here on: format 11.
    Move(MoveCommand),
    // From here on: format 12.
    Undo(UndoCommand),
    // From here on: format 13.
    Replica(ReplicationCommand),
    // From here on: format 14.
    /// Replaces the control plane's notes. From the first one on, the cell writes tombstones.
    PutFleetNotes(String),
    Rewind(RewindCommand),
    Queue(AccountId, QueueCommand),
    Listen {
        account: AccountId,
        bucket: String,
        id: QueueId,
        command: ListenCommand,
    },
    Share(ShareCommand),
    Pack(PackCommand),
    Coding(CodingCommand),
    /// Changes storage classes. The revision and the outcome are as for [`Command::Expire`].
    Transition {
        bucket: BucketId,
        revision: u64,
        items: Vec<DueTransition>,
    },
    // From here on: format 15.
    Recovery(RecoveryCommand),
    Restrict(AccountId, crate::restrictions::RestrictCommand),
    Resend(AccountId, crate::resend::Resend),
}

impl Command {
    /// Whether a client's request for this command can produce events.
    pub fn takes_cause(&self) -> bool {
        matches!(
            self,
            Self::PutObject(_)
                | Self::DeleteObjects { .. }
                | Self::ChangeObject { .. }
                | Self::PutPart { .. }
                | Self::Share(_)
                | Self::CompleteUpload(_)
                | Self::AbortUpload { .. }
                | Self::ChangeBucket { change: BucketChange::Notifications { .. }, .. }
        )
    }
}

/// Sets everything that the control plane decides about an account, as a whole or not at all.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAccount {
    pub account: AccountId,
    /// Without this, the command is refused if the account does not exist.
    pub creates: bool,
    pub record: Account,
    pub limits: LimitsRecord,
    pub settings: Settings,
    pub new_key: Option<(AccessKeyId, Credential)>,
    pub deleted_keys: Vec<AccessKeyId>,
}

/// Has no values: the number of a command that only old logs have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Retired {}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketChange {
    /// Enables or suspends versioning.
    Versioning { enabled: bool },
    /// Switches object lock on, and sets the retention of new objects.
    ObjectLock { default: Option<DefaultRetention> },
    /// Replaces all tags.
    Tags(Tags),
    /// Adds tags, replaces those of the same key, and removes others by their keys.
    MergeTags { put: Tags, remove: Vec<String> },
    /// Replaces all lifecycle rules; none removes the configuration.
    Lifecycle { rules: Vec<Rule>, minimum: TransitionMinimum },
    // These need format 5.
    /// Replaces the policy; none removes it.
    Policy(Option<String>),
    /// Replaces what is blocked of public access; none blocks nothing.
    PublicAccessBlock(Option<PublicAccessBlock>),
    /// Replaces all CORS rules; none removes the configuration.
    Cors(CorsRules),
    /// Replaces the website configuration; none removes it.
    Website(Option<Website>),
    /// Switches ACLs off, or removes the ownership controls.
    OwnershipControls(bool),
    // These need format 6.
    /// Sets the ownership controls.
    Ownership(Ownership),
    /// Replaces the grants of the bucket's ACL.
    Acl(Grants),
    /// Replaces the logging configuration; none removes it. Needs format 9.
    Logging(Option<Logging>),
    /// Sets the parts of the encryption configuration that it has. Needs format 10.
    Encryption { default: Option<DefaultEncryption>, allows_customer_keys: Option<bool> },
    /// Replaces the replication configuration; none removes it. Needs format 13.
    Replication(Option<Replication>),
    /// Sets the status of transfer acceleration to `Suspended`. Needs format 14.
    SuspendAcceleration,
    /// Replaces all notification rules. Needs format 14.
    Notifications { rules: Notifications, sends_test: bool },
    /// Sets whether new objects are deduplicated. Needs format 14.
    Deduplication { enabled: bool },
}

impl BucketChange {
    /// The call that makes the change.
    pub fn call(&self) -> Call {
        match self {
            Self::Versioning { .. } => Call::PutBucketVersioning,
            Self::ObjectLock { .. } => Call::PutObjectLockConfiguration,
            Self::Tags(_) | Self::MergeTags { .. } => Call::TagResource,
            Self::Lifecycle { .. } => Call::PutBucketLifecycleConfiguration,
            Self::Policy(_) => Call::PutBucketPolicy,
            Self::PublicAccessBlock(_) => Call::PutPublicAccessBlock,
            Self::Cors(_) => Call::PutBucketCors,
            Self::Website(_) => Call::PutBucketWebsite,
            Self::OwnershipControls(_) | Self::Ownership(_) => Call::PutBucketOwnershipControls,
            Self::Acl(_) => Call::PutBucketAcl,
            Self::Logging(_) => Call::PutBucketLogging,
            Self::Encryption { .. } => Call::PutBucketEncryption,
            Self::Replication(_) => Call::PutBucketReplication,
            Self::SuspendAcceleration => Call::PutBucketAccelerateConfiguration,
            Self::Notifications { .. } => Call::PutBucketNotificationConfiguration,
            Self::Deduplication { .. } => Call::PutBucketDeduplication,
        }
    }

    /// The first format that has the change.
    pub fn format(&self) -> u8 {
        match self {
            Self::Versioning { .. } | Self::ObjectLock { .. } | Self::Tags(_) | Self::MergeTags { .. } => 4,
            Self::Lifecycle { rules, .. } => crate::format::of_rules(rules),
            Self::Policy(_)
            | Self::PublicAccessBlock(_)
            | Self::Cors(_)
            | Self::Website(_)
            | Self::OwnershipControls(_) => 5,
            Self::Ownership(_) | Self::Acl(_) => 6,
            Self::Logging(_) => 9,
            Self::Encryption { .. } => 10,
            Self::Replication(rules) => rules.as_ref().map_or(13, Record::version),
            Self::SuspendAcceleration | Self::Notifications { .. } | Self::Deduplication { .. } => 14,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectChange {
    /// Replaces all tags.
    Tags(Tags),
    Retention {
        retention: Option<Retention>,
        bypass: bool,
    },
    LegalHold(bool),
    /// Replaces the grants of the ACL. Needs format 6.
    Acl(Grants),
    /// RestoreObject only produces events, because every object is online. Needs format 14.
    Restore,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeleteObject {
    pub key: String,
    /// `None` deletes as a plain DELETE does: in a versioned bucket by a delete marker.
    pub version: Option<VersionName>,
    pub condition: Condition,
    /// The object must have been written in this second (`x-amz-if-match-last-modified-time`).
    pub modified: Option<Timestamp>,
    /// The object must have this size (`x-amz-if-match-size`).
    pub len: Option<u64>,
}

/// What a lifecycle rule deletes. Each names the version that the rule was applied to, so that a newer one is safe.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Expired {
    /// The current object: it is deleted as by a plain DELETE.
    Current {
        key: String,
        version: VersionId,
    },
    Noncurrent {
        key: String,
        version: VersionId,
    },
    /// A delete marker without older versions.
    Marker {
        key: String,
        version: VersionId,
    },
    Upload {
        key: String,
        upload: UploadId,
    },
}

/// References bytes that are already durable, or carries them in `body` (for [`Layout::Inline`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutObject {
    pub bucket: BucketId,
    pub key: String,
    pub condition: Condition,
    pub len: u64,
    pub etag: Etag,
    pub checksum: Option<Checksum>,
    pub headers: ContentHeaders,
    pub layout: Layout,
    /// As it is stored: encrypted, if the object is.
    pub body: Option<Bytes>,
    pub marks: Marks,
    pub encryption: Option<Encryption>,
    /// The proposer has assumed that the bucket has no default key. Refused if it has one.
    pub assumes_no_default_key: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteUpload {
    pub bucket: BucketId,
    pub key: String,
    pub upload: UploadId,
    pub condition: Condition,
    pub listed: Vec<ListedPart>,
    /// The whole object's checksum as the client states it. Must equal the one computed from the parts.
    pub checksum: Option<Vec<u8>>,
    /// The object's size as the client states it (`x-amz-mp-object-size`).
    pub len: Option<u64>,
}

/// A part as the client lists it when it completes an upload.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ListedPart {
    pub number: u16,
    pub md5: [u8; 16],
    pub checksum: Option<Vec<u8>>,
}

/// Preconditions on the current object, checked in `apply`.
#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct Condition {
    pub if_match: Option<EtagMatch>,
    pub if_none_match: Option<EtagMatch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtagMatch {
    /// `*`: any existing object.
    Any,
    /// Any of these.
    OneOf(Vec<Etag>),
}
