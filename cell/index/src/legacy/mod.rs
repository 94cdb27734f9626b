//! Superseded commands, and the stored shapes that differ from the types which the rest of the code uses. Nothing here
//! may change, because Raft logs, stores and backups contain these bytes.
//!
//! A command or record is converted when it is read if that gives exactly the same result. Otherwise the command is
//! applied here by its old rules. A superseded variant keeps its position in its enum, and its name ends with the
//! format that added it.

mod commands;
mod events;
pub(crate) mod first_commands;
mod lifecycle_rules;
mod user_keys;

pub use commands::{
    BeginRewind, ChangePresence, ConfirmLifecycleRules, DeleteCopy, Import, PutAccount, PutLimits, PutSettings,
    Replica, RetiredCommand,
};
pub(crate) use events::{StoredMessageBody, needs_tagged_form};
pub(crate) use lifecycle_rules::StoredLifecycleRule;
pub(crate) use user_keys::StoredUserKey;
