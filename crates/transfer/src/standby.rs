//! Updates and verifies a standby, which is a permanent copy of an account in another region. The cell that serves the
//! account is called the *primary*. Data is transferred in *pages* (batches of index rows), and compared by *digests*
//! (checksums of those rows).

use crate::{
    AccountPresence, CellClient, PresenceCommand, Throttle,
    call::{self, AccountDigests, AccountStatus, Call, Chunk, ExportedPage, PresenceCommandParams, TransferFailure},
    copy_deletion::{self, DiscardProof},
    import_session,
    signed_digests::{DigestKey, DigestSigner, DigestStatement, SignedDigests, WithSignedDigests},
    transfer,
};
use bulkhead_model::Epoch;
use serde::{Deserialize, Serialize};

/// Creates or resumes the copy that is identified by `start_epoch`. Both cells then keep their change feeds
/// indefinitely.
///
/// # Errors
/// Fails if a cell does not confirm a call.
pub async fn prepare(
    primary: &CellClient,
    copy: &CellClient,
    start_epoch: Epoch,
) -> Result<AccountStatus, TransferFailure> {
    let kept_copy_epoch = match copy.status().await?.presence {
        AccountPresence::Copy { start_epoch: existing_epoch } => Some(existing_epoch),
        AccountPresence::Absent { .. } | AccountPresence::Serving { .. } | AccountPresence::Fenced { .. } => None,
    };

    let params =
        PresenceCommandParams { feed_consumer: primary.feed_consumer_name(), ..PresenceCommandParams::default() };
    let status = copy.change_presence(PresenceCommand::Prepare { start_epoch, kept_copy_epoch }, params).await?;
    // The copy needs its own change feed to keep its digests up to date, and to allow the account to return to the
    // primary after a failover.
    copy.call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: primary.feed_consumer_name() }).await?;

    // Register the feed consumer only before its first read. If it has expired since, registering it again would hide
    // the missing entries.
    if status.next_feed_entry.is_none() {
        primary.call::<()>(&Call::AddPermanentFeedConsumer { feed_consumer: copy.feed_consumer_name() }).await?;
    }
    Ok(status)
}

/// Deletes a copy that is incomplete or was restored from a backup. Any other copy is kept.
pub async fn delete_incomplete_or_restored_copy(copy: &CellClient) -> Result<(), TransferFailure> {
    if copy.call(&Call::IsCopyIncompleteOrRestored).await == Ok(false) {
        return Ok(());
    }
    copy_deletion::delete_any_copy(copy, DiscardProof::IncompleteOrRestored).await
}

/// The digests of an account and its standby at the same position in the change feed. Each cell's digests are combined
/// into one hash, so that the size does not depend on the number of buckets.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct StandbyDigests {
    #[serde(rename = "home")]
    primary_hash: [u8; 16],
    #[serde(rename = "copy")]
    copy_hash: [u8; 16],
    /// Describes the first difference to the operator.
    #[serde(rename = "detail")]
    difference: Option<String>,
    /// The digests that the primary and the standby have signed. `None` if the job does not require signatures.
    pub signed: Option<Box<[SignedDigests; 2]>>,
}

impl StandbyDigests {
    pub fn new(primary: &AccountDigests, copy: &AccountDigests) -> Self {
        let hash = |account_digests: &AccountDigests| {
            xxhash_rust::xxh3::xxh3_128(&call::encode(&(account_digests.account, &account_digests.buckets)))
                .to_be_bytes()
        };
        let difference = primary.first_difference(copy);
        Self { primary_hash: hash(primary), copy_hash: hash(copy), difference, signed: None }
    }

    /// Returns the primary's statement if both cells have signed their digests at the same position, and their
    /// statements agree with [`Self::first_difference`].
    pub fn authenticate(&self, key: &DigestKey) -> Option<&DigestStatement> {
        let [primary, copy] = self.signed.as_deref()?;
        let primary = key.open(DigestSigner::Primary, primary)?;
        let copy = key.open(DigestSigner::Standby, copy)?;
        let is_reported_correctly = (primary.hash == copy.hash) == self.first_difference().is_none();
        (primary.position == copy.position && is_reported_correctly).then_some(primary)
    }

    pub fn first_difference(&self) -> Option<&str> {
        (self.primary_hash != self.copy_hash).then(|| self.difference.as_deref().unwrap_or("the checksums differ"))
    }
}

/// The state of the standby after some pages were transferred.
pub struct UpdateOutcome {
    pub status: AccountStatus,
    pub has_caught_up: bool,
    pub digests: Option<StandbyDigests>,
}

/// Transfers some pages. If `should_verify` is set and the copy is then up to date, also reads the digests of both
/// cells.
///
/// # Errors
/// [`TransferFailure::Permanent`] if the feed no longer has the entries that the copy needs.
pub async fn update(
    (primary, copy): (&CellClient, &CellClient),
    start_epoch: Epoch,
    status: AccountStatus,
    should_verify: bool,
    throttle: &Throttle,
) -> Result<UpdateOutcome, TransferFailure> {
    let started_at = throttle.clock.now();
    let position = status.position.clone();
    let response = if should_verify {
        primary.call(&Call::ExportWithDigests { feed_consumer: copy.feed_consumer_name(), position }).await
    } else {
        let exported = transfer::export_first_page(primary, copy, position).await;
        exported.map(|exported| WithSignedDigests { response: (exported, None), signed: None })
    };

    let export: WithSignedDigests<(ExportedPage, Option<AccountDigests>)> =
        import_session::make_transient_if_copy_advanced(response, copy, status.import_step).await?;
    let (exported, primary_digests) = export.response;
    // Treat import failures as transient, so that the standby is kept. A standby that accepts no more pages, for
    // example in a full cell, is still better than none.
    let copy_outcome =
        transfer::copy_pages_starting_with((primary, copy), start_epoch, status, exported, throttle).await;
    let copy_outcome = copy_outcome.map_err(|failure| TransferFailure::Transient(failure.to_string()))?;
    let mut outcome =
        UpdateOutcome { status: copy_outcome.status, has_caught_up: copy_outcome.has_caught_up, digests: None };

    if !copy_outcome.has_caught_up {
        if copy_outcome.is_either_cell_busy
            && primary.status().await?.feed_end <= outcome.status.next_feed_entry.unwrap_or(0)
        {
            throttle.yield_to_tenants(throttle.clock.now() - started_at).await;
        }
    } else if should_verify
        && primary.call::<bool>(&Call::AdvanceDigests).await? & copy.call::<bool>(&Call::AdvanceDigests).await?
    {
        let Some(primary_digests) = primary_digests else { return Ok(outcome) };
        let copy_digests: WithSignedDigests<AccountDigests> = copy.call(&Call::GetDigests).await?;
        let signed = export.signed.zip(copy_digests.signed).map(|pair| Box::new(pair.into()));
        let digests = StandbyDigests { signed, ..StandbyDigests::new(&primary_digests, &copy_digests.response) };
        // Discard the digests if another worker has imported a page in the meantime, because they would be from
        // different positions.
        let current_status = copy.status().await?;
        outcome.digests = ((current_status.presence, current_status.import_step)
            == (outcome.status.presence, outcome.status.import_step))
            .then_some(digests);
        outcome.status = current_status;
    }

    Ok(outcome)
}

/// Asks the two cells whether the standby can still be updated and compared, without transferring any of its data.
///
/// # Errors
/// [`TransferFailure::Permanent`] in the cases in which [`update`] fails permanently.
pub async fn check_can_update(primary: &CellClient, copy: &CellClient) -> Result<(), TransferFailure> {
    let AccountStatus { position, import_step, .. } = copy.status().await?;
    let response = primary.call::<()>(&Call::CheckExport { feed_consumer: copy.feed_consumer_name(), position }).await;
    import_session::make_transient_if_copy_advanced(response, copy, import_step).await?;

    if primary.call::<bool>(&Call::AdvanceDigests).await? & copy.call::<bool>(&Call::AdvanceDigests).await? {
        copy.call::<AccountDigests>(&Call::GetDigests).await?;
    }
    Ok(())
}

/// Writes a test chunk and reads it back, to check that even an idle standby can accept writes.
pub async fn check_canary_write(copy: &CellClient, test_chunk: Chunk) -> Result<(), TransferFailure> {
    if copy.call::<Chunk>(&Call::WriteAndReadCanary(test_chunk.clone())).await? == test_chunk {
        return Ok(());
    }
    Err(TransferFailure::Transient("a test write to the standby was read back with different contents".into())
        .in_cell(&copy.cell))
}
