//! Identifiers: newtypes that accept only valid text.

#![allow(clippy::disallowed_methods, reason = "the `JsonSchema` derive generates calls to `unwrap`")]

use schemars::JsonSchema;
use serde::{Deserialize, Deserializer, Serialize, Serializer, de::Error as _};
use sha2::{Digest, Sha256};
use std::{fmt, str::FromStr};

/// The error for text that is not a valid identifier. It describes the allowed format.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("{text:?} is not {kind}: expected {allowed}")]
pub struct InvalidId {
    text: String,
    kind: &'static str,
    allowed: &'static str,
}

impl InvalidId {
    fn new(text: &str, kind: &'static str, allowed: &'static str) -> Self {
        Self { text: text.chars().take(64).collect(), kind, allowed }
    }
}

/// Implements serde through `Display` and `FromStr`, so that JSON and the binary form contain the human-readable text.
macro_rules! serde_as_text {
    ($($id:ty),+) => {$(
        impl Serialize for $id {
            fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
                to.collect_str(self)
            }
        }
        impl<'de> Deserialize<'de> for $id {
            fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
                let text = std::borrow::Cow::<'de, str>::deserialize(from)?;
                text.parse().map_err(D::Error::custom)
            }
        }
    )+};
}

/// An account: 12 decimal digits, as in ARNs.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct AccountId(u64);

impl AccountId {
    const ALLOWED_FORMAT: &'static str = "exactly 12 decimal digits with no leading zero";
    /// The smallest account id. Ids never start with 0, so they are safe from tools that drop leading zeros.
    pub const FIRST: u64 = 100_000_000_000;
    /// One past the largest account id.
    pub const END: u64 = 1_000_000_000_000;

    /// The first id that is never assigned to tenants. Certification uses these ids in a cell before it accepts
    /// tenants. They are not recorded in the control plane.
    pub const FIRST_RESERVED_FOR_TESTING: u64 = Self::END - 1_000_000;

    /// The account that sends [probes](crate::probe). It has the last reserved id.
    pub const PROBE: Self = Self(Self::END - 1);

    /// Whether the id is reserved for certifications or probes.
    pub fn is_reserved_for_testing(self) -> bool {
        self.0 >= Self::FIRST_RESERVED_FOR_TESTING
    }

    /// The id with this numeric value.
    ///
    /// # Errors
    /// When the value does not have exactly 12 digits.
    pub fn new(value: u64) -> Result<Self, InvalidId> {
        if (Self::FIRST..Self::END).contains(&value) {
            Ok(Self(value))
        } else {
            Err(InvalidId::new(&value.to_string(), "an account id", Self::ALLOWED_FORMAT))
        }
    }

    /// The numeric value, for compact keys.
    pub fn value(self) -> u64 {
        self.0
    }

    /// The canonical user id S3 shows as an owner: hex SHA-256 of the 12 digits.
    pub fn canonical_id(self) -> String {
        hex::encode(Sha256::digest(self.to_string()))
    }
}

impl fmt::Display for AccountId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:012}", self.0)
    }
}

impl FromStr for AccountId {
    type Err = InvalidId;
    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let invalid = || InvalidId::new(text, "an account id", Self::ALLOWED_FORMAT);
        if text.len() != 12 || !text.bytes().all(|b| b.is_ascii_digit()) {
            return Err(invalid());
        }
        text.parse().ok().and_then(|value| Self::new(value).ok()).ok_or_else(invalid)
    }
}

/// Text identifiers that differ only in their alphabet and length.
macro_rules! text_id {
    ($(#[$doc:meta])* $name:ident, $what:literal, $allowed:literal, $valid:expr) => {
        $(#[$doc])*
        #[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub struct $name(Box<str>);

        impl $name {
            /// The text.
            pub fn as_str(&self) -> &str {
                &self.0
            }
        }

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                f.write_str(&self.0)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                let valid: fn(&str) -> bool = $valid;
                if valid(text) { Ok(Self(text.into())) } else { Err(InvalidId::new(text, $what, $allowed)) }
            }
        }
    };
}

fn is_valid_label(text: &str) -> bool {
    (1..=32).contains(&text.len())
        && text.bytes().all(|b| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-')
        && !text.starts_with('-')
        && !text.ends_with('-')
}

text_id!(
    /// A cell, for example `c1`.
    CellId,
    "a cell id",
    "1 to 32 characters from a-z, 0-9 and '-', with no '-' at the start or end",
    is_valid_label
);
text_id!(
    /// An availability zone, for example `az-a`: a group of machines that can fail together.
    Az,
    "an AZ",
    "1 to 32 characters from a-z, 0-9 and '-', with no '-' at the start or end",
    is_valid_label
);
text_id!(
    /// A server in a self-hosted fleet, for example `rack1-a`.
    HostName,
    "a host name",
    "1 to 32 characters from a-z, 0-9 and '-', with no '-' at the start or end",
    is_valid_label
);
text_id!(
    /// The public half of a credential. Bulkhead generates ids of the [standard form](Self::has_standard_form), and
    /// only those may be stored where an older build can read them. Any other id was chosen for a
    /// [custom key](crate::api::custom_keys).
    AccessKeyId,
    "an access key id",
    "3 to 256 bytes, without commas, control characters, or spaces at either end",
    |text| (3..=256).contains(&text.len()) && text.trim() == text && !text.chars().any(|c| c == ',' || c.is_control())
);

/// The prefix of IAM users' access key ids. Root user key ids are generated by the control plane and never contain a
/// `1`.
const USER_KEY_PREFIX: &str = "BK1";
/// The prefix of the ids that [`AccessKeyId::routing_id`] returns.
const ROUTING_ID_PREFIX: &str = "BK0";
const PURGE_KEY_PREFIX: &str = "BKPURGE0";
const BASE32: &[u8; 32] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZ234567";
/// The number of [`BASE32`] digits needed to encode any account id.
const ACCOUNT_DIGITS: usize = 8;
const RANDOM_DIGITS: usize = 20 - USER_KEY_PREFIX.len() - ACCOUNT_DIGITS;

impl AccessKeyId {
    /// Creates the id of a user's key. The id encodes the account, so that a router can find the account's cell without
    /// an entry for the key.
    pub fn for_user(account: AccountId, random: u64) -> Self {
        let digits = |number: u64, count: usize| {
            (0..count)
                .rev()
                .map(move |position| char::from(BASE32[usize::try_from(number >> (5 * position) & 31).unwrap_or(0)]))
        };

        let id: String = USER_KEY_PREFIX
            .chars()
            .chain(digits(account.value(), ACCOUNT_DIGITS))
            .chain(digits(random, RANDOM_DIGITS))
            .collect();

        Self(id.into())
    }

    /// Creates the id of a root key that the control plane uses briefly. It encodes the account as a user's key does,
    /// but ends with a 0, which those never do.
    pub fn for_temporary_root(account: AccountId, random: u64) -> Self {
        Self(format!("{:.19}0", Self::for_user(account, random).as_str()).into())
    }

    pub fn is_temporary_root(&self) -> bool {
        self.embedded_account_id().is_some() && self.0.ends_with('0')
    }

    /// The id of the key with which the control plane deletes the data of an account.
    pub fn for_purge(account: AccountId) -> Self {
        Self(format!("{PURGE_KEY_PREFIX}{account}").into())
    }

    /// Whether the id has 20 characters from A-Z and 0-9, as in AWS.
    pub fn has_standard_form(&self) -> bool {
        self.0.len() == 20 && self.0.bytes().all(|b| b.is_ascii_uppercase() || b.is_ascii_digit())
    }

    /// Whether the id has a form to which Bulkhead gives a meaning, so that it cannot be chosen.
    pub fn is_reserved(&self) -> bool {
        let prefixes = [USER_KEY_PREFIX, ROUTING_ID_PREFIX, PURGE_KEY_PREFIX, crate::probe::ACCESS_KEY_ID];
        self.has_standard_form() && prefixes.iter().any(|prefix| self.0.starts_with(prefix))
    }

    /// The id under which the routing table, the directory and the index list a custom key: 85 bits of this id's hash.
    /// It has the standard form, so routers of every build accept a table that contains it. This function is part of
    /// stored formats and must not change.
    pub fn routing_id(&self) -> Self {
        let hash = Sha256::digest(self.0.as_bytes());
        let digits = hash.iter().map(|byte| char::from(BASE32[usize::from(byte & 31)]));
        let id: String = ROUTING_ID_PREFIX.chars().chain(digits).take(20).collect();
        Self(id.into())
    }

    /// The account encoded in the id, if this is a user's key.
    pub fn embedded_account_id(&self) -> Option<AccountId> {
        let digits =
            self.0.strip_prefix(USER_KEY_PREFIX).filter(|_| self.has_standard_form())?.get(..ACCOUNT_DIGITS)?;
        let number = digits.bytes().try_fold(0, |number, digit| {
            BASE32.iter().position(|symbol| *symbol == digit).map(|value| number << 5 | value as u64)
        });
        AccountId::new(number?).ok()
    }
}

/// Numeric identifiers that print as a decimal number.
macro_rules! number_id {
    ($($(#[$doc:meta])* $name:ident, $what:literal;)+) => {$(
        $(#[$doc])*
        #[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Default, Serialize, Deserialize, JsonSchema)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                self.0.fmt(f)
            }
        }

        impl FromStr for $name {
            type Err = InvalidId;
            fn from_str(text: &str) -> Result<Self, InvalidId> {
                text.parse().map(Self).map_err(|_| InvalidId::new(text, $what, "a decimal number below 2^64"))
            }
        }
    )+};
}

number_id! {
    /// A node of a cell or of the control plane. Never reused: a wiped node rejoins with a new id.
    NodeId, "a node id";
    /// An account's epoch, which increases whenever the account changes cells. A request carries the epoch under which
    /// it was routed.
    Epoch, "an epoch";
    /// Identifies a claim, which is an account's reservation of a bucket name. A later claim of the same name has a
    /// larger id.
    ClaimId, "a claim id";
}

/// The globally unique id of a client request: 128 random bits, written as 32 upper-case hex digits.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct RequestId(pub u128);

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032X}", self.0)
    }
}

impl FromStr for RequestId {
    type Err = InvalidId;
    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let invalid = || InvalidId::new(text, "a request id", "exactly 32 hex digits");
        if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_hexdigit()) {
            return Err(invalid());
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| invalid())
    }
}

/// The permanent id of a fleet: 128 random bits, written as 32 lower-case hex digits. It is generated once and stored
/// by the directory, every cell and every router, so that none of them accepts data from another fleet.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct FleetId(pub u128);

impl fmt::Display for FleetId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl FromStr for FleetId {
    type Err = InvalidId;
    fn from_str(text: &str) -> Result<Self, InvalidId> {
        let invalid = || InvalidId::new(text, "a fleet id", "exactly 32 lowercase hex digits");
        if text.len() != 32 || !text.bytes().all(|b| b.is_ascii_digit() || (b'a'..=b'f').contains(&b)) {
            return Err(invalid());
        }
        u128::from_str_radix(text, 16).map(Self).map_err(|_| invalid())
    }
}

serde_as_text!(AccountId, CellId, Az, HostName, AccessKeyId, RequestId, FleetId);

/// The schema of an identifier that is written as text.
macro_rules! schema_as_text {
    ($($id:ident: $pattern:literal),+ $(,)?) => {$(
        impl JsonSchema for $id {
            fn schema_name() -> std::borrow::Cow<'static, str> {
                stringify!($id).into()
            }
            fn json_schema(_: &mut schemars::SchemaGenerator) -> schemars::Schema {
                schemars::json_schema!({ "type": "string", "pattern": $pattern })
            }
        }
    )+};
}

schema_as_text!(
    AccountId: "^[1-9][0-9]{11}$",
    CellId: "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$",
    Az: "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$",
    HostName: "^[a-z0-9]([a-z0-9-]{0,30}[a-z0-9])?$",
    AccessKeyId: "^[^,]{1,256}$",
    FleetId: "^[0-9a-f]{32}$",
);

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn account_id_requires_twelve_digits() {
        let id: AccountId = "123456789012".parse().expect("twelve digits");
        assert_eq!(id.to_string(), "123456789012");
        for invalid_text in ["12345678901", "1234567890123", "12345678901a", "012345678901", ""] {
            assert!(invalid_text.parse::<AccountId>().is_err(), "{invalid_text} was accepted");
        }
    }

    #[test]
    fn canonical_id_is_hash_of_digits() {
        let id: AccountId = "123456789012".parse().expect("twelve digits");
        assert_eq!(id.canonical_id(), "2a33349e7e606a8ad2e30e3c84521f9377450cf09083e162e0a9b1480ce0f972");
    }

    #[test]
    fn user_key_id_encodes_its_account() {
        for account in [AccountId::FIRST, 123_456_789_012, AccountId::END - 1] {
            let account = AccountId::new(account).expect("in range");
            let key = AccessKeyId::for_user(account, u64::MAX);
            assert_eq!((key.as_str().parse(), key.embedded_account_id()), (Ok(key.clone()), Some(account)), "{key}");
        }
        for other in ["AKIAIOSFODNN7EXAMPLE", "BKABCDEFGHIJKLMNOPQR", "BK1AAAAAAAAAAAAAAAAA"] {
            assert_eq!(other.parse::<AccessKeyId>().expect("a key id").embedded_account_id(), None, "{other}");
        }
    }

    #[test]
    fn purge_key_id_is_valid_and_uses_reserved_prefix() {
        let account = AccountId::new(123_456_789_012).expect("in range");
        let key = AccessKeyId::for_purge(account);
        assert_eq!((key.as_str(), key.as_str().parse()), ("BKPURGE0123456789012", Ok(key.clone())));
    }

    #[test]
    fn invalid_id_error_describes_allowed_format() {
        let error = "AK".parse::<AccessKeyId>().expect_err("too short");
        assert_eq!(
            error.to_string(),
            "\"AK\" is not an access key id: expected 3 to 256 bytes, without commas, control characters, or spaces at \
             either end"
        );
    }

    #[test]
    fn any_key_id_except_reserved_forms_can_be_chosen() {
        let account = AccountId::new(123_456_789_012).expect("in range");
        let user_key = AccessKeyId::for_user(account, 1);
        let longer_id = format!("{user_key}x");
        for text in ["abc", "a b/c@d:e=f", "éa", "BK1", "BKABCDEFGHIJKLMNOPQR", longer_id.as_str()] {
            let key: AccessKeyId = text.parse().expect("a key id");
            assert!(!key.is_reserved() && key.embedded_account_id().is_none(), "{text}");
        }
        for key in [user_key.routing_id(), user_key, AccessKeyId::for_purge(account), crate::probe::access_key_id()] {
            assert!(key.is_reserved(), "{key}");
        }
        for text in [" abc", "abc ", "a,b", "a\nb", "x".repeat(257).as_str()] {
            assert!(text.parse::<AccessKeyId>().is_err(), "{text:?} was accepted");
        }
    }

    #[test]
    fn routing_id_never_changes() {
        let key: AccessKeyId = "minioadmin".parse().expect("a key id");
        assert_eq!(key.routing_id().as_str(), "BK0NYYRODQFEX47QQUHE");
    }

    #[test]
    fn request_id_keeps_leading_zeros() {
        let id = RequestId(0xAB);
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(id.to_string().len(), 32);
    }

    #[test]
    fn fleet_id_keeps_leading_zeros_and_requires_canonical_form() {
        let id = FleetId(0xAB);
        assert_eq!(id.to_string().parse(), Ok(id));
        for invalid_text in ["ab".to_owned(), id.to_string().to_uppercase(), "+".repeat(32)] {
            assert!(invalid_text.parse::<FleetId>().is_err(), "{invalid_text} was accepted");
        }
    }

    #[test]
    fn cell_id_must_be_a_valid_label() {
        assert!("c1".parse::<CellId>().is_ok());
        for invalid_text in ["", "C1", "-c", "c-", "c_1"] {
            assert!(invalid_text.parse::<CellId>().is_err(), "{invalid_text} was accepted");
        }
    }
}
