//! The cell's X25519 key pair, and the secrets that the cell derives from it to protect transfers to and from other
//! cells.
//!
//! The private key is random and stays in the index. Deriving it from the cell key would expose it to a control plane
//! that can derive cell keys.

use super::{TransferService, error::TransferError};
use bulkhead_cell_index::{
    command::Command,
    keys,
    move_state::{MoveCommand, TransferPrivateKey},
};
use bulkhead_cell_limits::moves::SHARED_SECRETS_MAX;
use bulkhead_raft_store::StoreError;
use bulkhead_transfer::ticket::{PublicKey, TicketError};
use x25519_dalek::StaticSecret;

/// The secret that this cell shares with each peer, and the private key from which it was computed.
pub(super) type SharedSecrets = std::collections::BTreeMap<PublicKey, (TransferPrivateKey, [u8; 32])>;

/// The associated data for encrypting the private key. It is part of the stored format and must not change.
const ASSOCIATED_DATA: &[u8] = b"private key for transfers";

impl TransferService {
    /// Returns the cell's public key, and creates the key pair if it does not exist yet.
    pub async fn public_key(&self) -> Result<PublicKey, TransferError> {
        if self.private_key().await?.is_none() {
            self.execute(Command::Move(MoveCommand::CreateTransferPrivateKey(self.new_private_key()))).await?;
        }
        // Read the key back instead of using the one generated above, because another node may have stored its key
        // first.
        let (private_key, _) = self.private_key().await?.ok_or_else(|| corrupt_key_error("the key was not stored"))?;
        Ok(PublicKey(x25519_dalek::PublicKey::from(&private_key).to_bytes()))
    }

    pub fn new_private_key(&self) -> TransferPrivateKey {
        TransferPrivateKey(self.node.cell_key.encrypt_bytes(&self.node.env.rng, &self.random_secret(), ASSOCIATED_DATA))
    }

    /// Returns the secret that only this cell and `peer` can compute.
    pub(super) async fn shared_secret(&self, peer: PublicKey) -> Result<[u8; 32], TransferError> {
        if peer == PublicKey::THROWAWAY {
            return Ok(self.random_secret());
        }
        let local_key = keys::meta::transfer_private_key().get(self.node.index.local_view().reader())?;
        if let Some((key, cached_secret)) = self.shared_secrets_by_peer.lock().get(&peer)
            && Some(key) == local_key.as_ref()
        {
            return Ok(*cached_secret);
        }

        let (private_key, stored_key) = self.private_key().await?.ok_or(TicketError::Invalid)?;
        let shared_secret = private_key.diffie_hellman(&peer.0.into());
        if !shared_secret.was_contributory() {
            return Err(TicketError::Invalid.into());
        }

        let mut cache = self.shared_secrets_by_peer.lock();
        if cache.len() >= SHARED_SECRETS_MAX {
            cache.clear();
        }
        cache.insert(peer, (stored_key, shared_secret.to_bytes()));
        Ok(shared_secret.to_bytes())
    }

    /// Returns the public key that this node uses after a recovery has expelled it from its cell. The node generates
    /// its own key pair, because its index may not contain the cell's key pair and can no longer be written.
    pub fn expelled_node_public_key(&self) -> PublicKey {
        PublicKey(x25519_dalek::PublicKey::from(&self.expelled_node_private_key()).to_bytes())
    }

    /// The secret that only this expelled node and `peer` can compute.
    pub(super) fn expelled_node_shared_secret(&self, peer: PublicKey) -> Result<[u8; 32], TicketError> {
        let shared_secret = self.expelled_node_private_key().diffie_hellman(&peer.0.into());
        shared_secret.was_contributory().then(|| shared_secret.to_bytes()).ok_or(TicketError::Invalid)
    }

    fn expelled_node_private_key(&self) -> StaticSecret {
        (*self.expelled_node_key.get_or_init(|| self.random_secret())).into()
    }

    /// Returns the private key, both decrypted and as it is stored.
    async fn private_key(&self) -> Result<Option<(StaticSecret, TransferPrivateKey)>, TransferError> {
        let view = self.node.index.linearizable_view(self.deadline()).await?;
        let Some(stored_key) = keys::meta::transfer_private_key().get(view.reader())? else {
            return Ok(None);
        };
        let key_bytes = self
            .node
            .cell_key
            .decrypt_bytes(&stored_key.0, ASSOCIATED_DATA)
            .ok()
            .and_then(|key| <[u8; 32]>::try_from(key).ok());
        let key_bytes = key_bytes.ok_or_else(|| corrupt_key_error("this node's cell key does not decrypt it"))?;
        Ok(Some((key_bytes.into(), stored_key)))
    }

    fn random_secret(&self) -> [u8; 32] {
        let mut secret = [0; 32];
        self.node.env.rng.fill(&mut secret);
        secret
    }
}

fn corrupt_key_error(reason: &str) -> StoreError {
    StoreError::Corrupt { subject: "the cell's private key", reason: reason.into() }
}
