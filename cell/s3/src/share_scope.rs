//! Confines share credentials (temporary credentials from GetShareCredentials) to the one object for which they were
//! issued.
//!
//! The check compares the request's bucket, key and version id literally, and runs before any policy. A session policy
//! would not be enough: an object key can contain wildcards, `s3:GetObject` also permits copies and batch reads, and a
//! bucket policy can grant a session more than its session policy does.

use super::{
    context::RequestContext,
    error::{Code, Error},
};
use bulkhead_cell_ops::identities::{
    sessions::Session,
    special_sessions::{SessionPurpose, SharedObject},
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;
use serde::{Deserialize, Serialize};

/// The object and the expiry time to which share credentials are limited.
///
/// The encoding must not change, because this type is part of a voucher: the signed statement with which one cell
/// confirms a caller's identity to another cell.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShareScope {
    pub object: SharedObject,
    /// The cell that serves the bucket checks this time too, because a voucher can outlive the credentials.
    pub expires: Timestamp,
}

impl ShareScope {
    /// Returns the scope of a session from GetShareCredentials, or `None` for any other session.
    pub fn from_session(session: &Session) -> Option<Self> {
        match &session.purpose {
            SessionPurpose::ShareLink(object) => Some(Self { object: object.clone(), expires: session.expires_at }),
            SessionPurpose::General | SessionPurpose::ConsoleSignIn => None,
        }
    }

    /// Checks that the request only reads the shared object. `call` must be the call that the client signed, not the
    /// internal read into which a cross-cell copy is converted.
    ///
    /// # Errors
    /// Fails with `ExpiredToken`, or with `AccessDenied` for anything but a read of the shared object.
    pub fn check(&self, cx: &RequestContext, call: Call) -> Result<(), Error> {
        if self.expires <= cx.node().env.clock.wall_time() {
            return Err(Code::ExpiredToken.into());
        }

        let is_read = matches!(call, Call::GetObject | Call::HeadObject) && cx.cross_cell_copy_side.is_none();
        let is_shared_object = cx.bucket() == self.object.bucket
            && cx.key() == self.object.key
            && cx.head.query.get("versionId") == self.object.version.as_deref();
        if is_read && is_shared_object {
            return Ok(());
        }
        Err(Error::new(Code::AccessDenied, "Credentials from GetShareCredentials can only read the shared object."))
    }
}
