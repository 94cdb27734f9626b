//! Accepts guest requests, which are unsigned or are signed by an account in another cell.
//!
//! A guest request counts against the limits of the bucket's owner, so it is accepted only if the bucket grants access
//! to the guest. This is a preliminary check: the operation authorizes the request again on an up-to-date view of the
//! index.

use super::{
    S3Api,
    context::RequestContext,
    error::{Code, Error},
};
use bulkhead_cell_index::{command::Rejection, version::ClientVersionId, view::IndexView};
use bulkhead_cell_ops::{
    OpError,
    authorise::{Resource, authorise},
    upload_id, uploads, version_id,
};
use bulkhead_model::AccountId;
use bulkhead_s3::Call;

impl S3Api {
    /// Accepts an unsigned request if its bucket allows anonymous access.
    ///
    /// # Errors
    /// Fails with `AccessDenied` or `NoSuchBucket`.
    pub(super) async fn accept_anonymous(&self, cx: &mut RequestContext, call: Call) -> Result<(), Error> {
        if cx.head.query.iter().any(|(name, _)| name.starts_with("response-")) {
            let message = "Request specific response headers cannot be used for anonymous GET requests.";
            return Err(Error::new(Code::InvalidRequest, message));
        }
        cx.identity = bulkhead_policy::Caller::Anonymous;
        self.accept_if_bucket_grants_access(cx, call).await
    }

    /// Accepts a request if its bucket grants access to the caller.
    ///
    /// # Errors
    /// Fails with `AccessDenied` or `NoSuchBucket`.
    pub(super) async fn accept_if_bucket_grants_access(
        &self,
        cx: &mut RequestContext,
        call: Call,
    ) -> Result<(), Error> {
        let Some(bucket_name) = cx.head.address.bucket.clone().filter(|_| call.messaging_service().is_none()) else {
            return Err(Code::AccessDenied.into());
        };
        let owner = match authorise_guest(&self.node.index.local_view(), cx, call, &bucket_name) {
            // Check again on a linearizable view, because the local view may not yet have a policy that was just set.
            Err(OpError::AccessDenied(_) | OpError::Rejected(_)) => {
                let view = self.node.index.linearizable_view(cx.deadline).await.map_err(OpError::from)?;
                authorise_guest(&view, cx, call, &bucket_name)?
            }
            result => result?,
        };

        cx.account = Some(owner);
        Ok(())
    }
}

/// Checks that the guest may make this call on the bucket, and returns the bucket's owner.
fn authorise_guest(
    view: &IndexView,
    cx: &RequestContext,
    call: Call,
    bucket_name: &String,
) -> Result<AccountId, OpError> {
    let bucket = view.bucket(bucket_name)?.ok_or(Rejection::NoSuchBucket)?;
    let caller = cx.caller_for_account(bucket.owner);
    let wildcard_key = "*".to_owned();
    let (call, resource) = match (call, &cx.head.address.key) {
        // The objects to delete are not known yet, so the guest must be allowed to delete all objects.
        (Call::DeleteObjects, _) => (Call::DeleteObject, Resource::from((bucket_name, &wildcard_key))),
        (call @ (Call::AbortMultipartUpload | Call::ListParts), Some(key)) => {
            let upload = upload_id::parse(cx.head.query.get("uploadId").unwrap_or_default())?;
            (call, uploads::resource_for_abort_or_list(cx.node(), &caller, (bucket_name, key), upload)?)
        }
        (call @ (Call::UploadPart | Call::UploadPartCopy | Call::CompleteMultipartUpload), Some(key)) => {
            let upload = upload_id::parse(cx.head.query.get("uploadId").unwrap_or_default());
            // Ignore a malformed upload id here. The handler rejects it later, so that only authorized callers see that
            // error.
            (
                call,
                upload.map_or_else(
                    |_| (bucket_name, key).into(),
                    |upload| uploads::resource_for_write((bucket_name, key), upload),
                ),
            )
        }
        (call, Some(key)) => (call, Resource { version: requested_version(cx), ..Resource::from((bucket_name, key)) }),
        (call, None) => (call, Resource::from(bucket_name)),
    };

    authorise(view, &caller, call, &bucket, resource)?;
    if view.account_settings(bucket.owner)?.is_suspended { Err(OpError::AccessDenied(None)) } else { Ok(bucket.owner) }
}

fn requested_version(cx: &RequestContext) -> Option<ClientVersionId> {
    cx.head.query.get("versionId").and_then(version_id::parse)
}
