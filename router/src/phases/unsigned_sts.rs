//! Finds the account of an STS request that has an identity token instead of a signature. The account is given in a
//! request parameter, so the router must read the form body before it can choose a cell.

use super::{RequestContext, forward::client_body_error, identify::ClaimedKey};
use crate::{
    Router,
    error::RouterError,
    limits::{STREAM_STALL_TIMEOUT, UNSIGNED_STS_BYTES_MAX, UNSIGNED_STS_READ_TIMEOUT},
};
use bulkhead_model::AccountId;
use bulkhead_s3::{Action, Call, Query};
use bulkhead_service::http::{BodyError, RequestBody};
use http_body_util::{BodyExt as _, Full, Limited};
use tokio::time::timeout;

/// Finds the account of an unsigned STS request. All other requests are left unchanged, and their bodies unread.
///
/// # Errors
/// Returns [`RouterError::NotImplemented`] for an unimplemented action, and [`RouterError::UnknownRole`] for an invalid
/// role. Also fails if the form cannot be read.
pub async fn run(router: &Router, body: RequestBody, cx: &mut RequestContext) -> Result<RequestBody, RouterError> {
    if cx.identity.access_key != ClaimedKey::Anonymous || !cx.identity.operation.is_some_and(Call::is_iam_or_sts) {
        return Ok(body);
    }

    let Ok(_permit) = router.unsigned_sts_permits.try_acquire() else { return Err(RouterError::Overloaded) };
    let collected = timeout(UNSIGNED_STS_READ_TIMEOUT, Limited::new(body, UNSIGNED_STS_BYTES_MAX).collect()).await;
    let collected = collected
        .map_err(|_| RouterError::BodyStalled)?
        .map_err(|error| error.downcast_ref::<BodyError>().map_or(RouterError::BodyTooLarge, client_body_error))?;
    let bytes = collected.to_bytes();
    cx.identity.role_or_topic_owner =
        account_from_request(cx.uri.query().unwrap_or_default(), &String::from_utf8_lossy(&bytes))?;
    Ok(RequestBody::from_http_body(Full::new(bytes), STREAM_STALL_TIMEOUT, router.env.clock.clone()))
}

/// Returns the account that an unsigned STS action specifies in the URL or the form. Returns `None` for an action that
/// requires a signature; such a request is rejected later for having no credentials.
fn account_from_request(query: &str, form: &str) -> Result<Option<AccountId>, RouterError> {
    let fields = Query::with_form(query, form.as_bytes());
    let action = fields.get("Action").and_then(Action::find).filter(|action| !action.needs_signature());
    match action {
        Some(action) if !action.is_implemented => Err(RouterError::NotImplemented(action.name())),
        Some(action) => {
            let account =
                action.account_id_from_parameters(|name| fields.get(name)).and_then(|account| account.parse().ok());
            account.map(Some).ok_or(RouterError::UnknownRole)
        }
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn unsigned_unimplemented_action_is_reported_by_name() {
        let role = "RoleArn=arn%3Aaws%3Aiam%3A%3A100000000000%3Arole%2Freader";
        assert_eq!(
            account_from_request("", &format!("Action=AssumeRoleWithSAML&{role}")),
            Err(RouterError::NotImplemented("AssumeRoleWithSAML"))
        );

        assert_eq!(
            account_from_request(role, "Action=AssumeRoleWithWebIdentity").ok().flatten().map(AccountId::value),
            Some(100_000_000_000)
        );

        assert_eq!(
            account_from_request("RoleArn=reader", "Action=AssumeRoleWithWebIdentity"),
            Err(RouterError::UnknownRole)
        );
        let account_from_id_parameter =
            account_from_request(role, "Action=ListRolesForWebIdentity&AccountId=100000000001");
        assert_eq!(account_from_id_parameter.ok().flatten().map(AccountId::value), Some(100_000_000_001));
        for form in ["Action=AssumeRole", "Action=CreateRocket", ""] {
            assert_eq!(account_from_request(role, form), Ok(None), "{form}");
        }
    }
}
