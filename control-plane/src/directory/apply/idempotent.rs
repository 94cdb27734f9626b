//! Requests with an idempotency key, which are executed once, and their responses.

use crate::directory::{
    change_set::ChangeSet,
    command::{Done, Outcome, Refusal},
    read,
    record::{Answered, Idempotent},
};
use bulkhead_replica::StoreError;

/// Stores a new request. For a known one, returns the response.
pub fn begin(set: &mut ChangeSet<'_>, key: String, request: String) -> Result<Outcome, StoreError> {
    match read::idempotent(set.view, &key)? {
        Some(known) if known.request != request => Ok(Err(Refusal::IdempotencyMismatch(key))),
        Some(known) => Ok(Ok(Done::Again { answer: known.answer })),
        None => {
            set.begin_idempotent(key, request)?;
            Ok(Ok(Done::First))
        }
    }
}

/// Stores a response. `None` forgets the request, so that it may be repeated.
pub fn finish(set: &mut ChangeSet<'_>, key: String, answer: Option<Answered>) -> Result<Outcome, StoreError> {
    if let Some(known) = read::idempotent(set.view, &key)? {
        match answer {
            Some(answer) => set.put_idempotent(&key, &Idempotent { answer: Some(answer), ..known }),
            None => set.delete_idempotent(&key),
        }
    }
    Ok(Ok(Done::Ok))
}
