//! Users, groups, roles, managed policies and users' access keys of the caller's account.
//!
//! A change is computed from one view of the index, collected in an [`IdentityEdit`], and committed atomically. If a
//! concurrent change commits first, the change is computed again.

mod access_keys;
pub mod attributes;
pub mod aws_managed;
pub mod custom_keys;
mod policies;
mod policy_steps;
pub mod providers;
mod secret_history;
pub mod sessions;
pub mod special_sessions;
mod users_groups_roles;

pub use access_keys::NewAccessKey;

use super::{
    Caller, NodeContext, OpError,
    caller::BoundKey,
    context::{recorded_outcome, unexpected_response_error},
    denial::PolicySource,
    principals::RemotePrincipalIds,
    queues::blocked_sources,
};
use bulkhead_cell_index::{
    command::{Command, CommandResponse, Rejection},
    identity::{AccountConfigChange, Identity, IdentityKind, InlinePolicy, ManagedPolicy},
    restrictions,
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::{
    ACCOUNT_CONFIG_CHANGE_ATTEMPTS, IDENTITY_TAGS_MAX, TAG_KEY_CHARACTERS_MAX, TAG_VALUE_CHARACTERS_MAX,
};
use bulkhead_model::{
    AccessKeyId, AccountId, Timestamp,
    api::cell::PolicyHolder,
    restrictions::Restriction,
    settings::{HostAllowlist, IDENTITY_PROVIDER_HOSTS},
};
use bulkhead_policy::restore_point_tags;
use bulkhead_raft_store::StateReader;
use bulkhead_service::env::Rng;

/// Why a call on identities is rejected. The messages are shown to clients.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("The {0} cannot be found.")]
    NoSuchEntity(String),
    #[error("The {0} already exists.")]
    AlreadyExists(String),
    /// Describes the step that must come first, such as deleting the user's keys.
    #[error("Cannot delete entity, must {0} first.")]
    DeleteConflict(&'static str),
    #[error("Cannot exceed quota for {quota}: {max}")]
    LimitExceeded { quota: &'static str, max: usize },
    #[error("{0}")]
    MalformedPolicy(String),
    #[error("{0}")]
    Invalid(String),
}

impl From<IdentityError> for OpError {
    fn from(error: IdentityError) -> Self {
        Self::Identity(error)
    }
}

/// A view of an account's identities at one point in time, and the pending changes to them.
pub struct IdentityEdit<'v> {
    pub view: &'v IndexView,
    pub account: AccountId,
    pub now: Timestamp,
    /// The earlier of the two times during a jump of the clock.
    earlier_time: Option<Timestamp>,
    /// Whether the policy of a custom key restricts the caller.
    pub has_key_policy: bool,
    /// The key that the credentials which the caller obtains must not outlive.
    bound_key: Option<&'v BoundKey>,
    /// The ids of custom keys that must be claimed at the control plane before the changes are committed.
    key_ids_to_claim: Vec<AccessKeyId>,
    /// The stored ids of the keys that this edit replaces, rewrites or disables without revoking their secrets.
    unrevoked_keys: Vec<AccessKeyId>,
    /// The entries that this edit adds to the [history of secrets](secret_history).
    secret_history: Vec<Restriction>,
    pub(super) rng: &'v Rng,
    /// Whether this is a retry of a request that was already executed. If so, its creations and deletions have already
    /// taken effect, and no changes are applied again.
    pub(super) was_already_executed: bool,
    /// The request id. Its bits are random and the same in every retry, so the ids of new entities are derived from it.
    pub(super) request_id: u128,
    /// The hosts of identity providers that the operator allows.
    allowed_provider_hosts: HostAllowlist,
    /// The newest data format version that all nodes of the cell can read.
    pub(super) data_format: u8,
    pub(super) remote_principal_ids: &'v RemotePrincipalIds,
    pub(super) changes: Vec<AccountConfigChange>,
}

/// Runs `compute_changes` on a view of the caller's identities, and commits the resulting changes.
///
/// # Errors
/// Fails with the error of `compute_changes`, or with [`OpError::NotExecuted`] if every attempt conflicted with a
/// concurrent change.
pub async fn commit_edit<T>(
    node: &NodeContext,
    caller: &Caller,
    compute_changes: impl Fn(&mut IdentityEdit<'_>) -> Result<T, OpError>,
) -> Result<T, OpError> {
    let remote_principal_ids = RemotePrincipalIds::default();
    for _ in 0..ACCOUNT_CONFIG_CHANGE_ATTEMPTS {
        remote_principal_ids.fetch_pending(node, caller).await;
        let (output, key_ids_to_claim, command) = {
            let view = node.linearizable_view(caller).await?;
            let was_already_executed = matches!(recorded_outcome(&view, caller)?, Some(Ok(_)));
            let mut edit = IdentityEdit {
                view: &view,
                account: caller.account,
                now: node.env.clock.wall_time(),
                earlier_time: node.env.clock.jump().map(bulkhead_model::clock::ClockJump::earlier),
                has_key_policy: caller.has_key_policy(),
                bound_key: caller.requester.caller_policies.bound_key.as_deref(),
                key_ids_to_claim: Vec::new(),
                unrevoked_keys: Vec::new(),
                secret_history: Vec::new(),
                rng: &node.env.rng,
                was_already_executed,
                request_id: caller.request_id.0,
                allowed_provider_hosts: node.settings.allowed_hosts(&IDENTITY_PROVIDER_HOSTS),
                data_format: node.index.replica().format_version(),
                remote_principal_ids: &remote_principal_ids,
                changes: Vec::new(),
            };

            let output = compute_changes(&mut edit)?;
            if !remote_principal_ids.has_no_pending_lookups() {
                continue;
            }

            if !was_already_executed {
                policy_steps::check(&edit, caller)?;
            }

            edit.finish_secret_history(&node.cell_key)?;
            blocked_sources::update_blocked_sources(node, caller, &mut edit)?;
            let account = edit.account;
            let changes = edit.changes;
            if was_already_executed {
                return Ok(output);
            }

            crate::configuration_cost::charge_account_changes(&view, caller, &changes)?;
            let revision = view.account_config_revision(account)?;
            let command = (!changes.is_empty()).then_some(Command::ChangeAccountConfig { account, revision, changes });
            (output, edit.key_ids_to_claim, command)
        };

        // The revision was read before the claims are made, and the control plane increments it before it releases a
        // claim. The command therefore cannot create a key whose claim was released.
        for id in key_ids_to_claim {
            custom_keys::claim_id(node, caller, id).await?;
        }

        let Some(command) = command else { return Ok(output) };
        match node.execute(caller, caller.request_id, command, caller.deadline).await {
            Ok(CommandResponse::Ok) => return Ok(output),
            Ok(other) => return Err(unexpected_response_error(&other)),
            Err(OpError::Rejected(Rejection::AccountConfigChanged)) => {}
            Err(error) => return Err(error),
        }
    }

    Err(OpError::NotExecuted("the account's users, groups or policies were modified concurrently".into()))
}

/// A policy that applies to a user or a role.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct EffectivePolicy {
    pub source: PolicySource,
    pub document: String,
}

/// Returns the policies that apply to a user or a role: the inline and managed policies of the identity and of its
/// groups.
///
/// # Errors
/// Fails if the index cannot be read.
pub fn effective_policies<R: StateReader>(
    view: &IndexView<R>,
    account: AccountId,
    user_or_role: &Identity,
) -> Result<Vec<EffectivePolicy>, OpError> {
    let make_holder = if user_or_role.role.is_some() { PolicyHolder::Role } else { PolicyHolder::User };
    let mut holders = vec![(make_holder(user_or_role.name.clone()), user_or_role.clone())];
    for group in &user_or_role.groups {
        let existing = view.identity(account, IdentityKind::Group, group)?;
        holders.extend(existing.map(|existing| (PolicyHolder::Group(existing.name.clone()), existing)));
    }

    let mut policies = Vec::new();
    for (holder, identity) in holders {
        let source = |name, is_managed| PolicySource { name, holder: holder.clone(), is_managed };
        policies.extend(
            identity
                .inline_policies
                .into_iter()
                .map(|InlinePolicy { name, document }| EffectivePolicy { source: source(name, false), document }),
        );

        for name in identity.attached_policies {
            let policy = aws_managed::find_managed_policy(view, account, &name)?;
            let default_policy_version = policy.and_then(|ManagedPolicy { versions, default_version, .. }| {
                versions.into_iter().find(|version| version.number == default_version)
            });
            policies.extend(
                default_policy_version
                    .map(|version| EffectivePolicy { source: source(name, true), document: version.document }),
            );
        }
    }

    Ok(policies)
}

impl IdentityEdit<'_> {
    /// Whether this is a retry of a request whose changes have already taken effect.
    pub fn was_already_executed(&self) -> bool {
        self.was_already_executed
    }

    fn put_identity(&mut self, kind: IdentityKind, identity: Identity) {
        let name = identity.name.clone();
        self.changes.push(AccountConfigChange::Identity { kind, name, identity: Some(identity) });
    }

    /// Records `restrictions` that describe what this request has set or removed, but only if another cell or a backup
    /// may have earlier changes of the account that are missing from this cell. If those changes are merged later, the
    /// record lets this request take precedence over them.
    pub fn record_restrictions_if_needed(&mut self, restrictions: Vec<Restriction>) -> Result<(), OpError> {
        if !restrictions.is_empty() && restrictions::has_unrecovered_changes(self.view.reader(), self.account)? {
            self.changes.push(AccountConfigChange::AddRestrictions(restrictions));
        }
        Ok(())
    }

    /// Returns the id for an entity that the request creates: a prefix for the entity type, followed by 17 characters.
    fn new_id(&self, prefix: &str) -> String {
        const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let character_at =
            |index: u32| char::from(ALPHABET[usize::try_from((self.request_id >> (5 * index)) & 31).unwrap_or(0)]);
        prefix.chars().chain((0..17).map(character_at)).collect()
    }

    /// Rejects the creation of an entity that already exists, unless an earlier attempt of this request was already
    /// executed.
    fn check_absent_unless_retry<T>(
        &self,
        existing: Option<&T>,
        describe: impl FnOnce() -> String,
    ) -> Result<(), OpError> {
        if existing.is_some() && !self.was_already_executed {
            Err(IdentityError::AlreadyExists(describe()).into())
        } else {
            Ok(())
        }
    }
}

/// Describes an identity for error messages, as in `user with name bob`.
fn describe_identity(kind: IdentityKind, name: &str) -> String {
    let kind = match kind {
        IdentityKind::User => "user",
        IdentityKind::Group => "group",
        IdentityKind::Role => "role",
    };
    format!("{kind} with name {name}")
}

/// Checks the name of an IAM entity, which may have up to `max` characters.
///
/// # Errors
/// Fails with `Invalid` and a message that lists the allowed characters.
pub fn check_name(parameter: &str, name: &str, max: usize) -> Result<(), OpError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c);
    if (1..=max).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }

    let message = format!(
        "The specified value for {parameter} is invalid. It must be 1 to {max} characters from A-Z, a-z, 0-9 and \
         +=,.@_-"
    );
    Err(IdentityError::Invalid(message).into())
}

/// # Errors
/// Fails with `Invalid` and a message that describes valid paths.
pub fn check_path(path: &str) -> Result<(), OpError> {
    let is_allowed = path.len() <= 512 && path.bytes().all(|byte| (0x21..0x7f).contains(&byte));
    if is_allowed && path.starts_with('/') && path.ends_with('/') {
        return Ok(());
    }
    let message =
        "The specified value for path is invalid. It must begin and end with / and contain only printable characters.";
    Err(IdentityError::Invalid(message.into()).into())
}

/// Checks the tags that result from a change. Tags that were already in `previous_tags` are not checked again.
///
/// # Errors
/// Fails with `LimitExceeded` or `Invalid`.
pub fn check_tags(previous_tags: &Tags, tags: &Tags) -> Result<(), OpError> {
    if tags.len() > IDENTITY_TAGS_MAX && tags.len() > previous_tags.len() {
        return Err(IdentityError::LimitExceeded { quota: "Tags", max: IDENTITY_TAGS_MAX }.into());
    }

    let has_invalid_length = |(key, value): &&(String, String)| {
        !(1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count()) || value.chars().count() > TAG_VALUE_CHARACTERS_MAX
    };
    match tags.iter().filter(|tag| !previous_tags.contains(tag)).find(has_invalid_length) {
        Some((key, _)) => {
            let key_max = TAG_KEY_CHARACTERS_MAX;
            let value_max = TAG_VALUE_CHARACTERS_MAX;
            let message = format!(
                "The tag {key:?} is invalid. Tag keys must be 1 to {key_max} characters long, and values at most \
                 {value_max}."
            );
            Err(IdentityError::Invalid(message).into())
        }
        None => Ok(()),
    }
}

/// Adds tags, replacing existing tags that have the same key.
pub fn merge_tags(tags: &mut Tags, new_tags: Tags) {
    tags.retain(|(key, _)| !new_tags.iter().any(|(other, _)| restore_point_tags::replaces_tag(other, key)));
    tags.extend(new_tags);
}

pub fn remove_tags(tags: &mut Tags, keys: &[String]) {
    tags.retain(|(stored_key, _)| !keys.iter().any(|key| restore_point_tags::replaces_tag(key, stored_key)));
}
