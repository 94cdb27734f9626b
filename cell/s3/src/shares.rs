//! Confines share credentials to their object.
//!
//! The check compares the request's address literally and runs before any policy. A session policy would not be
//! enough: a key can contain wildcards, `s3:GetObject` also permits copies and batch reads, and a bucket policy can
//! grant a session more than its session policy does.

use super::{
    context::Context,
    error::{Code, Error},
};
use bulkhead_cell_ops::identities::{
    purpose::{Purpose, SharedObject},
    sessions::Session,
};
use bulkhead_model::Timestamp;
use bulkhead_s3::Call;
use serde::{Deserialize, Serialize};

/// The restrictions of share credentials. Vouchers contain this type, so its encoding is fixed.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Share {
    pub object: SharedObject,
    /// A cached voucher can outlive the credentials, so the bucket's cell checks their expiry too.
    pub expires: Timestamp,
}

impl Share {
    /// `None` unless the session comes from GetShareCredentials.
    pub fn of(session: &Session) -> Option<Self> {
        match &session.purpose {
            Purpose::Share(object) => Some(Self { object: object.clone(), expires: session.expires }),
            Purpose::General | Purpose::SignIn => None,
        }
    }

    /// Checks the call that the client has signed. A copy between cells must not have been turned into a read yet.
    ///
    /// # Errors
    /// `ExpiredToken`, or `AccessDenied` for anything but a read of the shared object.
    pub fn check(&self, cx: &Context, call: Call) -> Result<(), Error> {
        if self.expires <= cx.cell().env.clock.wall() {
            return Err(Code::ExpiredToken.into());
        }
        let is_read = matches!(call, Call::GetObject | Call::HeadObject) && cx.half.is_none();
        let is_shared = cx.bucket() == self.object.bucket
            && cx.key() == self.object.key
            && cx.head.query.get("versionId") == self.object.version.as_deref();
        if is_read && is_shared {
            return Ok(());
        }
        Err(Error::new(Code::AccessDenied, "Credentials from GetShareCredentials can only read the shared object."))
    }
}
