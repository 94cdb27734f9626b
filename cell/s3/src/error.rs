//! S3's error responses: code, status and message, and the headers that tell clients and routers whether to retry.
//!
//! The errors of [`bulkhead_cell_ops`] are matched without a `_` arm, so that adding an error there fails to compile
//! until it is mapped here.

use super::headers::{DELETE_MARKER_HEADER, VERSION_ID_HEADER};
use bulkhead_cell_index::{
    command::{BucketModeConflict, CapacityDimension, Rejection},
    date::http_date,
    queue::command::QueueRejection,
    version::Version,
};
use bulkhead_cell_ops::{
    OpError, body::BodyError, checksum, error::DigestKind, etag, identities::IdentityError,
    identity_tokens::TokenError, kms::KmsError, read::ObjectMetadata, version_id,
};
use bulkhead_model::{Timestamp, headers, rejection::Reason, text};
use http::{HeaderName, HeaderValue, StatusCode, header};
use std::borrow::Cow;

/// Defines S3's error codes, each with its status and default message. `as` supplies a wire name that is not a valid
/// Rust identifier.
macro_rules! codes {
    ($($code:ident $(as $name:literal)? $status:literal $message:literal;)+) => {
        #[allow(clippy::upper_case_acronyms)]
        #[derive(Debug, Clone, Copy, PartialEq, Eq)]
        pub enum Code { $($code),+ }

        impl Code {
            pub fn name(self) -> &'static str {
                match self { $(Self::$code => [$($name,)? stringify!($code)][0]),+ }
            }

            pub fn status(self) -> StatusCode {
                let status = match self { $(Self::$code => $status),+ };
                StatusCode::from_u16(status).expect("the table contains only valid status codes")
            }

            pub fn message(self) -> &'static str {
                match self { $(Self::$code => $message),+ }
            }
        }
    };
}

codes! {
    AccessControlListNotSupported 400 "The bucket does not allow ACLs";
    AccessDenied 403 "Access Denied";
    AccessForbidden 403 "CORSResponse: CORS is not enabled for this bucket.";
    AuthorizationHeaderMalformed 400 "The authorization header that you provided is not valid.";
    AuthorizationQueryParametersError 400 "The parameters that sign the request are not valid.";
    BadDigest 400 "The Content-MD5 you specified did not match what we received.";
    BadRequest 400 "Insufficient information. Origin request header needed.";
    BatchTooLarge 400 "The objects do not fit in one batch. Use smaller batches, or a single call.";
    BucketAlreadyExists 409 "The requested bucket name is not available. The bucket namespace is shared by all users \
        of the system. Please select a different name and try again.";
    BucketAlreadyOwnedByYou 409 "Your previous request to create the named bucket succeeded and you already own it.";
    BucketImportInProgress 409 "The bucket is being imported, and cannot be changed until an operator finishes that.";
    BucketNotEmpty 409 "The bucket you tried to delete is not empty";
    DamagedPiece 409 "A referenced piece is damaged.";
    DeleteConflict 409 "The entity is still in use.";
    EntityAlreadyExists 409 "The entity already exists.";
    EntityTooLarge 400 "Your proposed upload exceeds the maximum allowed size";
    EntityTooSmall 400 "Your proposed upload is smaller than the minimum allowed size";
    ExpiredToken 400 "The provided token has expired.";
    ExpiredTokenException 400 "The web identity token that was passed is expired.";
    IDPCommunicationError 400 "The identity provider cannot be reached.";
    IncompleteBody 400 "You did not provide the number of bytes specified by the Content-Length HTTP header.";
    InsufficientStorage 507 "There is no storage left.";
    InternalError 500 "We encountered an internal error. Please try again.";
    InvalidAccessKeyId 403 "The AWS Access Key Id you provided does not exist in our records.";
    InvalidAction 400 "The action is not implemented.";
    InvalidAliasNameException 400 "The alias is not valid.";
    InvalidArgument 400 "Invalid Argument";
    InvalidBucketAclWithObjectOwnership 400 "Bucket cannot have ACLs set with ObjectOwnership's BucketOwnerEnforced \
        setting";
    InvalidBucketName 400 "The specified bucket is not valid.";
    InvalidBucketState 409 "The request is not valid for the current state of the bucket.";
    InvalidDigest 400 "The Content-MD5 you specified was invalid.";
    InvalidEncryptionAlgorithmError 400 "The Encryption request you specified is not valid. Supported value: AES256.";
    InvalidIdentityToken 400 "The web identity token that was passed could not be validated.";
    InvalidLocationConstraint 400 "The specified location-constraint is not valid";
    InvalidMarkerException 400 "The marker is not valid.";
    InvalidPart 400 "One or more of the specified parts could not be found. The part may not have been uploaded, or \
        the specified entity tag may not match the part's entity tag.";
    InvalidPartNumber 416 "The requested partnumber is not satisfiable";
    InvalidObjectState 403 "Restore is not allowed for the object's current storage class";
    InvalidPartOrder 400 "The list of parts was not in ascending order. Parts must be ordered by part number.";
    InvalidPiece 400 "A referenced piece does not exist.";
    InvalidPolicyDocument 400 "The POST policy is not valid.";
    InvalidRange 416 "The requested range is not satisfiable";
    InvalidRedirectLocation 400 "The website redirect location must begin with '/', 'http://' or 'https://'.";
    InvalidRequest 400 "Invalid Request";
    InvalidTag 400 "The tag provided was not a valid tag. This error can occur if the tag did not pass input \
        validation.";
    InvalidStorageClass 400 "The storage class you specified is not valid.";
    InvalidTargetBucketForLogging 400 "The target bucket for logging is not valid.";
    InvalidToken 400 "The provided token is malformed or otherwise invalid.";
    InvalidURI 400 "Couldn't parse the specified URI.";
    KeyTooLongError 400 "Your key is too long";
    KmsDisabled as "KMS.DisabledException" 400 "The key is disabled.";
    KmsInvalidState as "KMS.KMSInvalidStateException" 400 "The key is pending deletion.";
    KmsNotFound as "KMS.NotFoundException" 400 "The key does not exist.";
    IllegalVersioningConfigurationException 400 "The Versioning element must be specified";
    MalformedXML 400 "The XML you provided was not well-formed or did not validate against our published schema";
    LimitExceeded 409 "The account has reached a quota.";
    MalformedPolicyDocument 400 "The policy is not valid.";
    MalformedPolicy 400 "The policy is not valid.";
    MaxMessageLengthExceeded 400 "Your request was too large.";
    MetadataTooLarge 400 "Your metadata headers exceed the maximum allowed metadata size";
    MethodNotAllowed 405 "The specified method is not allowed against this resource.";
    MissingContentLength 411 "You must provide the Content-Length HTTP header.";
    MissingRequestBodyError 400 "Request Body is empty";
    Moved 421 "The request was routed using an outdated location for the account.";
    NoSuchBucket 404 "The specified bucket does not exist";
    NoSuchBucketPolicy 404 "The bucket policy does not exist";
    NoSuchCORSConfiguration 404 "The CORS configuration does not exist";
    NoSuchEntity 404 "The entity does not exist.";
    NoSuchKey 404 "The specified key does not exist.";
    NoSuchLifecycleConfiguration 404 "The lifecycle configuration does not exist";
    NoSuchObjectLockConfiguration 404 "The specified object does not have a ObjectLock configuration";
    NoSuchPublicAccessBlockConfiguration 404 "The public access block configuration was not found";
    NoSuchTagSet 404 "The TagSet does not exist";
    NoSuchUpload 404 "The specified upload does not exist. The upload ID may be invalid, or the upload may have been \
        aborted or completed.";
    NoSuchVersion 404 "The specified version does not exist.";
    MissingSecurityHeader 400 "Your request was missing a required header";
    NoSuchWebsiteConfiguration 404 "The specified bucket does not have a website configuration";
    NotImplemented 501 "A header or parameter you provided implies functionality that is not implemented.";
    NotModified 304 "Not Modified";
    NotShareable 409 "The object cannot be copied by reference.";
    ObjectLockConfigurationNotFoundError 404 "Object Lock configuration does not exist for this bucket";
    OperationAborted 409 "A conflicting conditional operation is currently in progress against this resource. Please \
        try again.";
    OwnershipControlsNotFoundError 404 "The bucket ownership controls were not found";
    PolicyChangeAlreadyApplied as "XMinioAdminPolicyChangeAlreadyApplied" 400 "The policy change is already in effect.";
    PreconditionFailed 412 "At least one of the pre-conditions you specified did not hold";
    QuotaExceeded 403 "The account has reached its storage quota.";
    ReplicationConfigurationNotFoundError 404 "The replication configuration was not found";
    RequestQuarantined 403 "Similar requests have crashed servers and are temporarily quarantined.";
    RequestTimeout 400 "Your socket connection to the server was not read from or written to within the timeout \
        period.";
    RequestTimeTooSkewed 403 "The difference between the request time and the current time is too large.";
    SerializationException 400 "The request is not valid JSON.";
    ServiceUnavailable 503 "Service is unable to handle request.";
    SignatureDoesNotMatch 403 "The request signature we calculated does not match the signature you provided. Check \
        your key and signing method.";
    SlowDown 503 "Please reduce your request rate.";
    TooManyBuckets 400 "You have attempted to create more buckets than allowed";
    UnknownOperationException 400 "There is no such action.";
    UnsupportedOperationException 400 "The action is not implemented.";
    UserKeyMustBeSpecified 400 "User key must be specified.";
    ValidationError 400 "A parameter is not valid.";
    XAmzContentSHA256Mismatch 400 "The provided 'x-amz-content-sha256' header does not match what was computed.";
}

/// An error response.
#[derive(Debug, Clone)]
pub struct Error {
    pub code: Code,
    /// The name of the error in SQS or SNS responses. If it is `None`,
    /// [`bulkhead_s3::messaging::MessagingService::error_name`] derives the name from `code`.
    pub messaging_error_name: Option<&'static str>,
    pub message: Cow<'static, str>,
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// Set if the request is rejected because of load or a lack of space.
    pub rejection_reason: Option<Reason>,
    /// The reason why access was denied. [`super::denials`] sends it only to clients that ask for it and may see it.
    pub denial_explanation: Option<Box<str>>,
}

impl Error {
    pub fn new(code: Code, message: impl Into<Cow<'static, str>>) -> Self {
        Self {
            code,
            messaging_error_name: None,
            message: text::shorten(message.into(), bulkhead_cell_limits::ERROR_MESSAGE_BYTES_MAX),
            headers: Vec::new(),
            rejection_reason: None,
            denial_explanation: None,
        }
    }

    /// Adds a header. An invalid value is omitted, because clients do not depend on these headers.
    #[must_use]
    pub fn with_header(mut self, name: HeaderName, value: impl AsRef<[u8]>) -> Self {
        if let Ok(value) = HeaderValue::from_bytes(value.as_ref()) {
            self.headers.push((name, value));
        }
        self
    }

    /// Records why the request was rejected, such as overload or a lack of space, and appends that reason to the
    /// message.
    #[must_use]
    pub fn with_rejection_reason(self, reason: Reason) -> Self {
        Self { message: format!("{} (reason: {reason})", self.message).into(), rejection_reason: Some(reason), ..self }
    }

    /// Marks the request as not executed, so that the router may try another node.
    #[must_use]
    pub fn mark_not_executed(self) -> Self {
        self.with_header(HeaderName::from_static(headers::NOT_EXECUTED), "1")
    }

    /// Whether the request is marked as not executed, so that the router may try another node.
    pub fn is_not_executed(&self) -> bool {
        self.headers.iter().any(|(name, _)| name == headers::NOT_EXECUTED)
    }

    /// Tells the client after how many seconds to retry.
    #[must_use]
    pub fn with_retry_after(self, seconds: u64) -> Self {
        self.with_header(header::RETRY_AFTER, seconds.to_string())
    }

    /// Sets [`headers::REJECTED_COUNT`], which tells the router to count this rejection as `request_count` rejected
    /// requests of the account. Under overload only a sample of rejections is counted, so the count may be 0 or more
    /// than 1.
    #[must_use]
    pub fn with_rejection_count(self, request_count: u64) -> Self {
        self.with_header(HeaderName::from_static(headers::REJECTED_COUNT), request_count.to_string())
    }
}

impl From<Code> for Error {
    fn from(code: Code) -> Self {
        Self::new(code, code.message())
    }
}

impl From<bulkhead_cell_admission::AdmissionError> for Error {
    fn from(error: bulkhead_cell_admission::AdmissionError) -> Self {
        OpError::from(error).into()
    }
}

impl From<TokenError> for Error {
    fn from(error: TokenError) -> Self {
        let code = match error {
            TokenError::Invalid(_) => Code::InvalidIdentityToken,
            TokenError::Expired(_) => Code::ExpiredTokenException,
            TokenError::IssuerUnreachable(_) => Code::IDPCommunicationError,
        };
        Self::new(code, error.to_string())
    }
}

impl From<BodyError> for Error {
    fn from(error: BodyError) -> Self {
        OpError::from(error).into()
    }
}

impl From<OpError> for Error {
    fn from(error: OpError) -> Self {
        match &error {
            OpError::Rejected(rejection) => from_rejection(rejection),
            OpError::AccessDenied(denial) => super::denials::denial_error(denial.clone()),
            OpError::AclsDisabled => acls_disabled_error(),
            OpError::Identity(error) => from_identity_error(error),
            OpError::Kms(error) => from_kms_error(error),
            OpError::Messaging { code, message } => {
                Self { messaging_error_name: Some(code), ..Self::new(Code::InvalidArgument, message.clone()) }
            }
            OpError::AccountKeyUnavailable => {
                let message = "The account's encryption key cannot be used at the moment. Please try again.";
                Self::new(Code::SlowDown, message).with_rejection_reason(Reason::KeyUnavailable).with_retry_after(5)
            }
            OpError::NotArchived => Code::InvalidObjectState.into(),
            OpError::UpgradeRequired(_) => Self::new(Code::NotImplemented, error.to_string()),
            OpError::NotModified(metadata) => not_modified_error(metadata),
            OpError::ReadConditionFailed(condition) => {
                Self::new(Code::PreconditionFailed, format!("{}: {condition}", Code::PreconditionFailed.message()))
            }
            OpError::InvalidRange { len } => {
                Self::from(Code::InvalidRange).with_header(header::CONTENT_RANGE, format!("bytes */{len}"))
            }
            OpError::InvalidPartNumber { .. } => Code::InvalidPartNumber.into(),
            OpError::BadDigest(digest) => bad_digest_error(*digest),
            OpError::IncompleteBody { .. } => Code::IncompleteBody.into(),
            OpError::BodyLongerThanDeclared { .. } => Self::new(
                Code::IncompleteBody,
                "You provided more bytes than specified by the Content-Length HTTP header.",
            ),
            OpError::Body(error) => from_body_error(error),
            OpError::KeyTooLong { .. } => Code::KeyTooLongError.into(),
            OpError::MetadataTooLarge { .. } => Code::MetadataTooLarge.into(),
            OpError::InvalidBucketName(reason) => {
                Self::new(Code::InvalidBucketName, format!("The specified bucket is not valid: {reason}."))
            }
            OpError::InvalidArgument { .. } => Self::new(Code::InvalidArgument, error.to_string()),
            OpError::InvalidLogTarget(reason) => Self::new(Code::InvalidTargetBucketForLogging, *reason),
            OpError::InvalidRedirect(_) => Code::InvalidRedirectLocation.into(),
            OpError::InvalidRequest(reason) => Self::new(Code::InvalidRequest, *reason),
            OpError::PointInTimeUnavailable(reason) => {
                Self::new(Code::InvalidRequest, format!("The bucket cannot be viewed at the requested time: {reason}."))
            }
            OpError::MalformedXml(reason) => super::xml::malformed_xml(reason),
            OpError::DestinationUnavailable(_) => {
                let message = "The replication destination cannot be checked at the moment. Please try again.";
                Self::new(Code::ServiceUnavailable, message).with_retry_after(1)
            }
            OpError::ControlPlaneUnavailable(_) => {
                let message = "Buckets cannot be created at the moment. Please try again.";
                Self::new(Code::ServiceUnavailable, message).with_retry_after(1)
            }
            OpError::SlowDown(reason) => {
                Self::from(Code::SlowDown).with_rejection_reason(*reason).with_retry_after(1).mark_not_executed()
            }
            // Do not call `mark_not_executed`, which would make the router retry. Retries for a moving account would
            // use up the retry budget that all accounts share.
            OpError::Overloaded(reason @ Reason::AccountMoving) => {
                let header_name = HeaderName::from_static(headers::ACCOUNT_MOVING);
                Self::from(Code::SlowDown)
                    .with_rejection_reason(*reason)
                    .with_retry_after(1)
                    .with_header(header_name, "1")
            }
            OpError::Overloaded(reason) => {
                Self::from(Code::SlowDown).with_rejection_reason(*reason).with_retry_after(1)
            }
            OpError::DiskFull => disk_full_error(),
            OpError::NotExecuted(_) => Self::from(Code::ServiceUnavailable).with_retry_after(1).mark_not_executed(),
            OpError::NoQuorum => no_quorum_error(),
            OpError::OutcomeUnknown(_) => {
                let message = "The outcome of the request is not known. It may have succeeded.";
                let header_name = HeaderName::from_static(headers::OUTCOME_UNKNOWN);
                Self::new(Code::ServiceUnavailable, message).with_retry_after(1).with_header(header_name, "1")
            }
            OpError::Internal(_) => Code::InternalError.into(),
        }
    }
}

/// The error while this node cannot reach a majority of its cell.
pub fn no_quorum_error() -> Error {
    let message = "Most nodes of the cell that holds this account do not answer. The request was not executed. Reads \
        and writes will fail until the nodes recover. Please try again.";
    let header_name = HeaderName::from_static(headers::NO_QUORUM);
    Error::new(Code::ServiceUnavailable, message)
        .with_rejection_reason(Reason::NoQuorum)
        .with_retry_after(1)
        .with_header(header_name, "1")
        .mark_not_executed()
}

/// Returns the error for full disks. It is not marked for a retry by the router, because the whole cell is full and
/// other nodes would reject the request too.
fn disk_full_error() -> Error {
    Error::new(
        Code::SlowDown,
        "The disks that hold this account are full of stored data. Writes will fail until space is freed or added. You \
         can still read, list and delete objects.",
    )
    .with_rejection_reason(Reason::DiskFull)
    .with_retry_after(30)
}

impl Error {
    /// Rewrites a refusal for lack of space if the live data fits, so that a retry will succeed. `is_reclaiming` is
    /// called only for such a refusal.
    #[must_use]
    pub(crate) fn with_cause_of_full_disks(self, is_reclaiming: impl FnOnce() -> bool) -> Self {
        let reason = match self.rejection_reason {
            Some(reason @ Reason::DiskFull) if is_reclaiming() => reason,
            Some(reason @ Reason::CodingBehind) => reason,
            _ => return self,
        };

        let message = "The disks are full for the moment, because space is reclaimed more slowly than data is written. \
            Please try again. You can still read, list and delete objects.";
        Self::new(Code::SlowDown, message).with_rejection_reason(reason).with_retry_after(1)
    }
}

fn acls_disabled_error() -> Error {
    let code = Code::AccessControlListNotSupported;
    let advice = "Use a bucket policy instead, or enable ACLs with PutBucketOwnershipControls.";
    Error::new(code, format!("{}. {advice}", code.message()))
}

fn from_identity_error(error: &IdentityError) -> Error {
    let code = match error {
        IdentityError::NoSuchEntity(_) => Code::NoSuchEntity,
        IdentityError::AlreadyExists(_) => Code::EntityAlreadyExists,
        IdentityError::DeleteConflict(_) => Code::DeleteConflict,
        IdentityError::LimitExceeded { .. } => Code::LimitExceeded,
        IdentityError::MalformedPolicy(_) => Code::MalformedPolicyDocument,
        IdentityError::Invalid(_) => Code::ValidationError,
    };

    Error::new(code, error.to_string())
}

fn from_kms_error(error: &KmsError) -> Error {
    let code = match error {
        KmsError::NotFound(_) => Code::KmsNotFound,
        KmsError::Disabled(_) => Code::KmsDisabled,
        KmsError::InvalidState(_) => Code::KmsInvalidState,
        KmsError::InvalidAliasName(_) => Code::InvalidAliasNameException,
        KmsError::InvalidMarker => Code::InvalidMarkerException,
        KmsError::InvalidTag(_) => Code::InvalidTag,
        KmsError::Unsupported(_) => Code::UnsupportedOperationException,
    };

    Error::new(code, error.to_string())
}

/// Builds the `304 Not Modified` response, with the headers that a cache needs to revalidate its copy.
fn not_modified_error(metadata: &ObjectMetadata) -> Error {
    let error = Error::from(Code::NotModified)
        .with_header(header::ETAG, format!("\"{}\"", etag::format(&metadata.etag)))
        .with_header(header::LAST_MODIFIED, http_date(metadata.modified_at));
    let cache_headers =
        [(header::CACHE_CONTROL, &metadata.headers.cache_control), (header::EXPIRES, &metadata.headers.expires)];
    let cache_headers = cache_headers.into_iter().filter_map(|(name, value)| Some((name, value.clone()?)));
    cache_headers.fold(error, |error, (name, value)| error.with_header(name, value))
}

fn from_rejection(rejection: &Rejection) -> Error {
    let code = match rejection {
        Rejection::AccountMoved { current_epoch } => {
            return Error::from(Code::Moved)
                .with_header(HeaderName::from_static(headers::ACCOUNT_MOVED), current_epoch.to_string());
        }
        Rejection::NoSuchAccount => Code::AccessDenied,
        // Only admin API commands produce these rejections.
        Rejection::AccountNotEmpty { .. }
        | Rejection::KeyOfAnotherAccount
        | Rejection::TooManyAccessKeys { .. }
        | Rejection::BelongsToOtherFleet { .. }
        | Rejection::TooManyFeeds { .. }
        | Rejection::TooManyConsumersOrListeners { .. }
        | Rejection::NoChangeFeed
        | Rejection::ImportOutOfOrder { .. }
        | Rejection::UnexpectedAccountState(_)
        | Rejection::RewindInProgress
        | Rejection::OutsideUndoLog
        | Rejection::MayBeLastCopy
        | Rejection::InvalidImport => Code::InternalError,
        Rejection::BucketAlreadyOwnedByYou => Code::BucketAlreadyOwnedByYou,
        Rejection::BucketAlreadyExists => Code::BucketAlreadyExists,
        Rejection::Queue(rejection) => return from_queue_rejection(*rejection),
        Rejection::BucketImportInProgress => Code::BucketImportInProgress,
        Rejection::NoBucketImport => return error_with_rejection_details(Code::InvalidBucketState, rejection),
        Rejection::ClockBehind => {
            let message = "The date of the imported version is in the future. Synchronise the clocks.";
            return Error::new(Code::ServiceUnavailable, message).with_retry_after(1).mark_not_executed();
        }
        Rejection::ClaimFenced => Code::OperationAborted,
        Rejection::NoSuchBucket => Code::NoSuchBucket,
        Rejection::BucketNotEmpty => Code::BucketNotEmpty,
        Rejection::NoSuchKey => Code::NoSuchKey,
        Rejection::PreconditionFailed => Code::PreconditionFailed,
        Rejection::UploadEpochClosed { .. }
        | Rejection::BlobNotShareable
        | Rejection::TooManyRecentRequests { .. }
        | Rejection::AccountConfigChanged
        | Rejection::EncryptionKeysChanged => {
            return Error::from(Code::ServiceUnavailable).with_retry_after(1).mark_not_executed();
        }
        Rejection::NoSuchUpload => Code::NoSuchUpload,
        Rejection::InvalidPart { number } => {
            return Error::new(Code::InvalidPart, format!("{} (part {number})", Code::InvalidPart.message()));
        }
        Rejection::InvalidPartOrder => Code::InvalidPartOrder,
        Rejection::EntityTooSmall { .. } => return error_with_rejection_details(Code::EntityTooSmall, rejection),
        Rejection::EntityTooLarge { .. } => return error_with_rejection_details(Code::EntityTooLarge, rejection),
        Rejection::BadDigest => {
            return Error::new(Code::BadDigest, "The checksum you specified does not match that of the whole object.");
        }
        // Return 507, which clients do not retry, because a retry could not succeed.
        Rejection::CellFull { dimension, .. } => return cell_full_error(*dimension),
        // Return `QuotaExceeded`, as other S3-compatible stores do.
        Rejection::AccountQuotaExceeded { dimension, used, max } => {
            return quota_exceeded_error("account", *dimension, *used, *max);
        }
        Rejection::BucketQuotaExceeded { dimension, used, max } => {
            return quota_exceeded_error("bucket", *dimension, *used, *max);
        }
        Rejection::TooManyBuckets { .. } => return error_with_rejection_details(Code::TooManyBuckets, rejection),
        Rejection::TooManyKeysInBatch { .. } => return error_with_rejection_details(Code::MalformedXML, rejection),
        Rejection::ObjectLocked { until } => return object_locked_error(*until),
        Rejection::NoSuchVersion => Code::NoSuchVersion,
        Rejection::TooManyTags { .. } => return Error::new(Code::BadRequest, rejection.to_string()),
        Rejection::ObjectLockNotEnabled => {
            return Error::new(Code::InvalidRequest, "Bucket is missing Object Lock Configuration");
        }
        Rejection::BucketModeConflict(conflict) => {
            return Error::new(Code::InvalidBucketState, bucket_mode_conflict_message(*conflict));
        }
        Rejection::IsDeleteMarker { version, is_current } => return delete_marker_error(*version, *is_current),
        Rejection::TooManyUploads { .. } => {
            return Error::new(Code::InvalidRequest, format!("There are too many uploads in progress: {rejection}"));
        }
    };

    code.into()
}

fn from_queue_rejection(rejection: QueueRejection) -> Error {
    let (name, message) = match rejection {
        QueueRejection::NoSuchQueue => ("QueueDoesNotExist", "The specified queue does not exist."),
        QueueRejection::NoSuchTopic => ("NotFound", "Topic does not exist"),
        QueueRejection::StaleReceipt => {
            ("ReceiptHandleIsInvalid", "The receipt handle has expired: the message was deleted or received again.")
        }
        QueueRejection::NotInFlight => ("MessageNotInflight", "The message is not in flight."),
        QueueRejection::RedriveInProgress => {
            ("UnsupportedOperation", "The queue already has a running message move task.")
        }
        QueueRejection::NoSuchRedrive => ("ResourceNotFoundException", "The message move task is not running."),
        QueueRejection::AccountHasMessages => ("UnsupportedOperation", "The account still has queued messages."),
        QueueRejection::CellFull => {
            return Error::new(Code::InsufficientStorage, "There is no room for more messages. Contact your operator.");
        }
        QueueRejection::AccountQuotaExceeded { used, max } => {
            let usage = format_usage(CapacityDimension::Bytes, used, max);
            let message =
                format!("The account's queues have reached their quota ({usage}). Delete messages or purge a queue.");
            return Error { messaging_error_name: Some("OverLimit"), ..Error::new(Code::QuotaExceeded, message) };
        }
    };

    Error { messaging_error_name: Some(name), ..Error::new(Code::InvalidArgument, message) }
}

fn object_locked_error(until: Option<Timestamp>) -> Error {
    let until =
        until.map_or_else(|| "while it has a legal hold".to_owned(), |until| format!("until {}", http_date(until)));
    Error::new(
        Code::AccessDenied,
        format!("Access Denied because object protected by object lock: this version is kept {until}."),
    )
}

fn bucket_mode_conflict_message(conflict: BucketModeConflict) -> &'static str {
    match conflict {
        BucketModeConflict::LockWithoutVersioning => {
            "Versioning must be 'Enabled' on the bucket to apply a Object Lock configuration"
        }
        BucketModeConflict::SuspendVersioningWithObjectLock => {
            "An Object Lock configuration is present on this bucket, so the versioning state cannot be changed."
        }
        BucketModeConflict::ImportWithoutVersioning => {
            "Versioning must be enabled or suspended on the bucket to import a version id or a delete marker."
        }
    }
}

/// Returns `404` if a read without a version id finds a delete marker, and `405` if the request specifies the marker's
/// version id.
fn delete_marker_error(version: Version, is_current: bool) -> Error {
    let error = if is_current {
        Error::from(Code::NoSuchKey)
    } else {
        let error = Error::from(Code::MethodNotAllowed).with_header(header::ALLOW, "DELETE");
        error.with_header(header::LAST_MODIFIED, http_date(version.id.written_at()))
    };
    error
        .with_header(DELETE_MARKER_HEADER, "true")
        .with_header(VERSION_ID_HEADER, version_id::format(version.client_version_id()))
}

fn error_with_rejection_details(code: Code, rejection: &Rejection) -> Error {
    Error::new(code, format!("{}: {rejection}", code.message()))
}

fn bad_digest_error(digest: DigestKind) -> Error {
    match digest {
        DigestKind::ContentMd5 => Code::BadDigest.into(),
        DigestKind::ContentSha256 => Code::XAmzContentSHA256Mismatch.into(),
        DigestKind::Checksum(algorithm) => {
            let name = checksum::algorithm_name(algorithm);
            Error::new(Code::BadDigest, format!("The {name} you specified did not match the calculated checksum."))
        }
    }
}

fn from_body_error(error: &BodyError) -> Error {
    match error {
        BodyError::Incomplete(_) => Error::new(Code::IncompleteBody, "The request body terminated unexpectedly"),
        BodyError::SignatureMismatch => Error::new(
            Code::SignatureDoesNotMatch,
            "The chunk or trailer signature we calculated does not match the signature you provided.",
        ),
        BodyError::Malformed(reason) => {
            Error::new(Code::InvalidRequest, format!("The aws-chunked body is malformed: {reason}."))
        }
        // The source of a copy could not be read.
        BodyError::CopySourceUnreadable(_) => Code::InternalError.into(),
        BodyError::CopyReadRejected(reason) => OpError::Overloaded(*reason).into(),
        BodyError::TooSlow => Code::RequestTimeout.into(),
        BodyError::TooLarge { .. } => {
            Error::new(Code::EntityTooLarge, format!("{}: {error}", Code::EntityTooLarge.message()))
        }
        BodyError::TooSmall { .. } => {
            Error::new(Code::EntityTooSmall, format!("{}: {error}", Code::EntityTooSmall.message()))
        }
    }
}

/// Gives no figures, because they would show how much other accounts store.
fn cell_full_error(dimension: CapacityDimension) -> Error {
    let cause = match dimension {
        CapacityDimension::Bytes => "is full of stored data",
        CapacityDimension::Objects => "has reached its maximum number of objects",
        CapacityDimension::Accounts => "has reached its maximum number of accounts",
    };
    let message = format!(
        "The storage that holds this account {cause}. This is not the account's quota. Delete objects or contact your \
         operator."
    );
    Error::new(Code::InsufficientStorage, message)
}

fn quota_exceeded_error(subject: &str, dimension: CapacityDimension, used: u64, max: u64) -> Error {
    let usage = format_usage(dimension, used, max);
    let advice = "Delete objects or ask your operator to raise the quota.";
    Error::new(Code::QuotaExceeded, format!("The request would exceed the {subject}'s quota ({usage}). {advice}"))
}

fn format_usage(dimension: CapacityDimension, used: u64, max: u64) -> String {
    match dimension {
        CapacityDimension::Bytes => format!("{} of {} used", text::format_bytes(used), text::format_bytes(max)),
        CapacityDimension::Objects | CapacityDimension::Accounts => format!("{used} of {max} {dimension} used"),
    }
}

#[cfg(test)]
mod tests;
