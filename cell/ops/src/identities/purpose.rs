//! Temporary credentials for a special purpose: signing in to the console, or sharing one object.
//!
//! Both kinds refer to the access key or role that they come from, and so have only its current permissions.

use super::{
    Edit, IdentityError,
    sessions::{Holder, Session},
};
use crate::{OpError, past, version_id};
use bulkhead_cell_limits::{SESSION_SECONDS_MAX, SESSION_SECONDS_MIN, SHARE_SECONDS_MAX, SHARE_SECONDS_MIN};
use bulkhead_model::{
    AccessKeyId,
    names::{BucketNameError, KEY_BYTES_MAX, check_bucket_name},
};
use serde::{Deserialize, Serialize};

/// The use that a session was issued for. Tokens contain this type, so its encoding is fixed.
#[derive(Debug, Clone, Default, PartialEq, Eq, Serialize, Deserialize)]
pub enum Purpose {
    /// The session comes from one of AWS's STS actions.
    #[default]
    General,
    /// The session stands in for an access key, including for calls to IAM.
    SignIn,
    /// The session can only read this object.
    Share(SharedObject),
}

/// The object of a share link. Tokens and vouchers contain this type, so its encoding is fixed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SharedObject {
    /// The name of a bucket, or of a point-in-time view of one.
    pub bucket: String,
    pub key: String,
    /// `None` for the version that is current when the link is used.
    pub version: Option<String>,
}

impl SharedObject {
    /// # Errors
    /// `Invalid` if no object can have this address.
    pub fn new(bucket: &str, key: &str, version: Option<&str>) -> Result<Self, OpError> {
        let invalid = |message: String| Err(IdentityError::Invalid(message).into());
        let object = Self { bucket: bucket.to_owned(), key: key.to_owned(), version: version.map(str::to_owned) };
        match check_bucket_name(object.real_bucket()) {
            // Names are reserved only for new buckets.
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

    /// The name of the bucket in policies and in the audit trail, even if the link is to a point-in-time view.
    pub fn real_bucket(&self) -> &str {
        past::bucket_at(&self.bucket).map_or(&self.bucket, |(bucket, _)| bucket)
    }

    pub fn arn(&self) -> String {
        format!("arn:aws:s3:::{}/{}", self.real_bucket(), self.key)
    }
}

/// The credentials that request a share link.
#[derive(Debug, Clone, Copy)]
pub enum Sharer<'s> {
    Key(&'s AccessKeyId),
    Session(&'s Session),
}

impl Edit<'_> {
    /// A session with all permissions of an access key.
    ///
    /// # Errors
    /// `Invalid` if `seconds` is out of range.
    pub fn sign_in_session(&self, key: &AccessKeyId, seconds: u32) -> Result<Session, OpError> {
        let session = self.new_session(Holder::Key(key.clone()), seconds, SESSION_SECONDS_MIN..=SESSION_SECONDS_MAX)?;
        self.limit_to_key_expiry(Session { purpose: Purpose::SignIn, ..session })
    }

    /// A session that reads one object with the sharer's permissions. The caller has authorised the request.
    ///
    /// # Errors
    /// `Invalid` if `seconds` is out of range.
    pub fn share_session(&self, sharer: Sharer<'_>, object: SharedObject, seconds: u32) -> Result<Session, OpError> {
        let begin = |holder| self.new_session(holder, seconds, SHARE_SECONDS_MIN..=SHARE_SECONDS_MAX);
        let session = match sharer {
            Sharer::Key(key) => begin(Holder::Key(key.clone()))?,
            Sharer::Session(parent) => {
                let Session { key, expires, .. } = begin(parent.holder.clone())?;
                // The issue time is inherited, so that a policy that revokes a session also revokes its links.
                Session {
                    key,
                    expires,
                    issued: Some(parent.issued()),
                    person: None,
                    shared_at: Some(self.time),
                    parent: Some(parent.key.clone()),
                    ..parent.clone()
                }
            }
        };
        self.limit_to_key_expiry(Session { purpose: Purpose::Share(object), ..session })
    }

    /// A session stops working when its access key expires, so the response must not promise a later time.
    fn limit_to_key_expiry(&self, mut session: Session) -> Result<Session, OpError> {
        if let Holder::Key(key) = &session.holder
            && let Some(expires) = self.view.user_key(key)?.and_then(|key| key.expires)
        {
            session.expires = session.expires.min(expires);
        }
        Ok(session)
    }
}
