//! Temporary credentials for a special purpose: signing in to the console, or sharing one object through a link.
//!
//! Both kinds refer to the access key or role that created them, so they never have more permissions than that key or
//! role currently has.

use super::{
    IdentityEdit, IdentityError,
    sessions::{Session, SessionHolder},
};
use crate::{OpError, point_in_time, version_id};
use bulkhead_cell_limits::{SESSION_SECONDS_MAX, SESSION_SECONDS_MIN, SHARE_LINK_SECONDS_MAX, SHARE_LINK_SECONDS_MIN};
use bulkhead_model::{
    AccessKeyId,
    names::{BucketNameError, KEY_BYTES_MAX, check_bucket_name},
};
use serde::{Deserialize, Serialize};

/// The purpose for which a session was issued. Session tokens contain this type, so its encoding must not change.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum SessionPurpose {
    /// The session was created by a standard STS action, such as AssumeRole.
    #[default]
    General,
    /// The session has the same permissions as the access key that created it, including for calls to IAM.
    ConsoleSignIn,
    /// The session can only read this object.
    ShareLink(SharedObject),
}

/// The object that a share link gives access to. This type is part of session tokens and is sent between cells, so its
/// encoding must not change.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedObject {
    /// The name of a bucket, or a point-in-time alias (a bucket name with a suffix that selects a past time).
    pub bucket: String,
    pub key: String,
    /// `None` for the version that is current when the link is used.
    pub version: Option<String>,
}

impl SharedObject {
    /// # Errors
    /// Fails with `Invalid` if the bucket, key or version is not valid.
    pub fn new(bucket: &str, key: &str, version: Option<&str>) -> Result<Self, OpError> {
        let invalid = |message: String| Err(IdentityError::Invalid(message).into());
        let object = Self { bucket: bucket.to_owned(), key: key.to_owned(), version: version.map(str::to_owned) };
        match check_bucket_name(object.base_bucket_name()) {
            // Accept a reserved name. It cannot be used for a new bucket, but an existing bucket may have it.
            Ok(()) | Err(BucketNameError::Reserved) => {}
            Err(error) => return invalid(format!("Bucket is invalid: {error}.")),
        }

        if key.len() > KEY_BYTES_MAX {
            return invalid(format!("Key is {} bytes long, but the maximum is {KEY_BYTES_MAX}.", key.len()));
        }
        if version.is_some_and(|version| version_id::parse(version).is_none()) {
            return invalid("VersionId is not a valid version ID.".into());
        }
        Ok(object)
    }

    /// Returns the bucket name without any point-in-time suffix. Policies and the audit trail use this name.
    pub fn base_bucket_name(&self) -> &str {
        point_in_time::parse_alias(&self.bucket).map_or(&self.bucket, |(bucket, _)| bucket)
    }

    pub fn arn(&self) -> String {
        format!("arn:aws:s3:::{}/{}", self.base_bucket_name(), self.key)
    }
}

/// The credentials that request a share link.
#[derive(Debug, Clone, Copy)]
pub enum ShareLinkCreator<'s> {
    Key(&'s AccessKeyId),
    Session(&'s Session),
}

impl IdentityEdit<'_> {
    /// Creates a session with all permissions of an access key.
    ///
    /// # Errors
    /// Fails with `Invalid` if `seconds` is out of range.
    pub fn new_console_session(&self, key: &AccessKeyId, seconds: u32) -> Result<Session, OpError> {
        let session =
            self.new_session(SessionHolder::Key(key.clone()), seconds, SESSION_SECONDS_MIN..=SESSION_SECONDS_MAX)?;
        self.limit_to_key_expiry(Session { purpose: SessionPurpose::ConsoleSignIn, ..session })
    }

    /// Creates a session that reads one object with the permissions of `creator`. The caller must have authorised the
    /// request.
    ///
    /// # Errors
    /// Fails with `Invalid` if `seconds` is out of range.
    pub fn new_share_link_session(
        &self,
        creator: ShareLinkCreator<'_>,
        object: SharedObject,
        seconds: u32,
    ) -> Result<Session, OpError> {
        let start_session = |holder| self.new_session(holder, seconds, SHARE_LINK_SECONDS_MIN..=SHARE_LINK_SECONDS_MAX);
        let session = match creator {
            ShareLinkCreator::Key(key) => start_session(SessionHolder::Key(key.clone()))?,
            ShareLinkCreator::Session(parent) => {
                let Session { access_key_id, expires_at, .. } = start_session(parent.holder.clone())?;
                // The link inherits the issue time of the parent session, so that a policy that revokes the session by
                // its issue time also revokes the link.
                Session {
                    access_key_id,
                    expires_at,
                    issued_at: Some(parent.issued_at()),
                    audit_subject: None,
                    link_created_at: Some(self.now),
                    parent_session_key_id: Some(parent.access_key_id.clone()),
                    ..parent.clone()
                }
            }
        };

        self.limit_to_key_expiry(Session { purpose: SessionPurpose::ShareLink(object), ..session })
    }

    /// Caps the session's expiry time at that of its access key. The session stops working when the key expires, so the
    /// response must not report a later time.
    fn limit_to_key_expiry(&self, mut session: Session) -> Result<Session, OpError> {
        if let SessionHolder::Key(key) = &session.holder
            && let Some(expires_at) = self.view.user_access_key(key)?.and_then(|key| key.expires_at)
        {
            session.expires_at = session.expires_at.min(expires_at);
        }
        Ok(session)
    }
}
