//! Checks for queued messages before an account's deletion starts. The cell would reject the deletion too, but only
//! after the account's requests had been interrupted.

use crate::{
    context::Context,
    directory::{read, rules::account},
    http::error::HttpError,
    limits::QUEUED_MESSAGE_COUNT_TIMEOUT,
};
use bulkhead_model::{AccountId, text};

/// Fails if the cell reports queued messages. The cell checks again when it deletes the account, so this check passes
/// if the cell does not respond.
pub async fn check_no_queued_messages(cx: &Context, id: AccountId) -> Result<(), HttpError> {
    let record = read::account(&cx.directory.linearizable_view().await?, id)?;
    // Check only an account that is in service and has no buckets. Any other account has buckets (so the deletion is
    // rejected anyway), was never usable, or is already being deleted.
    let Some(record) = record.filter(|record| record.bucket_count == 0 && account::is_routed(record.state)) else {
        return Ok(());
    };

    if let Ok(Ok(Some(messages @ 1..))) =
        tokio::time::timeout(QUEUED_MESSAGE_COUNT_TIMEOUT, cx.cell_admin.queued_message_count(&record.cell, id)).await
    {
        return Err(HttpError::conflict(format!(
            "account {id} still has {}; empty its queues, or add --purge to delete them with the account",
            text::format_count(messages, "queued message")
        )));
    }

    Ok(())
}
