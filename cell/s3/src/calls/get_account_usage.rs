//! Handles GetAccountUsage, a Bulkhead extension of S3. The response is JSON, and reports the usage history in the same
//! format as the operator API.

use super::shared::parse_page_size;
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
};
use bulkhead_cell_index::record::BucketId;
use bulkhead_cell_limits::usage::{TENANT_USAGE_PERIODS_DEFAULT, TENANT_USAGE_PERIODS_MAX};
use bulkhead_cell_ops::{
    OpError,
    get_account_usage::{self, Request},
};
use bulkhead_s3::Query;
use http::header;

pub async fn handle(cx: &mut RequestContext) -> Result<Reply, Error> {
    let request = parse_request(&cx.head.query)?;
    let limits = cx.api.guards.limiter.limits(cx.account()?);
    let usage = get_account_usage::run(cx.node(), &cx.caller()?, request, limits).await?;
    let body = serde_json::to_string(&usage).map_err(|error| OpError::Internal(error.to_string()))?;
    Ok(Reply::xml(body).with_header(header::CONTENT_TYPE, "application/json"))
}

fn parse_request(query: &Query) -> Result<Request, Error> {
    let invalid = |message: &str| Error::new(Code::InvalidArgument, message.to_owned());
    let period_hours = match query.get("by") {
        None | Some("day") => 24,
        Some("hour") => 1,
        Some(_) => return Err(invalid("Argument by must be hour or day")),
    };

    let Ok(period_count @ ..=TENANT_USAGE_PERIODS_MAX) =
        query.get("periods").map_or(Ok(TENANT_USAGE_PERIODS_DEFAULT), str::parse::<u32>)
    else {
        return Err(invalid(&format!("Argument periods must be an integer between 0 and {TENANT_USAGE_PERIODS_MAX}")));
    };

    let first_bucket_id =
        query.get("continuation-token").filter(|token| !token.is_empty()).map_or(Ok(0), str::parse::<u64>);
    let first_bucket_id =
        BucketId(first_bucket_id.map_err(|_| invalid("The continuation token provided is incorrect"))?);
    Ok(Request {
        period_hours,
        period_count,
        first_bucket: first_bucket_id,
        max_buckets: parse_page_size(query, "max-buckets")?,
    })
}
