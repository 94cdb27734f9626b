//! The checks that run before a request's body is read and the request is executed: the account's limits, admission
//! control, and the quarantine of requests that crash nodes.
//!
//! An account may send requests at a hundred times its limit, so the load test `loadtest refusal` requires that
//! rejecting a request costs at most a tenth as much as serving it. Verifying the signature first makes a rejection 20%
//! more expensive, which misses that target. So if the access key's account is over its limits or has full admission
//! queues, the request is rejected before its signature is verified ([`S3Api::reject_before_authentication`]). This is
//! called an *early rejection*.
//!
//! Only verified requests count against an account. Someone who knows only a key's id can learn that the account is
//! over a limit, but cannot cause it to exceed one. One in [`EARLY_REJECTIONS_PER_SAMPLE`] of the requests that would
//! be rejected is verified anyway, and its rejection is counted that many times.

use super::{
    S3Api,
    body::TrafficMeter,
    context::RequestContext,
    error::{Code, Error},
};
use bulkhead_cell_admission::{
    AdmissionRequest, AdmittedRequest, Priority,
    cost::{Cost, DeclaredRequestSize},
    quarantine::{self, EnforcementScope, Quarantine, RequestShape},
    rates::{LimitDimension, LimitError, LimitExceeded, RateLimiter},
};
use bulkhead_cell_index::date::http_date;
use bulkhead_cell_limits::{DOCUMENT_BYTES_MAX, EARLY_REJECTIONS_PER_SAMPLE, PART_BYTES_MAX};
use bulkhead_cell_ops::OpError;
use bulkhead_model::{AccountId, rejection::Reason};
use bulkhead_s3::{BodyKind, Call, WorkKind};
use bulkhead_service::fail_point::FailPoint;
use std::{sync::Arc, time::Duration};

/// A node's rate limiter for accounts, and its quarantine of requests that crash nodes. Cheap to clone.
#[derive(Clone)]
pub struct RequestGuards {
    pub limiter: RateLimiter,
    pub quarantine: Quarantine,
}

/// A request with this header crashes the process if a test has enabled the fail point `poison-request`. Otherwise the
/// header has no effect.
const CRASH_TEST_HEADER: &str = "x-amz-meta-bulkhead-poison";

impl S3Api {
    /// Rejects a request before its signature is verified if the limits or queues of the key's account would reject it
    /// anyway.
    pub(super) fn reject_before_authentication(
        &self,
        cx: &mut RequestContext,
        call: Call,
        access_key: &str,
    ) -> Result<(), Error> {
        // Never reject a retry here. An earlier attempt may have been executed, and the client must learn its outcome.
        if cx.is_retry {
            return Ok(());
        }

        let Some(account) = self.access_keys.cached_account(access_key, cx.started_at) else { return Ok(()) };
        let limit_result =
            self.guards.limiter.check_before_authentication(account, call.class().into()).map_err(slow_down_error);
        let check_admission =
            || self.node.admission.check_before_authentication(account, cx.deadline).map_err(Error::from);
        let Err(error) = limit_result.and_then(|()| check_admission()) else { return Ok(()) };

        // Request ids are random, so this is a random sample.
        if cx.request_id.0.is_multiple_of(EARLY_REJECTIONS_PER_SAMPLE.into()) {
            cx.rejection_sample_weight = EARLY_REJECTIONS_PER_SAMPLE;
            return Ok(());
        }

        cx.identified_call = Some((call, cx.started_at));
        Err(error.with_rejection_count(0))
    }

    /// Counts the request against its account's limits, or rejects it.
    pub(super) fn apply_limits(&self, cx: &mut RequestContext, call: Call) -> Result<(), Error> {
        let account = cx.account()?;
        let dimension = LimitDimension::from(call.class());
        let length_from_header = |name| cx.head.parse_header::<u64>(name).ok().flatten();

        // Cap the size that the account is charged for. A longer body is rejected later without being read.
        let body_bytes = length_from_header("content-length").unwrap_or_default().min(PART_BYTES_MAX);
        let limiter = &self.guards.limiter;
        let result = if cx.is_retry {
            limiter.admit_retry(account, dimension, body_bytes)
        } else {
            limiter.admit(account, dimension, body_bytes)
        };

        let permit =
            result.map_err(|error| self.reject_over_limit(account, dimension, error, cx.rejection_sample_weight))?;
        cx.traffic_meter = Some(Arc::new(TrafficMeter::new(permit)));
        Ok(())
    }

    /// Counts each item of a batch as a request, or rejects the batch. [`Self::apply_limits`] has already counted the
    /// first item.
    pub(super) fn apply_limits_to_batch(&self, cx: &RequestContext, item_count: u64) -> Result<(), Error> {
        let account = cx.account()?;
        let dimension = LimitDimension::from(cx.call()?.class());
        let result =
            self.guards.limiter.charge_batch_items(account, dimension, item_count.saturating_sub(1), cx.is_retry);
        result.map_err(|error| self.reject_over_limit(account, dimension, error, 1))
    }

    /// Records `request_count` rejections and returns the error. The count is more than one if this request was sampled
    /// to stand for requests that were rejected early.
    fn reject_over_limit(
        &self,
        account: AccountId,
        request_dimension: LimitDimension,
        error: LimitError,
        request_count: u64,
    ) -> Error {
        let limit_name = match error {
            LimitError::LimitExceeded(LimitExceeded { dimension, .. }) => dimension.limit_kind().name(),
            LimitError::TooManyAccounts => "accounts_active",
        };

        metrics::counter!("bulkhead_limit_refusals_total", "limit" => limit_name, "class" => request_dimension.limit_kind().name())
            .increment(request_count);
        self.node.admission.record_account_limit_rejections(account, limit_name, request_count);

        // Subtract one, because the limiter has already counted this request.
        self.guards.limiter.count_early_rejections(account, request_dimension, request_count - 1);
        slow_down_error(error).with_rejection_count(request_count)
    }

    /// Waits for admission. The request's body has not been read yet, so a rejection is cheap.
    pub(super) async fn admit(&self, cx: &mut RequestContext, call: Call) -> Result<(), Error> {
        let account = cx.account()?;
        let class = call.class();
        let rejection_sample_weight = cx.rejection_sample_weight;
        let cost = Cost::for_request(call.work_kind(), &declared_size(cx, call, self.node.chunking.chunk_bytes.into()));
        let priority = if cx.is_retry { Priority::EarlyStage } else { Priority::NewRequest };
        let request = AdmissionRequest {
            account,
            weight: cx.traffic_meter()?.scheduling_weight(),
            class,
            cost,
            priority,
            deadline: cx.deadline,
        };
        let admitted = AdmittedRequest::admit(&self.node.admission, request).await.map_err(|error| {
            self.node.admission.count_unauthenticated_rejections(account, class, error, rejection_sample_weight - 1);
            Error::from(OpError::from(error)).with_rejection_count(rejection_sample_weight)
        })?;

        admitted.charge_steps(cx.policies.loading_steps);
        cx.admitted_request = Some(admitted);
        Ok(())
    }

    /// Records the request as in flight, or rejects it because requests of the same shape (a fingerprint of the
    /// account, operation and parameters) have crashed nodes. This is the last check, because a request that is
    /// rejected for another reason is harmless and need not be recorded.
    pub(super) fn record_in_flight(&self, cx: &mut RequestContext, call: Call) -> Result<(), Error> {
        let request_shape = RequestShape::for_request(cx.account()?, call.name(), &cx.head.uri, &cx.head.headers);
        let in_flight = self.guards.quarantine.start_request(&request_shape).map_err(|quarantined_shape| {
            let scope = match quarantined_shape.scope {
                EnforcementScope::ThisNode => "node",
                EnforcementScope::OneAtATime => "alone",
                EnforcementScope::Cell => "cell",
            };
            metrics::counter!("bulkhead_quarantine_refusals_total", "scope" => scope).increment(1);
            quarantine_error(&quarantined_shape)
        })?;

        cx.in_flight_guard = Some(in_flight);
        if cx.head.headers.contains_key(CRASH_TEST_HEADER) {
            FailPoint::CrashTestRequest.hit();
        }
        Ok(())
    }
}

/// Returns an upper bound of the request's size, based on its headers and query. Object data is counted only up to one
/// chunk, because each later chunk is admitted separately. Malformed values are treated as absent here and are rejected
/// later.
fn declared_size(cx: &RequestContext, call: Call, chunk_bytes: u64) -> DeclaredRequestSize {
    let length_from_header = |name| cx.head.parse_header::<u64>(name).ok().flatten();
    let body_bytes = match call.body_kind() {
        BodyKind::Nothing => None,
        BodyKind::Document => Some(length_from_header("content-length").unwrap_or(DOCUMENT_BYTES_MAX as u64)),
        BodyKind::Bytes => {
            length_from_header("x-amz-decoded-content-length").or_else(|| length_from_header("content-length"))
        }
    };

    let page_size = match call.work_kind() {
        // Ignore the requested page size, because these calls can scan as many rows for a short page as for a full one.
        WorkKind::ListPage(_) if matches!(call, Call::ListDeletedObjects | Call::GetAccountUsage) => None,
        WorkKind::ListPage(parameter) => cx.head.query.get(parameter).and_then(|page_size| page_size.parse().ok()),
        WorkKind::Lookup
        | WorkKind::Commit
        | WorkKind::StoreBody
        | WorkKind::AssembleParts
        | WorkKind::DeleteListedObjects => None,
    };

    DeclaredRequestSize {
        body_bytes: body_bytes.map(|len| if call.body_kind() == BodyKind::Bytes { len.min(chunk_bytes) } else { len }),
        max_keys: page_size,
    }
}

/// Returns the error for a request over its account's limits. Another node would reject it too, so the router is not
/// told to retry.
fn slow_down_error(error: LimitError) -> Error {
    match error {
        LimitError::LimitExceeded(LimitExceeded { dimension, retry_after }) => {
            let limit = dimension.limit_kind();
            let message =
                format!("{} The account is over its limit {limit} ({}).", Code::SlowDown.message(), limit.unit());
            Error::new(Code::SlowDown, message)
                .with_rejection_reason(Reason::AccountLimit)
                .with_retry_after(seconds_rounded_up(retry_after))
        }
        LimitError::TooManyAccounts => {
            Error::from(Code::SlowDown).with_rejection_reason(Reason::ActiveAccounts).with_retry_after(1)
        }
    }
}

fn seconds_rounded_up(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0 || wait.is_zero())
}

/// Returns the error for a quarantined request. If only this node rejects it (because it may have crashed the node, or
/// because the node is executing another request that is suspected of causing crashes), the status is `503` and the
/// router tries another node. If the whole cell rejects it, the status is `403`, which clients and routers do not
/// retry.
fn quarantine_error(quarantined_shape: &quarantine::QuarantinedShape) -> Error {
    match quarantined_shape.scope {
        EnforcementScope::ThisNode | EnforcementScope::OneAtATime => {
            Error::from(Code::ServiceUnavailable).with_rejection_reason(Reason::Quarantined).mark_not_executed()
        }
        EnforcementScope::Cell => Error::new(
            Code::RequestQuarantined,
            format!(
                "{} The quarantine expires at {} (shape {:016x}).",
                Code::RequestQuarantined.message(),
                http_date(quarantined_shape.expires_at),
                quarantined_shape.hash
            ),
        )
        .with_rejection_reason(Reason::Quarantined),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Timestamp;

    #[test]
    fn limit_rejection_has_retry_after_and_router_does_not_retry_it() {
        let limit_exceeded =
            LimitExceeded { dimension: LimitDimension::Writes, retry_after: Duration::from_millis(1_200) };
        let error = slow_down_error(LimitError::LimitExceeded(limit_exceeded));
        assert_eq!((error.code, error.is_not_executed()), (Code::SlowDown, false));
        assert_eq!(error.headers, Error::from(Code::SlowDown).with_retry_after(2).headers);
        assert!(error.message.contains("write_requests"), "{}", error.message);
    }

    #[test]
    fn router_retries_node_quarantine_but_not_cell_quarantine() {
        let quarantined_shape = |scope| quarantine::QuarantinedShape {
            hash: 0xAB,
            account: AccountId::new(AccountId::FIRST).expect("in range"),
            operation: "PutObject".into(),
            crash_count: 2,
            expires_at: Timestamp(1_750_000_000_000),
            scope,
        };

        for node_error in [EnforcementScope::ThisNode, EnforcementScope::OneAtATime]
            .map(|scope| quarantine_error(&quarantined_shape(scope)))
        {
            assert_eq!((node_error.code, node_error.is_not_executed()), (Code::ServiceUnavailable, true));
        }

        let cell_error = quarantine_error(&quarantined_shape(EnforcementScope::Cell));
        assert_eq!((cell_error.code, cell_error.is_not_executed()), (Code::RequestQuarantined, false));
    }
}
