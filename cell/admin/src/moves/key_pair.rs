//! The cell's X25519 key pair, and the secrets that it shares with other cells.
//!
//! The private key is random and stays in the index. Deriving it from the cell key would expose it to a control plane that can derive cell keys.

use super::{Moves, error::MoveError};
use crate::{Admin, error::AdminError};
use axum::{
    Json,
    extract::State,
    response::{IntoResponse as _, Response},
};
use bulkhead_cell_index::{
    command::Command,
    format::V14,
    keys,
    residence::{MoveCommand, PrivateKey},
};
use bulkhead_cell_limits::moves::SHARED_SECRETS_MAX;
use bulkhead_model::api::error::ApiError;
use bulkhead_moves::ticket::{PublicKey, TicketError};
use bulkhead_replica::StoreError;
use http::StatusCode;
use x25519_dalek::StaticSecret;

/// Part of the stored format.
const BOUND: &[u8] = b"private key for transfers";

/// `POST /admin/v1/public-key`
pub(crate) async fn public_key(State(admin): State<Admin>) -> Result<Response, AdminError> {
    // Without this read, a lagging node could report an older format than the cell has.
    admin.index.read(admin.deadline()).await?;
    admin.needs_format(V14)?;
    Ok(match admin.moves.public_key().await {
        Ok(key) => Json(key).into_response(),
        Err(error) => {
            (StatusCode::SERVICE_UNAVAILABLE, Json(ApiError::new("unavailable", error.to_string()))).into_response()
        }
    })
}

impl Moves {
    /// Creates the key pair on first use.
    pub(super) async fn public_key(&self) -> Result<PublicKey, MoveError> {
        if self.private_key().await?.is_none() {
            let sealed = self.cell.cell_key.seal_bytes(&self.cell.env.rng, &self.random_secret(), BOUND);
            self.execute(Command::Move(MoveCommand::CreatePrivateKey(PrivateKey(sealed)))).await?;
        }
        // Another node may have stored its key first.
        let private = self.private_key().await?.ok_or_else(|| corrupt("the key was not stored"))?;
        Ok(PublicKey(x25519_dalek::PublicKey::from(&private).to_bytes()))
    }

    /// The secret that only this cell and `peer` can compute.
    pub(super) async fn shared_secret(&self, peer: PublicKey) -> Result<[u8; 32], MoveError> {
        if peer == PublicKey::NOBODY {
            return Ok(self.random_secret());
        }
        if let Some(known) = self.shared_secrets.lock().get(&peer) {
            return Ok(*known);
        }
        let shared = self.private_key().await?.ok_or(TicketError::Invalid)?.diffie_hellman(&peer.0.into());
        if !shared.was_contributory() {
            return Err(TicketError::Invalid.into());
        }
        let mut known = self.shared_secrets.lock();
        if known.len() >= SHARED_SECRETS_MAX {
            known.clear();
        }
        Ok(*known.entry(peer).or_insert(shared.to_bytes()))
    }

    /// The index of an expelled node may lack the cell's key pair and cannot store one, so the node has its own.
    pub(crate) fn expelled_public_key(&self) -> PublicKey {
        PublicKey(x25519_dalek::PublicKey::from(&self.expelled_private_key()).to_bytes())
    }

    /// The secret that only this expelled node and `peer` can compute.
    pub(super) fn expelled_secret(&self, peer: PublicKey) -> Result<[u8; 32], TicketError> {
        let shared = self.expelled_private_key().diffie_hellman(&peer.0.into());
        shared.was_contributory().then(|| shared.to_bytes()).ok_or(TicketError::Invalid)
    }

    fn expelled_private_key(&self) -> StaticSecret {
        (*self.expelled_key.get_or_init(|| self.random_secret())).into()
    }

    async fn private_key(&self) -> Result<Option<StaticSecret>, MoveError> {
        let view = self.cell.index.read(self.deadline()).await?;
        let Some(PrivateKey(sealed)) = keys::meta::private_key().get(view.reader())? else { return Ok(None) };
        let opened = self.cell.cell_key.open_bytes(&sealed, BOUND).ok().and_then(|key| <[u8; 32]>::try_from(key).ok());
        Ok(Some(opened.ok_or_else(|| corrupt("this node's cell key does not decrypt it"))?.into()))
    }

    fn random_secret(&self) -> [u8; 32] {
        let mut secret = [0; 32];
        self.cell.env.rng.fill(&mut secret);
        secret
    }
}

fn corrupt(why: &str) -> StoreError {
    StoreError::Corrupt { what: "the cell's private key", why: why.into() }
}
