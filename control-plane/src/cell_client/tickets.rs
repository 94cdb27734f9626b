//! Issues tickets, and caches the public keys of cells. A ticket is a transfer worker's temporary permission to make a
//! few calls about one account in one cell.
//!
//! Every failure here is reported as transient, so that the transfer is retried: a failure to get a key does not
//! indicate a problem with the account's data.

use super::{CellAdminClient, CellError, cell_error, transient_failure};
use crate::directory::{DirectoryError, read};
use crate::limits::{CELL_CALL_TIMEOUT, PUBLIC_KEY_CACHE_TTL};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_transfer::{
    CellClient,
    backup::BackupKey,
    call::TransferFailure,
    endpoints::PUBLIC_KEY,
    terms::JobTerms,
    ticket::{PublicKey, SealedBackupKey, Ticket, TicketClaims, TicketGrant, TicketKey},
};
use futures::{FutureExt as _, future::select_ok};
use std::{net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// The permissions that a transfer job needs in one cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct TransferAccess {
    pub cell: CellId,
    pub account: AccountId,
    pub grant: TicketGrant,
    /// The other cell of the transfer. Secrets that pass between the two cells are encrypted with their public keys.
    pub peer_cell: Option<CellId>,
    pub terms: Option<JobTerms>,
}

impl TransferAccess {
    /// Returns the cell that sends the chunks, if the transfer is between two cells.
    fn chunk_signer(&self) -> Option<CellId> {
        let peer = self.peer_cell.as_ref()?;
        match self.grant {
            TicketGrant::Export { .. }
            | TicketGrant::SendReplicas { .. }
            | TicketGrant::SendUnsentWrites
            | TicketGrant::SendFromExpelledNode { .. }
            | TicketGrant::ReadChunksForRepair => Some(self.cell.clone()),
            TicketGrant::Import { .. }
            | TicketGrant::ReceiveReplicas
            | TicketGrant::ReceiveUnsentWrites
            | TicketGrant::RepairLostChunks => Some(peer.clone()),
            _ => None,
        }
    }
}

#[derive(Clone)]
struct CellKeys {
    public_key: PublicKey,
    ticket_key: Arc<TicketKey>,
}

#[derive(Clone)]
pub(super) struct CachedKeys {
    /// Distinguishes the cell from an earlier one with the same name.
    cell_created_at: Timestamp,
    key_revision: u64,
    refresh_at: Instant,
    keys: CellKeys,
}

impl CellAdminClient {
    /// Issues a ticket.
    ///
    /// # Errors
    /// Fails if a cell's keys are not cached and cannot be fetched. The same applies to the functions below.
    pub async fn issue_ticket(
        &self,
        access: &TransferAccess,
        expires_at: Timestamp,
    ) -> Result<Ticket, TransferFailure> {
        self.issue_ticket_with_node_key(access, None, expires_at).await
    }

    /// Like [`Self::issue_ticket`]. If `node_key` is given, the peer is a single node with this public key.
    pub(super) async fn issue_ticket_with_node_key(
        &self,
        access: &TransferAccess,
        node_key: Option<PublicKey>,
        expires_at: Timestamp,
    ) -> Result<Ticket, TransferFailure> {
        let ticket_key = self.cell_keys(&access.cell).await?.ticket_key;
        let peer_key = match &access.peer_cell {
            Some(peer) if node_key.is_none() => Some(self.public_key(peer).await?),
            Some(_) | None => node_key,
        };

        Ok(ticket_key.issue(&TicketClaims {
            account: access.account,
            grant: access.grant.clone(),
            peer_key,
            expires_at,
            chunk_signer: access.chunk_signer(),
            terms: access.terms.as_ref().map(|terms| ticket_key.seal_terms(&self.env.rng, access.account, terms)),
        }))
    }

    /// Makes a client with the admin token state the terms that a ticket would contain.
    pub async fn with_terms(&self, client: CellClient, access: &TransferAccess) -> Result<CellClient, TransferFailure> {
        let Some(terms) = &access.terms else { return Ok(client) };
        let cell_keys = self.cell_keys(&access.cell).await?;
        Ok(client.with_terms(&cell_keys.ticket_key.seal_terms(&self.env.rng, access.account, terms)))
    }

    pub(super) async fn public_key(&self, cell: &CellId) -> Result<PublicKey, TransferFailure> {
        Ok(self.cell_keys(cell).await?.public_key)
    }

    /// Returns a transfer client that uses the cell's admin token. The cell encrypts secrets for `peer`.
    pub async fn transfer_client_for_peer(
        &self,
        cell: &CellId,
        account: AccountId,
        peer: Option<&CellId>,
    ) -> Result<CellClient, TransferFailure> {
        let nodes = self
            .transfer_addresses(cell)
            .map_err(transient_failure)?
            .ok_or_else(|| transient_failure(out_of_service_error(cell)))?;

        let cell_client =
            CellClient::new(cell.clone(), account, self.admin_client(cell).await.map_err(transient_failure)?, &nodes);
        let Some(peer) = peer else { return Ok(cell_client) };

        // A cell creates its key pair when it is first asked for the public key.
        self.public_key(cell).await?;
        Ok(cell_client.with_peer_key(self.public_key(peer).await?))
    }

    /// Encrypts a backup's encryption key so that only the cell can use it.
    pub async fn seal_backup_key(
        &self,
        cell: &CellId,
        account: AccountId,
        key: &BackupKey,
    ) -> Result<SealedBackupKey, TransferFailure> {
        Ok(self.cell_keys(cell).await?.ticket_key.seal_backup_key(&self.env.rng, account, key))
    }

    pub fn evict_cached_keys(&self, cell: &CellId) {
        self.ticket_key_cache.lock().remove(cell);
    }

    async fn cell_keys(&self, cell: &CellId) -> Result<CellKeys, TransferFailure> {
        self.cached_or_fetched_keys(cell).await.map_err(transient_failure)
    }

    async fn cached_or_fetched_keys(&self, cell: &CellId) -> Result<CellKeys, CellError> {
        let created_at = self.directory.local_cell(cell)?.ok_or_else(|| out_of_service_error(cell))?.created;
        let history = read::secrets::history(&self.directory.local_view()).map_err(DirectoryError::from)?;
        let key_revision = history.key_revision(cell);
        let is_valid =
            |cached: &CachedKeys| cached.cell_created_at == created_at && cached.key_revision == key_revision;
        let now = self.env.clock.now();
        let cached_keys = match self.ticket_key_cache.lock().get_mut(cell).filter(|cached| is_valid(cached)) {
            Some(cached) if now < cached.refresh_at => return Ok(cached.keys.clone()),
            Some(CachedKeys { keys, refresh_at, .. }) => {
                // Postpone the next refresh now, so that other callers keep using the cached keys while this one
                // fetches new ones.
                *refresh_at = now + PUBLIC_KEY_CACHE_TTL;
                Some(keys.clone())
            }
            None => None,
        };

        let keys = match (self.fetch_keys(cell).boxed().await, cached_keys) {
            (Err(error), Some(cached_keys)) => {
                tracing::debug!(%cell, %error, "cannot refresh the cell's public key");
                return Ok(cached_keys);
            }
            (result, _) => result?,
        };

        let refresh_at = self.env.clock.now() + PUBLIC_KEY_CACHE_TTL;
        self.ticket_key_cache.lock().insert(
            cell.clone(),
            CachedKeys { cell_created_at: created_at, key_revision, refresh_at, keys: keys.clone() },
        );
        Ok(keys)
    }

    /// Fetches a cell's keys. All nodes are called concurrently, so that a hung node does not delay the cutover of a
    /// move.
    async fn fetch_keys(&self, cell: &CellId) -> Result<CellKeys, CellError> {
        let nodes = self
            .transfer_addresses(cell)?
            .filter(|nodes| !nodes.is_empty())
            .ok_or_else(|| out_of_service_error(cell))?;
        let client = self.admin_client(cell).await?;
        let call_node = |node: SocketAddr| {
            let client = client.clone();
            async move { client.call_endpoint(node, PUBLIC_KEY, &(), CELL_CALL_TIMEOUT).await }.boxed()
        };

        let first_response = select_ok(nodes.into_iter().map(call_node));
        let public_key = first_response.await.map_err(|error| cell_error(cell, error))?.0;
        let ticket_key = Arc::new(TicketKey::new(cell, &self.tokens.admin_token(cell).await?));
        Ok(CellKeys { public_key, ticket_key })
    }
}

fn out_of_service_error(cell: &CellId) -> CellError {
    CellError::Unreachable { cell: cell.clone(), reason: "it is out of service".into() }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ADMIN_TOKEN, ControlPlaneFixture};
    use bulkhead_service::auth::Token;
    use http::StatusCode;

    #[tokio::test]
    async fn cached_key_is_used_during_outage_but_not_for_recreated_cell() {
        let fixture = ControlPlaneFixture::start().await;
        let cell: CellId = "c1".parse().expect("a valid cell name");
        let cell_admin = &fixture.cx.cell_admin;
        let account = AccountId::PROBE;
        let access = TransferAccess {
            terms: None,
            cell: cell.clone(),
            account,
            grant: TicketGrant::SendReplicas { job_number: 0 },
            peer_cell: Some(cell.clone()),
        };
        let verifier = TicketKey::new(&cell, &Token::new(ADMIN_TOKEN).expect("long enough"));

        let peer_key_after_refresh = async |key: PublicKey, is_down: bool| {
            fixture.fake_cell.lock().public_key = key.0;
            fixture.fake_cell.lock().forced_status = is_down.then_some(StatusCode::SERVICE_UNAVAILABLE);
            cell_admin
                .ticket_key_cache
                .lock()
                .values_mut()
                .for_each(|cached| cached.refresh_at = cell_admin.env.clock.now());
            let peer_key_of =
                |ticket| verifier.verify(&ticket, account, Timestamp(0)).expect("valid").peer_key.expect("a peer");
            cell_admin.issue_ticket(&access, Timestamp(1)).await.map(peer_key_of)
        };

        let [first_key, second_key] = [1, 2].map(|byte| PublicKey([byte; 32]));
        assert!(matches!(peer_key_after_refresh(first_key, true).await, Err(TransferFailure::Transient(_))));
        assert_eq!(peer_key_after_refresh(first_key, false).await, Ok(first_key));
        assert_eq!(peer_key_after_refresh(second_key, true).await, Ok(first_key));

        // Change the cached creation time, so that the cached key appears to belong to an earlier cell with the same
        // name.
        cell_admin.ticket_key_cache.lock().values_mut().for_each(|cached| cached.cell_created_at.0 ^= 1);
        assert!(matches!(peer_key_after_refresh(second_key, true).await, Err(TransferFailure::Transient(_))));
        assert_eq!(peer_key_after_refresh(second_key, false).await, Ok(second_key));
    }
}
