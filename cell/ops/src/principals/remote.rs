//! Looks up the ids of principals whose accounts are in other cells, through the control plane.

use super::missing;
use crate::{Caller, NodeContext, OpError};
use bulkhead_model::AccountId;
use bulkhead_policy::{Policy, with_arns};
use futures::future::BoxFuture;
use parking_lot::Mutex;
use serde_json::Value;
use std::collections::BTreeMap;

/// The result of `Names::principal_ids`.
type Lookup = Result<Option<BTreeMap<String, String>>, String>;

/// A first pass over a policy collects the ARNs. After `look_up`, a second pass gets their ids.
#[derive(Default)]
pub struct RemoteIds {
    wanted: Mutex<BTreeMap<AccountId, Vec<String>>>,
    found: Mutex<BTreeMap<AccountId, Lookup>>,
}

impl RemoteIds {
    pub(crate) fn is_complete(&self) -> bool {
        self.wanted.lock().is_empty()
    }

    /// Leaves half of the request's time for storing the policy.
    pub(crate) fn look_up<'a>(&'a self, cell: &'a NodeContext, caller: &'a Caller) -> BoxFuture<'a, ()> {
        let wanted = std::mem::take(&mut *self.wanted.lock());
        let now = cell.env.clock.now();
        let deadline = now + caller.deadline.saturating_duration_since(now) / 2;
        Box::pin(async move {
            for (account, arns) in wanted {
                let lookup = cell.names.principal_ids(account, &arns, deadline).await;
                self.found.lock().insert(account, lookup);
            }
        })
    }

    /// Whether the ARN is known to have no holder, or another one than `id`.
    pub(super) fn is_outdated(&self, account: AccountId, arn: &str, id: &str) -> bool {
        match self.found.lock().get(&account) {
            Some(Ok(Some(ids))) => ids.get(arn).is_none_or(|current| current != id),
            Some(Ok(None) | Err(_)) => false,
            None => {
                self.wanted.lock().entry(account).or_default().push(arn.to_owned());
                false
            }
        }
    }

    /// `None` if the principal is matched by its name.
    pub(super) fn id_of(
        &self,
        account: AccountId,
        arn: &str,
        policy: &Policy,
        previous: &str,
    ) -> Result<Option<String>, OpError> {
        // A denial needs no lookup, so an outage cannot prevent it.
        if !may_gain_access(policy.document(), arn) {
            return Ok(None);
        }
        match self.found.lock().get(&account) {
            Some(Ok(Some(ids))) => Ok(Some(ids.get(arn).ok_or_else(|| missing(arn))?.clone())),
            Some(Ok(None)) => Ok(None),
            Some(Err(_)) if may_gain_access(previous, arn) => stored_id(previous, arn),
            Some(Err(why)) => Err(OpError::NotExecuted(format!("cannot look up the principal {arn}: {why}"))),
            None => {
                self.wanted.lock().entry(account).or_default().push(arn.to_owned());
                Ok(None)
            }
        }
    }
}

/// Whether a policy names the principal other than as the `Principal` of a `Deny` statement.
fn may_gain_access(document: &str, arn: &str) -> bool {
    let document: Value = serde_json::from_str(document).unwrap_or_default();
    let statements = &document["Statement"];
    let quoted = Value::from(arn).to_string();
    statements.as_array().map_or(std::slice::from_ref(statements), Vec::as_slice).iter().any(|statement| {
        let field = if statement["Effect"] == "Deny" { "NotPrincipal" } else { "Principal" };
        statement[field].to_string().contains(&quoted)
    })
}

fn stored_id(stored: &str, wanted: &str) -> Result<Option<String>, OpError> {
    let mut found = None;
    with_arns(stored, |arn, id| {
        if arn == wanted {
            found = Some(id.to_owned());
        }
        Ok::<_, OpError>(String::new())
    })?;
    Ok(found)
}
