//! Settings that clients read and that no bucket can change here.

use super::shared::bucket_exists;
use crate::{answer::Answer, context::Context, error::Error, xml::Xml};

/// GetBucketAccelerateConfiguration: no bucket has transfer acceleration.
pub async fn acceleration(cx: &mut Context) -> Result<Answer, Error> {
    bucket_exists(cx).await?;
    Ok(Answer::document(Xml::document("AccelerateConfiguration", |_| {})))
}

/// GetBucketDefaultStorageClass: there is only the storage class STANDARD.
pub async fn storage_class(cx: &mut Context) -> Result<Answer, Error> {
    bucket_exists(cx).await?;
    Ok(Answer::document(Xml::document("DefaultStorageClassConfiguration", |xml| {
        xml.text("DefaultStorageClass", "STANDARD");
    })))
}

/// GetBucketNotificationConfiguration: no bucket sends notifications.
pub async fn notifications(cx: &mut Context) -> Result<Answer, Error> {
    bucket_exists(cx).await?;
    Ok(Answer::document(Xml::document("NotificationConfiguration", |_| {})))
}

/// GetBucketRequestPayment: the bucket's owner always pays.
pub async fn request_payment(cx: &mut Context) -> Result<Answer, Error> {
    bucket_exists(cx).await?;
    Ok(Answer::document(Xml::document("RequestPaymentConfiguration", |xml| xml.text("Payer", "BucketOwner"))))
}
