//! Handles the S3 GetBucketLocation call.

use super::shared::require_bucket;
use crate::{context::RequestContext, error::Error, reply::Reply, xml::XmlWriter};

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let location = require_bucket(cx).await?.location.unwrap_or_default();
    Ok(Reply::xml(XmlWriter::document("LocationConstraint", |xml| xml.write_escaped(&location))))
}
