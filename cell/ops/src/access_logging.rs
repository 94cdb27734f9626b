//! Checks which buckets may receive another bucket's access logs, and delivers the logs.

use super::{
    AuthorizationContext, Caller, NodeContext, OpError,
    authorise::{AccessVerdict, authorise, evaluate},
    body::Body,
    put_object,
};
use bulkhead_cell_index::{
    access_logging::LoggingConfig,
    command::{EtagMatch, Rejection, WriteCondition},
    date::xml_date,
    record::ContentHeaders,
};
use bulkhead_model::{AccountId, RequestId};
use bulkhead_policy::{ConditionValueList, Key, LOG_DELIVERY_PRINCIPAL};
use bulkhead_s3::Call;
use bytes::Bytes;

/// Access log lines of a source bucket, to be stored as one object in the target bucket.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LogObject {
    pub owner: AccountId,
    pub source_bucket: String,
    pub target_bucket: String,
    pub key: String,
    pub lines: Bytes,
}

/// Checks that the target bucket for access logs has the same owner as the source bucket. In addition, either the
/// caller must be allowed to write to the target, or the target's policy must allow log delivery as S3 requires.
pub(super) async fn check_target_bucket(
    node: &NodeContext,
    caller: &Caller,
    owner: AccountId,
    source_bucket: &str,
    logging: &LoggingConfig,
) -> Result<(), OpError> {
    let view = node.linearizable_view(caller).await?;
    let missing_target_error = OpError::InvalidLogTarget(
        "The target bucket does not exist, or is not owned by the owner of the source bucket.",
    );
    let target =
        view.bucket(&logging.target_bucket)?.filter(|target| target.owner == owner).ok_or(missing_target_error)?;
    if target.mode.object_lock.is_some() {
        return Err(OpError::InvalidLogTarget("A bucket with object lock cannot be the target for access logs."));
    }

    let resource = (&logging.target_bucket, &logging.prefix).into();
    let access = view.bucket_access(target.id)?;
    match evaluate(
        &view,
        &access,
        &delivery_caller(node, owner, source_bucket),
        Call::PutObject.permission(),
        &target,
        resource,
    )? {
        AccessVerdict::DecidedByPolicies(decision) if decision.allowed => Ok(()),
        AccessVerdict::AllowedByDefault | AccessVerdict::AllowedByAcl => {
            authorise(&view, caller, Call::PutObject, &target, resource)
        }
        AccessVerdict::DecidedByPolicies(_) | AccessVerdict::DeniedOwnerOnly | AccessVerdict::DeniedAsPrivateBucket => {
            Err(OpError::InvalidLogTarget(
                "The policy of the target bucket denies s3:PutObject to logging.s3.amazonaws.com.",
            ))
        }
    }
}

/// Stores a log object, unless an earlier attempt already stored it.
///
/// # Errors
/// Fails like PutObject.
pub async fn deliver(node: &NodeContext, object: LogObject) -> Result<(), OpError> {
    let LogObject { owner, source_bucket, target_bucket, key, lines } = object;
    let request = put_object::Request {
        headers: ContentHeaders { content_type: Some("text/plain".into()), ..ContentHeaders::default() },
        condition: WriteCondition { if_match: None, if_none_match: Some(EtagMatch::Any) },
        ..put_object::Request::new(target_bucket, key, Body::from_bytes(lines))
    };

    match put_object::run(node, &delivery_caller(node, owner, &source_bucket), request).await {
        Ok(_) | Err(OpError::Rejected(Rejection::PreconditionFailed)) => Ok(()),
        Err(error) => Err(error),
    }
}

/// Returns the caller that delivers the access logs of `source_bucket`.
fn delivery_caller(node: &NodeContext, account: AccountId, source_bucket: &str) -> Caller {
    let requester = AuthorizationContext {
        identity: bulkhead_policy::Caller::Service(account),
        condition_values: Box::new(
            service_condition_values(node, source_bucket, Some(LOG_DELIVERY_PRINCIPAL))
                .with(&Key::ObjectCreationOperation, [true]),
        ),
        ..AuthorizationContext::root(account)
    };
    Caller::internal(account, requester, RequestId(node.env.rng.u128()), node.commit_deadline())
}

/// Returns the values of policy condition keys for a request that the cell makes on behalf of `source_bucket`.
/// `service` is the service principal, or `None` if the cell acts as a role.
pub(super) fn service_condition_values(
    node: &NodeContext,
    source_bucket: &str,
    service: Option<&str>,
) -> ConditionValueList {
    let now = node.env.clock.wall_time();
    ConditionValueList::default()
        .with(&Key::SourceArn, [format!("arn:aws:s3:::{source_bucket}")])
        .with(&Key::SecureTransport, [true])
        .with(&Key::CurrentTime, [xml_date(now)])
        .with(&Key::EpochTime, [now.unix_seconds()])
        .with(&Key::RequestedRegion, [&node.region])
        .with(&Key::PrincipalServiceName, service)
        .with(&Key::PrincipalServiceNamesList, service)
}
