//! The placeholder handler for S3 calls that are not implemented. Such calls are rejected before dispatch.

use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
};

pub async fn handle(_: &mut RequestContext) -> Result<Reply, Error> {
    Err(Code::NotImplemented.into())
}
