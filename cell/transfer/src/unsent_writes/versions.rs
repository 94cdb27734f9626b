//! Copies one unsent version (a write that had not reached the standby before a failover) from the deposed cell, which
//! lost the account, to a hidden bucket in the account's new cell.
//!
//! The version keeps its encryption if the new cell has the same keys. Keys created or rotated shortly before the
//! failover may be missing there. A version with a manifest is [flattened](crate::flatten), so the copy does not
//! depend on any blob that the new cell has.

use super::{
    overwritten, permanent_error,
    received::{ReceivedUnsentWrites, UnsentWriteId},
    search::{self, VersionDescriptor},
};
use crate::{
    TransferService, error::TransferError, objects::IncomingObject, replicas::OutgoingObject, secrets::MessageKind,
    tickets::bucket_owner,
};
use bulkhead_cell_index::{
    command::{Command, Rejection},
    encryption::{AccountKeyCommand, EncryptionKeyKind},
    format,
    record::Object,
    replication::{IncomingVersion, ReplicationCommand},
    unsent::{self, UnsentVersion},
    view::IndexView,
};
use bulkhead_cell_ops::{
    data_keys::{DataKey, object_secret_for_internal_use, reencryption_key},
    encryption::{Secret, UnwrappedAccountKey},
};
use bulkhead_model::AccountId;
use bulkhead_transfer::call::{self, Chunk, ImportReceipt};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct VersionPayload {
    unsent_version: UnsentVersion,
    outgoing: OutgoingObject,
    /// The account key from the deposed cell, encrypted for transit.
    account_key: Option<Vec<u8>>,
}

/// How a version's encryption is handled in the new cell.
enum EncryptionAction {
    KeepEncryption,
    /// Re-encrypt the version. Holds its current secret and its new key.
    Reencrypt(Secret, DataKey),
    /// The version's KMS key was destroyed before the failover, so the version is unreadable.
    SkipUnreadable,
}

impl TransferService {
    pub(super) async fn read_unsent_version(
        &self,
        account: AccountId,
        descriptor: &[u8],
    ) -> Result<Bytes, TransferError> {
        if descriptor.starts_with(overwritten::UNLOGGED_OVERWRITE_PREFIX) {
            return Err(permanent_error(
                "the cell did not know that the bucket had versioning, and its undo log was off or no longer covers \
                 that time, so such objects can only be abandoned",
            ));
        }

        let VersionDescriptor { location: (bucket, key, id), unsent_version, .. } =
            VersionDescriptor::decode(descriptor)?;
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let state = view.bucket_state(bucket)?.filter(|state| state.owner == account).ok_or(Rejection::NoSuchBucket)?;
        let object = overwritten::find_in_bucket_or_undo_log(view.reader(), &(bucket, key.clone(), id))?
            .ok_or(Rejection::NoSuchVersion)?;

        // Rebuild the version's bucket and key from the index instead of trusting `descriptor`, which identifies the
        // version. The descriptor comes from a transfer worker, which must not be able to choose the bucket and key to
        // which the version is later restored.
        let failed_over_at = match self.terms {
            Some(bulkhead_transfer::terms::JobTerms::UnsentWrites { failed_over_at }) => failed_over_at,
            _ => unsent_version.metadata.failed_over_at,
        };
        let unsent_version = search::to_unsent_version(state.name, &key, &object, failed_over_at)?;
        let mut account_key = None;
        let mut secret = None;

        if let Some(encryption) = &object.encryption {
            let local_account_key =
                self.unwrap_account_key(&view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;
            let wrap = |secret: Secret| self.transfer_key.wrap_secret(&self.node.env.rng, &secret);
            secret = object_secret_for_internal_use(&view, &local_account_key, &encryption.key_kind)?.map(wrap);
            account_key = Some(wrap(local_account_key.secret));
        }

        Ok(call::encode(&VersionPayload {
            unsent_version,
            outgoing: self.prepare_outgoing(&view, object, secret)?,
            account_key,
        }))
    }

    pub(super) async fn read_unsent_chunk(
        &self,
        account: AccountId,
        (descriptor, signed_payload): (&[u8], &[u8]),
        blob_and_chunk_index: (u128, u32),
    ) -> Result<Chunk, TransferError> {
        let VersionDescriptor { location: (bucket, key, id), .. } = VersionDescriptor::decode(descriptor)?;
        let VersionPayload { outgoing, .. } =
            call::decode(self.transfer_key.verify(MessageKind::UnsentWrite, signed_payload)?)?;
        let (stored_object, view) = self
            .run_linearizable_read(move |view| {
                overwritten::find_in_bucket_or_undo_log(view.reader(), &(bucket, key, id))
            })
            .await?;
        self.check_ticket_account(bucket_owner(&view, bucket)?)?;
        self.read_flattened_chunk((&view, account), stored_object, outgoing, blob_and_chunk_index).await
    }

    pub(super) async fn store_unsent_version(
        &self,
        account: AccountId,
        payload: &[u8],
    ) -> Result<ImportReceipt, TransferError> {
        let VersionPayload {
            mut unsent_version,
            outgoing:
                OutgoingObject { encoded_record: record, source_blob_ids, inline_body: body, wrapped_secret: secret },
            account_key,
        } = call::decode(payload)?;

        let object: Object = format::decode(&record)?;
        let unwrap_secret =
            |wrapped: Option<Vec<u8>>| wrapped.map(|wrapped| self.transfer_key.unwrap_secret(&wrapped)).transpose();
        let reencryption = match self
            .choose_encryption_action(account, &object, unwrap_secret(account_key)?, unwrap_secret(secret)?)
            .await?
        {
            EncryptionAction::KeepEncryption => None,
            EncryptionAction::Reencrypt(secret, new_key) => Some((secret, new_key)),
            EncryptionAction::SkipUnreadable => {
                let view = self.view_if_account_is_served(account).await?;
                self.received_unsent_writes.insert(ReceivedUnsentWrites::key(
                    &view,
                    account,
                    UnsentWriteId::for_version(&unsent_version, &object.etag),
                )?);
                return Ok(ImportReceipt::Imported(self.status(account).await?));
            }
        };

        if let Some(((_, new_key), old_encryption)) = reencryption.as_ref().zip(object.encryption.as_ref()) {
            unsent_version.metadata.has_lost_kms_key |= old_encryption.key_kind != EncryptionKeyKind::Account
                && new_key.encryption.key_kind == EncryptionKeyKind::Account;
        }

        if unsent::hidden_bucket(self.view_if_account_is_served(account).await?.reader(), account)?.is_none() {
            self.execute(Command::Replication(ReplicationCommand::CreateUnsentWritesBucket { account })).await?;
        }

        let hidden_bucket = unsent::hidden_bucket(self.view_if_account_is_served(account).await?.reader(), account)?
            .ok_or(Rejection::NoSuchBucket)?;
        let incoming = IncomingObject {
            bucket: hidden_bucket.id,
            key: unsent_version.hidden_bucket_key(),
            object,
            source_blob_ids,
            inline_body: body,
        };
        self.import_object(account, incoming, reencryption, |object, body| IncomingVersion::Unsent { object, body })
            .await
    }

    async fn choose_encryption_action(
        &self,
        account: AccountId,
        object: &Object,
        account_key: Option<Secret>,
        secret: Option<Secret>,
    ) -> Result<EncryptionAction, TransferError> {
        let Some(encryption) = &object.encryption else { return Ok(EncryptionAction::KeepEncryption) };
        let deposed_account_secret = account_key.ok_or(TransferError::UndecryptableSecrets)?;
        let (view, local_account_key) = self.get_or_init_account_key(account, &deposed_account_secret).await?;
        let has_same_account_key = local_account_key.id == encryption.account_key_id;
        let Some(secret) = secret else {
            return match encryption.key_kind {
                _ if has_same_account_key => Ok(EncryptionAction::KeepEncryption),
                EncryptionKeyKind::Customer { .. } => Err(permanent_error(
                    "the two cells created different account keys, and an SSE-C object cannot be re-encrypted",
                )),
                EncryptionKeyKind::Account | EncryptionKeyKind::Named(_) => Ok(EncryptionAction::SkipUnreadable),
            };
        };

        // Compare the secrets themselves. If an earlier build rotated a KMS key in one of the cells, the same key
        // version can have a different secret in each.
        let fingerprint = |secret: &Secret| secret.derive_bytes::<16>("comparison of secrets", &[]);
        if has_same_account_key
            && object_secret_for_internal_use(&view, &local_account_key, &encryption.key_kind)?
                .is_some_and(|local_secret| fingerprint(&local_secret) == fingerprint(&secret))
        {
            return Ok(EncryptionAction::KeepEncryption);
        }

        let deposed_key =
            UnwrappedAccountKey { account, id: encryption.account_key_id, secret: deposed_account_secret };
        Ok(EncryptionAction::Reencrypt(
            secret,
            reencryption_key(&view, (&deposed_key, &local_account_key), &encryption.key_kind)?,
        ))
    }

    /// Returns the account key, with a view that contains it. If the account has no key in this cell, stores
    /// `fallback_secret` as its key first. After a failover, this happens if the account's first write never reached
    /// the standby.
    pub(crate) async fn get_or_init_account_key(
        &self,
        account: AccountId,
        fallback_secret: &Secret,
    ) -> Result<(IndexView, UnwrappedAccountKey), TransferError> {
        let mut view = self.view_if_account_is_served(account).await?;
        if view.account_key(account)?.is_none() {
            let root_key = self.node.keyring.root_key_for_new_account_key(view.root_keys()?);
            let key =
                self.node.keyring.wrap_account_key(&self.node.env.rng, &root_key, account, fallback_secret).await?;
            self.execute(Command::EncryptionKey(AccountKeyCommand::Create { account, key })).await?;
            view = self.view_if_account_is_served(account).await?;
        }

        let local_account_key =
            self.unwrap_account_key(&view, account).await?.ok_or(Rejection::EncryptionKeysChanged)?;
        Ok((view, local_account_key))
    }
}
