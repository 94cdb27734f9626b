//! The caller of an API call, and the call's deadline. The S3 layer creates a [`Caller`] after verifying the signature,
//! and the operations in this crate trust it.

use super::{OpError, denial::PolicySource, identities::attributes::CallerAttributes, policies::PolicyCache};
use bulkhead_cell_admission::{AdmissionPermit, AdmittedRequest, cost::Cost};
use bulkhead_cell_index::bucket_import::VersionOrigin;
use bulkhead_cell_limits::{POLICY_COMPARISON_STEPS_MAX, STEPS_PER_POLICY_BYTE_PAIR};
use bulkhead_model::{AccessKeyId, AccountId, Epoch, RequestId, Timestamp};
use bulkhead_policy::{ConditionValueList, ConditionValueSource, Identity, Key, NoConditionValues, Policies, Policy};
use bulkhead_s3::Call;
use std::{borrow::Cow, sync::Arc};
use tokio::time::Instant;

/// The policies of a caller, and those attributes of the caller that policy conditions can test.
#[derive(Debug, Clone, Default)]
pub struct CallerPolicies {
    /// The policies of a user and its groups, or of a role.
    pub identity_policies: Arc<[Arc<Policy>]>,
    /// The policy that limits a session or a custom key.
    pub session_policy: Option<Arc<Policy>>,
    /// Set if the credentials are, or were obtained with, a custom access key.
    pub bound_key: Option<Arc<BoundKey>>,
    pub attributes: Arc<CallerAttributes>,
    /// The names of the policies in `identity_policies`, in the same order. Empty if they are not known.
    pub policy_sources: Arc<[PolicySource]>,
    /// Whether denials come with an [explanation](super::denial).
    pub wants_denial_explanations: bool,
    /// The request that pays for evaluating the policies, even in steps that are not admitted separately.
    pub payer: Option<Arc<AdmittedRequest>>,
    /// The steps of loading `identity_policies`, which happens before the request is admitted.
    pub loading_steps: u64,
}

/// An access key that no credentials obtained with it may outlive.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BoundKey {
    pub stored_id: AccessKeyId,
    pub expires_at: Option<Timestamp>,
    /// Whether an operator has created the key for [importing buckets](bulkhead_model::api::import).
    pub is_import_key: bool,
}

impl CallerPolicies {
    /// Returns the id under which the index stores the caller's access key, given the id that signed the request.
    pub fn stored_key_id<'k>(&'k self, signing_id: &'k AccessKeyId) -> &'k AccessKeyId {
        self.bound_key.as_ref().map_or(signing_id, |key| &key.stored_id)
    }

    /// Returns whether one of these policies, or the resource's policy, refers to a condition key that `predicate`
    /// accepts.
    pub(super) fn any_policy_uses_condition_key(
        &self,
        resource_policy: Option<&Policy>,
        predicate: fn(&Key) -> bool,
    ) -> bool {
        self.identity_policies
            .iter()
            .chain(&self.session_policy)
            .map(Arc::as_ref)
            .chain(resource_policy)
            .flat_map(Policy::condition_keys)
            .any(predicate)
    }

    /// Returns all policies that apply to a request, including the resource's policy.
    pub(super) fn with_resource_policy<'p>(
        &'p self,
        identity_policies: &'p [&'p Policy],
        resource_policy: Option<&'p Policy>,
    ) -> Policies<'p> {
        Policies { identity: identity_policies, session: self.session_policy.as_deref(), resource: resource_policy }
    }
}

/// The identity that makes a request, and the values that policies can test.
pub struct AuthorizationContext {
    pub identity: bulkhead_policy::Caller,
    pub caller_policies: CallerPolicies,
    /// The values of the policy condition keys that come from the request itself.
    pub condition_values: Box<dyn ConditionValueSource + Send + Sync>,
    pub policy_cache: PolicyCache,
}

impl AuthorizationContext {
    /// The root user of an account, with a request that has no condition values.
    pub fn root(account: AccountId) -> Self {
        let identity = bulkhead_policy::Caller::Authenticated(Identity::Root(account));
        Self {
            identity,
            caller_policies: CallerPolicies::default(),
            condition_values: Box::new(NoConditionValues),
            policy_cache: PolicyCache::default(),
        }
    }
}

impl ConditionValueSource for AuthorizationContext {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let caller_values = self
            .identity
            .condition_value(key)
            .map_or_else(|| self.caller_policies.attributes.get(key), |value| vec![value.into()]);
        if caller_values.is_empty() { self.condition_values.get(key) } else { caller_values }
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.caller_policies.attributes.is_unknown(key) || self.condition_values.is_unknown(key)
    }

    fn record_steps(&self, steps: u64) {
        self.caller_policies.payer.iter().for_each(|payer| payer.charge_steps(steps));
    }
}

/// The condition key values of a request, with additional values that override them for one decision.
struct OverriddenConditionValues(ConditionValueList, Arc<AuthorizationContext>);

impl ConditionValueSource for OverriddenConditionValues {
    fn get(&self, key: &Key) -> Vec<Cow<'_, str>> {
        let overrides = self.0.get(key);
        if overrides.is_empty() { self.1.condition_values.get(key) } else { overrides }
    }

    fn is_unknown(&self, key: &Key) -> bool {
        self.1.condition_values.is_unknown(key)
    }
}

impl std::fmt::Debug for AuthorizationContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.identity.fmt(f)
    }
}

/// The context of one API call: who makes it, its request id, its deadline and its admission state.
#[derive(Debug, Clone)]
pub struct Caller {
    /// The account whose limits and budgets the call uses: that of the requester, or the bucket's owner if the request
    /// is not signed.
    pub account: AccountId,
    pub requester: Arc<AuthorizationContext>,
    /// The API call that the client made; `None` for a call that originates inside the cell.
    pub call: Option<Call>,
    /// Makes writes idempotent: a retry under the same id gets the recorded outcome.
    pub request_id: RequestId,
    /// The account and its epoch according to the router. The call fails with `AccountMoved` if the account has a
    /// different epoch in this cell. `None` if the call was not routed.
    pub routed_account_and_epoch: Option<(AccountId, Epoch)>,
    /// Deadline for reads and writes of the index. After a streamed body the commit gets a new one
    /// ([`bulkhead_cell_limits::COMMIT_TIMEOUT`]), because the client decides how long the body takes.
    pub deadline: Instant,
    /// The call's share of the node's concurrency limit; `None` if it is not subject to admission.
    pub admission: Option<Arc<AdmittedRequest>>,
    /// The origin of the version that an import key writes.
    pub version_origin: Option<Box<VersionOrigin>>,
}

impl Caller {
    /// A caller inside the cell. Its call was not routed and is not subject to admission.
    pub fn internal(
        account: AccountId,
        requester: AuthorizationContext,
        request_id: RequestId,
        deadline: Instant,
    ) -> Self {
        Self {
            account,
            requester: Arc::new(requester),
            request_id,
            routed_account_and_epoch: None,
            deadline,
            admission: None,
            call: None,
            version_origin: None,
        }
    }

    /// The same caller, with additional values for condition keys.
    #[must_use]
    pub fn with_condition_values(&self, overrides: ConditionValueList) -> Self {
        let AuthorizationContext { identity, caller_policies, policy_cache, .. } = &*self.requester;
        let condition_values = Box::new(OverriddenConditionValues(overrides, Arc::clone(&self.requester)));
        let requester = AuthorizationContext {
            identity: identity.clone(),
            caller_policies: caller_policies.clone(),
            condition_values,
            policy_cache: policy_cache.clone(),
        };

        Self { requester: Arc::new(requester), ..self.clone() }
    }

    /// Whether `owner` itself or one of its users makes the call.
    pub(super) fn belongs_to(&self, owner: AccountId) -> bool {
        matches!(&self.requester.identity, bulkhead_policy::Caller::Authenticated(identity) if identity.account() == owner)
    }

    /// Whether the root user of `owner` makes the call, with a key that no policy restricts.
    pub fn is_root_of(&self, owner: AccountId) -> bool {
        self.requester.identity == bulkhead_policy::Caller::Authenticated(Identity::Root(owner))
            && !self.has_key_policy()
    }

    /// Returns the stored id of the import key that makes the call.
    pub fn import_key(&self) -> Option<&AccessKeyId> {
        let key = self.requester.caller_policies.bound_key.as_ref().filter(|key| key.is_import_key)?;
        self.is_root_of(self.account).then_some(&key.stored_id)
    }

    /// Whether the policy of a custom key restricts the call. Users and the root user have no other session policies.
    pub fn has_key_policy(&self) -> bool {
        self.requester.caller_policies.session_policy.is_some()
            && matches!(
                self.requester.identity,
                bulkhead_policy::Caller::Authenticated(Identity::Root(_) | Identity::User { .. })
            )
    }

    /// Waits until the node's concurrency limit has capacity for the next stage of the call. A stage is a step that is
    /// admitted separately, such as reading a chunk. Dropping the result releases the capacity.
    ///
    /// # Errors
    /// Returns [`OpError::Overloaded`] if admission control rejects the stage.
    pub(super) async fn admit_stage(&self, cost: Cost) -> Result<Option<AdmissionPermit>, OpError> {
        match &self.admission {
            Some(admitted) => Ok(Some(admitted.admit_stage(cost).await?)),
            None => Ok(None),
        }
    }

    /// Charges the account for work that the call has done, in steps of about a nanosecond.
    pub fn charge_steps(&self, steps: u64) {
        self.requester.record_steps(steps);
    }

    /// Charges the account for the index's comparison of a new policy or list of rules with the previous one.
    pub fn charge_comparison(&self, new_bytes: usize, previous_bytes: usize) {
        // After a deletion, the new document is compared with the deleted one, whose size is not known here.
        let byte_pairs = new_bytes as u64 * new_bytes.max(previous_bytes) as u64;
        self.charge_steps((byte_pairs * STEPS_PER_POLICY_BYTE_PAIR).min(POLICY_COMPARISON_STEPS_MAX));
    }

    /// Runs `work`, which is one item of a long loop. Lets other tasks run afterwards if it was charged a unit.
    pub(super) async fn yield_if_charged<T>(&self, work: impl FnOnce() -> T) -> T {
        let charged_units = || self.requester.caller_policies.payer.as_ref().map(|payer| payer.units_for_steps());
        let previous_units = charged_units();
        let output = work();
        if charged_units() != previous_units {
            tokio::task::yield_now().await;
        }
        output
    }

    /// Stops counting the call against the concurrency limit until its next stage is admitted.
    pub(super) fn release_admission_permit(&self) {
        if let Some(admitted) = &self.admission {
            admitted.release_permit();
        }
    }

    /// Awaits `work`, which waits for the client's body or another server's response, and then obtains admission for
    /// the commit that follows. If `work` lasts longer than
    /// [`RELEASE_UNITS_AFTER`](bulkhead_cell_limits::RELEASE_UNITS_AFTER), the call releases its share of the
    /// concurrency limit meanwhile.
    ///
    /// # Errors
    /// Returns the error of `work`, or [`OpError::Overloaded`] if admission control rejects the commit.
    pub(super) async fn await_input_before_commit<T>(
        &self,
        work: impl Future<Output = Result<T, OpError>>,
    ) -> Result<T, OpError> {
        match &self.admission {
            Some(admitted) => admitted.await_input_before_commit(work).await,
            None => work.await,
        }
    }

    /// Returns the request id of the `n`th command of a call that needs several. Request ids are random 128-bit
    /// numbers, so adding `n` does not collide with another request.
    pub fn nth_request_id(&self, n: usize) -> RequestId {
        RequestId(self.request_id.0.wrapping_add(n as u128))
    }
}
