//! The placeholder handler for S3 calls that are not implemented. Such calls are rejected before dispatch.

use crate::{
    context::Context,
    error::{Code, Error},
    reply::Reply,
};

pub async fn handle(_: &mut Context) -> Result<Reply, Error> {
    Err(Code::NotImplemented.into())
}
