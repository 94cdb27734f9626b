//! Issues tickets, and caches the public keys of cells. A ticket is a transfer worker's temporary permission to make a
//! few calls about one account in one cell.
//!
//! Every failure here is reported as transient, so that the transfer is retried: a failure to get a key does not
//! indicate a problem with the account's data.

use super::{CellAdminClient, CellError, cell_error};
use crate::directory::{DirectoryError, read};
use crate::limits::{CELL_CALL_TIMEOUT, PUBLIC_KEY_CACHE_TTL, TICKETS_UNSUPPORTED_CACHE_TTL};
use bulkhead_model::{AccountId, CellId, Timestamp, api::cell::IndexFormatAndDigests};
use bulkhead_transfer::{
    CellClient,
    backup::BackupKey,
    call::TransferFailure,
    terms::JobTerms,
    ticket::{PUBLIC_KEY_PATH, PublicKey, SealedBackupKey, Ticket, TicketClaims, TicketGrant, TicketKey},
};
use futures::{FutureExt as _, future::select_ok};
use http::{Method, StatusCode};
use std::{net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// From this index format on, every node of a cell can sign and authenticate chunks.
const SIGNED_CHUNKS_FORMAT: u8 = 15;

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

#[derive(Clone)]
struct CellKeys {
    public_key: PublicKey,
    ticket_key: Arc<TicketKey>,
    can_sign_chunks: bool,
}

#[derive(Clone)]
pub(super) struct CachedKeys {
    /// Distinguishes the cell from an earlier one with the same name.
    cell_created_at: Timestamp,
    key_revision: u64,
    refresh_at: Instant,
    /// `None` if the cell's index format is too old to support tickets.
    keys: Option<CellKeys>,
}

impl CellAdminClient {
    /// Issues a ticket. Returns `None` if the data format of the cell or its peer is too old to support tickets.
    ///
    /// # Errors
    /// Fails if a cell's keys are not cached and cannot be fetched. The same applies to the functions below.
    pub async fn issue_ticket(
        &self,
        access: &TransferAccess,
        expires_at: Timestamp,
    ) -> Result<Option<Ticket>, TransferFailure> {
        self.issue_ticket_with_node_key(access, None, expires_at).await
    }

    /// Like [`Self::issue_ticket`]. If `node_key` is given, the peer is a single node with this public key.
    pub(super) async fn issue_ticket_with_node_key(
        &self,
        access: &TransferAccess,
        node_key: Option<PublicKey>,
        expires_at: Timestamp,
    ) -> Result<Option<Ticket>, TransferFailure> {
        let Some((cell_keys, peer_key)) = self.cell_keys_and_peer_key(&access.cell, access.peer_cell.as_ref()).await?
        else {
            return Ok(None);
        };

        let chunk_signer = self.chunk_signer(access).await?.filter(|_| cell_keys.can_sign_chunks);
        let TransferAccess { account, grant, terms, .. } = access.clone();
        let terms = terms.map(|terms| cell_keys.ticket_key.seal_terms(&self.env.rng, account, &terms));
        let peer_key = node_key.or(peer_key);
        Ok(Some(cell_keys.ticket_key.issue(&TicketClaims {
            account,
            grant,
            peer_key,
            expires_at,
            chunk_signer,
            terms,
        })))
    }

    /// Makes a client with the admin token state the terms that a ticket would contain.
    pub async fn with_terms(&self, client: CellClient, access: &TransferAccess) -> Result<CellClient, TransferFailure> {
        let Some(terms) = &access.terms else { return Ok(client) };
        let Some((cell_keys, _)) = self.cell_keys_and_peer_key(&access.cell, None).await? else { return Ok(client) };
        Ok(client.with_terms(&cell_keys.ticket_key.seal_terms(&self.env.rng, access.account, terms)))
    }

    /// Returns the cell that sends the chunks of a transfer between two cells, if the peer can authenticate chunks.
    async fn chunk_signer(&self, access: &TransferAccess) -> Result<Option<CellId>, TransferFailure> {
        let Some(peer) = &access.peer_cell else { return Ok(None) };
        let sender = match access.grant {
            TicketGrant::Export { .. }
            | TicketGrant::SendReplicas { .. }
            | TicketGrant::SendUnsentWrites
            | TicketGrant::SendFromExpelledNode { .. }
            | TicketGrant::ReadChunksForRepair => &access.cell,
            TicketGrant::Import { .. }
            | TicketGrant::ReceiveReplicas
            | TicketGrant::ReceiveUnsentWrites
            | TicketGrant::RepairLostChunks => peer,
            _ => return Ok(None),
        };

        let peer_keys = self.cached_or_fetched_keys(peer).await.map_err(transient_failure)?;
        Ok(peer_keys.filter(|keys| keys.can_sign_chunks).map(|_| sender.clone()))
    }

    pub(super) async fn public_key(&self, cell: &CellId) -> Result<Option<PublicKey>, TransferFailure> {
        Ok(self.cell_keys_and_peer_key(cell, None).await?.map(|(cell_keys, _)| cell_keys.public_key))
    }

    /// Returns a transfer client that uses the cell's admin token. The cell encrypts secrets for `peer` if both cells
    /// have public keys.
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
        if peer.is_some()
            && let Some((_, Some(peer_key))) = self.cell_keys_and_peer_key(cell, peer).await?
        {
            return Ok(cell_client.with_peer_key(peer_key));
        }

        Ok(cell_client)
    }

    /// Encrypts a backup's encryption key so that only the cell can use it. Returns `None` if the cell's index format
    /// is too old to support tickets.
    pub async fn seal_backup_key(
        &self,
        cell: &CellId,
        account: AccountId,
        key: &BackupKey,
    ) -> Result<Option<SealedBackupKey>, TransferFailure> {
        Ok(self
            .cell_keys_and_peer_key(cell, None)
            .await?
            .map(|(cell_keys, _)| cell_keys.ticket_key.seal_backup_key(&self.env.rng, account, key)))
    }

    pub async fn accepts_tickets(&self, cell: &CellId) -> Result<bool, CellError> {
        Ok(self.cached_or_fetched_keys(cell).await?.is_some())
    }

    pub fn evict_cached_keys(&self, cell: &CellId) {
        self.ticket_key_cache.lock().remove(cell);
    }

    async fn cell_keys_and_peer_key(
        &self,
        cell: &CellId,
        peer: Option<&CellId>,
    ) -> Result<Option<(CellKeys, Option<PublicKey>)>, TransferFailure> {
        let Some(cell_keys) = self.cached_or_fetched_keys(cell).await.map_err(transient_failure)? else {
            return Ok(None);
        };
        let Some(peer) = peer else { return Ok(Some((cell_keys, None))) };
        Ok(self
            .cached_or_fetched_keys(peer)
            .await
            .map_err(transient_failure)?
            .map(|peer| (cell_keys, Some(peer.public_key))))
    }

    async fn cached_or_fetched_keys(&self, cell: &CellId) -> Result<Option<CellKeys>, CellError> {
        let created_at = self.directory.local_cell(cell)?.ok_or_else(|| out_of_service_error(cell))?.created;
        let history = read::secrets::history(&self.directory.local_view()).map_err(DirectoryError::from)?;
        let key_revision = history.key_revision(cell);
        let is_valid =
            |cached: &CachedKeys| cached.cell_created_at == created_at && cached.key_revision == key_revision;
        let now = self.env.clock.now();
        let cached_keys = match self.ticket_key_cache.lock().get_mut(cell).filter(|cached| is_valid(cached)) {
            Some(cached) if now < cached.refresh_at => return Ok(cached.keys.clone()),
            Some(CachedKeys { keys: Some(keys), refresh_at, .. }) => {
                // Postpone the next refresh now, so that other callers keep using the cached keys while this one
                // fetches new ones.
                *refresh_at = now + PUBLIC_KEY_CACHE_TTL;
                Some(keys.clone())
            }
            Some(_) | None => None,
        };

        let keys = match self.fetch_keys(cell).boxed().await {
            Err(error) if cached_keys.is_some() => {
                tracing::debug!(%cell, %error, "cannot refresh the cell's public key");
                return Ok(cached_keys);
            }
            // Keep the cached keys if a node reports none, because a cell that supports tickets never returns to an
            // older format.
            result => result?.or(cached_keys),
        };

        let refresh_at =
            self.env.clock.now() + if keys.is_some() { PUBLIC_KEY_CACHE_TTL } else { TICKETS_UNSUPPORTED_CACHE_TTL };
        self.ticket_key_cache.lock().insert(
            cell.clone(),
            CachedKeys { cell_created_at: created_at, key_revision, refresh_at, keys: keys.clone() },
        );
        Ok(keys)
    }

    /// Fetches a cell's keys. All nodes are called concurrently, so that a hung node does not delay the cutover of a
    /// move.
    async fn fetch_keys(&self, cell: &CellId) -> Result<Option<CellKeys>, CellError> {
        let nodes = self
            .transfer_addresses(cell)?
            .filter(|nodes| !nodes.is_empty())
            .ok_or_else(|| out_of_service_error(cell))?;
        let client = self.admin_client(cell).await?;
        let call_node = |node: SocketAddr| {
            let client = client.clone();
            let call = async move {
                match client
                    .call_json::<(), PublicKey>(Method::POST, node, PUBLIC_KEY_PATH, None, CELL_CALL_TIMEOUT)
                    .await
                {
                    Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
                    Err(error) => Err(error),
                    Ok(public_key) => {
                        let call =
                            client.call_json(Method::GET, node, "/admin/v1/replica", None::<&()>, CELL_CALL_TIMEOUT);
                        call.await.map(|replica: IndexFormatAndDigests| Some((public_key, replica.format)))
                    }
                }
            };

            call.boxed()
        };

        let first_response = select_ok(nodes.into_iter().map(call_node));
        let Some((public_key, format)) = first_response.await.map_err(|error| cell_error(cell, error))?.0 else {
            return Ok(None);
        };
        Ok(Some(CellKeys {
            public_key,
            can_sign_chunks: format >= SIGNED_CHUNKS_FORMAT,
            ticket_key: Arc::new(TicketKey::new(cell, &self.tokens.admin_token(cell).await?)),
        }))
    }
}

fn out_of_service_error(cell: &CellId) -> CellError {
    CellError::Unreachable { cell: cell.clone(), reason: "it is out of service".into() }
}

fn transient_failure(error: CellError) -> TransferFailure {
    TransferFailure::Transient(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ADMIN_TOKEN, ControlPlaneFixture};
    use bulkhead_service::auth::Token;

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

        let peer_key_after_refresh = async |key: Option<PublicKey>, is_down: bool| {
            fixture.fake_cell.lock().public_key = key;
            fixture.fake_cell.lock().forced_status = is_down.then_some(StatusCode::SERVICE_UNAVAILABLE);
            cell_admin
                .ticket_key_cache
                .lock()
                .values_mut()
                .for_each(|cached| cached.refresh_at = cell_admin.env.clock.now());
            let peer_key_of = |ticket| verifier.verify(&ticket, account, Timestamp(0)).expect("valid").peer_key;
            cell_admin.issue_ticket(&access, Timestamp(1)).await.map(|ticket| ticket.and_then(peer_key_of))
        };

        let [first_key, second_key] = [1, 2].map(|byte| Some(PublicKey([byte; 32])));
        assert_eq!(peer_key_after_refresh(None, false).await, Ok(None));
        assert!(
            matches!(peer_key_after_refresh(None, true).await, Err(TransferFailure::Transient(_))),
            "no key is cached, so it is unknown whether the cell supports tickets"
        );
        assert_eq!(peer_key_after_refresh(first_key, false).await, Ok(first_key));
        assert_eq!(peer_key_after_refresh(second_key, true).await, Ok(first_key));

        // Change the cached creation time, so that the cached key appears to belong to an earlier cell with the same
        // name.
        cell_admin.ticket_key_cache.lock().values_mut().for_each(|cached| cached.cell_created_at.0 ^= 1);
        assert!(matches!(peer_key_after_refresh(second_key, true).await, Err(TransferFailure::Transient(_))));
        assert_eq!(peer_key_after_refresh(second_key, false).await, Ok(second_key));
    }
}
