//! Tickets, which let a transfer worker make a few calls about one account in one cell for a limited time. A ticket's
//! *grant* says which calls it allows.
//!
//! The control plane and the cell both derive the [`TicketKey`] from the cell's admin token, so issuing a ticket needs
//! no call.
//!
//! Invariant: no grant allows a call that changes where an account is served, deletes a copy, changes the consumers of
//! a change feed, or declares data lost.

use crate::{
    backup::{BackupKey, ExportBackup, ObjectLockCall},
    call::{self, Call, TransferFailure},
    chain_scan::ScanCall,
    damage::DamageCall,
    page_batch::{ExportPages, ImportPages, StagePages},
    terms::JobTerms,
    undo::UndoCall,
    unsent_writes,
};
use bulkhead_model::{AccountId, CellId, Epoch, NodeId, Timestamp, tagged::Tagged};
use bulkhead_service::{auth::Token, env::Rng};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac::{self, HMAC_SHA256},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// On a call with the admin token, this header carries the [`PublicKey`] of the other cell in the transfer, in hex. It
/// is ignored on a call with a ticket.
pub const PEER_KEY_HEADER: &str = "x-bulkhead-peer-key";
/// On a call with the admin token, this header carries the id of an expelled node. The call then has only the rights of
/// [`TicketGrant::SendFromExpelledNode`].
pub const EXPELLED_NODE_HEADER: &str = "x-bulkhead-expelled-node";
const AUTHORIZATION_SCHEME: &str = "Ticket ";

/// A cell's X25519 public key, with which other cells encrypt secrets for it.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// A placeholder for exports that no cell will import. The exporting cell encrypts secrets with a random key, which
    /// it then discards.
    pub const THROWAWAY: Self = Self([0; 32]);
}

/// The permissions that one kind of job has in either its source or its target cell. Add new variants only at the end,
/// because cells running other builds decode them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum TicketGrant {
    Export {
        feed_consumer: String,
    },
    Import {
        start_epoch: Epoch,
    },
    SendReplicas {
        job_number: u64,
    },
    ReceiveReplicas,
    Backup {
        feed_consumer: String,
    },
    Restore {
        start_epoch: Epoch,
    },
    RestoreObjects {
        bucket: String,
    },
    SendUnsentWrites,
    ReceiveUnsentWrites,
    ReadChunksForRepair,
    RepairLostChunks,
    RestoreLockedObjects {
        bucket: String,
    },
    /// Like [`Self::SendUnsentWrites`], but from the index of one node that a recovery has expelled.
    SendFromExpelledNode {
        node: NodeId,
    },
    AuthenticateBackup,
}

impl TicketGrant {
    /// Whether the grant permits a call. The match has no wildcard arm, so that each new call needs an explicit
    /// decision. The cell also checks that the ids in a call belong to the ticket's account.
    pub fn allows(&self, call: &Call) -> bool {
        let is_export = matches!(self, Self::Export { .. });
        let is_import = matches!(self, Self::Import { .. });
        let is_backup = matches!(self, Self::Backup { .. });
        let is_restore = matches!(self, Self::Restore { .. });
        let stores_objects = matches!(
            self,
            Self::ReceiveReplicas
                | Self::RestoreObjects { .. }
                | Self::RestoreLockedObjects { .. }
                | Self::ReceiveUnsentWrites
        );

        let sends_unsent_writes = matches!(self, Self::SendUnsentWrites | Self::SendFromExpelledNode { .. });
        match call {
            Call::Status => true,
            Call::AdvanceDigests | Call::GetDigests => is_export || is_import || is_backup || is_restore,
            Call::ReadChunk { .. } => {
                is_export || is_backup || sends_unsent_writes || matches!(self, Self::SendReplicas { .. })
            }
            Call::WriteChunk { .. } | Call::CommitImport { .. } => is_import || is_restore || stores_objects,
            Call::Export { feed_consumer, .. }
            | Call::ExportWithDigests { feed_consumer, .. }
            | Call::ExportPages(ExportPages { feed_consumer, .. }) => {
                matches!(self, Self::Export { feed_consumer: granted_consumer } if granted_consumer == feed_consumer)
            }
            Call::StageBlobs(StagePages { start_epoch, .. })
            | Call::ImportPages(ImportPages { start_epoch, .. })
            | Call::Undo(UndoCall::Import { start_epoch, .. }) => *self == Self::Import { start_epoch: *start_epoch },
            Call::GetLag { .. } | Call::Undo(UndoCall::Export { .. }) => is_export,
            Call::Undo(UndoCall::Status) => is_export || is_import,
            Call::WriteAndReadCanary(_) => is_import,
            Call::ExportBackupSealed { feed_consumer, .. }
            | Call::ExportBackup(Tagged(ExportBackup { feed_consumer, .. })) => {
                matches!(self, Self::Backup { feed_consumer: granted_consumer } if granted_consumer == feed_consumer)
            }
            Call::RestoreSealed { start_epoch, .. } | Call::RestoreSigned { start_epoch, .. } => {
                *self == Self::Restore { start_epoch: *start_epoch }
            }
            Call::RestoreObject(object) => matches!(self, Self::RestoreObjects { bucket } if *bucket == object.bucket),
            Call::ObjectLock(call) => self.allows_object_lock_call(call),
            Call::ListReplicationQueues
            | Call::ReadQueue { .. }
            | Call::RecordReplicationOutcomes { .. }
            | Call::ReadFlattened { .. } => {
                matches!(self, Self::SendReplicas { .. })
            }
            Call::StoreReplica { .. } => *self == Self::ReceiveReplicas,
            Call::UnsentWrite(
                unsent_writes::UnsentWriteCall::ListCandidates { .. }
                | unsent_writes::UnsentWriteCall::Read { .. }
                | unsent_writes::UnsentWriteCall::ReadFlattened { .. },
            ) => sends_unsent_writes,
            Call::UnsentWrite(
                unsent_writes::UnsentWriteCall::FilterMissing(_) | unsent_writes::UnsentWriteCall::Store { .. },
            ) => *self == Self::ReceiveUnsentWrites,
            Call::Damage(call) => self.allows_damage_call(call),
            Call::Scan(call) => self.allows_scan_call(call),
            Call::ChangePresence(..)
            | Call::ChangePresenceWithProof { .. }
            | Call::ActivateOutdated { .. }
            | Call::BeginImportSession { .. }
            | Call::ChangeSource { .. }
            | Call::BeginReplication
            | Call::DeleteFromCopy { .. }
            | Call::DeleteCopy { .. }
            | Call::DeleteCopyWithProof { .. }
            | Call::AddFeedConsumer { .. }
            | Call::RemoveFeedConsumer { .. }
            | Call::AddPermanentFeedConsumer { .. }
            | Call::RecordKeyRegion
            | Call::AwaitUploads { .. }
            | Call::AwaitEndpointUploads { .. }
            | Call::ExportSample
            | Call::VerifySample { .. }
            | Call::CheckExport { .. }
            | Call::GetInventory
            | Call::ReplicationSources { .. }
            | Call::ListUnsentChanges { .. }
            | Call::IsCopyIncompleteOrRestored
            | Call::RetiredImport(_)
            | Call::RetiredCheckReadable(_)
            | Call::RetiredExportBackup(_)
            | Call::RetiredRestore(_)
            | Call::RetiredRestoreObject(_)
            | Call::Undo(UndoCall::KeepForMoveBack { .. } | UndoCall::IsComplete { .. })
            | Call::UnsentWrite(
                unsent_writes::UnsentWriteCall::List { .. }
                | unsent_writes::UnsentWriteCall::Merge { .. }
                | unsent_writes::UnsentWriteCall::Download { .. },
            ) => false,
        }
    }

    fn allows_object_lock_call(&self, call: &ObjectLockCall) -> bool {
        match call {
            ObjectLockCall::Restore(object) => {
                matches!(self, Self::RestoreLockedObjects { bucket } if *bucket == object.bucket)
            }
            ObjectLockCall::FindLocked(_) => matches!(self, Self::RestoreObjects { .. }),
            ObjectLockCall::CheckSupported { .. } => false,
        }
    }

    fn allows_scan_call(&self, call: &ScanCall) -> bool {
        match call {
            ScanCall::Start | ScanCall::Page(_) | ScanCall::Chunk(..) => {
                matches!(
                    self,
                    Self::AuthenticateBackup | Self::RestoreObjects { .. } | Self::RestoreLockedObjects { .. }
                )
            }
            ScanCall::StartComparison(_) | ScanCall::EndPass => *self == Self::AuthenticateBackup,
            ScanCall::Finish { .. } => false,
        }
    }

    fn allows_damage_call(&self, call: &DamageCall) -> bool {
        match call {
            DamageCall::Read(_) => *self == Self::ReadChunksForRepair,
            DamageCall::FindBlobsInPage { .. }
            | DamageCall::FindInlineBodies { .. }
            | DamageCall::Write { .. }
            | DamageCall::WriteFromSignedPage { .. }
            | DamageCall::ListAncestorChunks { .. }
            | DamageCall::ExtractFromAncestor { .. }
            | DamageCall::Reassemble { .. } => *self == Self::RepairLostChunks,
            DamageCall::ReportRepairResults { .. }
            | DamageCall::HasChunk(_)
            | DamageCall::CheckReadable { .. }
            | DamageCall::Verify { .. } => false,
        }
    }
}

/// The contents of a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct TicketClaims {
    pub account: AccountId,
    pub grant: TicketGrant,
    /// The public key of the other cell in the transfer. Exported secrets are encrypted for that cell, and imported
    /// secrets come from it.
    pub peer_key: Option<PublicKey>,
    pub expires_at: Timestamp,
    /// If set, this cell sends the chunks of the transfer, and their checksums are MACs that only it and the other cell
    /// can compute.
    pub chunk_signer: Option<CellId>,
    pub terms: Option<SealedTerms>,
}

/// [`TicketClaims`] and their HMAC, in hex.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket(String);

impl Ticket {
    /// Extracts the ticket from a request's headers.
    pub fn from_headers(headers: &HeaderMap) -> Option<Self> {
        Some(Self(headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix(AUTHORIZATION_SCHEME)?.into()))
    }

    /// The value of the `Authorization` header.
    ///
    /// # Errors
    /// If the ticket contains characters that are invalid in a header.
    pub fn authorization_header(&self) -> Result<HeaderValue, TicketError> {
        let mut value =
            HeaderValue::try_from(format!("{AUTHORIZATION_SCHEME}{}", self.0)).map_err(|_| TicketError::Invalid)?;
        value.set_sensitive(true);
        Ok(value)
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket(<redacted>)")
    }
}

/// A [`BackupKey`] encrypted for one account in one cell. A worker can neither decrypt nor forge it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedBackupKey(Sealed);

/// [`JobTerms`] that are encrypted in the same way.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedTerms(Sealed);

#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
struct Sealed {
    nonce: [u8; NONCE_LEN],
    bytes: Vec<u8>,
}

/// The reason why a cell rejects a worker's call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    #[error("the ticket is not valid for this cell")]
    Invalid,
    #[error("the ticket has expired; check that the worker can reach the control plane, and that all clocks are right")]
    Expired,
    #[error("the ticket was revoked because a newer job has begun")]
    Revoked,
    #[error("the ticket is for another account")]
    OtherAccount,
    #[error("the ticket does not allow this call")]
    NotGranted,
    #[error("the requested data was deleted, or does not belong to the ticket's account")]
    NotOwned,
    #[error("the data was altered in transit, or was not sealed for this cell and account")]
    NotAuthentic,
}

/// A rejected ticket does not indicate a problem with the data, so it must not permanently fail a move, a standby or a
/// replica.
impl From<TicketError> for TransferFailure {
    fn from(error: TicketError) -> Self {
        Self::Transient(error.to_string())
    }
}

/// Issues and verifies the tickets of one cell. It follows the changes of the cell's admin token.
pub struct TicketKey {
    cell: CellId,
    admin_token: Token,
}

impl TicketKey {
    pub fn new(cell: &CellId, admin_token: &Token) -> Self {
        Self { cell: cell.clone(), admin_token: admin_token.clone() }
    }

    fn derive(&self, token: &[u8], purpose: &str) -> hmac::Tag {
        hmac::sign(&hmac::Key::new(HMAC_SHA256, token), format!("bulkhead {purpose} of cell {}", self.cell).as_bytes())
    }

    fn signing_key(&self, token: &[u8]) -> hmac::Key {
        hmac::Key::new(HMAC_SHA256, self.derive(token, "tickets").as_ref())
    }

    fn sealing_key(&self, token: &[u8], purpose: &str) -> LessSafeKey {
        let key = UnboundKey::new(&AES_256_GCM, self.derive(token, purpose).as_ref());
        LessSafeKey::new(key.expect("a key of 32 bytes"))
    }

    pub fn issue(&self, claims: &TicketClaims) -> Ticket {
        let claims = call::encode(claims);
        let tag = hmac::sign(&self.signing_key(&self.admin_token.current_value()), &claims);
        Ticket(hex::encode(&claims) + &hex::encode(tag))
    }

    /// Verifies a ticket and returns its claims.
    ///
    /// # Errors
    /// Fails unless the ticket was issued with this key for this account, and has not expired.
    pub fn verify(&self, ticket: &Ticket, account: AccountId, now: Timestamp) -> Result<TicketClaims, TicketError> {
        let bytes = hex::decode(&ticket.0).map_err(|_| TicketError::Invalid)?;
        let (claims, tag) = bytes.split_last_chunk::<32>().ok_or(TicketError::Invalid)?;
        if !self.admin_token.values().iter().any(|token| hmac::verify(&self.signing_key(token), claims, tag).is_ok()) {
            return Err(TicketError::Invalid);
        }

        let claims: TicketClaims = call::decode(claims).map_err(|_| TicketError::Invalid)?;
        if claims.account != account {
            return Err(TicketError::OtherAccount);
        }
        if now >= claims.expires_at {
            return Err(TicketError::Expired);
        }
        Ok(claims)
    }

    /// Encrypts a backup key for an account. The cell's public key is not used, because a worker could then seal a key
    /// of its own choice.
    pub fn seal_backup_key(&self, rng: &Rng, account: AccountId, key: &BackupKey) -> SealedBackupKey {
        SealedBackupKey(self.seal(rng, "backup keys", account, key.0.to_vec()))
    }

    /// Decrypts a sealed backup key.
    ///
    /// # Errors
    /// Fails if the key was not sealed for this cell and account. The same applies to [`Self::unseal_terms`].
    pub fn unseal_backup_key(&self, account: AccountId, sealed: &SealedBackupKey) -> Result<BackupKey, TicketError> {
        let bytes = self.unseal("backup keys", account, &sealed.0)?;
        bytes.try_into().map(BackupKey).map_err(|_| TicketError::NotAuthentic)
    }

    pub fn seal_terms(&self, rng: &Rng, account: AccountId, terms: &JobTerms) -> SealedTerms {
        SealedTerms(self.seal(rng, "terms", account, call::encode(terms).into()))
    }

    pub fn unseal_terms(&self, account: AccountId, sealed: &SealedTerms) -> Result<JobTerms, TicketError> {
        call::decode(&self.unseal("terms", account, &sealed.0)?).map_err(|_| TicketError::Invalid)
    }

    fn seal(&self, rng: &Rng, purpose: &str, account: AccountId, mut bytes: Vec<u8>) -> Sealed {
        let mut nonce = [0; NONCE_LEN];
        rng.fill(&mut nonce);
        self.sealing_key(&self.admin_token.current_value(), purpose)
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), associated_data(account), &mut bytes)
            .expect("a short message");
        Sealed { nonce, bytes }
    }

    fn unseal(&self, purpose: &str, account: AccountId, sealed: &Sealed) -> Result<Vec<u8>, TicketError> {
        let unseal = |token: &Vec<u8>| {
            let nonce = Nonce::assume_unique_for_key(sealed.nonce);
            let mut bytes = sealed.bytes.clone();
            let key = self.sealing_key(token, purpose);
            key.open_in_place(nonce, associated_data(account), &mut bytes).ok().map(|plaintext| plaintext.to_vec())
        };
        self.admin_token.values().iter().find_map(unseal).ok_or(TicketError::NotAuthentic)
    }
}

fn associated_data(account: AccountId) -> Aad<[u8; 8]> {
    Aad::from(account.value().to_be_bytes())
}
