//! Requests to STS that have an identity token instead of a signature. A parameter specifies their account, so the
//! router reads their form before it can choose a cell.

use super::{RequestCx, forward::clients_fault, identify::Key};
use crate::{
    Router,
    error::Fault,
    limits::{QUERY_BYTES_MAX, QUERY_TIMEOUT, STREAM_STALL_TIMEOUT},
};
use bulkhead_model::AccountId;
use bulkhead_s3::{Action, Call, Query};
use bulkhead_service::http::{BodyError, RequestBody};
use http_body_util::{BodyExt as _, Full, Limited};
use tokio::time::timeout;

/// Finds the account of an unsigned request to STS. All other requests stay as they are, their bodies unread.
///
/// # Errors
/// [`Fault::Unbuilt`] with the name of an action that is not implemented, [`Fault::UnknownRole`], and when the form cannot be read.
pub async fn run(router: &Router, body: RequestBody, cx: &mut RequestCx) -> Result<RequestBody, Fault> {
    if cx.identity.key != Key::Anonymous || !cx.identity.call.is_some_and(Call::is_identity_query) {
        return Ok(body);
    }
    let Ok(_reading) = router.unsigned.try_acquire() else { return Err(Fault::Overloaded) };
    let read = timeout(QUERY_TIMEOUT, Limited::new(body, QUERY_BYTES_MAX).collect()).await;
    let read = read
        .map_err(|_| Fault::BodyStalled)?
        .map_err(|error| error.downcast_ref::<BodyError>().map_or(Fault::TooLarge, clients_fault))?;
    let bytes = read.to_bytes();
    cx.identity.account = account(cx.uri.query().unwrap_or_default(), &String::from_utf8_lossy(&bytes))?;
    Ok(RequestBody::of_answer(Full::new(bytes), STREAM_STALL_TIMEOUT, router.env.clock.clone()))
}

/// The account that an action without a signature names in the URL or the form. `None` for all other actions: they are refused as unsigned.
fn account(in_url: &str, form: &str) -> Result<Option<AccountId>, Fault> {
    let fields = Query::with_form(in_url, form.as_bytes());
    let action = fields.get("Action").and_then(Action::find).filter(|action| !action.needs_signature());
    match action {
        Some(action) if !action.is_built => Err(Fault::Unbuilt(action.name())),
        Some(action) => {
            let account = action.account_in(|name| fields.get(name)).and_then(|account| account.parse().ok());
            account.map(Some).ok_or(Fault::UnknownRole)
        }
        None => Ok(None),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_action_that_is_not_built_is_named_though_nobody_signs_it() {
        let role = "RoleArn=arn%3Aaws%3Aiam%3A%3A100000000000%3Arole%2Freader";
        assert_eq!(
            account("", &format!("Action=AssumeRoleWithSAML&{role}")),
            Err(Fault::Unbuilt("AssumeRoleWithSAML"))
        );
        assert_eq!(
            account(role, "Action=AssumeRoleWithWebIdentity").ok().flatten().map(AccountId::value),
            Some(100_000_000_000)
        );
        assert_eq!(account("RoleArn=reader", "Action=AssumeRoleWithWebIdentity"), Err(Fault::UnknownRole));
        let listed = account(role, "Action=ListRolesForWebIdentity&AccountId=100000000001");
        assert_eq!(listed.ok().flatten().map(AccountId::value), Some(100_000_000_001));
        for signed in ["Action=AssumeRole", "Action=CreateRocket", ""] {
            assert_eq!(account(role, signed), Ok(None), "{signed}");
        }
    }
}
