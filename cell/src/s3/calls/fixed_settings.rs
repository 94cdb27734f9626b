//! Settings that clients read and that no bucket can change here.

use super::shared::{bucket_exists, never_set};
use crate::s3::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
    xml::Xml,
};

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

/// GetBucketReplication: no bucket is replicated to another.
pub async fn replication(cx: &mut Context) -> Result<Answer, Error> {
    never_set(cx, Code::ReplicationConfigurationNotFoundError).await
}

/// GetBucketRequestPayment: the bucket's owner always pays.
pub async fn request_payment(cx: &mut Context) -> Result<Answer, Error> {
    bucket_exists(cx).await?;
    Ok(Answer::document(Xml::document("RequestPaymentConfiguration", |xml| xml.text("Payer", "BucketOwner"))))
}
