//! The checks before a request is executed and its body is read: the account's limits, admission, and the quarantine of requests that crash nodes.
//!
//! One account may send a hundred times its limit, and `loadtest refusal` allows a refusal a tenth of what it costs to serve the request. With the
//! signature verified first, a refusal costs a fifth more, and misses that. So if the account of the named access key is over its limits or has full
//! admission queues, the request is refused before its signature is verified ([`S3Api::reject_early`]). Only verified requests count against an account: a
//! stranger who knows a key's id can learn that its account is over a limit, but cannot push it over. One in [`EARLY_REJECTION_SAMPLE`] of the requests to
//! refuse is verified all the same, and counts for all of them.

use super::{
    S3Api,
    body::Meter,
    context::Context,
    error::{Code, Error},
};
use bulkhead_cell_admission::{
    AdmissionRequest, AdmittedRequest, Priority,
    cost::{Cost, Declared},
    poison::{self, Poison, Scope, Shape},
    rates::{Dimension, LimitError, Limiter, Over},
};
use bulkhead_cell_index::date::http_date;
use bulkhead_cell_limits::{DOCUMENT_BYTES_MAX, EARLY_REJECTION_SAMPLE, PART_BYTES_MAX};
use bulkhead_cell_ops::OpError;
use bulkhead_model::{AccountId, refusal::Reason};
use bulkhead_s3::{Body, Call, Work};
use bulkhead_service::fail_point::FailPoint;
use std::{sync::Arc, time::Duration};

/// The account limits and the quarantine of a node. Cheap to clone.
#[derive(Clone)]
pub struct Protection {
    pub limiter: Limiter,
    pub poison: Poison,
}

/// A request with this header crashes a process in which the fail point `poison-request` is armed. Otherwise the header has no effect.
const POISON: &str = "x-amz-meta-bulkhead-poison";

impl S3Api {
    /// Refuses a request, before its signature is verified, that the limits or queues of the named account would refuse anyway.
    pub(super) fn reject_early(&self, cx: &mut Context, call: Call, access_key: &str) -> Result<(), Error> {
        // An earlier try may have been executed, and the client must learn its outcome.
        if cx.is_retry {
            return Ok(());
        }
        let Some(account) = self.keys.recent_account(access_key, cx.started) else { return Ok(()) };
        let over = self.gates.limiter.reject_early(account, call.class().into()).map_err(slow_down);
        let busy = || self.cell.admission.reject_early(account, cx.deadline).map_err(Error::from);
        let Err(refused) = over.and_then(|()| busy()) else { return Ok(()) };
        // Request ids are random, so this is a random sample.
        if cx.id.0.is_multiple_of(EARLY_REJECTION_SAMPLE.into()) {
            cx.counts_for = EARLY_REJECTION_SAMPLE;
            return Ok(());
        }
        cx.called = Some((call, cx.started));
        Err(refused.counts_for(0))
    }

    /// Counts the request against its account's limits, or refuses it.
    pub(super) fn limit(&self, cx: &mut Context, call: Call) -> Result<(), Error> {
        let account = cx.account()?;
        let class = Dimension::from(call.class());
        let length = |name| cx.head.parsed::<u64>(name).ok().flatten();
        // Longer bodies are refused.
        let body = length("content-length").unwrap_or_default().min(PART_BYTES_MAX);
        let limiter = &self.gates.limiter;
        let entered =
            if cx.is_retry { limiter.admit_retry(account, class, body) } else { limiter.enter(account, class, body) };
        let permit = entered.map_err(|refused| self.over_limit(account, class, refused, cx.counts_for))?;
        cx.meter = Some(Arc::new(Meter::new(permit)));
        Ok(())
    }

    /// Counts each item of a batch as a request, or refuses the batch. [`Self::limit`] has counted the first.
    pub(super) fn limit_batch(&self, cx: &Context, items: u64) -> Result<(), Error> {
        let account = cx.account()?;
        let class = Dimension::from(cx.call()?.class());
        let added = self.gates.limiter.add_items(account, class, items.saturating_sub(1), cx.is_retry);
        added.map_err(|refused| self.over_limit(account, class, refused, 1))
    }

    /// Records a refusal that stands for so many `requests`.
    fn over_limit(&self, account: AccountId, class: Dimension, refused: LimitError, requests: u64) -> Error {
        let why = match refused {
            LimitError::Over(Over { dimension, .. }) => dimension.limit().name(),
            LimitError::TooManyAccounts => "accounts_active",
        };
        metrics::counter!("bulkhead_limit_refusals_total", "limit" => why, "class" => class.limit().name())
            .increment(requests);
        self.cell.admission.over_limit(account, why, requests);
        // This request is counted already.
        self.gates.limiter.count_early_rejections(account, class, requests - 1);
        slow_down(refused).counts_for(requests)
    }

    /// Waits for admission. Its body is not read yet, so a refusal is cheap.
    pub(super) async fn admit(&self, cx: &mut Context, call: Call) -> Result<(), Error> {
        let account = cx.account()?;
        let class = call.class();
        let requests = cx.counts_for;
        let cost = Cost::of(call.work(), &declared(cx, call, self.cell.cut.chunk_bytes.into()));
        let priority = if cx.is_retry { Priority::Early } else { Priority::New };
        let ask =
            AdmissionRequest { account, weight: cx.meter()?.weight(), class, cost, priority, deadline: cx.deadline };
        let admitted = AdmittedRequest::enter(&self.cell.admission, ask).await.map_err(|why| {
            self.cell.admission.count_early_rejections(account, class, why, requests - 1);
            Error::from(OpError::from(why)).counts_for(requests)
        })?;
        cx.admitted = Some(admitted);
        Ok(())
    }

    /// Records the request as in flight, or refuses it because such requests have crashed nodes. The last check, since a request that is refused for
    /// another reason does no harm and need not be recorded.
    pub(super) fn note(&self, cx: &mut Context, call: Call) -> Result<(), Error> {
        let shape = Shape::of(cx.account()?, call.name(), &cx.head.uri, &cx.head.headers);
        let in_flight = self.gates.poison.enter(&shape).map_err(|refused| {
            let scope = match refused.scope {
                Scope::Here => "node",
                Scope::Alone => "alone",
                Scope::Cell => "cell",
            };
            metrics::counter!("bulkhead_quarantine_refusals_total", "scope" => scope).increment(1);
            quarantined(&refused)
        })?;
        cx.in_flight = Some(in_flight);
        if cx.head.headers.contains_key(POISON) {
            FailPoint::PoisonRequest.pass();
        }
        Ok(())
    }
}

/// The size of a request according to its head, never less than what will be read. An object's data counts up to the first chunk, since each later
/// chunk is admitted by itself. Malformed values count as absent here and are refused later.
fn declared(cx: &Context, call: Call, chunk_bytes: u64) -> Declared {
    let length = |name| cx.head.parsed::<u64>(name).ok().flatten();
    let body = match call.body() {
        Body::Nothing => None,
        Body::Document => Some(length("content-length").unwrap_or(DOCUMENT_BYTES_MAX as u64)),
        Body::Bytes => length("x-amz-decoded-content-length").or_else(|| length("content-length")),
    };
    let keys = match call.work() {
        // These calls can scan as much for a short page as for a full one.
        Work::Page(_) if matches!(call, Call::ListDeletedObjects | Call::GetAccountUsage) => None,
        Work::Page(parameter) => cx.head.query.get(parameter).and_then(|keys| keys.parse().ok()),
        Work::Look | Work::Commit | Work::Store | Work::Assemble | Work::DeleteEach => None,
    };
    Declared { body: body.map(|len| if call.body() == Body::Bytes { len.min(chunk_bytes) } else { len }), keys }
}

/// The error for a request over its account's limits. Another node would refuse it too, so the router is not told to try one.
fn slow_down(refused: LimitError) -> Error {
    match refused {
        LimitError::Over(Over { dimension, retry_after }) => {
            let limit = dimension.limit();
            let message =
                format!("{} The account is over its limit {limit} ({}).", Code::SlowDown.message(), limit.unit());
            Error::new(Code::SlowDown, message).because(Reason::AccountLimit).retry_after(seconds(retry_after))
        }
        LimitError::TooManyAccounts => Error::from(Code::SlowDown).because(Reason::ActiveAccounts).retry_after(1),
    }
}

fn seconds(wait: Duration) -> u64 {
    wait.as_secs() + u64::from(wait.subsec_nanos() > 0 || wait.is_zero())
}

/// The error for a quarantined request. Refused on this node only (which it may have crashed, or which is executing another suspect): `503`, and the
/// router tries another node. Refused in the whole cell: `403`, which clients and routers do not retry.
fn quarantined(refused: &poison::QuarantinedShape) -> Error {
    match refused.scope {
        Scope::Here | Scope::Alone => Error::from(Code::ServiceUnavailable).because(Reason::Quarantined).not_executed(),
        Scope::Cell => Error::new(
            Code::RequestQuarantined,
            format!(
                "{} The quarantine expires at {} (shape {:016x}).",
                Code::RequestQuarantined.message(),
                http_date(refused.until),
                refused.hash
            ),
        )
        .because(Reason::Quarantined),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_model::Timestamp;

    #[test]
    fn a_refusal_says_when_to_come_back_and_is_not_tried_on_another_node() {
        let over = Over { dimension: Dimension::Writes, retry_after: Duration::from_millis(1_200) };
        let error = slow_down(LimitError::Over(over));
        assert_eq!((error.code, error.is_not_executed()), (Code::SlowDown, false));
        assert_eq!(error.headers, Error::from(Code::SlowDown).retry_after(2).headers);
        assert!(error.message.contains("write_requests"), "{}", error.message);
    }

    #[test]
    fn a_suspect_is_sent_to_another_node_and_a_quarantined_request_is_not_repeated() {
        let refused = |scope| poison::QuarantinedShape {
            hash: 0xAB,
            account: AccountId::new(AccountId::FIRST).expect("in range"),
            operation: "PutObject".into(),
            crashes: 2,
            until: Timestamp(1_750_000_000_000),
            scope,
        };
        for here in [Scope::Here, Scope::Alone].map(|scope| quarantined(&refused(scope))) {
            assert_eq!((here.code, here.is_not_executed()), (Code::ServiceUnavailable, true));
        }
        let cell = quarantined(&refused(Scope::Cell));
        assert_eq!((cell.code, cell.is_not_executed()), (Code::RequestQuarantined, false));
    }
}
