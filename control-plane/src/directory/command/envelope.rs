//! The envelope of a command in the log: its time, its caller and the tag of its command set.

use super::Command;
use crate::directory::format::{self, NEWEST, Record, V2};
use bulkhead_model::Timestamp;
use bulkhead_replica::later_fields;
use serde::{Deserialize, Serialize, de::DeserializeOwned};
use std::fmt::{self, Debug};

/// The commands of one subject, as an enum. [`crate::machine`] dispatches on the tag.
pub trait CommandSet: Serialize + DeserializeOwned + Debug + Send + Sync + 'static {
    /// The number that precedes each command in the log. It never changes. [`Command`] has none, because its variants are the numbers 0 to 58.
    const TAG: Option<u32>;

    /// The oldest format that has this command.
    fn version(&self) -> u8;

    /// The name in the audit log.
    fn name(&self) -> String {
        variant_name(self)
    }
}

/// The name of an enum's variant.
pub fn variant_name(value: &impl Debug) -> String {
    format!("{value:?}").split(|c: char| !c.is_alphanumeric()).next().unwrap_or_default().to_owned()
}

/// A command as the log has it.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(bound = "C: CommandSet")]
pub struct Envelope<C = Command> {
    /// The proposer's wall time. The directory's time never goes back.
    pub time: Timestamp,
    #[serde(with = "tagged")]
    pub command: C,
    /// The caller, for the audit log. `None` in format 1.
    pub who: Option<String>,
}

impl<C: CommandSet> Record for Envelope<C> {
    const WHAT: &'static str = "command";
    const NEWEST: u8 = NEWEST;

    later_fields! { |envelope| envelope.command.version(); who: V2 }
}

/// Postcard writes a tag and a command exactly as it writes a variant with that number.
mod tagged {
    use super::CommandSet;
    use serde::{Deserialize, Deserializer, Serialize as _, Serializer, de::Error as _};

    pub fn serialize<C: CommandSet, S: Serializer>(command: &C, to: S) -> Result<S::Ok, S::Error> {
        match C::TAG {
            Some(tag) => (tag, command).serialize(to),
            None => command.serialize(to),
        }
    }

    pub fn deserialize<'de, C: CommandSet, D: Deserializer<'de>>(from: D) -> Result<C, D::Error> {
        let Some(expected) = C::TAG else { return C::deserialize(from) };
        let (tag, command) = <(u32, C)>::deserialize(from)?;
        if tag == expected { Ok(command) } else { Err(D::Error::custom("the command is of another subject")) }
    }
}

/// The first number of the command in an encoded [`Envelope`]; `None` if it is too short to have one.
pub fn tag(envelope: &[u8]) -> Option<u32> {
    let ((_time, tag), _) = postcard::take_from_bytes::<(Timestamp, u32)>(envelope.get(1..)?).ok()?;
    Some(tag)
}

type Seal = Box<dyn FnOnce(Timestamp, Option<String>) -> Vec<u8> + Send + Sync>;

/// A command of any subject that is about to be proposed.
pub struct Proposal {
    /// The oldest format that has the command.
    pub version: u8,
    seal: Seal,
}

impl Proposal {
    /// The encoded [`Envelope`].
    pub fn encode(self, time: Timestamp, who: Option<String>) -> Vec<u8> {
        (self.seal)(time, who)
    }
}

impl<C: CommandSet> From<C> for Proposal {
    fn from(command: C) -> Self {
        let version = command.version();
        Self { version, seal: Box::new(move |time, who| format::encode(&Envelope { time, command, who })) }
    }
}

impl Debug for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "a command of format {}", self.version)
    }
}
