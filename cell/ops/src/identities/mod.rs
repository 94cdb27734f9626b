//! Users, groups, roles, managed policies and users' access keys of the caller's account.
//!
//! A change is decided on one view of them, as an [`Edit`], and takes effect as a whole. If another change came between, it is decided again.

pub mod attributes;
mod keys;
mod members;
mod policies;
pub mod provided;
pub mod providers;
pub mod purpose;
pub mod sessions;

pub use keys::NewKey;

use super::{
    Caller, NodeContext, OpError,
    context::{replayed, unexpected},
    denial::PolicySource,
    principals::RemoteIds,
    queues::blocked,
};
use bulkhead_cell_index::{
    command::{Command, Done, Refusal},
    identity::{Identity, IdentityChange, IdentityKind, ManagedPolicy, NamedPolicy},
    restrictions,
    version::Tags,
    view::IndexView,
};
use bulkhead_cell_limits::{
    IDENTITY_CHANGE_TRIES, IDENTITY_TAGS_MAX, TAG_KEY_CHARACTERS_MAX, TAG_VALUE_CHARACTERS_MAX,
};
use bulkhead_model::{
    AccountId, Timestamp,
    api::cell::PolicyHolder,
    restrictions::Subject,
    settings::{Hosts, IDENTITY_PROVIDERS},
};
use bulkhead_policy::earlier;
use bulkhead_replica::Reader;
use bulkhead_service::env::Rng;

/// Why a call on identities is refused. The texts are for clients.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum IdentityError {
    #[error("The {0} cannot be found.")]
    NoSuchEntity(String),
    #[error("The {0} already exists.")]
    AlreadyExists(String),
    /// Names the step that must come first, such as deleting the user's keys.
    #[error("Cannot delete entity, must {0} first.")]
    DeleteConflict(&'static str),
    #[error("Cannot exceed quota for {what}: {max}")]
    LimitExceeded { what: &'static str, max: usize },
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

/// The identities of an account at one moment, and the changes to make.
pub struct Edit<'v> {
    pub view: &'v IndexView,
    pub account: AccountId,
    pub time: Timestamp,
    pub(super) rng: &'v Rng,
    /// The request was carried out before, and its answer was lost: what it made is there, and what it deleted is not. Nothing is changed again.
    pub(super) is_repeated: bool,
    /// The id of the request: random bits that all its tries have.
    pub(super) request: u128,
    /// The hosts of identity providers that the operator allows.
    provider_hosts: Hosts,
    /// The format that all nodes of the cell can read.
    pub(super) format: u8,
    /// All nodes of the cell can open sessions that are sealed with the account's secret.
    moves_accounts: bool,
    pub(super) remote_ids: &'v RemoteIds,
    pub(super) changes: Vec<IdentityChange>,
}

/// Decides on a view of the caller's identities, and makes the changes.
///
/// # Errors
/// Those of `decide`; [`OpError::NotExecuted`] when other changes came between each time.
pub async fn change<T>(
    cell: &NodeContext,
    caller: &Caller,
    decide: impl Fn(&mut Edit<'_>) -> Result<T, OpError>,
) -> Result<T, OpError> {
    let remote_ids = RemoteIds::default();
    for _ in 0..IDENTITY_CHANGE_TRIES {
        remote_ids.look_up(cell, caller).await;
        let (done, command) = {
            let view = cell.view(caller).await?;
            let is_repeated = matches!(replayed(&view, caller)?, Some(Ok(_)));
            let mut edit = Edit {
                view: &view,
                account: caller.account,
                time: cell.env.clock.wall(),
                rng: &cell.env.rng,
                is_repeated,
                request: caller.request.0,
                provider_hosts: cell.settings.hosts(&IDENTITY_PROVIDERS),
                format: cell.index.replica().version(),
                moves_accounts: cell.moves_accounts(),
                remote_ids: &remote_ids,
                changes: Vec::new(),
            };
            let done = decide(&mut edit)?;
            if !remote_ids.is_complete() {
                continue;
            }
            blocked::update(cell, caller, &mut edit)?;
            let account = edit.account;
            let changes = edit.changes;
            if changes.is_empty() || is_repeated {
                return Ok(done);
            }
            let revision = view.identities_revision(account)?;
            (done, Command::ChangeIdentities { account, revision, changes })
        };
        match cell.execute(caller, caller.request, command, caller.deadline).await {
            Ok(Done::Ok) => return Ok(done),
            Ok(other) => return Err(unexpected(&other)),
            Err(OpError::Refused(Refusal::IdentitiesChanged)) => {}
            Err(error) => return Err(error),
        }
    }
    Err(OpError::NotExecuted("the account's users, groups or policies were modified concurrently".into()))
}

/// A policy that counts for a user.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct UserPolicy {
    pub source: PolicySource,
    pub document: String,
}

/// The policies that count for a user or a role: its own, those of its groups, and the managed ones of both.
///
/// # Errors
/// When the index cannot be read.
pub fn policies_of<R: Reader>(
    view: &IndexView<R>,
    account: AccountId,
    user: &Identity,
) -> Result<Vec<UserPolicy>, OpError> {
    let holder = if user.role.is_some() { PolicyHolder::Role } else { PolicyHolder::User };
    let mut holders = vec![(holder(user.name.clone()), user.clone())];
    for group in &user.groups {
        let found = view.identity(account, IdentityKind::Group, group)?;
        holders.extend(found.map(|found| (PolicyHolder::Group(found.name.clone()), found)));
    }
    let mut policies = Vec::new();
    for (holder, identity) in holders {
        let source = |name, is_managed| PolicySource { name, holder: holder.clone(), is_managed };
        policies.extend(
            identity
                .policies
                .into_iter()
                .map(|NamedPolicy { name, document }| UserPolicy { source: source(name, false), document }),
        );
        for name in identity.attached {
            let policy = provided::managed_policy(view, account, &name)?;
            let current = policy.and_then(|ManagedPolicy { versions, default, .. }| {
                versions.into_iter().find(|version| version.number == default)
            });
            policies
                .extend(current.map(|version| UserPolicy { source: source(name, true), document: version.document }));
        }
    }
    Ok(policies)
}

impl Edit<'_> {
    fn put(&mut self, kind: IdentityKind, identity: Identity) {
        let name = identity.name.clone();
        self.changes.push(IdentityChange::Identity { kind, name, identity: Some(identity) });
    }

    /// Makes the attributes that the request has set prevail over earlier changes that only another cell has.
    pub fn override_unsent(&mut self, subjects: Vec<Subject>) -> Result<(), OpError> {
        if !subjects.is_empty() && restrictions::lacks_changes(self.view.reader(), self.account)? {
            self.changes.push(IdentityChange::Restrict(subjects));
        }
        Ok(())
    }

    /// The id of what the request creates: a prefix that says of what, and 17 characters.
    fn new_id(&self, prefix: &str) -> String {
        const ALPHABET: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
        let pick = |at: u32| char::from(ALPHABET[usize::try_from((self.request >> (5 * at)) & 31).unwrap_or(0)]);
        prefix.chars().chain((0..17).map(pick)).collect()
    }

    /// Refuses something new of which there is one already, unless the request is repeated.
    fn check_new<T>(&self, found: Option<&T>, what: impl FnOnce() -> String) -> Result<(), OpError> {
        if found.is_some() && !self.is_repeated { Err(IdentityError::AlreadyExists(what()).into()) } else { Ok(()) }
    }
}

/// The words for an identity in errors, as in `user with name bob`.
fn described(kind: IdentityKind, name: &str) -> String {
    let kind = match kind {
        IdentityKind::User => "user",
        IdentityKind::Group => "group",
        IdentityKind::Role => "role",
    };
    format!("{kind} with name {name}")
}

/// # Errors
/// `Invalid` with what names may have.
pub fn check_name(what: &str, name: &str, max: usize) -> Result<(), OpError> {
    let is_allowed = |c: char| c.is_ascii_alphanumeric() || "+=,.@_-".contains(c);
    if (1..=max).contains(&name.len()) && name.chars().all(is_allowed) {
        return Ok(());
    }
    let message = format!(
        "The specified value for {what} is invalid. It must be 1 to {max} characters from A-Z, a-z, 0-9 and +=,.@_-"
    );
    Err(IdentityError::Invalid(message).into())
}

/// # Errors
/// `Invalid` with what paths look like.
pub fn check_path(path: &str) -> Result<(), OpError> {
    let is_allowed = path.len() <= 512 && path.bytes().all(|byte| (0x21..0x7f).contains(&byte));
    if is_allowed && path.starts_with('/') && path.ends_with('/') {
        return Ok(());
    }
    let message =
        "The specified value for path is invalid. It must begin and end with / and contain only printable characters.";
    Err(IdentityError::Invalid(message.into()).into())
}

/// Checks the tags that a change leaves. Those that were there `before` stay as they are.
///
/// # Errors
/// `LimitExceeded`, `Invalid`
pub fn check_tags(before: &Tags, tags: &Tags) -> Result<(), OpError> {
    if tags.len() > IDENTITY_TAGS_MAX && tags.len() > before.len() {
        return Err(IdentityError::LimitExceeded { what: "Tags", max: IDENTITY_TAGS_MAX }.into());
    }
    let is_long = |(key, value): &&(String, String)| {
        !(1..=TAG_KEY_CHARACTERS_MAX).contains(&key.chars().count()) || value.chars().count() > TAG_VALUE_CHARACTERS_MAX
    };
    match tags.iter().filter(|tag| !before.contains(tag)).find(is_long) {
        Some((key, _)) => {
            let key_max = TAG_KEY_CHARACTERS_MAX;
            let max = TAG_VALUE_CHARACTERS_MAX;
            let message = format!(
                "The tag {key:?} is invalid. Tag keys must be 1 to {key_max} characters long, and values at most {max}."
            );
            Err(IdentityError::Invalid(message).into())
        }
        None => Ok(()),
    }
}

/// Adds tags, and replaces those of the same key.
pub fn merge_tags(tags: &mut Tags, more: Tags) {
    tags.retain(|(key, _)| !more.iter().any(|(other, _)| earlier::replaces(other, key)));
    tags.extend(more);
}

pub fn remove_tags(tags: &mut Tags, keys: &[String]) {
    tags.retain(|(stored, _)| !keys.iter().any(|key| earlier::replaces(key, stored)));
}
