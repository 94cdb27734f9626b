//! Handles `GET ?import-expirations`, with which `bulkhead import` previews the lifecycle rules of a bucket.

use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
};
use base64::{Engine as _, engine::general_purpose::URL_SAFE_NO_PAD};
use bulkhead_cell_index::lifecycle_plan::VersionPosition;
use bulkhead_cell_ops::{OpError, import_expirations};
use bulkhead_model::api::import::ExpirationsPage;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let token = cx.head.query.get("continuation-token").filter(|token| !token.is_empty());
    let after = token.map(decode_position).transpose()?;
    let response = import_expirations::run(cx.node(), &cx.caller()?, &cx.bucket(), after).await?;

    let next = response.next_position.as_ref().map(encode_position).transpose()?;
    Reply::json(&ExpirationsPage { rules: response.rules, next })
}

fn encode_position(position: &VersionPosition) -> Result<String, OpError> {
    let bytes = postcard::to_vec(position).map_err(|error| OpError::Internal(error.to_string()))?;
    Ok(URL_SAFE_NO_PAD.encode(bytes))
}

fn decode_position(token: &str) -> Result<VersionPosition, Error> {
    let position = URL_SAFE_NO_PAD.decode(token).ok().and_then(|bytes| postcard::from_bytes(&bytes).ok());
    position.ok_or_else(|| Error::new(Code::InvalidArgument, "The continuation token provided is incorrect"))
}
