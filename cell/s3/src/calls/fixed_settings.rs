//! Handles the bucket settings for which Bulkhead supports only the default value: transfer acceleration, the default
//! storage class and request payment.

use super::shared::{bucket_settings, change_bucket, require_bucket};
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
    xml::{Element, XmlWriter, malformed_xml},
};
use bulkhead_cell_index::command::BucketChange;
use bulkhead_s3::Call;
use http::StatusCode;

/// GetBucketAccelerateConfiguration: no bucket has transfer acceleration.
pub async fn get_acceleration(cx: &mut RequestContext) -> Result<Reply, Error> {
    let access = bucket_settings(cx, Call::GetBucketAccelerateConfiguration).await?.access;
    let status = access.is_acceleration_suspended.then_some("Suspended");
    Ok(Reply::xml(XmlWriter::document("AccelerateConfiguration", |xml| xml.optional_text("Status", status))))
}

/// PutBucketAccelerateConfiguration.
pub async fn put_acceleration(cx: &mut RequestContext) -> Result<Reply, Error> {
    require_acceleration_suspended(&cx.buffered_body)?;
    change_bucket(cx, Call::PutBucketAccelerateConfiguration, BucketChange::SuspendAcceleration).await
}

pub(super) fn require_acceleration_suspended(document: &[u8]) -> Result<(), Error> {
    require_default_value(&Element::parse(document, "AccelerateConfiguration")?, "Status", "Suspended", "Enabled")
}

/// GetBucketDefaultStorageClass: the default is always STANDARD.
pub async fn get_default_storage_class(cx: &mut RequestContext) -> Result<Reply, Error> {
    require_bucket(cx).await?;
    Ok(Reply::xml(XmlWriter::document("DefaultStorageClassConfiguration", |xml| {
        xml.text("DefaultStorageClass", "STANDARD");
    })))
}

/// GetBucketRequestPayment: the bucket's owner always pays.
pub async fn get_request_payment(cx: &mut RequestContext) -> Result<Reply, Error> {
    require_bucket(cx).await?;
    Ok(Reply::xml(XmlWriter::document("RequestPaymentConfiguration", |xml| xml.text("Payer", "BucketOwner"))))
}

/// PutBucketRequestPayment: validates the request and checks the caller's permission. Nothing is stored, because only
/// the default is accepted.
pub async fn put_request_payment(cx: &mut RequestContext) -> Result<Reply, Error> {
    require_bucket_owner_pays(&cx.buffered_body)?;
    bucket_settings(cx, Call::PutBucketRequestPayment).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(super) fn require_bucket_owner_pays(document: &[u8]) -> Result<(), Error> {
    require_default_value(
        &Element::parse(document, "RequestPaymentConfiguration")?,
        "Payer",
        "BucketOwner",
        "Requester",
    )
}

/// Checks a configuration whose only element is `field`. S3 allows two values for it: `default` is accepted, and
/// `unsupported` fails with `NotImplemented`.
fn require_default_value(configuration: &Element, field: &str, default: &str, unsupported: &str) -> Result<(), Error> {
    configuration.reject_unknown_children(&[field])?;
    match configuration.child_text(field)?.map(str::trim) {
        Some(value) if value == default => Ok(()),
        Some(value) if value == unsupported => Err(Error::new(
            Code::NotImplemented,
            format!("The {field} {unsupported} is not implemented. Use {default}."),
        )),
        Some(_) | None => Err(malformed_xml(&format!("{field} must be {default} or {unsupported}"))),
    }
}
