//! Named keys of an account, which clients manage through the API of KMS and use for SSE-KMS.
//!
//! Keys and aliases are changed as users and policies are: decided on one view, as an [`Edit`], and decided again if another change came between.

pub(crate) mod access;
mod aliases;
mod keys;
pub mod name;
mod settings;
pub mod usage;

pub use keys::NewKey;

use super::{
    Caller, NodeContext, OpError,
    encryption::OpenKey,
    identities::{Edit, IdentityError, change},
};
use access::Question;
use bulkhead_cell_index::{
    encryption::NamedKeyId,
    identity::IdentityChange,
    lifecycle::Day,
    named_key::{KeyState, NamedKey},
    view::IndexView,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_policy::{Key, ValueList};
use name::{KeyName, alias_arn};
use std::ops::RangeInclusive;
use usage::{MANAGED_ALIAS, managed_id};

/// Why a named key cannot be used or changed. The texts are for clients. What KMS has in common with IAM is an [`IdentityError`].
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum KmsError {
    #[error("{0}")]
    NotFound(String),
    #[error("{0}")]
    Disabled(String),
    #[error("{0}")]
    InvalidState(String),
    #[error("{0}")]
    InvalidAliasName(String),
    #[error("The Marker is invalid. Use the NextMarker from the previous response.")]
    InvalidMarker,
    #[error("{0}")]
    InvalidTag(String),
    #[error("{0}")]
    Unsupported(String),
}

impl From<KmsError> for OpError {
    fn from(error: KmsError) -> Self {
        Self::Kms(error)
    }
}

/// The keys and aliases of the caller's account at one moment, for one action. Each method checks the caller's permission.
pub struct Keys<'k, 'v> {
    edit: &'k mut Edit<'v>,
    caller: Caller,
    /// Its name in policies, such as `kms:DisableKey`.
    action: &'static str,
    account_key: &'k OpenKey,
    pub region: &'k str,
    /// The length of a day in waiting and rotation periods.
    pub day: Day,
}

/// Decides on a view of the caller's keys, and makes the changes.
///
/// # Errors
/// Those of `decide` and of [`change`]; [`OpError::NotUpgraded`].
pub async fn manage<T>(
    cell: &NodeContext,
    caller: &Caller,
    action: &'static str,
    decide: impl Fn(&mut Keys<'_, '_>) -> Result<T, OpError>,
) -> Result<T, OpError> {
    if !cell.encrypts() {
        return Err(OpError::NotUpgraded("KMS"));
    }
    let account_key = &cell.account_key(caller, caller.account).await?;
    let region = &*cell.key_region(caller.account);
    let in_edit = |edit: &mut Edit<'_>| {
        // The key was found in this node's own view, which may be old.
        if edit.view.account_key(edit.account)?.is_none_or(|stored| stored.id != account_key.id) {
            return Err(OpError::NotExecuted("the account key changed during the request".into()));
        }
        decide(&mut Keys { edit, caller: caller.clone(), action, account_key, region, day: cell.days.day() })
    };
    change(cell, caller, in_edit).await
}

impl Keys<'_, '_> {
    pub fn account(&self) -> AccountId {
        self.edit.account
    }

    pub fn arn(&self, id: NamedKeyId) -> String {
        id.arn(self.region, self.account())
    }

    /// Whether it is the account's managed key, which nobody can change.
    pub fn is_managed(&self, id: NamedKeyId) -> bool {
        id == managed_id(self.account_key)
    }

    /// The key with this id or ARN.
    ///
    /// # Errors
    /// `NotFound`, [`OpError::AccessDenied`].
    pub fn key(&self, name: &str) -> Result<NamedKey, OpError> {
        self.authorised(self.id(name)?)
    }

    /// The same for a name that may also be an alias or its ARN.
    ///
    /// # Errors
    /// As [`Self::key`].
    pub fn key_by_any_name(&self, name: &str) -> Result<NamedKey, OpError> {
        let name = KeyName::parse(name, self.region, self.account())?;
        let caller = access::by_name(&self.caller, &name);
        let key = self.record(find_id(self.edit.view, self.region, self.account_key, name)?)?;
        self.authorise(&caller, self.action, &key)?;
        Ok(key)
    }

    fn id(&self, name: &str) -> Result<NamedKeyId, OpError> {
        match KeyName::parse(name, self.region, self.account())? {
            KeyName::Id(id) => Ok(id),
            KeyName::Alias(_) => {
                let message =
                    format!("Invalid keyId '{name}': this action takes the id or the ARN of a key, not an alias.");
                Err(KmsError::NotFound(message).into())
            }
        }
    }

    fn record(&self, id: NamedKeyId) -> Result<NamedKey, OpError> {
        if self.is_managed(id) {
            return Ok(self.managed_record());
        }
        self.edit.view.named_key(self.account(), id)?.ok_or_else(|| missing(&self.arn(id)))
    }

    fn authorised(&self, id: NamedKeyId) -> Result<NamedKey, OpError> {
        let key = self.record(id)?;
        self.authorise(&self.caller, self.action, &key)?;
        Ok(key)
    }

    fn authorise(&self, caller: &Caller, action: &str, key: &NamedKey) -> Result<(), OpError> {
        let stored = Some(key).filter(|key| !self.is_managed(key.id));
        let caller = &access::on_key(self.edit.view, caller, self.account(), stored)?;
        let arn = self.arn(key.id);
        Question { caller, ..self.question(action, &arn) }.authorise(&*caller.requester.policies.of_key(&key.policy)?)
    }

    /// Gives a condition key its value for the rest of the action.
    fn set_condition(&mut self, key: &Key, value: &dyn std::fmt::Display) {
        self.caller = self.caller.with_values(ValueList::default().with(key, [value]));
    }

    /// A key that the action is to change, or to give an alias.
    fn changeable(&self, id: NamedKeyId) -> Result<NamedKey, OpError> {
        if self.is_managed(id) {
            let message = format!("{} is the managed key {MANAGED_ALIAS}, which cannot be changed.", self.arn(id));
            return Err(OpError::AccessDenied(Some(message.into())));
        }
        self.authorised(id)
    }

    /// Changes a key and returns it. A repeated request gets the key as it is, since its first try may have changed the policy or the state that allowed it.
    fn change(
        &mut self,
        name: &str,
        change: impl FnOnce(&Self, &mut NamedKey) -> Result<(), OpError>,
    ) -> Result<NamedKey, OpError> {
        let id = self.id(name)?;
        if self.edit.is_repeated {
            return self.record(id);
        }
        let mut key = self.changeable(id)?;
        change(self, &mut key)?;
        self.put(key.clone());
        Ok(key)
    }

    fn put(&mut self, key: NamedKey) {
        self.edit.changes.push(IdentityChange::NamedKey { id: key.id, key: Some(key) });
    }

    fn refuse_if_pending(&self, key: &NamedKey) -> Result<(), OpError> {
        match key.state {
            KeyState::Enabled | KeyState::Disabled => Ok(()),
            KeyState::PendingDeletion(_) => Err(pending(&self.arn(key.id))),
        }
    }

    fn question<'q>(&'q self, action: &'q str, arn: &'q str) -> Question<'q> {
        Question { caller: &self.caller, action, arn, owner: self.account(), via_s3: None }
    }

    /// Checks the permission for the action on what has no key policy.
    fn authorise_in_account(&self, arn: &str) -> Result<(), OpError> {
        self.question(self.action, arn).authorise_in_account()
    }

    /// The managed key as clients see it. Its policy describes what [`usage`] allows, and lets the account read about the key.
    fn managed_record(&self) -> NamedKey {
        let account = self.account();
        let region = self.region;
        let via_s3 = format!(r#"{{"kms:CallerAccount":"{account}","kms:ViaService":"s3.{region}.amazonaws.com"}}"#);
        let uses = format!(
            r#""Principal":"*","Action":["kms:Decrypt","kms:GenerateDataKey"],"Condition":{{"StringEquals":{via_s3}}}"#
        );
        let reads = format!(
            r#""Principal":{{"AWS":"arn:aws:iam::{account}:root"}},"Action":["kms:Describe*","kms:Get*","kms:List*"]"#
        );
        let statements =
            [uses, reads].map(|fields| format!(r#"{{"Effect":"Allow",{fields},"Resource":"*"}}"#)).join(",");
        NamedKey {
            id: managed_id(self.account_key),
            created: Timestamp::default(),
            description: "Encrypts objects whose requests ask for SSE-KMS and name no key.".into(),
            state: KeyState::Enabled,
            policy: format!(r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#),
            tags: Vec::new(),
            rotation: None,
            rotations_on_demand: 0,
            versions: Vec::new(),
        }
    }
}

/// The id of the key that a name refers to. A key that is named by its id need not exist.
fn find_id(view: &IndexView, region: &str, account_key: &OpenKey, name: KeyName<'_>) -> Result<NamedKeyId, OpError> {
    match name {
        KeyName::Id(id) => Ok(id),
        KeyName::Alias(MANAGED_ALIAS) => Ok(managed_id(account_key)),
        KeyName::Alias(name) => match view.alias(account_key.account, name)? {
            Some(alias) => Ok(alias.key),
            None => Err(missing_alias(&alias_arn(region, account_key.account, name))),
        },
    }
}

fn missing(arn: &str) -> OpError {
    KmsError::NotFound(format!("Key '{arn}' does not exist")).into()
}

fn missing_alias(arn: &str) -> OpError {
    KmsError::NotFound(format!("Alias {arn} is not found.")).into()
}

fn pending(arn: &str) -> OpError {
    KmsError::InvalidState(format!("{arn} is pending deletion.")).into()
}

/// Checks a number of a request.
///
/// # Errors
/// `Invalid`, with what is allowed.
pub fn in_range(parameter: &str, value: i64, allowed: RangeInclusive<u32>) -> Result<u32, OpError> {
    u32::try_from(value).ok().filter(|value| allowed.contains(value)).ok_or_else(|| {
        let (min, max) = allowed.into_inner();
        IdentityError::Invalid(format!("{parameter} is {value} and must be between {min} and {max}.")).into()
    })
}
