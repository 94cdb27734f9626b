//! Keeps the directory's claims consistent with the custom access keys in the cells.
//!
//! A cell claims an id before it creates the key. Nothing releases the claim when the key is deleted or never created.
//! Instead, an unused claim is released when another account wants the id, or when the account has too many claims. Its
//! cell must first confirm that the key does not exist, and can no longer be created with that claim.
//!
//! A restore, a failover or a recovery can leave a key without a claim. Such keys are claimed again afterwards.

use crate::{
    accounts::command::CustomKeyCommand,
    cell_client::{CellAdminClient, CellError},
    context::Context,
    directory::{
        Directory, DirectoryError,
        command::{Command, Rejection},
        read,
        record::key_claims::KeyClaim,
    },
    limits::{CONCURRENT_KEY_CLAIMS, KEY_CLAIMS_PER_ACCOUNT_MAX},
};
use bulkhead_model::{
    AccessKeyId, AccountId, CellId,
    api::{
        cell::{CUSTOM_KEYS, SETTLE_KEY_CLAIMS},
        custom_keys::CustomKeyChange,
    },
};
use bulkhead_raft_store::{StateReader, StoreError};
use bulkhead_service::env::Rng;
use futures::future::try_join_all;
use std::collections::BTreeSet;

pub struct KeyClaims<'a> {
    pub directory: &'a Directory,
    pub cell_admin: &'a CellAdminClient,
    pub rng: &'a Rng,
}

/// A custom key that exists in a cell.
struct ExistingKey {
    cell: CellId,
    account: AccountId,
    id: AccessKeyId,
    disabled: bool,
}

impl<'a> KeyClaims<'a> {
    pub fn new(cx: &'a Context) -> Self {
        Self { directory: &cx.directory, cell_admin: &cx.cell_admin, rng: &cx.env.rng }
    }

    async fn read<T>(
        &self,
        query: impl FnOnce(&dyn StateReader) -> Result<T, StoreError>,
    ) -> Result<T, DirectoryError> {
        let view = self.directory.linearizable_view().await?;
        Ok(query(&view)?)
    }

    /// Claims an id for an account. Returns false if it belongs to another key.
    ///
    /// # Errors
    /// Fails if the directory, or the cell of the account that has claimed the id, does not respond.
    pub async fn claim(&self, account: AccountId, id: &AccessKeyId) -> Result<bool, CellError> {
        let routing_id = id.routing_id();
        let (is_generated_key, other_claim) = self
            .read(|view| {
                let claim = read::key_claims::claim(view, &routing_id)?.filter(|claim| claim.account != account);
                let holder = claim.map(|claim| read::account(view, claim.account)).transpose()?.flatten();
                Ok((read::access_key(view, id)?.is_some(), claim.zip(holder.map(|holder| holder.cell))))
            })
            .await?;
        if is_generated_key {
            return Ok(false);
        }

        if let Some((claim, cell)) = other_claim {
            let ids =
                self.cell_admin.call(&cell, SETTLE_KEY_CLAIMS.with_ids(&claim.account), &Some(id.clone())).await?;
            if ids.iter().any(|existing| existing.routing_id() == routing_id) {
                return Ok(false);
            }
            self.directory.propose(CustomKeyCommand::ReleaseKeyId { routing_id: routing_id.clone(), claim }).await?;
        }

        let claim = KeyClaim { account, nonce: self.rng.u64() };
        match self.directory.propose(CustomKeyCommand::ClaimKeyId { routing_id, claim }).await {
            Ok(_) => Ok(true),
            Err(DirectoryError::Rejected(Rejection::KeyIdTaken)) => Ok(false),
            Err(error) => Err(error.into()),
        }
    }

    /// Releases the account's unused claims if it has too many claims.
    ///
    /// # Errors
    /// Fails if the directory or the account's cell does not respond.
    pub async fn limit_claims(&self, account: AccountId) -> Result<(), CellError> {
        let (mut claims, record) =
            self.read(|view| Ok((read::key_claims::of_account(view, account)?, read::account(view, account)?))).await?;
        let Some(record) = record.filter(|_| claims.len() >= KEY_CLAIMS_PER_ACCOUNT_MAX) else { return Ok(()) };

        let ids = self.cell_admin.call(&record.cell, SETTLE_KEY_CLAIMS.with_ids(&account), &None).await?;
        let used_ids: BTreeSet<_> = ids.iter().map(AccessKeyId::routing_id).collect();
        claims.retain(|(routing_id, _)| !used_ids.contains(routing_id));
        for batch in claims.chunks(CONCURRENT_KEY_CLAIMS) {
            let mut releases = Vec::new();
            for (routing_id, claim) in batch.iter().cloned() {
                releases.push(self.directory.propose(CustomKeyCommand::ReleaseKeyId { routing_id, claim }));
            }
            try_join_all(releases).await?;
        }

        Ok(())
    }

    /// Claims the ids of an account's keys, after `cell` has started to serve it from a copy or a backup. Returns a
    /// message for each key that cannot be used.
    ///
    /// # Errors
    /// Fails if the directory or `cell` does not respond.
    pub async fn restore_for_account(&self, cell: &CellId, account: AccountId) -> Result<Vec<String>, CellError> {
        let mut keys = Vec::new();
        for key in self.cell_admin.get(cell, CUSTOM_KEYS.with_ids(&account)).await? {
            keys.push(ExistingKey { cell: cell.clone(), account, id: key.access_key_id, disabled: key.disabled });
        }
        self.restore(keys).await
    }

    /// Like [`Self::restore_for_account`], for all accounts of these cells.
    ///
    /// # Errors
    /// Fails if the directory or one of the cells does not respond.
    pub async fn restore_for_cells(&self, cells: Vec<CellId>) -> Result<Vec<String>, CellError> {
        let mut keys = Vec::new();
        for batch in cells.chunks(CONCURRENT_KEY_CLAIMS) {
            let mut requests = Vec::new();
            for cell in batch {
                requests.push(self.cell_admin.stored_key_ids(cell));
            }

            let listings = try_join_all(requests).await?;
            for (cell, listing) in batch.iter().zip(listings) {
                for key in listing {
                    let cell = cell.clone();
                    keys.push(ExistingKey {
                        cell,
                        account: key.account,
                        id: key.access_key_id,
                        disabled: key.disabled,
                    });
                }
            }
        }

        self.restore(keys).await
    }

    async fn restore(&self, keys: Vec<ExistingKey>) -> Result<Vec<String>, CellError> {
        if keys.is_empty() {
            return Ok(Vec::new());
        }

        // Enabled keys claim their ids first, because a key may be disabled for having lost its id before.
        let (disabled, enabled): (Vec<_>, Vec<_>) =
            self.read(|view| unclaimed_keys(view, keys)).await?.into_iter().partition(|key| key.disabled);
        let mut problems = Vec::new();
        for group in [enabled, disabled] {
            for batch in group.chunks(CONCURRENT_KEY_CLAIMS) {
                let mut claims = Vec::new();
                for key in batch {
                    claims.push(self.restore_claim(key));
                }
                problems.extend(try_join_all(claims).await?.into_iter().flatten());
            }
        }

        for problem in &problems {
            tracing::error!(problem, "an access key cannot be used");
        }
        Ok(problems)
    }

    /// Claims the id of a key, or disables the key if another one has the id. Returns a message if the key was usable
    /// and no longer is.
    async fn restore_claim(&self, key: &ExistingKey) -> Result<Option<String>, CellError> {
        let ExistingKey { cell, account, id, disabled } = key;
        let subject = format!("access key {id} of account {account}");
        match self.claim(*account, id).await {
            Ok(true) => Ok(None),
            Err(error @ CellError::Directory(_)) => Err(error),
            Ok(false) | Err(_) if *disabled => Ok(None),
            // The cell of another account must not delay this one's return to service.
            Err(error) => Ok(Some(format!(
                "{subject}: another account has claimed the id, and may still use it ({error}); run `bulkhead key \
                 enable` for the key later"
            ))),
            Ok(false) => {
                let change = CustomKeyChange::SetDisabled { id: id.clone(), disabled: true };
                // An account that is fenced for a move cannot be changed, and must not delay a recovery either.
                if let Err(error) = self.cell_admin.change_custom_key(cell, *account, change).await {
                    return Ok(Some(format!(
                        "{subject}: the id now belongs to another account, but the key cannot be disabled ({error}); \
                         delete it with `bulkhead key delete`"
                    )));
                }

                self.directory
                    .propose(Command::RecordAuditEntry { action: "DisableCustomKey".into(), target: subject.clone() })
                    .await?;
                Ok(Some(format!("{subject}: the id now belongs to another account, so the key was disabled")))
            }
        }
    }
}

/// Returns the keys that lack a claim, except for those in copies of accounts.
fn unclaimed_keys(view: &dyn StateReader, keys: Vec<ExistingKey>) -> Result<Vec<ExistingKey>, StoreError> {
    let mut unclaimed = Vec::new();
    for key in keys {
        if read::key_claims::claim(view, &key.id.routing_id())?.is_none_or(|claim| claim.account != key.account)
            && read::account(view, key.account)?.is_some_and(|record| record.cell == key.cell)
        {
            unclaimed.push(key);
        }
    }
    Ok(unclaimed)
}
