//! Lists, creates, changes and deletes the aliases of KMS keys. A change requires permission on the alias, and on both
//! its old and its new target key.

use super::{
    KeyEditor,
    key_reference::{alias_arn, check_alias},
    key_use::{MANAGED_KEY_ALIAS, aws_managed_key_id},
    missing_alias_error,
};
use crate::{OpError, identities::IdentityError};
use bulkhead_cell_index::{
    encryption::NamedKeyId, identity::AccountConfigChange, named_key::KeyAlias, restrictions::request_restrictions,
};
use bulkhead_cell_limits::named_keys::{ALIASES_MAX, ALIASES_PER_KEY_MAX};
use bulkhead_model::Timestamp;

impl KeyEditor<'_, '_> {
    pub fn alias_arn(&self, name: &str) -> String {
        alias_arn(self.region, self.account(), name)
    }

    /// Returns the aliases of one key, or all aliases including the built-in `alias/aws/s3`.
    ///
    /// # Errors
    /// Fails with `NotFound` or [`OpError::AccessDenied`].
    pub fn aliases(&self, key_name: Option<&str>) -> Result<Vec<KeyAlias>, OpError> {
        self.authorise_without_key_policy("*")?;
        let requested_key = key_name.map(|name| self.load_key(self.parse_key_id(name)?)).transpose()?;
        let mut aliases = self.edit.view.key_aliases(self.account())?;
        let managed_key_id = aws_managed_key_id(self.account_key);
        let created_at = Timestamp::default();
        aliases.push(KeyAlias {
            name: MANAGED_KEY_ALIAS.into(),
            key_id: managed_key_id,
            created_at,
            updated_at: created_at,
        });
        aliases.retain(|alias| requested_key.as_ref().is_none_or(|key| key.id == alias.key_id));
        Ok(aliases)
    }

    /// # Errors
    /// Fails like [`Self::key`], or with `InvalidAliasName`, `AlreadyExists`, `LimitExceeded` or `InvalidState`.
    pub fn create_alias(&mut self, name: &str, target: &str) -> Result<(), OpError> {
        self.change_alias(name, |editor, existing| {
            if existing.is_some() {
                return Err(IdentityError::AlreadyExists(format!("alias {}", editor.alias_arn(name))).into());
            }
            let key_id = editor.resolve_alias_target(name, target)?;
            let now = editor.edit.now;
            Ok(Some(KeyAlias { name: name.into(), key_id, created_at: now, updated_at: now }))
        })
    }

    /// Points an alias at another key. Objects keep the key that the alias had when they were written.
    ///
    /// # Errors
    /// Fails like [`Self::key`], or with `InvalidAliasName`, `LimitExceeded` or `InvalidState`.
    pub fn update_alias(&mut self, name: &str, target: &str) -> Result<(), OpError> {
        self.change_alias(name, |editor, existing| {
            let alias = existing.ok_or_else(|| missing_alias_error(&editor.alias_arn(name)))?;
            editor.load_authorised_key(alias.key_id)?;
            Ok(Some(KeyAlias {
                key_id: editor.resolve_alias_target(name, target)?,
                updated_at: editor.edit.now,
                ..alias
            }))
        })?;

        let key_id = self.parse_key_id(target)?;
        self.edit.record_restrictions_if_needed(request_restrictions::for_value_set(name, &key_id.to_string()))
    }

    /// # Errors
    /// Fails like [`Self::key`], or with `InvalidAliasName`.
    pub fn delete_alias(&mut self, name: &str) -> Result<(), OpError> {
        self.change_alias(name, |editor, existing| {
            let alias = existing.ok_or_else(|| missing_alias_error(&editor.alias_arn(name)))?;
            editor.load_authorised_key(alias.key_id).map(|_| None)
        })?;
        self.edit.record_restrictions_if_needed(request_restrictions::for_alias_deleted(name))
    }

    /// Replaces an alias with the result of `change`.
    fn change_alias(
        &mut self,
        name: &str,
        change: impl FnOnce(&Self, Option<KeyAlias>) -> Result<Option<KeyAlias>, OpError>,
    ) -> Result<(), OpError> {
        if self.edit.was_already_executed {
            return Ok(());
        }
        check_alias(name)?;
        self.authorise_without_key_policy(&self.alias_arn(name))?;
        let alias = change(self, self.edit.view.key_alias(self.account(), name)?)?;
        self.edit.changes.push(AccountConfigChange::Alias { name: name.into(), alias });
        Ok(())
    }

    /// Returns the id of the key that the alias `name` should point to, after checking the alias quotas.
    fn resolve_alias_target(&self, name: &str, target: &str) -> Result<NamedKeyId, OpError> {
        let key = self.load_changeable_key(self.parse_key_id(target)?)?;
        self.reject_if_pending_deletion(&key)?;
        let mut other_aliases = self.edit.view.key_aliases(self.account())?;
        other_aliases.retain(|alias| alias.name != name);
        if other_aliases.len() >= ALIASES_MAX {
            return Err(IdentityError::LimitExceeded { quota: "AliasesPerAccount", max: ALIASES_MAX }.into());
        }
        if other_aliases.iter().filter(|alias| alias.key_id == key.id).count() >= ALIASES_PER_KEY_MAX {
            return Err(IdentityError::LimitExceeded { quota: "AliasesPerKey", max: ALIASES_PER_KEY_MAX }.into());
        }
        Ok(key.id)
    }
}
