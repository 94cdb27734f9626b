//! Handles the S3 GetBucketLocation call.

use super::shared::require_bucket;
use crate::{context::Context, error::Error, reply::Reply, xml::Xml};

pub async fn handle(cx: &mut Context) -> Result<Reply, Error> {
    let location = require_bucket(cx).await?.location.unwrap_or_default();
    Ok(Reply::document(Xml::document("LocationConstraint", |xml| xml.escape(&location))))
}
