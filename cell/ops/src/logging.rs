//! Decides which bucket may take the access logs of another, and stores them there.

use super::{
    Caller, NodeContext, OpError, Requester,
    authorise::{Verdict, authorise, judge},
    body::Body,
    put_object,
};
use bulkhead_cell_index::{
    command::{Condition, EtagMatch, Refusal},
    date::document_date,
    logging::Logging,
    record::ContentHeaders,
};
use bulkhead_model::{AccountId, RequestId};
use bulkhead_policy::{Key, LOG_DELIVERY, ValueList};
use bulkhead_s3::Call;
use bytes::Bytes;

/// Access logs of one bucket, as an object for another.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogObject {
    pub owner: AccountId,
    pub source: String,
    pub target: String,
    pub key: String,
    pub lines: Bytes,
}

/// The target must be a bucket of the same owner. Either the caller may write there, or its policy allows the delivery as S3 demands.
pub(super) async fn check_target(
    cell: &NodeContext,
    caller: &Caller,
    owner: AccountId,
    source: &str,
    logging: &Logging,
) -> Result<(), OpError> {
    let view = cell.view(caller).await?;
    let missing = OpError::InvalidLogTarget(
        "The target bucket does not exist, or is not owned by the owner of the source bucket.",
    );
    let target = view.bucket(&logging.target)?.filter(|target| target.owner == owner).ok_or(missing)?;
    if target.mode.object_lock.is_some() {
        return Err(OpError::InvalidLogTarget("A bucket with object lock cannot be the target for access logs."));
    }
    let on = (&logging.target, &logging.prefix).into();
    let access = view.bucket_access(target.id)?;
    match judge(&view, &access, &delivery(cell, owner, source), Call::PutObject.permission(), &target, on)? {
        Verdict::Policies(decision) if decision.allowed => Ok(()),
        Verdict::Root | Verdict::Acl => authorise(&view, caller, Call::PutObject, &target, on),
        Verdict::Policies(_) | Verdict::OwnersPolicy | Verdict::Closed => Err(OpError::InvalidLogTarget(
            "The policy of the target bucket denies s3:PutObject to logging.s3.amazonaws.com.",
        )),
    }
}

/// Stores a log object, unless an earlier try has.
///
/// # Errors
/// As PutObject.
pub async fn deliver(cell: &NodeContext, object: LogObject) -> Result<(), OpError> {
    let LogObject { owner, source, target, key, lines } = object;
    let request = put_object::Request {
        headers: ContentHeaders { content_type: Some("text/plain".into()), ..ContentHeaders::default() },
        condition: Condition { if_match: None, if_none_match: Some(EtagMatch::Any) },
        ..put_object::Request::new(target, key, Body::from_bytes(lines))
    };
    match put_object::run(cell, &delivery(cell, owner, &source), request).await {
        Ok(_) | Err(OpError::Refused(Refusal::PreconditionFailed)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// The caller that delivers the logs of the bucket `source`.
fn delivery(cell: &NodeContext, account: AccountId, source: &str) -> Caller {
    let requester = Requester {
        identity: bulkhead_policy::Caller::Service(account),
        values: Box::new(service_values(cell, source, Some(LOG_DELIVERY)).with(&Key::ObjectCreationOperation, [true])),
        ..Requester::root(account)
    };
    Caller::internal(account, requester, RequestId(cell.env.rng.u128()), cell.commit_deadline())
}

/// The values of condition keys when the cell acts for the bucket `source`. `service` is `None` if the cell has assumed a role.
pub(super) fn service_values(cell: &NodeContext, source: &str, service: Option<&str>) -> ValueList {
    let now = cell.env.clock.wall();
    ValueList::default()
        .with(&Key::SourceArn, [format!("arn:aws:s3:::{source}")])
        .with(&Key::SecureTransport, [true])
        .with(&Key::CurrentTime, [document_date(now)])
        .with(&Key::EpochTime, [now.seconds()])
        .with(&Key::RequestedRegion, [&cell.region])
        .with(&Key::PrincipalServiceName, service)
        .with(&Key::PrincipalServiceNamesList, service)
}
