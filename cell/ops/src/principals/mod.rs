//! Converts the users and roles in bucket, trust and key policies between two forms. Clients see only their ARNs,
//! whereas a stored policy also records their unique ids.
//!
//! A policy therefore still applies to the same user after a rename, and to no user once that user is deleted.

mod remote;

pub use remote::RemotePrincipalIds;

use super::{Caller, NodeContext, OpError, identities::IdentityError};
use bulkhead_cell_index::{
    identity::{Identity, IdentityKind},
    view::IndexView,
};
use bulkhead_model::AccountId;
use bulkhead_policy::{InvalidPolicy, Policy, add_principal_ids, strip_principal_ids};
use bulkhead_raft_store::StateReader;
use std::collections::{BTreeMap, HashMap, HashSet};

/// Returns the stored form of a policy that replaces the stored text `previous_text`. Principals in other cells may
/// have to be looked up first: if `remote_ids` has pending lookups afterwards, run them and call this function again.
///
/// # Errors
/// Fails with `MalformedPolicy` if the policy refers to a user or a role that does not exist, or contains something
/// that only older builds accepted.
pub fn to_stored_form<R: StateReader>(
    view: &IndexView<R>,
    policy: &Policy,
    previous_text: &str,
    remote_ids: &RemotePrincipalIds,
) -> Result<String, OpError> {
    policy.check_rules_for_new_policy().map_err(malformed_policy_error)?;
    add_principal_ids(policy.document(), |arn| {
        // Federated users have only a name and no unique id.
        if arn.contains(":federated-user/") && !arn.contains(' ') {
            return Ok(None);
        }

        let principal = PrincipalArn::parse(arn).ok_or_else(|| missing_principal_error(arn))?;
        if is_in_other_cell(view, principal.account)? {
            return remote_ids.resolve_id(principal.account, arn, policy, previous_text);
        }
        Ok(Some(unique_id(view, &principal, arn)?.ok_or_else(|| missing_principal_error(arn))?))
    })
}

/// Like [`to_stored_form`], but also looks up principals in other cells.
///
/// # Errors
/// Fails like [`to_stored_form`].
pub async fn to_stored_form_with_lookup(
    node: &NodeContext,
    caller: &Caller,
    policy: &Policy,
    previous_text: &str,
) -> Result<String, OpError> {
    convert_with_remote_ids(node, caller, |view, remote_ids| to_stored_form(view, policy, previous_text, remote_ids))
        .await
}

async fn convert_with_remote_ids(
    node: &NodeContext,
    caller: &Caller,
    convert: impl Fn(&IndexView, &RemotePrincipalIds) -> Result<String, OpError>,
) -> Result<String, OpError> {
    let remote_ids = RemotePrincipalIds::default();
    let text = convert(&node.linearizable_view(caller).await?, &remote_ids)?;
    if remote_ids.has_no_pending_lookups() {
        return Ok(text);
    }
    remote_ids.fetch_pending(node, caller).await;
    convert(&node.linearizable_view(caller).await?, &remote_ids)
}

/// Renders a stored policy as clients see it, looking up principals in other cells.
///
/// # Errors
/// Fails if the index cannot be read.
pub async fn render_policy(node: &NodeContext, caller: &Caller, stored_text: &str) -> Result<String, OpError> {
    convert_with_remote_ids(node, caller, |view, remote_ids| {
        PolicyRenderer::new(view).with_remote_ids(remote_ids).render(stored_text)
    })
    .await
}

/// The error for a policy that is not valid.
pub fn malformed_policy_error(error: InvalidPolicy) -> OpError {
    IdentityError::MalformedPolicy(format!("The policy is not valid: {error}.")).into()
}

fn is_in_other_cell<R: StateReader>(view: &IndexView<R>, account: AccountId) -> Result<bool, OpError> {
    Ok(view.account(account)?.is_none() || view.is_fenced_or_copy(account)?)
}

fn missing_principal_error(arn: &str) -> OpError {
    malformed_policy_error(InvalidPolicy(format!("the principal {arn} does not exist")))
}

/// Returns the unique ids of those `arns` that exist in an account.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn unique_ids(
    view: &IndexView,
    account: AccountId,
    arns: Vec<String>,
) -> Result<BTreeMap<String, String>, OpError> {
    let mut ids = BTreeMap::new();
    for arn in arns {
        if let Some(principal) = PrincipalArn::parse(&arn).filter(|principal| principal.account == account)
            && let Some(id) = unique_id(view, &principal, &arn)?
        {
            ids.insert(arn, id);
        }
    }

    Ok(ids)
}

fn unique_id<R: StateReader>(
    view: &IndexView<R>,
    principal: &PrincipalArn<'_>,
    arn: &str,
) -> Result<Option<String>, OpError> {
    let id_and_name = view.identity(principal.account, principal.kind, principal.name)?.map(IdentityIdAndName::from);
    Ok(id_and_name
        .filter(|id_and_name| principal.arn(id_and_name) == arn)
        .map(|id_and_name| principal.id(&id_and_name.id)))
}

/// The parsed ARN of a principal.
struct PrincipalArn<'a> {
    account: AccountId,
    kind: IdentityKind,
    /// The resource type in the ARN: `user`, `role` or `assumed-role`.
    resource_type: &'a str,
    name: &'a str,
    /// The session name, for an assumed role.
    session_name: Option<&'a str>,
}

impl<'a> PrincipalArn<'a> {
    /// Returns `None` if the ARN cannot refer to a user, role or session in any account.
    fn parse(arn: &'a str) -> Option<Self> {
        let (account, path) = arn.splitn(5, ':').nth(4)?.split_once(':')?;
        let (resource_type, path) = path.split_once('/')?;
        let last_segment = path.rsplit('/').next()?;
        let (kind, name, session) = match resource_type {
            "user" => (IdentityKind::User, last_segment, None),
            "role" => (IdentityKind::Role, last_segment, None),
            "assumed-role" => {
                let (role, session) = path.split_once('/')?;
                (IdentityKind::Role, role, Some(session))
            }
            _ => return None,
        };

        // Reject ARNs with spaces. Names never contain one, and a stored policy uses a space to separate the ARN from
        // the id.
        let principal = Self { account: account.parse().ok()?, kind, resource_type, name, session_name: session };
        (!arn.contains(' ')).then_some(principal)
    }

    /// Returns the principal's ARN, using the path and name in `id_and_name`.
    fn arn(&self, id_and_name: &IdentityIdAndName) -> String {
        let Self { account, resource_type, .. } = self;
        let IdentityIdAndName { path, name, .. } = id_and_name;
        match self.session_name {
            Some(session) => format!("arn:aws:sts::{account}:{resource_type}/{name}/{session}"),
            None => format!("arn:aws:iam::{account}:{resource_type}{path}{name}"),
        }
    }

    /// Returns the principal's unique id, given the `id` of its user or role.
    fn id(&self, id: &str) -> String {
        self.session_name.map_or_else(|| id.to_owned(), |session| format!("{id}:{session}"))
    }
}

/// The unique id, path and name of a user or a role.
#[derive(Clone)]
struct IdentityIdAndName {
    id: String,
    path: String,
    name: String,
}

impl From<Identity> for IdentityIdAndName {
    fn from(Identity { id, path, name, .. }: Identity) -> Self {
        Self { id, path, name }
    }
}

/// Renders stored policies with the current ARNs of their principals.
pub struct PolicyRenderer<'v, R> {
    view: &'v IndexView<R>,
    /// The users and roles of the accounts in `searched_accounts`, by id. They are loaded only when a principal has
    /// been renamed or deleted.
    identities_by_id: HashMap<String, IdentityIdAndName>,
    searched_accounts: HashSet<AccountId>,
    remote_ids: Option<&'v RemotePrincipalIds>,
}

impl<'v, R: StateReader> PolicyRenderer<'v, R> {
    pub fn new(view: &'v IndexView<R>) -> Self {
        Self { view, identities_by_id: HashMap::new(), searched_accounts: HashSet::new(), remote_ids: None }
    }

    #[must_use]
    pub fn with_remote_ids(self, remote_ids: &'v RemotePrincipalIds) -> Self {
        Self { remote_ids: Some(remote_ids), ..self }
    }

    /// Renders a stored policy as clients see it. Deleted principals appear as their unique id instead of an ARN.
    ///
    /// # Errors
    /// Fails if the index cannot be read.
    pub fn render(&mut self, stored_text: &str) -> Result<String, OpError> {
        strip_principal_ids(stored_text, |arn, id| self.current_arn_or_id(arn, id))
    }

    fn current_arn_or_id(&mut self, stored_arn: &str, id: &str) -> Result<String, OpError> {
        let Some(principal) = PrincipalArn::parse(stored_arn) else { return Ok(id.to_owned()) };
        if is_in_other_cell(self.view, principal.account)? {
            let is_outdated = self
                .remote_ids
                .is_some_and(|remote_ids| remote_ids.is_stored_id_outdated(principal.account, stored_arn, id));
            return Ok(if is_outdated { id } else { stored_arn }.to_owned());
        }

        let identity_id = id.split(':').next().unwrap_or(id);
        let identity_found_by_name =
            self.view.identity(principal.account, principal.kind, principal.name)?.map(IdentityIdAndName::from);
        let id_and_name = match identity_found_by_name.filter(|id_and_name| id_and_name.id == identity_id) {
            Some(id_and_name) => Some(id_and_name),
            None => self.find_by_id(principal.account, identity_id)?,
        };
        Ok(id_and_name.map_or_else(|| id.to_owned(), |id_and_name| principal.arn(&id_and_name)))
    }

    fn find_by_id(&mut self, account: AccountId, id: &str) -> Result<Option<IdentityIdAndName>, OpError> {
        if self.searched_accounts.insert(account) {
            for kind in [IdentityKind::User, IdentityKind::Role] {
                let identities = self.view.identities(account, kind)?.into_iter().map(IdentityIdAndName::from);
                self.identities_by_id.extend(identities.map(|id_and_name| (id_and_name.id.clone(), id_and_name)));
            }
        }
        Ok(self.identities_by_id.get(id).cloned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use bulkhead_cell_index::{
        command::Command,
        identity::{AccountConfigChange, Role},
    };
    use bulkhead_index_testing::{TestIndex, account};
    use bulkhead_model::Timestamp;
    use bulkhead_policy::{
        AccessRequest, Caller::Authenticated, Identity as CallerIdentity, NoConditionValues, Policies, decide,
    };

    /// Creates a user or a role, or replaces the one of this name.
    fn put_identity(test_index: &mut TestIndex, kind: IdentityKind, [id, path, name]: [&str; 3]) {
        let role = Role { trust_policy: String::new(), description: None, session_seconds_max: 3_600 };
        let identity = Identity {
            path: path.into(),
            role: (kind == IdentityKind::Role).then_some(role),
            ..Identity::new(name.into(), id.into(), Timestamp(1))
        };

        apply_identity_change(
            test_index,
            AccountConfigChange::Identity { kind, name: name.into(), identity: Some(identity) },
        );
    }

    fn delete_identity(test_index: &mut TestIndex, kind: IdentityKind, name: &str) {
        apply_identity_change(test_index, AccountConfigChange::Identity { kind, name: name.into(), identity: None });
    }

    fn apply_identity_change(test_index: &mut TestIndex, change: AccountConfigChange) {
        let revision = test_index.view().account_config_revision(account(1)).expect("the in-memory index is readable");
        test_index.run_ok(Command::ChangeAccountConfig { account: account(1), revision, changes: vec![change] });
    }

    fn index_with_user_and_role() -> TestIndex {
        let mut test_index = TestIndex::new();
        put_identity(&mut test_index, IdentityKind::User, ["AIDA1", "/", "bob"]);
        put_identity(&mut test_index, IdentityKind::Role, ["AROA1", "/app/", "reader"]);
        test_index
    }

    fn policy(principals: &[String]) -> Policy {
        let principals = principals.join(r#"", ""#);
        let text = format!(
            r#"{{"Statement": {{"Effect": "Allow", "Principal": {{"AWS": ["{principals}"]}}, "Action": "s3:GetObject", "Resource": "arn:aws:s3:::b/*"}}}}"#
        );
        Policy::for_bucket(&text, "b").expect("valid")
    }

    /// Returns the ARNs of Bob, the role, one session of the role, and a user in another cell.
    fn all_principals() -> [String; 4] {
        let local_account = account(1);
        let remote_account = account(7);
        [
            format!("arn:aws:iam::{local_account}:user/bob"),
            format!("arn:aws:iam::{local_account}:role/app/reader"),
            format!("arn:aws:sts::{local_account}:assumed-role/reader/job"),
            format!("arn:aws:iam::{remote_account}:user/far"),
        ]
    }

    fn allows(stored_text: &str, identity: CallerIdentity) -> bool {
        let policy = Policy::for_bucket(stored_text, "b").expect("the stored policy is valid");
        let resource = "arn:aws:s3:::b/k";
        let owner = account(1);
        let request = AccessRequest {
            caller: &Authenticated(identity),
            action: "s3:GetObject",
            resource,
            resource_owner: owner,
            condition_values: &NoConditionValues,
        };
        decide(&request, Policies { identity: &[], session: None, resource: Some(&policy) }).allowed
    }

    fn user([id, path, name]: [&str; 3]) -> CallerIdentity {
        CallerIdentity::User { account: account(1), path: path.into(), name: name.into(), id: id.into() }
    }

    fn session(id: &str, session: &str) -> CallerIdentity {
        let path = "/app/".into();
        let role = "reader".into();
        let id = Some(id.to_owned());
        CallerIdentity::Session { account: account(1), path, role, role_id: id, session_name: session.into() }
    }

    #[test]
    fn stored_policy_matches_principals_by_unique_id() {
        let test_index = index_with_user_and_role();
        let [bob, role, job_session, _] = all_principals();
        for (principal_arn, identity, expected) in [
            (&bob, user(["AIDA1", "/", "bob"]), true),
            (&bob, user(["AIDA1", "/x/", "robert"]), true),
            (&bob, user(["AIDA2", "/", "bob"]), false),
            (&role, session("AROA1", "any"), true),
            (&role, session("AROA2", "any"), false),
            (&job_session, session("AROA1", "job"), true),
            (&job_session, session("AROA1", "any"), false),
            (&job_session, session("AROA2", "job"), false),
        ] {
            let submitted_policy = policy(std::slice::from_ref(principal_arn));
            let stored_text = to_stored_form(&test_index.view(), &submitted_policy, "", &RemotePrincipalIds::default())
                .expect("the principals exist");
            assert_eq!(allows(&stored_text, identity.clone()), expected, "{principal_arn} {identity:?}");

            // Older builds stored the policy as it was sent, without ids. Such a policy still matches by name.
            let matches_by_name = identity.arn() == **principal_arn || identity.principal_arn() == **principal_arn;
            assert_eq!(
                allows(submitted_policy.document(), identity.clone()),
                matches_by_name,
                "{principal_arn} {identity:?}"
            );
        }
    }

    #[test]
    fn rendered_policy_has_current_arns_and_ids_of_deleted_principals() {
        let mut test_index = index_with_user_and_role();
        let submitted_policy = policy(&all_principals());
        let stored_text = to_stored_form(&test_index.view(), &submitted_policy, "", &RemotePrincipalIds::default())
            .expect("the principals exist");
        let render = |test_index: &TestIndex| {
            PolicyRenderer::new(&test_index.view()).render(&stored_text).expect("the in-memory index is readable")
        };
        assert_eq!(render(&test_index), submitted_policy.document());

        delete_identity(&mut test_index, IdentityKind::User, "bob");
        put_identity(&mut test_index, IdentityKind::User, ["AIDA1", "/x/", "robert"]);
        put_identity(&mut test_index, IdentityKind::User, ["AIDA2", "/", "bob"]);
        assert_eq!(render(&test_index), submitted_policy.document().replace("user/bob", "user/x/robert"));

        delete_identity(&mut test_index, IdentityKind::User, "robert");
        put_identity(&mut test_index, IdentityKind::Role, ["AROA2", "/app/", "reader"]);
        let arns_and_ids = all_principals().into_iter().zip(["AIDA1", "AROA1", "AROA1:job"]);
        let expected =
            arns_and_ids.fold(submitted_policy.document().to_owned(), |text, (arn, id)| text.replace(&arn, id));
        assert_eq!(render(&test_index), expected);
    }

    #[test]
    fn nonexistent_principal_is_rejected_with_its_arn() {
        let test_index = index_with_user_and_role();
        let local_account = account(1);
        for path in [
            "iam::A:user/eve",
            "iam::A:user/x/bob",
            "iam::A:user/BOB",
            "iam::A:role/reader",
            "iam::A:user/bob AIDA1",
            "sts::A:assumed-role/other/job",
            "sts::A:assumed-role/reader",
        ] {
            let arn = format!("arn:aws:{path}").replace('A', &local_account.to_string());
            let error = to_stored_form(
                &test_index.view(),
                &policy(std::slice::from_ref(&arn)),
                "",
                &RemotePrincipalIds::default(),
            )
            .expect_err(path);
            assert!(matches!(&error, OpError::Identity(IdentityError::MalformedPolicy(error)) if error.contains(&arn)));
        }

        let policy_with_id = policy(&[format!("arn:aws:iam::{}:user/eve AIDA1", account(7))]);
        assert!(
            to_stored_form(&test_index.view(), &policy_with_id, "", &RemotePrincipalIds::default()).is_err(),
            "a submitted policy must not contain unique ids"
        );
    }
}
