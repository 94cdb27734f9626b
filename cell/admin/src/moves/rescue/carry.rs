//! Copies one unsent version from the cell that lost an account in a failover to a hidden bucket in the account's new cell.
//!
//! The version keeps its encryption if the new cell has the same keys. Keys created or rotated shortly before the failover may be missing there.
//! A version with a manifest is [flattened](crate::moves::flatten), so the copy does not depend on any blob that the new cell has.

use super::{
    overwritten, permanent,
    rescued::{Id, Rescued},
    search::{self, Summary},
};
use crate::moves::{
    Moves, error::MoveError, objects::Incoming, replicas::Sent, secrets::Message, tickets::bucket_owner,
};
use bulkhead_cell_index::{
    command::{Command, Refusal},
    encryption::{KeyCommand, KeyKind},
    format,
    record::Object,
    replication::{Received, ReplicationCommand},
    unsent::{self, Kept},
    view::IndexView,
};
use bulkhead_cell_ops::{
    data_keys::{DataKey, for_backup, successor},
    encryption::{OpenKey, Secret},
};
use bulkhead_model::AccountId;
use bulkhead_moves::call::{self, Chunk, Receipt};
use bytes::Bytes;
use serde::{Deserialize, Serialize};

#[derive(Serialize, Deserialize)]
struct Carried {
    kept: Kept,
    sent: Sent,
    /// The account key from the deposed cell, encrypted for transit.
    account_key: Option<Vec<u8>>,
}

/// What becomes of the encryption of a version.
enum Keys {
    Same,
    /// Re-encrypt the version: its current secret and its new key.
    Other(Secret, DataKey),
    /// Its KMS key was destroyed before the failover, so nobody can read it.
    Destroyed,
}

impl Moves {
    pub(super) async fn read_unsent(&self, account: AccountId, summary: &[u8]) -> Result<Bytes, MoveError> {
        if summary.starts_with(overwritten::UNLOGGED_MARK) {
            return Err(permanent(
                "the cell did not know that the bucket had versioning, and its undo log was off or no longer covers \
                 that time, so such objects can only be abandoned",
            ));
        }

        let Summary { place: (bucket, key, id), kept, .. } = Summary::decode(summary)?;
        let view = self.cell.index.read(self.deadline()).await?;
        let state = view.bucket_state(bucket)?.filter(|state| state.owner == account).ok_or(Refusal::NoSuchBucket)?;
        let object = overwritten::find(view.reader(), &(bucket, key.clone(), id))?.ok_or(Refusal::NoSuchVersion)?;
        // The summary comes from a worker, which must not choose where a merge writes the version.
        let kept = search::kept_as(state.name, &key, &object, kept.origin.failed_over)?;
        let mut account_key = None;
        let mut secret = None;
        if let Some(encryption) = &object.encryption {
            let own = self.open_account_key(&view, account).await?.ok_or(Refusal::KeysChanged)?;
            let wrap = |secret: Secret| self.key.wrap(&self.cell.env.rng, &secret);
            secret = for_backup(&view, &own, &encryption.kind)?.map(wrap);
            account_key = Some(wrap(own.secret));
        }
        Ok(call::encode(&Carried { kept, sent: self.outgoing(&view, object, secret)?, account_key }))
    }

    pub(super) async fn read_unsent_chunk(
        &self,
        account: AccountId,
        (summary, version): (&[u8], &[u8]),
        chunk: (u128, u32),
    ) -> Result<Chunk, MoveError> {
        let Summary { place: (bucket, key, id), .. } = Summary::decode(summary)?;
        let Carried { sent, .. } = call::decode(self.key.verify(Message::Unsent, version)?)?;
        let (stored, view) = self.read(move |view| overwritten::find(view.reader(), &(bucket, key, id))).await?;
        self.check_owner(bucket_owner(&view, bucket)?)?;
        self.read_flattened((&view, account), stored, sent, chunk).await
    }

    pub(super) async fn store_unsent(&self, account: AccountId, version: &[u8]) -> Result<Receipt, MoveError> {
        let Carried { mut kept, sent: Sent { record, sources, body, secret }, account_key } = call::decode(version)?;
        let object: Object = format::decode(&record)?;
        let open = |wrapped: Option<Vec<u8>>| wrapped.map(|wrapped| self.key.open(&wrapped)).transpose();
        let keys = match self.keys_for(account, &object, open(account_key)?, open(secret)?).await? {
            Keys::Same => None,
            Keys::Other(secret, new) => Some((secret, new)),
            Keys::Destroyed => {
                let view = self.serving(account).await?;
                self.rescued.insert(Rescued::key(&view, account, Id::of_version(&kept, &object.etag))?);
                return Ok(Receipt::Imported(self.status(account).await?));
            }
        };
        if let Some(((_, new), old)) = keys.as_ref().zip(object.encryption.as_ref()) {
            kept.origin.has_lost_key |= old.kind != KeyKind::Account && new.encryption.kind == KeyKind::Account;
        }
        if unsent::bucket(self.serving(account).await?.reader(), account)?.is_none() {
            self.execute(Command::Replica(ReplicationCommand::OpenUnsent { account })).await?;
        }
        let hidden = unsent::bucket(self.serving(account).await?.reader(), account)?.ok_or(Refusal::NoSuchBucket)?;
        let incoming = Incoming { bucket: hidden.id, key: kept.id(), object, sources, body };
        self.take(account, incoming, keys, |object, body| Received::Unsent { object, body }).await
    }

    async fn keys_for(
        &self,
        account: AccountId,
        object: &Object,
        account_key: Option<Secret>,
        secret: Option<Secret>,
    ) -> Result<Keys, MoveError> {
        let Some(encryption) = &object.encryption else { return Ok(Keys::Same) };
        let theirs = account_key.ok_or(MoveError::Secrets)?;
        let (view, own) = self.own_or_adopted(account, &theirs).await?;
        let has_account_key = own.id == encryption.account_key;
        let Some(secret) = secret else {
            return match encryption.kind {
                _ if has_account_key => Ok(Keys::Same),
                KeyKind::Customer { .. } => Err(permanent(
                    "the two cells created different account keys, and an SSE-C object cannot be re-encrypted",
                )),
                KeyKind::Account | KeyKind::Named(_) => Ok(Keys::Destroyed),
            };
        };
        // If an earlier build has rotated a KMS key in one of the cells, the same version can have different secrets.
        let print = |secret: &Secret| secret.derive_bytes::<16>("comparison of secrets", &[]);
        if has_account_key
            && for_backup(&view, &own, &encryption.kind)?.is_some_and(|own| print(&own) == print(&secret))
        {
            return Ok(Keys::Same);
        }
        let theirs = OpenKey { account, id: encryption.account_key, secret: theirs };
        Ok(Keys::Other(secret, successor(&view, (&theirs, &own), &encryption.kind)?))
    }

    /// The account's key. An account whose first write was not sent has none, and gets that of the deposed cell.
    pub(in crate::moves) async fn own_or_adopted(
        &self,
        account: AccountId,
        theirs: &Secret,
    ) -> Result<(IndexView, OpenKey), MoveError> {
        let mut view = self.serving(account).await?;
        if view.account_key(account)?.is_none() {
            let root = self.cell.keyring.root_for_new_key(view.root_keys()?);
            let key = self.cell.keyring.wrap(&self.cell.env.rng, &root, account, theirs).await?;
            self.execute(Command::Key(KeyCommand::Create { account, key })).await?;
            view = self.serving(account).await?;
        }
        let own = self.open_account_key(&view, account).await?.ok_or(Refusal::KeysChanged)?;
        Ok((view, own))
    }
}
