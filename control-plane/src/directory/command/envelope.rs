//! The envelope of a command in the Raft log: its time, its caller and the tag that identifies its type.

use super::Command;
use crate::directory::format::{self, NEWEST, Record, V2, V14};
use bulkhead_model::{Timestamp, upgrade_floor::DIRECTORY_FORMAT_FLOOR};
use bulkhead_raft_store::fields_added_later;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt::{self, Debug};

const FIRST_SELF_DESCRIBING_SET: u32 = 90;

/// A command set: a type that defines the commands of one feature, such as hosts or backups. [`crate::machine`] uses
/// its tag to choose the function that applies a command.
pub trait DirectoryCommand: Serialize + DeserializeOwned + Debug + Send + Sync + 'static {
    /// The number that identifies this command set, written before each of its commands in the log. It must never
    /// change. [`Command`] has no tag: its variant indexes, 0 to 58, appear in that position instead.
    ///
    /// A set whose tag is 90 or above is [self-describing](bulkhead_model::tagged), so its commands can gain fields.
    const TAG: Option<u32>;

    /// The format in which the command is written. Every command that the floor lacks must return the format that added
    /// it, so that the leader rejects it while a member cannot read it.
    fn required_format(&self) -> u8 {
        const { assert!(!matches!(Self::TAG, Some(FIRST_SELF_DESCRIBING_SET..)), "the floor lacks this command set") };
        DIRECTORY_FORMAT_FLOOR
    }

    /// Returns the command's name in the audit log.
    fn name(&self) -> String {
        variant_name(self)
    }
}

/// The serialized name of an enum's variant. The audit log stores it, so a renamed variant needs `#[serde(rename)]`.
pub fn variant_name(value: &impl Serialize) -> String {
    serde_variant::to_variant_name(value).expect("commands that are not enums define their own names").to_owned()
}

/// A command as it is stored in the Raft log.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "C: DirectoryCommand")]
pub struct CommandEnvelope<C = Command> {
    /// The proposer's wall-clock time. An earlier one than the directory's does not set that back.
    pub time: Timestamp,
    #[serde(with = "prefixed")]
    pub command: C,
    /// The caller, for the audit log. `None` in directory format 1.
    pub caller: Option<String>,
    /// The time by which the command lets revocations expire, if the proposer's clock has jumped. Otherwise that is
    /// `time`. Requires directory format 14.
    pub expiry_time: Option<Timestamp>,
}

impl<C: DirectoryCommand> Record for CommandEnvelope<C> {
    const TYPE_NAME: &'static str = "command";
    const NEWEST_FORMAT: u8 = NEWEST;

    fields_added_later! { |envelope| envelope.command.required_format(); caller: V2, expiry_time: V14 }
}

/// Encodes a command preceded by its tag. In postcard, this gives the same bytes as an enum variant whose index is the
/// tag.
mod prefixed {
    use super::{DirectoryCommand, FIRST_SELF_DESCRIBING_SET};
    use bulkhead_model::tagged::Tagged;
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer, de::Error as _};

    pub fn serialize<C: DirectoryCommand, S: Serializer>(command: &C, serializer: S) -> Result<S::Ok, S::Error> {
        match C::TAG {
            Some(tag @ FIRST_SELF_DESCRIBING_SET..) => (tag, Tagged(command)).serialize(serializer),
            Some(tag) => (tag, command).serialize(serializer),
            None => command.serialize(serializer),
        }
    }

    pub fn deserialize<'de, C: DirectoryCommand, D: Deserializer<'de>>(deserializer: D) -> Result<C, D::Error> {
        let Some(expected) = C::TAG else { return C::deserialize(deserializer) };
        let (tag, command) = if expected >= FIRST_SELF_DESCRIBING_SET {
            <(u32, Tagged<C>)>::deserialize(deserializer).map(|(tag, Tagged(command))| (tag, command))?
        } else {
            <(u32, C)>::deserialize(deserializer)?
        };
        if tag == expected { Ok(command) } else { Err(D::Error::custom("the command is of another subject")) }
    }
}

/// Returns the tag of the command in an encoded [`CommandEnvelope`], or `None` if the envelope is too short to have
/// one.
pub fn command_tag(envelope: &[u8]) -> Option<u32> {
    let ((_time, tag), _) = postcard::take_from_bytes::<(Timestamp, u32)>(envelope.get(1..)?).ok()?;
    Some(tag)
}

type EncodeFn = Box<dyn FnOnce(Timestamp, Option<String>, Option<Timestamp>) -> Vec<u8> + Send + Sync>;

/// A command of any command set that is about to be proposed.
pub struct Proposal {
    /// The version of the directory's format that the command needs.
    pub format_version: u8,
    encode_fn: EncodeFn,
}

impl Proposal {
    /// The encoded [`CommandEnvelope`].
    pub fn encode(self, time: Timestamp, caller: Option<String>, expiry_time: Option<Timestamp>) -> Vec<u8> {
        (self.encode_fn)(time, caller, expiry_time)
    }
}

impl<C: DirectoryCommand> From<C> for Proposal {
    fn from(command: C) -> Self {
        let version = command.required_format();
        Self {
            format_version: version,
            encode_fn: Box::new(move |time, caller, expiry_time| {
                format::encode(&CommandEnvelope { time, command, caller, expiry_time })
            }),
        }
    }
}

impl Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of format {}", self.format_version)
    }
}
