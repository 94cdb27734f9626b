//! GetAccountUsage, an extension of S3. Its response is JSON, with the history in the format of the operator API.

use super::shared::page_size;
use crate::{
    answer::Answer,
    context::Context,
    error::{Code, Error},
};
use bulkhead_cell_index::record::BucketId;
use bulkhead_cell_limits::usage::{TENANT_PERIODS_DEFAULT, TENANT_PERIODS_MAX};
use bulkhead_cell_ops::{
    OpError,
    get_account_usage::{self, Request},
};
use bulkhead_s3::Query;
use http::header;

pub async fn answer(cx: &mut Context) -> Result<Answer, Error> {
    let request = read(&cx.head.query)?;
    let limits = cx.front.gates.limiter.limits(cx.account()?);
    let usage = get_account_usage::run(cx.cell(), &cx.caller()?, request, limits).await?;
    let body = serde_json::to_string(&usage).map_err(|error| OpError::Internal(error.to_string()))?;
    Ok(Answer::document(body).with(header::CONTENT_TYPE, "application/json"))
}

fn read(query: &Query) -> Result<Request, Error> {
    let invalid = |message: &str| Error::new(Code::InvalidArgument, message.to_owned());
    let period_hours = match query.get("by") {
        None | Some("day") => 24,
        Some("hour") => 1,
        Some(_) => return Err(invalid("Argument by must be hour or day")),
    };
    let Ok(periods @ ..=TENANT_PERIODS_MAX) =
        query.get("periods").map_or(Ok(TENANT_PERIODS_DEFAULT), str::parse::<u32>)
    else {
        return Err(invalid(&format!("Argument periods must be an integer between 0 and {TENANT_PERIODS_MAX}")));
    };
    let from = query.get("continuation-token").filter(|token| !token.is_empty()).map_or(Ok(0), str::parse::<u64>);
    let from = BucketId(from.map_err(|_| invalid("The continuation token provided is incorrect"))?);
    Ok(Request { period_hours, periods, from, max_buckets: page_size(query, "max-buckets")? })
}
