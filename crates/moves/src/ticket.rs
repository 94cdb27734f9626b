//! Tickets, which let a transfer worker make a few calls about one account in one cell for a limited time.
//!
//! The control plane and the cell both derive the [`TicketKey`] from the cell's admin token, so issuing a ticket needs no call.
//!
//! Invariant: no grant allows a call that changes where an account is served, deletes a copy, changes the followers of a feed, or declares data lost.

use crate::{
    backup::{BackupKey, LockCall},
    batch::{ExportPages, ImportPages, Stage},
    call::{self, Call, Failure},
    damage::DamageCall,
    rescue,
    undo::UndoCall,
};
use bulkhead_model::{AccountId, CellId, Epoch, NodeId, Timestamp};
use bulkhead_service::{auth::Token, env::Rng};
use http::{HeaderMap, HeaderValue, header::AUTHORIZATION};
use ring::{
    aead::{AES_256_GCM, Aad, LessSafeKey, NONCE_LEN, Nonce, UnboundKey},
    hmac::{self, HMAC_SHA256},
};
use serde::{Deserialize, Serialize};
use std::fmt;

/// A `POST` to this path returns the cell's [`PublicKey`] as JSON, or `404` if the cell's format is older than tickets.
pub const PUBLIC_KEY_PATH: &str = "/admin/v1/public-key";
/// Carries the peer's [`PublicKey`], in hex, on a call with the admin token. Ignored on a call with a ticket.
pub const PEER_HEADER: &str = "x-bulkhead-peer-key";
/// Carries a node id on a call with the admin token, which then has only the rights of [`Grant::SendExpelled`].
pub const EXPELLED_HEADER: &str = "x-bulkhead-expelled-node";
const SCHEME: &str = "Ticket ";

/// The X25519 key to which other cells seal secrets for a cell.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct PublicKey(pub [u8; 32]);

impl PublicKey {
    /// Makes a cell seal secrets with a random key that it then discards.
    pub const NOBODY: Self = Self([0; 32]);
}

/// One side of one kind of job. Add new variants only at the end, because cells running other builds decode them.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub enum Grant {
    Export {
        follower: String,
    },
    Import {
        began: Epoch,
    },
    SendReplicas {
        job: u64,
    },
    ReceiveReplicas,
    Backup {
        follower: String,
    },
    Restore {
        began: Epoch,
    },
    RestoreObjects {
        bucket: String,
    },
    SendUnsent,
    ReceiveUnsent,
    ReadDamaged,
    RepairDamaged,
    RestoreLockedObjects {
        bucket: String,
    },
    /// Like [`Self::SendUnsent`], but from the index of one node that a recovery has expelled.
    SendExpelled {
        node: NodeId,
    },
}

impl Grant {
    /// Has no wildcard arm, so that each new call needs a decision. The cell also checks that the ids in a call belong to the ticket's account.
    pub fn allows(&self, call: &Call) -> bool {
        let exports = matches!(self, Self::Export { .. });
        let imports = matches!(self, Self::Import { .. });
        let backs_up = matches!(self, Self::Backup { .. });
        let restores = matches!(self, Self::Restore { .. });
        let stores_objects = matches!(
            self,
            Self::ReceiveReplicas
                | Self::RestoreObjects { .. }
                | Self::RestoreLockedObjects { .. }
                | Self::ReceiveUnsent
        );
        let sends_unsent = matches!(self, Self::SendUnsent | Self::SendExpelled { .. });
        match call {
            Call::Status => true,
            Call::Sum | Call::Prove => exports || imports || backs_up || restores,
            Call::ReadChunk { .. } => exports || backs_up || sends_unsent || matches!(self, Self::SendReplicas { .. }),
            Call::WriteChunk { .. } | Call::Commit { .. } => imports || restores || stores_objects,
            Call::Export { follower, .. }
            | Call::ExportProven { follower, .. }
            | Call::ExportPages(ExportPages { follower, .. }) => {
                matches!(self, Self::Export { follower: granted } if granted == follower)
            }
            Call::Import { began, .. }
            | Call::Stage(Stage { began, .. })
            | Call::ImportPages(ImportPages { began, .. })
            | Call::Undo(UndoCall::Import { began, .. }) => *self == Self::Import { began: *began },
            Call::Lag { .. } | Call::Undo(UndoCall::Export { .. }) => exports,
            Call::Undo(UndoCall::Status) => exports || imports,
            Call::Canary(_) => imports,
            Call::BackSealed { follower, .. } => matches!(self, Self::Backup { follower: own } if own == follower),
            Call::RestoreSealed { began, .. } => *self == Self::Restore { began: *began },
            Call::RestoreObject(object) => matches!(self, Self::RestoreObjects { bucket } if *bucket == object.bucket),
            Call::Locks(call) => self.allows_lock_call(call),
            Call::Queues | Call::Queued { .. } | Call::Settle { .. } | Call::ReadFlattened { .. } => {
                matches!(self, Self::SendReplicas { .. })
            }
            Call::Deliver { .. } => *self == Self::ReceiveReplicas,
            Call::Rescue(
                rescue::Call::Candidates { .. } | rescue::Call::Read { .. } | rescue::Call::ReadFlattened { .. },
            ) => sends_unsent,
            Call::Rescue(rescue::Call::Lacking(_) | rescue::Call::Store { .. }) => *self == Self::ReceiveUnsent,
            Call::Damage(call) => self.allows_damage_call(call),
            // With a key of its own choice, a worker could open the account's secrets.
            Call::Back { .. } | Call::Restore { .. } => false,
            Call::Order(..)
            | Call::ProvenOrder { .. }
            | Call::ActivateOutdated { .. }
            | Call::BeginSeries { .. }
            | Call::ChangeSource { .. }
            | Call::BeginReplication
            | Call::Drop { .. }
            | Call::Forget { .. }
            | Call::ProvenForget { .. }
            | Call::Follow { .. }
            | Call::Unfollow { .. }
            | Call::Pin { .. }
            | Call::KeepRegion
            | Call::AwaitUploads { .. }
            | Call::AwaitEndpointUploads { .. }
            | Call::Sample
            | Call::Try { .. }
            | Call::Inspect { .. }
            | Call::Holdings
            | Call::ReplicationSources { .. }
            | Call::Unsent { .. }
            | Call::IsProvisional
            | Call::PutBack { .. }
            | Call::Undo(UndoCall::Keep { .. } | UndoCall::IsComplete { .. })
            | Call::Rescue(rescue::Call::List { .. } | rescue::Call::Merge { .. } | rescue::Call::Download { .. }) => {
                false
            }
        }
    }

    fn allows_lock_call(&self, call: &LockCall) -> bool {
        match call {
            LockCall::Restore(object) => {
                matches!(self, Self::RestoreLockedObjects { bucket } if *bucket == object.bucket)
            }
            LockCall::Check { .. } => false,
        }
    }

    fn allows_damage_call(&self, call: &DamageCall) -> bool {
        match call {
            DamageCall::Read(_) => *self == Self::ReadDamaged,
            DamageCall::FindInPage { .. }
            | DamageCall::FindBodies { .. }
            | DamageCall::Write { .. }
            | DamageCall::Ancestors { .. }
            | DamageCall::Extract { .. }
            | DamageCall::Reassemble { .. } => *self == Self::RepairDamaged,
            DamageCall::Searched { .. }
            | DamageCall::Has(_)
            | DamageCall::Inspect { .. }
            | DamageCall::Verify { .. } => false,
        }
    }
}

/// The contents of a ticket.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claims {
    pub account: AccountId,
    pub grant: Grant,
    /// The cell to which secrets are sealed, or from which they come.
    pub peer: Option<PublicKey>,
    pub expires: Timestamp,
}

/// [`Claims`] and their HMAC, in hex.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ticket(String);

impl Ticket {
    /// The ticket that a request presents.
    pub fn of(headers: &HeaderMap) -> Option<Self> {
        Some(Self(headers.get(AUTHORIZATION)?.to_str().ok()?.strip_prefix(SCHEME)?.into()))
    }

    /// The value of the `Authorization` header.
    ///
    /// # Errors
    /// When the ticket has characters that a header cannot have.
    pub fn header(&self) -> Result<HeaderValue, TicketError> {
        let mut value = HeaderValue::try_from(format!("{SCHEME}{}", self.0)).map_err(|_| TicketError::Invalid)?;
        value.set_sensitive(true);
        Ok(value)
    }
}

impl fmt::Debug for Ticket {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Ticket(<redacted>)")
    }
}

/// A [`BackupKey`] for one account in one cell. A worker can neither open one nor make one.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SealedKey {
    nonce: [u8; NONCE_LEN],
    bytes: Vec<u8>,
}

/// Why a cell refuses a worker's call.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum TicketError {
    #[error("the ticket is not valid for this cell")]
    Invalid,
    #[error("the ticket has expired; check that the worker can reach the control plane, and that all clocks are right")]
    Expired,
    #[error("{}", bulkhead_model::error_text::TICKET_REVOKED)]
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

/// A refusal says nothing about the data, so it must not fail a move, a standby or a replica.
impl From<TicketError> for Failure {
    fn from(error: TicketError) -> Self {
        Self::Transient(error.to_string())
    }
}

/// Issues and verifies the tickets of one cell.
pub struct TicketKey {
    signs: hmac::Key,
    seals: LessSafeKey,
}

impl TicketKey {
    pub fn new(cell: &CellId, admin_token: &Token) -> Self {
        let root = hmac::Key::new(HMAC_SHA256, admin_token.as_bytes());
        let derive = |purpose: &str| hmac::sign(&root, format!("bulkhead {purpose} of cell {cell}").as_bytes());
        let seals = UnboundKey::new(&AES_256_GCM, derive("backup keys").as_ref()).expect("a key of 32 bytes");
        Self { signs: hmac::Key::new(HMAC_SHA256, derive("tickets").as_ref()), seals: LessSafeKey::new(seals) }
    }

    pub fn issue(&self, claims: &Claims) -> Ticket {
        let claims = call::encode(claims);
        Ticket(hex::encode(&claims) + &hex::encode(hmac::sign(&self.signs, &claims)))
    }

    /// # Errors
    /// Unless the ticket was issued with this key for this account, and has not expired.
    pub fn verify(&self, ticket: &Ticket, account: AccountId, now: Timestamp) -> Result<Claims, TicketError> {
        let bytes = hex::decode(&ticket.0).map_err(|_| TicketError::Invalid)?;
        let (claims, tag) = bytes.split_last_chunk::<32>().ok_or(TicketError::Invalid)?;
        hmac::verify(&self.signs, claims, tag).map_err(|_| TicketError::Invalid)?;
        let claims: Claims = call::decode(claims).map_err(|_| TicketError::Invalid)?;
        if claims.account != account {
            return Err(TicketError::OtherAccount);
        }
        if now >= claims.expires {
            return Err(TicketError::Expired);
        }
        Ok(claims)
    }

    /// Does not use the cell's public key, because a worker could seal a key of its own to that.
    pub fn seal(&self, rng: &Rng, account: AccountId, key: &BackupKey) -> SealedKey {
        let mut nonce = [0; NONCE_LEN];
        let mut bytes = key.0.to_vec();
        rng.fill(&mut nonce);
        self.seals
            .seal_in_place_append_tag(Nonce::assume_unique_for_key(nonce), bound(account), &mut bytes)
            .expect("a short message");
        SealedKey { nonce, bytes }
    }

    /// # Errors
    /// When the key was not sealed for this cell and account.
    pub fn open(&self, account: AccountId, mut sealed: SealedKey) -> Result<BackupKey, TicketError> {
        let nonce = Nonce::assume_unique_for_key(sealed.nonce);
        let opened = self.seals.open_in_place(nonce, bound(account), &mut sealed.bytes).ok();
        opened.and_then(|key| <[u8; 32]>::try_from(&*key).ok()).map(BackupKey).ok_or(TicketError::NotAuthentic)
    }
}

fn bound(account: AccountId) -> Aad<[u8; 8]> {
    Aad::from(account.value().to_be_bytes())
}
