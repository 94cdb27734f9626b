//! Aliases of keys. A change needs the permission for the alias, and for each key that the alias leaves or gets.

use super::{
    Keys, missing_alias,
    name::{alias_arn, check_alias},
    usage::{MANAGED_ALIAS, managed_id},
};
use crate::{OpError, identities::IdentityError};
use bulkhead_cell_index::{encryption::NamedKeyId, identity::IdentityChange, named_key::Alias, restrictions::requests};
use bulkhead_cell_limits::named_keys::{ALIASES_MAX, ALIASES_OF_KEY_MAX};
use bulkhead_model::Timestamp;

impl Keys<'_, '_> {
    pub fn alias_arn(&self, name: &str) -> String {
        alias_arn(self.region, self.account(), name)
    }

    /// The aliases of one key, or all, that of the managed key included.
    ///
    /// # Errors
    /// `NotFound`, [`OpError::AccessDenied`].
    pub fn aliases(&self, of_key: Option<&str>) -> Result<Vec<Alias>, OpError> {
        self.authorise_in_account("*")?;
        let wanted = of_key.map(|name| self.record(self.id(name)?)).transpose()?;
        let mut aliases = self.edit.view.aliases(self.account())?;
        let key = managed_id(self.account_key);
        let created = Timestamp::default();
        aliases.push(Alias { name: MANAGED_ALIAS.into(), key, created, updated: created });
        aliases.retain(|alias| wanted.as_ref().is_none_or(|key| key.id == alias.key));
        Ok(aliases)
    }

    /// # Errors
    /// As [`Self::key`]; `InvalidAliasName`, `AlreadyExists`, `LimitExceeded`, `InvalidState`.
    pub fn create_alias(&mut self, name: &str, target: &str) -> Result<(), OpError> {
        self.change_alias(name, |keys, found| {
            if found.is_some() {
                return Err(IdentityError::AlreadyExists(format!("alias {}", keys.alias_arn(name))).into());
            }
            let key = keys.target(name, target)?;
            let now = keys.edit.time;
            Ok(Some(Alias { name: name.into(), key, created: now, updated: now }))
        })
    }

    /// Points an alias at another key. Objects keep the key that the alias had when they were written.
    ///
    /// # Errors
    /// As [`Self::key`]; `InvalidAliasName`, `LimitExceeded`, `InvalidState`.
    pub fn update_alias(&mut self, name: &str, target: &str) -> Result<(), OpError> {
        self.change_alias(name, |keys, found| {
            let alias = found.ok_or_else(|| missing_alias(&keys.alias_arn(name)))?;
            keys.authorised(alias.key)?;
            Ok(Some(Alias { key: keys.target(name, target)?, updated: keys.edit.time, ..alias }))
        })?;

        let key = self.id(target)?;
        self.edit.override_unsent(requests::value_set(name, &key.to_string()))
    }

    /// # Errors
    /// As [`Self::key`]; `InvalidAliasName`.
    pub fn delete_alias(&mut self, name: &str) -> Result<(), OpError> {
        self.change_alias(name, |keys, found| {
            let alias = found.ok_or_else(|| missing_alias(&keys.alias_arn(name)))?;
            keys.authorised(alias.key).map(|_| None)
        })?;
        self.edit.override_unsent(requests::alias_deleted(name))
    }

    /// Replaces an alias by what `change` returns.
    fn change_alias(
        &mut self,
        name: &str,
        change: impl FnOnce(&Self, Option<Alias>) -> Result<Option<Alias>, OpError>,
    ) -> Result<(), OpError> {
        if self.edit.is_repeated {
            return Ok(());
        }
        check_alias(name)?;
        self.authorise_in_account(&self.alias_arn(name))?;
        let alias = change(self, self.edit.view.alias(self.account(), name)?)?;
        self.edit.changes.push(IdentityChange::Alias { name: name.into(), alias });
        Ok(())
    }

    /// The key that is to get the alias `name`, if there is room for that.
    fn target(&self, name: &str, target: &str) -> Result<NamedKeyId, OpError> {
        let key = self.changeable(self.id(target)?)?;
        self.refuse_if_pending(&key)?;
        let mut others = self.edit.view.aliases(self.account())?;
        others.retain(|alias| alias.name != name);
        if others.len() >= ALIASES_MAX {
            return Err(IdentityError::LimitExceeded { what: "AliasesPerAccount", max: ALIASES_MAX }.into());
        }
        if others.iter().filter(|alias| alias.key == key.id).count() >= ALIASES_OF_KEY_MAX {
            return Err(IdentityError::LimitExceeded { what: "AliasesPerKey", max: ALIASES_OF_KEY_MAX }.into());
        }
        Ok(key.id)
    }
}
