//! Requests with an idempotency key, which are executed once, and their responses.

use crate::directory::{
    change_set::{ChangeSet, Decision},
    command::{Done, Refusal},
    read,
    record::{Answered, Idempotent},
};

/// Stores a new request. For a known one, returns the response.
pub fn begin(set: &mut ChangeSet<'_>, key: String, request: String) -> Decision {
    match read::idempotent(set.view, &key)? {
        Some(known) if known.request != request => Err(Refusal::IdempotencyMismatch(key).into()),
        Some(known) => Ok(Done::Again { answer: known.answer }),
        None => {
            set.begin_idempotent(key, request)?;
            Ok(Done::First)
        }
    }
}

/// Stores a response. `None` forgets the request, so that it may be repeated.
pub fn finish(set: &mut ChangeSet<'_>, key: String, answer: Option<Answered>) -> Decision {
    if let Some(known) = read::idempotent(set.view, &key)? {
        match answer {
            Some(answer) => set.put_idempotent(&key, &Idempotent { answer: Some(answer), ..known }),
            None => set.delete_idempotent(&key),
        }
    }
    Ok(Done::Ok)
}
