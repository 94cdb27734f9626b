//! Looks up the ids of principals whose accounts are in other cells, through the control plane.

use super::missing_principal_error;
use crate::{Caller, NodeContext, OpError};
use bulkhead_model::AccountId;
use bulkhead_policy::{Policy, strip_principal_ids};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;

/// The result of `ControlPlaneClient::principal_ids`: the unique ids by ARN, or `None` if the account's ids are not
/// available.
type LookupResult = Result<Option<BTreeMap<String, String>>, String>;

/// Resolves principal ARNs in two passes over a policy. The first pass collects the ARNs, `fetch_pending` fetches their
/// ids, and the second pass reads the results.
#[derive(Default)]
pub struct RemotePrincipalIds {
    pending_arns: Mutex<BTreeMap<AccountId, Vec<String>>>,
    results: Mutex<BTreeMap<AccountId, LookupResult>>,
}

impl RemotePrincipalIds {
    pub(crate) fn has_no_pending_lookups(&self) -> bool {
        self.pending_arns.lock().is_empty()
    }

    /// Fetches the ids of the pending ARNs. Uses at most half of the request's remaining time, so that the policy can
    /// still be stored.
    pub(crate) fn fetch_pending<'a>(&'a self, node: &'a NodeContext, caller: &'a Caller) -> BoxFuture<'a, ()> {
        let pending_arns = std::mem::take(&mut *self.pending_arns.lock());
        let now = node.env.clock.now();
        let deadline = now + caller.deadline.saturating_duration_since(now) / 2;
        Box::pin(async move {
            for (account, arns) in pending_arns {
                let lookup_result = node.control_plane_client.principal_ids(account, &arns, deadline).await;
                self.results.lock().insert(account, lookup_result);
            }
        })
    }

    /// Whether the ARN is known to refer to no principal, or to one whose id is not `id`. Returns `false`, and queues a
    /// lookup, if the account has not been looked up yet.
    pub(super) fn is_stored_id_outdated(&self, account: AccountId, arn: &str, id: &str) -> bool {
        match self.results.lock().get(&account) {
            Some(Ok(Some(ids))) => ids.get(arn).is_none_or(|current_id| current_id != id),
            Some(Ok(None) | Err(_)) => false,
            None => {
                self.pending_arns.lock().entry(account).or_default().push(arn.to_owned());
                false
            }
        }
    }

    /// Returns the principal's unique id, or `None` if the policy should match it by name. Also returns `None`, and
    /// queues a lookup, if the account has not been looked up yet.
    pub(super) fn resolve_id(
        &self,
        account: AccountId,
        arn: &str,
        policy: &Policy,
        previous_policy: &str,
    ) -> Result<Option<String>, OpError> {
        // Skip the lookup for a principal that the policy only denies, so that a control plane outage cannot prevent a
        // tenant from revoking access.
        if !policy_may_grant_access(policy.document(), arn) {
            return Ok(None);
        }

        match self.results.lock().get(&account) {
            Some(Ok(Some(ids))) => Ok(Some(ids.get(arn).ok_or_else(|| missing_principal_error(arn))?.clone())),
            Some(Ok(None)) => Ok(None),
            Some(Err(_)) if policy_may_grant_access(previous_policy, arn) => stored_id(previous_policy, arn),
            Some(Err(reason)) => Err(OpError::NotExecuted(format!("cannot look up the principal {arn}: {reason}"))),
            None => {
                self.pending_arns.lock().entry(account).or_default().push(arn.to_owned());
                Ok(None)
            }
        }
    }
}

/// Whether a policy lists the ARN as the `Principal` of an `Allow` statement or the `NotPrincipal` of a `Deny`
/// statement.
fn policy_may_grant_access(document: &str, arn: &str) -> bool {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    let statements = &document["Statement"];
    let quoted_arn = Value::from(arn).to_string();
    statements.as_array().map_or(std::slice::from_ref(statements), Vec::as_slice).iter().any(|statement| {
        let field = if statement["Effect"] == "Deny" { "NotPrincipal" } else { "Principal" };
        statement[field].to_string().contains(&quoted_arn)
    })
}

fn stored_id(stored_policy: &str, target_arn: &str) -> Result<Option<String>, OpError> {
    let mut found_id = None;
    strip_principal_ids(stored_policy, |arn, id| {
        if arn == target_arn {
            found_id = Some(id.to_owned());
        }
        Ok::<_, OpError>(String::new())
    })?;
    Ok(found_id)
}
