//! The named keys of an account: KMS keys that clients manage through the KMS API and use for SSE-KMS. Every account
//! also has a built-in managed key, `alias/aws/s3`, which cannot be changed.
//!
//! Keys and aliases are changed like users and policies: a change is computed from one view of the index, and is
//! computed again if a concurrent change commits first.

pub(crate) mod access;
mod aliases;
pub mod key_reference;
pub mod key_use;
mod keys;
mod settings;

pub use keys::CreateKeyOptions;

use super::{
    Caller, NodeContext, OpError,
    encryption::UnwrappedAccountKey,
    identities::{IdentityEdit, IdentityError, commit_edit},
};
use access::KeyAccessRequest;
use bulkhead_cell_index::{
    encryption::NamedKeyId,
    identity::AccountConfigChange,
    lifecycle::DayLength,
    named_key::{KeyState, NamedKey},
    view::IndexView,
};
use bulkhead_model::{AccountId, Timestamp};
use bulkhead_policy::{ConditionValueList, Key};
use key_reference::{KeyReference, alias_arn};
use key_use::{MANAGED_KEY_ALIAS, aws_managed_key_id};
use std::ops::RangeInclusive;

/// Why a named key cannot be used or changed. The messages are shown to clients. Errors that KMS shares with IAM are in
/// [`IdentityError`].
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

/// Performs one KMS action on a view of the keys and aliases of the caller's account. Each method checks the caller's
/// permission.
pub struct KeyEditor<'k, 'v> {
    edit: &'k mut IdentityEdit<'v>,
    caller: Caller,
    /// The action's name in policies, such as `kms:DisableKey`.
    action: &'static str,
    account_key: &'k UnwrappedAccountKey,
    pub region: &'k str,
    /// The length of a day in deletion waiting periods and rotation periods. Tests can shorten it.
    pub day_length: DayLength,
}

/// Runs `compute_changes` on a view of the caller's keys, and commits the resulting changes.
///
/// # Errors
/// Fails with the error of `compute_changes` or [`commit_edit`].
pub async fn edit_keys<T>(
    node: &NodeContext,
    caller: &Caller,
    action: &'static str,
    compute_changes: impl Fn(&mut KeyEditor<'_, '_>) -> Result<T, OpError>,
) -> Result<T, OpError> {
    let account_key = &node.get_or_create_account_key(caller, caller.account).await?;
    let region = &*node.arn_region(caller.account);
    let run_in_edit = |edit: &mut IdentityEdit<'_>| {
        // The account key was read from this node's local view, which may be stale, so check that it is still the
        // current key.
        if edit.view.account_key(edit.account)?.is_none_or(|stored_key| stored_key.id != account_key.id) {
            return Err(OpError::NotExecuted("the account key changed during the request".into()));
        }

        compute_changes(&mut KeyEditor {
            edit,
            caller: caller.clone(),
            action,
            account_key,
            region,
            day_length: node.day_length.day_length(),
        })
    };

    commit_edit(node, caller, run_in_edit).await
}

impl KeyEditor<'_, '_> {
    pub fn account(&self) -> AccountId {
        self.edit.account
    }

    pub fn arn(&self, id: NamedKeyId) -> String {
        id.arn(self.region, self.account())
    }

    /// Whether `id` is the account's built-in managed key (`alias/aws/s3`), which cannot be changed.
    pub fn is_aws_managed(&self, id: NamedKeyId) -> bool {
        id == aws_managed_key_id(self.account_key)
    }

    /// Returns the key with this id or ARN.
    ///
    /// # Errors
    /// Fails with `NotFound` or [`OpError::AccessDenied`].
    pub fn key(&self, name: &str) -> Result<NamedKey, OpError> {
        self.load_authorised_key(self.parse_key_id(name)?)
    }

    /// Like [`Self::key`], but the name may also be an alias or its ARN.
    ///
    /// # Errors
    /// Fails like [`Self::key`].
    pub fn key_by_id_or_alias(&self, name: &str) -> Result<NamedKey, OpError> {
        let key_reference = KeyReference::parse(name, self.region, self.account())?;
        let caller = access::with_alias_condition_value(&self.caller, &key_reference);
        let key = self.load_key(resolve_key_id(self.edit.view, self.region, self.account_key, key_reference)?)?;
        self.authorise(&caller, self.action, &key)?;
        Ok(key)
    }

    fn parse_key_id(&self, name: &str) -> Result<NamedKeyId, OpError> {
        match KeyReference::parse(name, self.region, self.account())? {
            KeyReference::Id(id) => Ok(id),
            KeyReference::Alias(_) => {
                let message =
                    format!("Invalid keyId '{name}': this action takes the id or the ARN of a key, not an alias.");
                Err(KmsError::NotFound(message).into())
            }
        }
    }

    fn load_key(&self, id: NamedKeyId) -> Result<NamedKey, OpError> {
        if self.is_aws_managed(id) {
            return Ok(self.managed_key_record());
        }
        self.edit.view.named_key(self.account(), id)?.ok_or_else(|| missing_key_error(&self.arn(id)))
    }

    fn load_authorised_key(&self, id: NamedKeyId) -> Result<NamedKey, OpError> {
        let key = self.load_key(id)?;
        self.authorise(&self.caller, self.action, &key)?;
        Ok(key)
    }

    fn authorise(&self, caller: &Caller, action: &str, key: &NamedKey) -> Result<(), OpError> {
        let stored_key = Some(key).filter(|key| !self.is_aws_managed(key.id));
        let caller = &access::with_key_condition_values(self.edit.view, caller, self.account(), stored_key)?;
        let arn = self.arn(key.id);
        KeyAccessRequest { caller, ..self.access_request(action, &arn) }
            .authorise(&*caller.requester.policy_cache.key_policy(&key.policy)?)
    }

    /// Sets the value of a policy condition key for all later permission checks of this action.
    fn set_condition_value(&mut self, key: &Key, value: &dyn std::fmt::Display) {
        self.caller = self.caller.with_condition_values(ConditionValueList::default().with(key, [value]));
    }

    /// Loads a key that the action will change or point an alias to.
    fn load_changeable_key(&self, id: NamedKeyId) -> Result<NamedKey, OpError> {
        if self.is_aws_managed(id) {
            let message = format!("{} is the managed key {MANAGED_KEY_ALIAS}, which cannot be changed.", self.arn(id));
            return Err(OpError::AccessDenied(Some(message.into())));
        }
        self.load_authorised_key(id)
    }

    /// Changes a key and returns it. A retry of an executed request just returns the key's current state without any
    /// checks, because the first attempt may have changed the policy or state that allowed the request.
    fn update_key(
        &mut self,
        name: &str,
        change: impl FnOnce(&Self, &mut NamedKey) -> Result<(), OpError>,
    ) -> Result<NamedKey, OpError> {
        let id = self.parse_key_id(name)?;
        if self.edit.was_already_executed {
            return self.load_key(id);
        }
        let mut key = self.load_changeable_key(id)?;
        change(self, &mut key)?;
        self.put_key(key.clone());
        Ok(key)
    }

    fn put_key(&mut self, key: NamedKey) {
        self.edit.changes.push(AccountConfigChange::NamedKey { id: key.id, key: Some(key) });
    }

    fn reject_if_pending_deletion(&self, key: &NamedKey) -> Result<(), OpError> {
        match key.state {
            KeyState::Enabled | KeyState::Disabled => Ok(()),
            KeyState::PendingDeletion(_) => Err(pending_deletion_error(&self.arn(key.id))),
        }
    }

    fn access_request<'q>(&'q self, action: &'q str, arn: &'q str) -> KeyAccessRequest<'q> {
        KeyAccessRequest { caller: &self.caller, action, arn, owner: self.account(), s3_region_and_context: None }
    }

    /// Authorises the action on a resource that has no key policy.
    fn authorise_without_key_policy(&self, arn: &str) -> Result<(), OpError> {
        self.access_request(self.action, arn).authorise_without_key_policy()
    }

    /// Returns the built-in managed key as clients see it. Its policy describes how S3 may use the key, which
    /// [`key_use`] enforces, and lets the account read the key's metadata.
    fn managed_key_record(&self) -> NamedKey {
        let account = self.account();
        let region = self.region;
        let via_s3 = format!(r#"{{"kms:CallerAccount":"{account}","kms:ViaService":"s3.{region}.amazonaws.com"}}"#);
        let use_statement = format!(
            r#""Principal":"*","Action":["kms:Decrypt","kms:GenerateDataKey"],"Condition":{{"StringEquals":{via_s3}}}"#
        );
        let read_statement = format!(
            r#""Principal":{{"AWS":"arn:aws:iam::{account}:root"}},"Action":["kms:Describe*","kms:Get*","kms:List*"]"#
        );
        let statements = [use_statement, read_statement]
            .map(|fields| format!(r#"{{"Effect":"Allow",{fields},"Resource":"*"}}"#))
            .join(",");

        NamedKey {
            id: aws_managed_key_id(self.account_key),
            created_at: Timestamp::default(),
            description: "Encrypts objects whose requests ask for SSE-KMS and name no key.".into(),
            state: KeyState::Enabled,
            policy: format!(r#"{{"Version":"2012-10-17","Statement":[{statements}]}}"#),
            tags: Vec::new(),
            rotation: None,
            on_demand_rotation_count: 0,
            wrapped_versions: Vec::new(),
        }
    }
}

/// Returns the id of the key that `key_reference` refers to. If it is already an id, the key's existence is not
/// checked.
fn resolve_key_id(
    view: &IndexView,
    region: &str,
    account_key: &UnwrappedAccountKey,
    key_reference: KeyReference<'_>,
) -> Result<NamedKeyId, OpError> {
    match key_reference {
        KeyReference::Id(id) => Ok(id),
        KeyReference::Alias(MANAGED_KEY_ALIAS) => Ok(aws_managed_key_id(account_key)),
        KeyReference::Alias(name) => match view.key_alias(account_key.account, name)? {
            Some(alias) => Ok(alias.key_id),
            None => Err(missing_alias_error(&alias_arn(region, account_key.account, name))),
        },
    }
}

fn missing_key_error(arn: &str) -> OpError {
    KmsError::NotFound(format!("Key '{arn}' does not exist")).into()
}

fn missing_alias_error(arn: &str) -> OpError {
    KmsError::NotFound(format!("Alias {arn} is not found.")).into()
}

fn pending_deletion_error(arn: &str) -> OpError {
    KmsError::InvalidState(format!("{arn} is pending deletion.")).into()
}

/// Validates a numeric request parameter.
///
/// # Errors
/// Fails with `Invalid` and a message that gives the allowed range.
pub fn require_in_range(parameter: &str, value: i64, allowed: RangeInclusive<u32>) -> Result<u32, OpError> {
    u32::try_from(value).ok().filter(|value| allowed.contains(value)).ok_or_else(|| {
        let (min, max) = allowed.into_inner();
        IdentityError::Invalid(format!("{parameter} is {value} and must be between {min} and {max}.")).into()
    })
}
