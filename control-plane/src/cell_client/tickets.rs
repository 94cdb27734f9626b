//! Issues tickets for transfer workers, and caches the public keys of cells.
//!
//! Every failure here is transient, because it says nothing about an account's data.

use super::{CellError, Cells, cell_error};
use crate::limits::{CELL_CALL_DEADLINE, OLD_FORMAT_CACHED, PUBLIC_KEY_CACHED};
use bulkhead_model::{AccountId, CellId, Timestamp};
use bulkhead_moves::{
    Link,
    backup::BackupKey,
    call::Failure,
    ticket::{Claims, Grant, PUBLIC_KEY_PATH, PublicKey, SealedKey, Ticket, TicketKey},
};
use futures::{FutureExt as _, future::select_ok};
use http::{Method, StatusCode};
use std::{net::SocketAddr, sync::Arc};
use tokio::time::Instant;

/// The permissions of a job in one cell.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Access {
    pub cell: CellId,
    pub account: AccountId,
    pub grant: Grant,
    /// The cell to which secrets are sealed, or from which they come.
    pub peer: Option<CellId>,
}

#[derive(Clone)]
struct Keys {
    public: PublicKey,
    tickets: Arc<TicketKey>,
}

#[derive(Clone)]
pub(super) struct CachedKeys {
    /// Distinguishes the cell from an earlier one with the same name.
    created: Timestamp,
    refresh_at: Instant,
    /// `None` if the cell's format is older than tickets.
    keys: Option<Keys>,
}

impl Cells {
    /// Returns `None` if the cell or its peer has a format that is older than tickets.
    ///
    /// # Errors
    /// When a cell's keys are not cached and cannot be fetched. The same applies to the functions below.
    pub async fn ticket(&self, access: &Access, expires: Timestamp) -> Result<Option<Ticket>, Failure> {
        let Some((own, peer)) = self.pair(&access.cell, access.peer.as_ref()).await? else { return Ok(None) };
        Ok(Some(own.tickets.issue(&Claims { account: access.account, grant: access.grant.clone(), peer, expires })))
    }

    /// Like [`Self::ticket`], for a peer that does not use the key of its cell.
    pub(super) async fn ticket_with_peer(
        &self,
        access: &Access,
        peer: PublicKey,
        expires: Timestamp,
    ) -> Result<Option<Ticket>, Failure> {
        let claims = Claims { account: access.account, grant: access.grant.clone(), peer: Some(peer), expires };
        Ok(self.pair(&access.cell, None).await?.map(|(own, _)| own.tickets.issue(&claims)))
    }

    pub(super) async fn public_key(&self, cell: &CellId) -> Result<Option<PublicKey>, Failure> {
        Ok(self.pair(cell, None).await?.map(|(own, _)| own.public))
    }

    /// A link with the admin token. The cell seals secrets to `peer` if both have public keys.
    pub async fn paired_link(&self, cell: &CellId, account: AccountId, peer: Option<&CellId>) -> Result<Link, Failure> {
        let nodes = self.transfer_addresses(cell).map_err(transient)?.ok_or_else(|| transient(out_of_service(cell)))?;
        let link = Link::new(cell.clone(), account, self.client(cell).await.map_err(transient)?, &nodes);
        if peer.is_some()
            && let Some((_, Some(peer))) = self.pair(cell, peer).await?
        {
            return Ok(link.paired(peer));
        }
        Ok(link)
    }

    /// Returns `None` if the cell's format is older than tickets.
    pub async fn seal_backup_key(
        &self,
        cell: &CellId,
        account: AccountId,
        key: &BackupKey,
    ) -> Result<Option<SealedKey>, Failure> {
        Ok(self.pair(cell, None).await?.map(|(own, _)| own.tickets.seal(&self.env.rng, account, key)))
    }

    pub async fn accepts_tickets(&self, cell: &CellId) -> Result<bool, CellError> {
        Ok(self.keys_of(cell).await?.is_some())
    }

    pub fn forget_keys(&self, cell: &CellId) {
        self.keys.lock().remove(cell);
    }

    async fn pair(&self, cell: &CellId, peer: Option<&CellId>) -> Result<Option<(Keys, Option<PublicKey>)>, Failure> {
        let Some(own) = self.keys_of(cell).await.map_err(transient)? else { return Ok(None) };
        let Some(peer) = peer else { return Ok(Some((own, None))) };
        Ok(self.keys_of(peer).await.map_err(transient)?.map(|peer| (own, Some(peer.public))))
    }

    async fn keys_of(&self, cell: &CellId) -> Result<Option<Keys>, CellError> {
        let created = self.directory.local_cell(cell)?.ok_or_else(|| out_of_service(cell))?.created;
        let now = self.env.clock.now();
        let known = match self.keys.lock().get_mut(cell).filter(|cached| cached.created == created) {
            Some(cached) if now < cached.refresh_at => return Ok(cached.keys.clone()),
            Some(CachedKeys { keys: Some(keys), refresh_at, .. }) => {
                // Only one caller waits for the refresh.
                *refresh_at = now + PUBLIC_KEY_CACHED;
                Some(keys.clone())
            }
            Some(_) | None => None,
        };
        let keys = match self.fetch_keys(cell).boxed().await {
            Err(error) if known.is_some() => {
                tracing::debug!(%cell, %error, "cannot refresh the cell's public key");
                return Ok(known);
            }
            // A cell never returns to an older format.
            fetched => fetched?.or(known),
        };
        let refresh_at = self.env.clock.now() + if keys.is_some() { PUBLIC_KEY_CACHED } else { OLD_FORMAT_CACHED };
        self.keys.lock().insert(cell.clone(), CachedKeys { created, refresh_at, keys: keys.clone() });
        Ok(keys)
    }

    /// Asks all nodes at once, so that a hung node does not delay a cutover.
    async fn fetch_keys(&self, cell: &CellId) -> Result<Option<Keys>, CellError> {
        let nodes =
            self.transfer_addresses(cell)?.filter(|nodes| !nodes.is_empty()).ok_or_else(|| out_of_service(cell))?;
        let client = self.client(cell).await?;
        let ask = |node: SocketAddr| {
            let client = client.clone();
            let asked = async move {
                match client.json::<(), PublicKey>(Method::POST, node, PUBLIC_KEY_PATH, None, CELL_CALL_DEADLINE).await
                {
                    Err(error) if error.status() == Some(StatusCode::NOT_FOUND) => Ok(None),
                    answer => answer.map(Some),
                }
            };
            asked.boxed()
        };
        let first = select_ok(nodes.into_iter().map(ask));
        let Some(public) = first.await.map_err(|error| cell_error(cell, error))?.0 else { return Ok(None) };
        Ok(Some(Keys { public, tickets: Arc::new(TicketKey::new(cell, &self.tokens.admin_of(cell).await?)) }))
    }
}

fn out_of_service(cell: &CellId) -> CellError {
    CellError::Unreachable { cell: cell.clone(), why: "it is out of service".into() }
}

fn transient(error: CellError) -> Failure {
    Failure::Transient(error.to_string())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::testing::{ADMIN, World};
    use bulkhead_service::auth::Token;

    #[tokio::test]
    async fn a_cached_key_survives_an_outage_but_not_its_cell() {
        let world = World::start().await;
        let cell: CellId = "c1".parse().expect("a label");
        let cells = &world.cx.cells;
        let account = AccountId::PROBE;
        let access =
            Access { cell: cell.clone(), account, grant: Grant::SendReplicas { job: 0 }, peer: Some(cell.clone()) };
        let verifier = TicketKey::new(&cell, &Token::new(ADMIN).expect("long enough"));
        let refreshed_peer = async |key: Option<PublicKey>, is_down: bool| {
            world.cell.lock().public_key = key;
            world.cell.lock().broken = is_down.then_some(StatusCode::SERVICE_UNAVAILABLE);
            cells.keys.lock().values_mut().for_each(|cached| cached.refresh_at = cells.env.clock.now());
            let peer = |ticket| verifier.verify(&ticket, account, Timestamp(0)).expect("valid").peer;
            cells.ticket(&access, Timestamp(1)).await.map(|ticket| ticket.and_then(peer))
        };
        let [first, second] = [1, 2].map(|byte| Some(PublicKey([byte; 32])));
        assert_eq!(refreshed_peer(None, false).await, Ok(None));
        assert!(matches!(refreshed_peer(None, true).await, Err(Failure::Transient(_))), "the format is unknown");
        assert_eq!(refreshed_peer(first, false).await, Ok(first));
        assert_eq!(refreshed_peer(second, true).await, Ok(first));

        // The cached key now belongs to an earlier cell with the same name.
        cells.keys.lock().values_mut().for_each(|cached| cached.created.0 ^= 1);
        assert!(matches!(refreshed_peer(second, true).await, Err(Failure::Transient(_))));
        assert_eq!(refreshed_peer(second, false).await, Ok(second));
    }
}
