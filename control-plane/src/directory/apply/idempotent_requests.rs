//! Stores requests that have an idempotency key, and their responses, so that each request is executed once.

use crate::directory::{
    change_set::{ApplyResult, ChangeSet},
    command::{CommandResult, Rejection},
    read,
    record::{IdempotentRequest, StoredResponse},
};

/// Stores a new request. If the idempotency key already exists, returns the stored response.
pub fn start(changes: &mut ChangeSet<'_>, key: String, request_digest: String) -> ApplyResult {
    match read::idempotent_request(changes.view, &key)? {
        Some(existing) if existing.request_digest != request_digest => Err(Rejection::IdempotencyMismatch(key).into()),
        Some(existing) => Ok(CommandResult::DuplicateRequest { response: existing.response }),
        None => {
            changes.start_idempotent_request(key, request_digest)?;
            Ok(CommandResult::NewRequest)
        }
    }
}

/// Stores a response. `None` deletes the request, so that it can be retried.
pub fn finish(changes: &mut ChangeSet<'_>, key: String, response: Option<StoredResponse>) -> ApplyResult {
    if let Some(existing) = read::idempotent_request(changes.view, &key)? {
        match response {
            Some(response) => {
                changes.put_idempotent_request(&key, &IdempotentRequest { response: Some(response), ..existing })
            }
            None => changes.delete_idempotent_request(&key),
        }
    }

    Ok(CommandResult::Ok)
}
