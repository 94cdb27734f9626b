//! `mc quota set`, `info` and `clear`. MinIO limits only a bucket's bytes, and uses 0 for no limit.

use super::json_reply;
use crate::{
    context::RequestContext,
    error::{Code, Error},
    reply::Reply,
};
use bulkhead_cell_ops::{Caller, bucket_quota};
use bulkhead_s3::Query;
use http::StatusCode;
use serde::Deserialize;
use serde_json::Value;

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct MinioQuota {
    size: u64,
    /// The older name of `size`.
    quota: u64,
    quotatype: String,
    rate: u64,
    requests: u64,
}

pub(super) async fn set(cx: &RequestContext, caller: &Caller, query: &Query, body: &[u8]) -> Result<Reply, Error> {
    let bytes = parse_bytes(body)?;
    bucket_quota::set_bytes(cx.node(), caller, bucket_name(query)?, bytes).await?;
    Ok(Reply::empty(StatusCode::OK))
}

pub(super) async fn get(cx: &RequestContext, caller: &Caller, query: &Query) -> Result<Reply, Error> {
    let quota = bucket_quota::get(cx.node(), caller, bucket_name(query)?).await?;
    let bytes = quota.bytes.unwrap_or(0);
    let quota_type = if quota.bytes.is_some() { "hard" } else { "" };

    let fields = [("quota", Value::from(bytes)), ("size", Value::from(bytes)), ("quotatype", Value::from(quota_type))];
    Ok(json_reply(StatusCode::OK, &Value::from_iter(fields)))
}

fn bucket_name(query: &Query) -> Result<&str, Error> {
    query.get("bucket").ok_or_else(|| Error::new(Code::InvalidArgument, "The parameter bucket is required."))
}

fn parse_bytes(body: &[u8]) -> Result<Option<u64>, Error> {
    let quota: MinioQuota = serde_json::from_slice(body)
        .map_err(|error| Error::new(Code::InvalidArgument, format!("The quota is not valid: {error}.")))?;
    if quota.rate != 0 || quota.requests != 0 || !matches!(quota.quotatype.as_str(), "" | "hard") {
        let message = "Bulkhead supports only a hard quota on the size of a bucket. Set only the size.";
        return Err(Error::new(Code::NotImplemented, message));
    }

    Ok([quota.size, quota.quota].into_iter().find(|bytes| *bytes != 0))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn zero_clears_the_quota_and_other_kinds_are_refused() {
        for (body, expected) in [
            (r#"{"quota":1000,"size":0,"rate":0,"requests":0,"quotatype":"hard"}"#, Ok(Some(1000))),
            (r#"{"quota":1,"size":2}"#, Ok(Some(2))),
            (r#"{"quota":0,"size":0,"rate":0,"requests":0}"#, Ok(None)),
            (r#"{"quota":1,"quotatype":"fifo"}"#, Err(Code::NotImplemented)),
            (r#"{"rate":1}"#, Err(Code::NotImplemented)),
            (r#"{"bytes":1}"#, Err(Code::InvalidArgument)),
        ] {
            assert_eq!(parse_bytes(body.as_bytes()).map_err(|error| error.code), expected, "{body}");
        }
    }
}
