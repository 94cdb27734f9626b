//! The commands through which every change to the index is made. A node proposes a command, and every replica applies
//! it.
//!
//! The proposing node sets times and ids, and the state machine (`apply`) decides the outcome. Commands are stored in
//! the Raft log, so their existing encodings must never change. "Format N" below means version N of that encoding: see
//! [`crate::format`]. A new variant should hold one [`Tagged`] value, so that it can gain fields.

use super::{
    access::{CorsRules, Grants, ObjectOwnership, PublicAccessBlock},
    access_logging::LoggingConfig,
    bookkeeping::{LifecyclePass, LifecycleReport},
    bucket_import::{BucketImportAction, BucketImportCommand},
    bucket_options::SetOption,
    cell_recovery::RecoveryCommand,
    coding::CodingCommand,
    encryption::{AccountKeyCommand, DefaultEncryption, EncryptObject, Encryption},
    feed::FeedCommand,
    identity::{AccessKeyLastUse, AccountConfigChange, AccountConfigRevision},
    legacy::{self, RetiredCommand},
    lifecycle::{LifecycleRule, TransitionMinSize},
    metering::MeteringCommand,
    move_state::MoveCommand,
    notification::{ListenerCommand, NotificationRules, RequestDetails},
    queue::{QueueId, command::QueueCommand},
    record::{
        Account, AccountSettingsRecord, BlobId, BucketId, Checksum, ChecksumAlgorithm, ChecksumKind, ContentHeaders,
        Credential, Etag, Layout, Part, RateLimitsRecord, UploadEpoch, UploadId, Usage,
    },
    relocation::PackCommand,
    replication::ReplicationConfig,
    rewind::RewindCommand,
    sharing::SharedWriteCommand,
    transition::DueTransition,
    undo::UndoCommand,
    version::{ClientVersionId, DefaultRetention, Retention, Tags, VersionAttributes, VersionId},
    website::WebsiteConfig,
};
use crate::replication::{IncomingVersion, ReplicationCommand};
use bulkhead_model::{
    AccessKeyId, AccountId, ClaimId, Epoch, FleetId, NodeId, RequestId, Timestamp, api::usage::BucketQuota,
    tagged::Tagged,
};
use bulkhead_s3::Call;
use bytes::Bytes;
use serde::{Deserialize, Serialize};

mod outcome;

pub use outcome::{
    BucketModeConflict, CapacityDimension, CommandResponse, DeleteResult, LifecycleActionOutcome, Outcome, Rejection,
};

/// A command with the fields that all commands have.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CommandEnvelope {
    /// The time on the proposer's wall clock. `apply` uses the time of the previous command instead if that is later.
    pub proposed_at: Timestamp,
    /// The time by which the command lets things expire, if the proposer's clock has jumped or is not agreed yet.
    /// Otherwise that time is `proposed_at`. Requires format 16.
    pub expiry_time: Option<Timestamp>,
    /// The id of the client's request. A retried request returns the recorded outcome and is not applied again.
    pub request_id: Option<RequestId>,
    /// The account's epoch as known to the router. If it is not the current epoch, the command is rejected with
    /// [`Rejection::AccountMoved`].
    pub routed_account_and_epoch: Option<(AccountId, Epoch)>,
    /// Details of the client's request, which are included in the event notifications that the command produces.
    pub request_details: Option<RequestDetails>,
    pub command: Command,
}

impl CommandEnvelope {
    /// Wraps a command that belongs to no client request.
    pub fn new(proposed_at: Timestamp, command: Command) -> Self {
        Self {
            proposed_at,
            expiry_time: None,
            request_id: None,
            routed_account_and_epoch: None,
            request_details: None,
            command,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Command {
    PutAccountV1(legacy::PutAccount),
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
    OpenUploadEpoch {
        node: NodeId,
    },
    /// A placeholder that reserves the variant index which `CreateBucket` had in format 1. The other variants of this
    /// type do the same for their commands. See [`crate::legacy`].
    CreateBucketV1(RetiredCommand),
    /// Deletes the bucket of this name only if it has this id: the name may belong to a newer bucket by now.
    DeleteBucket {
        bucket: BucketId,
        name: String,
    },
    ResolveClaim {
        name: String,
        claim: ClaimId,
    },
    /// Removes a message from the outbox after the control plane has acknowledged it.
    AcknowledgeOutbox {
        sequence: u64,
    },
    PutObjectV1(RetiredCommand),
    DeleteObjectsV1(RetiredCommand),
    CreateUploadV1(RetiredCommand),
    PutPart {
        bucket: BucketId,
        key: String,
        upload_id: UploadId,
        part_number: u16,
        part: Part,
    },
    CompleteUpload(CompleteUpload),
    AbortUpload {
        bucket: BucketId,
        key: String,
        upload_id: UploadId,
    },
    /// Advances the cell's tick counter, a measure of time that does not depend on wall clocks. The leader proposes it
    /// when [`bulkhead_cell_limits::TICK_INTERVAL`] has passed since it saw tick `previous_tick`. A duplicate changes
    /// nothing.
    Tick {
        previous_tick: u64,
    },
    /// Opens another upload epoch for a node, and closes its epochs up to `close_up_to` that are not in `keep_open`,
    /// because no upload uses them any more.
    RotateUploadEpoch {
        node: NodeId,
        close_up_to: UploadEpoch,
        keep_open: Vec<UploadEpoch>,
    },
    /// Closes upload epochs that their nodes did not close themselves.
    CloseUploadEpochs {
        epochs: Vec<UploadEpoch>,
    },
    /// Deletes the rows of released blobs, each identified by its release time and id. If a node has not freed their
    /// bytes yet, it will free them later like any other unreferenced bytes.
    ExpireGarbage {
        rows: Vec<(Timestamp, BlobId)>,
    },
    PutLimitsV1(legacy::PutLimits),
    /// Sets the simulated usage: usage without data, which makes the cell appear full during the certification load
    /// test.
    SetSimulatedUsage {
        simulated_usage: Usage,
    },
    PutSettingsV2(legacy::PutSettings),
    /// Creates a bucket and applies `changes` to it atomically.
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
        upload_id: UploadId,
        headers: ContentHeaders,
        checksum: Option<(ChecksumAlgorithm, ChecksumKind)>,
        attributes: VersionAttributes,
        encryption: Option<Encryption>,
    },
    DeleteObjects {
        bucket: BucketId,
        objects: Vec<DeleteObject>,
        /// Whether governance retention is ignored.
        bypass_governance: bool,
    },
    /// Changes tags or locks of a version.
    ChangeObject {
        bucket: BucketId,
        key: String,
        /// `None` selects the current version.
        version: Option<ClientVersionId>,
        change: ObjectChange,
    },
    /// Deletes the items that lifecycle rules have found to be due. Does nothing unless the bucket still has the rules
    /// of this revision.
    ExpireByLifecycle {
        bucket: BucketId,
        revision: u64,
        items: Vec<ExpirationTarget>,
    },
    /// Saves the progress of the lifecycle pass (the daily scan that applies lifecycle rules) and, when a bucket is
    /// finished, that bucket's report.
    RecordLifecycleProgress {
        pass: LifecyclePass,
        bucket_report: Option<(BucketId, LifecycleReport)>,
    },
    /// Atomically changes an account's configuration: its IAM identities, policies, users' access keys, KMS keys,
    /// queues and topics. Rejected if the configuration has changed since `revision`.
    ChangeAccountConfig {
        account: AccountId,
        revision: AccountConfigRevision,
        changes: Vec<AccountConfigChange>,
    },
    /// Records the last uses of access keys.
    RecordAccessKeyUses {
        uses: Vec<(AccessKeyId, AccessKeyLastUse)>,
    },
    // The following commands require format 7 or later.
    /// Makes the cell a member of a fleet. Rejected if the cell belongs to another fleet.
    JoinFleet {
        fleet: FleetId,
    },
    // The following commands require format 9 or later.
    Feed(FeedCommand),
    /// A placeholder that reserves the variant index of a command that no build has ever proposed.
    NeverProposed(RetiredCommand),
    Metering(MeteringCommand),
    SetAccount(Box<SetAccount>),
    // The following commands require format 10 or later.
    EncryptionKey(AccountKeyCommand),
    EncryptObject(Box<EncryptObject>),
    // The following commands require format 11 or later.
    Move(MoveCommand),
    // The following commands require format 12 or later.
    Undo(UndoCommand),
    // The following commands require format 13 or later.
    Replication(ReplicationCommand),
    // The following commands require format 14 or later.
    /// Replaces the opaque text that the control plane stores in the cell to rebuild its directory if that is lost.
    /// Once the cell has applied this command, it also writes tombstones for deleted accounts, keys and buckets.
    PutFleetRecoveryNotes(String),
    Rewind(RewindCommand),
    Queue(AccountId, QueueCommand),
    ChangeListener {
        account: AccountId,
        bucket: String,
        id: QueueId,
        command: ListenerCommand,
    },
    WriteWithSharedBlobs(SharedWriteCommand),
    MaintainPacks(PackCommand),
    ErasureCoding(CodingCommand),
    /// Changes storage classes. As with [`Command::ExpireByLifecycle`], does nothing unless the bucket still has the
    /// rules of this revision, and returns one result per item.
    TransitionStorageClass {
        bucket: BucketId,
        revision: u64,
        items: Vec<DueTransition>,
    },
    // The following commands require format 15 or later.
    Recovery(RecoveryCommand),
    Restriction(AccountId, crate::restrictions::RestrictionCommand),
    ResendReplicas(AccountId, crate::resend::ResendVersions),
    BucketImport(Box<BucketImportCommand>),
    Secret(crate::secrets::SecretCommand),
    // The following commands require format 16 or later.
    CorrectDates(Tagged<crate::dates::DateCommand>),
}

impl Command {
    /// Returns the bucket that the command changes on behalf of a tenant: by a request, a lifecycle rule or
    /// replication. While the bucket is open for importing, only its import key may issue such commands.
    pub fn changed_bucket(&self) -> Option<BucketId> {
        if let Self::DeleteBucket { bucket, .. }
        | Self::ChangeBucket { bucket, .. }
        | Self::PutObject(PutObject { bucket, .. })
        | Self::ChangeObject { bucket, .. }
        | Self::DeleteObjects { bucket, .. }
        | Self::CreateUpload { bucket, .. }
        | Self::PutPart { bucket, .. }
        | Self::CompleteUpload(CompleteUpload { bucket, .. })
        | Self::AbortUpload { bucket, .. }
        | Self::ExpireByLifecycle { bucket, .. }
        | Self::TransitionStorageClass { bucket, .. }
        | Self::WriteWithSharedBlobs(
            SharedWriteCommand::PutPart { bucket, .. } | SharedWriteCommand::CopyObjects { bucket, .. },
        )
        | Self::Replication(ReplicationCommand::StoreVersion {
            bucket,
            version:
                IncomingVersion::ReplicaV13(_)
                | IncomingVersion::Replica { .. }
                | IncomingVersion::DeleteMarker(_)
                | IncomingVersion::ImportedDeleteMarker(_),
            ..
        }) = self
        {
            return Some(*bucket);
        }

        let Self::WriteWithSharedBlobs(SharedWriteCommand::PutObject { put, .. }) = self else { return None };
        Some(put.bucket)
    }

    /// Returns the command that an import key has issued, or else this command.
    pub fn without_import(&self) -> &Self {
        let Self::BucketImport(import) = self else { return self };
        let BucketImportAction::Write { command, .. } = &import.action else { return self };
        command
    }

    /// Whether a client's request for this command can produce events.
    pub fn can_produce_events(&self) -> bool {
        matches!(
            self,
            Self::PutObject(_)
                | Self::DeleteObjects { .. }
                | Self::ChangeObject { .. }
                | Self::PutPart { .. }
                | Self::WriteWithSharedBlobs(_)
                | Self::CompleteUpload(_)
                | Self::AbortUpload { .. }
                | Self::ChangeBucket { change: BucketChange::Notifications { .. }, .. }
        )
    }
}

/// Atomically sets all properties of an account that the control plane manages.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SetAccount {
    pub account: AccountId,
    /// If false, the command is rejected if the account does not exist.
    pub may_create: bool,
    pub record: Account,
    /// Ignored unless it has a higher version number than the stored limits. The same applies to `settings`.
    pub limits: RateLimitsRecord,
    pub settings: AccountSettingsRecord,
    pub new_key: Option<(AccessKeyId, Credential)>,
    pub deleted_keys: Vec<AccessKeyId>,
}

impl SetAccount {
    /// Creates or updates the account's main record, and changes nothing else.
    pub fn new(account: AccountId, record: Account) -> Self {
        Self {
            account,
            may_create: true,
            record,
            limits: RateLimitsRecord::default(),
            settings: AccountSettingsRecord::default(),
            new_key: None,
            deleted_keys: Vec::new(),
        }
    }
}

impl From<SetAccount> for Command {
    fn from(command: SetAccount) -> Self {
        Self::SetAccount(Box::new(command))
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum BucketChange {
    /// Enables or suspends versioning.
    Versioning { enabled: bool },
    /// Enables object lock, and sets the default retention of new objects.
    ObjectLock { default_retention: Option<DefaultRetention> },
    /// Replaces all tags.
    Tags(Tags),
    /// Adds the tags in `put`, replacing tags with the same keys, and removes the tags whose keys are in `remove`.
    MergeTags { put: Tags, remove: Vec<String> },
    /// Replaces all lifecycle rules. An empty list removes the configuration.
    Lifecycle { rules: Vec<LifecycleRule>, transition_min_size: TransitionMinSize },
    // The following changes require format 5 or later.
    /// Replaces the policy. `None` removes it.
    Policy(Option<String>),
    /// Replaces the public access block. `None` blocks nothing.
    PublicAccessBlock(Option<PublicAccessBlock>),
    /// Replaces all CORS rules. An empty list removes the configuration.
    Cors(CorsRules),
    /// Replaces the website configuration. `None` removes it.
    Website(Option<WebsiteConfig>),
    /// If true, sets the object ownership to `BucketOwnerEnforced`, which disables ACLs. If false, removes the
    /// ownership controls.
    OwnershipControls(bool),
    // The following changes require format 6 or later.
    /// Sets the ownership controls.
    Ownership(ObjectOwnership),
    /// Replaces the grants of the bucket's ACL.
    Acl(Grants),
    /// Replaces the logging configuration. `None` removes it. Needs format 9.
    Logging(Option<LoggingConfig>),
    /// Sets the parts of the encryption configuration that are not `None`. Needs format 10.
    Encryption { default: Option<DefaultEncryption>, allows_customer_keys: Option<bool> },
    /// Replaces the replication configuration. `None` removes it. Needs format 13.
    Replication(Option<ReplicationConfig>),
    /// Sets the status of transfer acceleration to `Suspended`. Needs format 14.
    SuspendAcceleration,
    /// Replaces all notification rules. Needs format 14.
    Notifications { rules: NotificationRules, sends_test_event: bool },
    /// Sets whether new objects are deduplicated. Needs format 14.
    Deduplication { enabled: bool },
    /// Replaces the quota. Lowering it deletes nothing. Needs format 15.
    Quota(BucketQuota),
    /// Sets or removes one of the bucket's [options](crate::bucket_options). Needs format 16.
    SetOption(Tagged<SetOption>),
}

impl BucketChange {
    /// The S3 call whose permission a request needs to create a bucket with this change.
    pub fn s3_call(&self) -> Call {
        match self {
            Self::Versioning { .. } => Call::PutBucketVersioning,
            Self::ObjectLock { .. } => Call::PutObjectLockConfiguration,
            Self::Tags(_) | Self::MergeTags { .. } => Call::TagResource,
            Self::Lifecycle { .. } => Call::PutBucketLifecycleConfiguration,
            Self::Policy(_) | Self::SetOption(_) => Call::PutBucketPolicy,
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
            Self::Quota(_) => Call::PutBucketQuota,
        }
    }
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ObjectChange {
    /// Replaces all tags.
    Tags(Tags),
    Retention {
        retention: Option<Retention>,
        bypass_governance: bool,
    },
    LegalHold(bool),
    /// Replaces the grants of the ACL. Needs format 6.
    Acl(Grants),
    /// A RestoreObject request. It only produces events, because objects are never archived and can always be read.
    /// Needs format 14.
    RestoreObject,
}

#[derive(Debug, Clone, PartialEq, Eq, Default, Serialize, Deserialize)]
pub struct DeleteObject {
    pub key: String,
    /// `None` deletes like a plain DELETE, which adds a delete marker in a versioned bucket.
    pub version: Option<ClientVersionId>,
    pub condition: WriteCondition,
    /// The object's modification time must be within this second (`x-amz-if-match-last-modified-time`).
    pub if_match_modified_at: Option<Timestamp>,
    /// The object must have this size (`x-amz-if-match-size`).
    pub if_match_size: Option<u64>,
}

/// An item that a lifecycle rule deletes. Each variant identifies the version that the rule was evaluated for, so that
/// a newer version is never deleted.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum ExpirationTarget {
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
    DeleteMarker {
        key: String,
        version: VersionId,
    },
    Upload {
        key: String,
        upload_id: UploadId,
    },
}

/// Stores an object. Its bytes are either already durable in the chunk store, or included in `body` (for
/// [`Layout::Inline`]).
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct PutObject {
    pub bucket: BucketId,
    pub key: String,
    pub condition: WriteCondition,
    pub len: u64,
    pub etag: Etag,
    pub checksum: Option<Checksum>,
    pub headers: ContentHeaders,
    pub layout: Layout,
    /// The inline body in its stored form, which is encrypted if the object is.
    pub body: Option<Bytes>,
    pub attributes: VersionAttributes,
    pub encryption: Option<Encryption>,
    /// Whether the proposer assumed that the bucket has no default KMS key. If so, the command is rejected if the
    /// bucket has one.
    pub assumes_no_default_kms_key: bool,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct CompleteUpload {
    pub bucket: BucketId,
    pub key: String,
    pub upload_id: UploadId,
    pub condition: WriteCondition,
    pub listed_parts: Vec<ListedPart>,
    /// The whole object's checksum as declared by the client. It must equal the checksum computed from the parts.
    pub declared_checksum: Option<Vec<u8>>,
    /// The object's size as declared by the client (`x-amz-mp-object-size`).
    pub declared_len: Option<u64>,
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
pub struct WriteCondition {
    pub if_match: Option<EtagMatch>,
    pub if_none_match: Option<EtagMatch>,
}

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum EtagMatch {
    /// `*`: any existing object.
    Any,
    /// An object with any of these ETags.
    OneOf(Vec<Etag>),
}
