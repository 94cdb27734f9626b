//! The caller of a call, and its deadline. The S3 layer creates it after verifying the signature; the calls trust it.

use super::{OpError, denial::PolicySource, identities::attributes::Attributes, policies::ParsedPolicies};
use bulkhead_cell_admission::{AdmittedRequest, HeldUnits, cost::Cost};
use bulkhead_model::{AccountId, Epoch, RequestId};
use bulkhead_policy::{Identity, Key, NoValues, Policies, Policy, ValueList, Values};
use bulkhead_s3::Call;
use std::{borrow::Cow, sync::Arc};
use tokio::time::Instant;

/// The policies of a caller, and its attributes that policies can test.
#[derive(Debug, Clone, Default)]
pub struct OwnPolicies {
    /// Those of a user and of its groups, or of a role.
    pub identity: Arc<[Arc<Policy>]>,
    /// The policy that limits a session of a role.
    pub session: Option<Arc<Policy>>,
    pub attributes: Arc<Attributes>,
    /// The names of the policies in `identity`, in the same order. Empty if they are not known.
    pub sources: Arc<[PolicySource]>,
    /// Whether denials come with an [explanation](super::denial).
    pub explains_denials: bool,
}

impl OwnPolicies {
    /// Whether one of these policies, or that of the resource, refers to a key that `is_wanted` accepts.
    pub(super) fn refer_to(&self, resource: Option<&Policy>, is_wanted: fn(&Key) -> bool) -> bool {
        self.identity.iter().chain(&self.session).map(Arc::as_ref).chain(resource).flat_map(Policy::keys).any(is_wanted)
    }

    /// All policies that count for a request, with that of the resource.
    pub(super) fn with<'p>(&'p self, identity: &'p [&'p Policy], resource: Option<&'p Policy>) -> Policies<'p> {
        Policies { identity, session: self.session.as_deref(), resource }
    }
}

/// Who makes a request, and what policies may ask about it.
pub struct Requester {
    pub identity: bulkhead_policy::Caller,
    pub own: OwnPolicies,
    /// The values of the request itself.
    pub values: Box<dyn Values + Send + Sync>,
    pub policies: ParsedPolicies,
}

impl Requester {
    /// The root user of an account, with a request of which nothing is known.
    pub fn root(account: AccountId) -> Self {
        let identity = bulkhead_policy::Caller::Known(Identity::Root(account));
        Self { identity, own: OwnPolicies::default(), values: Box::new(NoValues), policies: ParsedPolicies::default() }
    }
}

impl Values for Requester {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let own = self.identity.value(key).map_or_else(|| self.own.attributes.get(key), |value| vec![value.into()]);
        if own.is_empty() { self.values.get(key) } else { own }
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.own.attributes.is_unknown(key)
    }
}

/// The values of a request, with additional ones for one decision.
struct AddedValues(ValueList, Arc<Requester>);

impl Values for AddedValues {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let added = self.0.get(key);
        if added.is_empty() { self.1.values.get(key) } else { added }
    }
}

impl std::fmt::Debug for Requester {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.identity.fmt(f)
    }
}

/// The caller of one call.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The account whose limits and budgets the call uses: that of the requester, or the bucket's owner if the request is not signed.
    pub account: AccountId,
    pub requester: Arc<Requester>,
    /// The client's call; `None` inside the cell.
    pub call: Option<Call>,
    /// Makes writes idempotent: a retry under the same id gets the recorded outcome.
    pub request: RequestId,
    /// The account and its epoch according to the router; the call fails with `Moved` if the cell has another epoch.
    pub routed: Option<(AccountId, Epoch)>,
    /// Deadline for reads and writes of the index. After a streamed body the commit gets a new one ([`bulkhead_cell_limits::COMMIT_TIMEOUT`]), because
    /// the client decides how long the body takes.
    pub deadline: Instant,
    /// The call's share of the node's concurrency limit; `None` if it is not subject to admission.
    pub admitted: Option<Arc<AdmittedRequest>>,
}

impl Caller {
    /// A caller inside the cell. Its call was not routed and is not subject to admission.
    pub fn internal(account: AccountId, requester: Requester, request: RequestId, deadline: Instant) -> Self {
        Self { account, requester: Arc::new(requester), request, routed: None, deadline, admitted: None, call: None }
    }

    /// The same caller, with additional values for condition keys.
    #[must_use]
    pub fn with_values(&self, added: ValueList) -> Self {
        let Requester { identity, own, policies, .. } = &*self.requester;
        let values = Box::new(AddedValues(added, Arc::clone(&self.requester)));
        let requester = Requester { identity: identity.clone(), own: own.clone(), values, policies: policies.clone() };
        Self { requester: Arc::new(requester), ..self.clone() }
    }

    /// Whether `owner` itself or one of its users makes the call.
    pub(super) fn is_of(&self, owner: AccountId) -> bool {
        matches!(&self.requester.identity, bulkhead_policy::Caller::Known(identity) if identity.account() == owner)
    }

    /// Whether the root user of `owner` makes the call.
    pub(super) fn is_root_of(&self, owner: AccountId) -> bool {
        self.requester.identity == bulkhead_policy::Caller::Known(Identity::Root(owner))
    }

    /// Waits until the concurrency limit has room for a piece of work that costs `cost`. Dropping the result frees it.
    ///
    /// # Errors
    /// [`OpError::Overloaded`] when admission refuses the piece.
    pub(super) async fn stage(&self, cost: Cost) -> Result<Option<HeldUnits>, OpError> {
        match &self.admitted {
            Some(admitted) => Ok(Some(admitted.stage(cost).await?)),
            None => Ok(None),
        }
    }

    /// Frees the call's share of the concurrency limit until its next piece of work.
    pub(super) fn park(&self) {
        if let Some(admitted) = &self.admitted {
            admitted.park();
        }
    }

    /// Awaits the client's body or another server's answer, then admits the commit that follows. If `taking` lasts longer than
    /// [`PARK_AFTER`](bulkhead_cell_limits::PARK_AFTER), the call frees its share of the concurrency limit meanwhile.
    ///
    /// # Errors
    /// Those of `taking`; [`OpError::Overloaded`] when admission refuses the commit.
    pub(super) async fn before_commit<T>(
        &self,
        taking: impl Future<Output = Result<T, OpError>>,
    ) -> Result<T, OpError> {
        match &self.admitted {
            Some(admitted) => admitted.before_commit(taking).await,
            None => taking.await,
        }
    }

    /// The request id of the `n`th command of a call that needs several. Ids are random 128-bit numbers, so the following ones are free.
    pub fn nth_request(&self, n: usize) -> RequestId {
        RequestId(self.request.0.wrapping_add(n as u128))
    }
}
