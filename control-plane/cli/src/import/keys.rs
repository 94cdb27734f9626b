//! The calls of the operator API with which the importer manages an account's access keys and its own records.

use crate::{
    CliError, Connection,
    declarations::{Declaration, secret_digest},
    endpoints::accounts,
};
use bulkhead_import::{
    Error, Result,
    operator::{Operator, Record},
};
use bulkhead_model::{
    AccessKeyId, AccountId,
    api::{
        custom_keys::{CustomKey, KeyOutcome, SecretAccessKey, SetKey},
        declarations::{DeclarationStatus, ItemUpdates, Merge, digest},
    },
};

pub struct AccountKeys<'a> {
    pub api: &'a Connection,
    pub account: AccountId,
    pub source_name: &'a str,
}

impl AccountKeys<'_> {
    /// These names are stored, so they must not change.
    fn declaration(&self, record: Record) -> Declaration {
        let prefix = match record {
            Record::Identities => "import",
            Record::FinishedBuckets => "import-buckets",
        };
        Declaration::new(&format!("{prefix}-{}", digest(&self.source_name)))
    }
}

impl Operator for AccountKeys<'_> {
    async fn user_names(&self) -> Result<Vec<String>> {
        let users = self.api.call(accounts::LIST_USERS.with_ids(&self.account)).await.map_err(import_error)?;
        Ok(users.into_iter().map(|user| user.name).collect())
    }

    async fn custom_keys(&self) -> Result<Vec<CustomKey>> {
        self.api.call(accounts::LIST_CUSTOM_KEYS.with_ids(&self.account)).await.map_err(import_error)
    }

    async fn key_exists(&self, id: &AccessKeyId) -> Result<bool> {
        Ok(self.api.call_optional(accounts::FIND_KEY.with_ids(id)).await.map_err(import_error)?.is_some())
    }

    async fn set_key(&self, key: &SetKey) -> Result<KeyOutcome> {
        let key = SetKey { is_declared: true, ..key.clone() };
        let saved = self.api.call_with_body(accounts::SET_CUSTOM_KEY.with_ids(&self.account), &key).await;
        Ok(saved.map_err(import_error)?.outcome)
    }

    async fn set_key_disabled(&self, id: &AccessKeyId, is_disabled: bool) -> Result<()> {
        if !crate::declarations::set_key_disabled(self.api, self.account, id, is_disabled)
            .await
            .map_err(import_error)?
        {
            eprintln!("Key {id} stays disabled, because it was also disabled by hand.");
        }
        Ok(())
    }

    async fn load_record(&self, record: Record, should_overwrite: bool) -> Result<Merge> {
        self.declaration(record).load(self.api, Some(self.account), should_overwrite).await.map_err(import_error)
    }

    async fn save_record(&self, record: Record, updates: &ItemUpdates) -> Result<()> {
        self.declaration(record).save(self.api, Some(self.account), updates).await.map_err(import_error)
    }

    fn secret_digest(&self, id: &AccessKeyId, secret: &SecretAccessKey) -> String {
        secret_digest(id, secret)
    }

    async fn report_differences(&self, differences: Vec<String>) -> Result<()> {
        let status = DeclarationStatus {
            subject: format!("import of {} into account {}", self.source_name, self.account),
            differences,
            error: None,
            remedy: "make the same changes in the source, or undo them with `bulkhead import run --overwrite`; this \
                     report ends with the import"
                .into(),
        };
        let declaration = self.declaration(Record::Identities);
        declaration.set_status(self.api, Some(self.account), status).await.map_err(import_error)
    }
}

fn import_error(error: CliError) -> Error {
    Error::Usage(error.to_string())
}
