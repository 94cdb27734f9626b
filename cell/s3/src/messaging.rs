//! The steps before dispatch that are specific to SQS and SNS requests and to long polls.

use super::{
    S3Api, calls,
    context::RequestContext,
    error::{Code, Error},
    query,
    reply::Reply,
};
use bulkhead_cell_limits::queue_requests::LONG_POLL_CRASH_TRACKING_DURATION;
use bulkhead_cell_ops::{OpError, sns::SnsOps};
use bulkhead_model::AccountId;
use bulkhead_s3::{
    Call,
    messaging::{BODY_BYTES_MAX, account_id_from_arn, is_sqs_receive, topic_to_confirm},
};
use tokio::time::timeout;

impl S3Api {
    /// Reads the body, which is needed to verify the signature. Returns `call`, or `SqsReceive` if the body holds a
    /// ReceiveMessage action. The memory comes from a separate budget for unverified requests. Otherwise anyone who
    /// knows an access key id of `account` could exhaust that account's upload budget.
    pub(super) async fn read_messaging_request(
        &self,
        cx: &mut RequestContext,
        call: Call,
        account: AccountId,
    ) -> Result<Call, Error> {
        let len = cx
            .head
            .parse_header::<u32>("content-length")?
            .or(cx.body.is_none().then_some(0))
            .ok_or(Code::MissingContentLength)?;

        if len as usize > BODY_BYTES_MAX {
            let message =
                format!("The request has {len} bytes, and must not exceed {BODY_BYTES_MAX}. Send smaller messages.");
            return Err(Error::new(Code::MaxMessageLengthExceeded, message));
        }

        let reservation = self.unverified_body_budget.for_account(account).acquire(len).await?;
        let body = query::read_body(cx, len as usize, |bytes| reservation.attach_to(bytes)).await?;
        Ok(if call == Call::Sqs && is_sqs_receive(&cx.head.uri, &cx.head.headers, &body) {
            Call::SqsReceive
        } else {
            call
        })
    }

    /// Accepts an unsigned SNS request if it confirms a subscription through its `SubscribeURL`. A request with a body
    /// is rejected, because the body could specify another action.
    pub(super) async fn accept_subscription_confirmation(&self, cx: &mut RequestContext) -> Result<(), Error> {
        let topic_arn = topic_to_confirm(&cx.head.query).filter(|_| cx.body.is_none()).ok_or(Code::AccessDenied)?;
        let matches_route =
            |account: &AccountId| cx.routed_account_epoch.is_none_or(|(routed_account, _)| routed_account == *account);
        let account = account_id_from_arn(topic_arn).filter(matches_route).ok_or(Code::AccessDenied)?;
        if self.node.index.local_view().account_settings(account).map_err(OpError::from)?.is_suspended {
            return Err(Code::AccessDenied.into());
        }

        // Check the subscription's confirmation token already here, because otherwise an unauthenticated client could
        // use up the account's rate limits.
        let sns = SnsOps { node: &self.node, caller: &cx.caller_for_account(account) };
        sns.verify_confirmation_token(topic_arn, cx.head.query.get("Token").unwrap_or_default()).await?;
        cx.account = Some(account);
        Ok(())
    }
}

/// Handles a [long poll](Call::is_long_poll). The request does not count towards the account's concurrency limit while
/// it waits. After a short time it is also no longer marked as in flight, so that it is not quarantined as a possible
/// cause if the node crashes.
pub async fn handle_long_poll(call: Call, cx: &mut RequestContext) -> Result<Reply, Error> {
    cx.traffic_meter()?.exclude_from_concurrency_limit();
    let in_flight = cx.in_flight_guard.take();
    let mut handler_future = calls::dispatch(call, cx);
    let immediate_reply = timeout(LONG_POLL_CRASH_TRACKING_DURATION, &mut handler_future).await.ok().transpose()?;
    in_flight.into_iter().for_each(|guard| guard.mark_completed());
    match immediate_reply {
        Some(reply) => Ok(reply),
        None => handler_future.await,
    }
}
