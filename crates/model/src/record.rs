//! Versioned binary values: one byte for the format version, followed by the postcard encoding.
//!
//! A released format never changes, and the golden tests of each state machine check its bytes. A type may only gain
//! fields at its end and variants after the existing ones, each with the next format version, so every older format can
//! be read with the current types. A row is written in the oldest format that can express it, so that replicas with
//! different builds write the same bytes. A command is written in the [floor's](crate::upgrade_floor) format, unless it
//! needs a newer one.

use postcard::{DecodeError, Deserializer, DeserializerError, UnexpectedEnd, de_flavors::Flavor, serialized_size};
use serde::{Serialize, de::DeserializeOwned};
use std::convert::Infallible;

/// The first format version.
pub const V1: u8 = 1;

/// Most records fit into this many bytes, so their buffer never has to grow.
const ENCODING_BYTES_RESERVED: usize = 128;

/// Why postcard cannot decode a value. Messages print it with `{:?}`, because its `Display` form omits the cause.
pub type BodyError = DeserializerError<UnexpectedEnd, Infallible>;

/// The error for bytes that end before their value does.
pub const TRUNCATED_BODY: BodyError = DeserializerError::Decode(DecodeError::Pop(UnexpectedEnd));

/// Why bytes do not decode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("{type_name} has no bytes, not even a format version")]
    Empty { type_name: &'static str },
    #[error("{type_name} has format version {found}; this build reads {newest_supported}")]
    UnsupportedVersion { type_name: &'static str, found: u8, newest_supported: u8 },
    #[error("{type_name} does not decode: {error:?}")]
    MalformedBody { type_name: &'static str, error: BodyError },
    #[error("{type_name} has {bytes} unexpected trailing bytes")]
    TrailingBytes { type_name: &'static str, bytes: usize },
}

impl FormatError {
    pub fn type_name(&self) -> &'static str {
        match self {
            Self::Empty { type_name }
            | Self::UnsupportedVersion { type_name, .. }
            | Self::MalformedBody { type_name, .. }
            | Self::TrailingBytes { type_name, .. } => type_name,
        }
    }
}

/// A type that is stored or sent through the log.
pub trait Record: Serialize + DeserializeOwned {
    /// The name of the type in error messages.
    const TYPE_NAME: &'static str;
    /// Whether more bytes may follow: true only for a type that is the prefix of a longer record.
    const ALLOWS_TRAILING_BYTES: bool = false;
    /// The newest format of this type.
    const NEWEST_FORMAT: u8 = V1;

    /// Returns the format in which this value is written.
    fn version(&self) -> u8 {
        V1
    }

    /// Returns the number of trailing bytes that `format` omits, because they belong to fields that were added in later
    /// formats. See [`fields_added_later!`](crate::fields_added_later).
    fn omitted_bytes(_format: u8) -> usize {
        0
    }

    /// Appends the encoding of this value in `format` to `bytes`. The format must be able to express the value.
    fn write(&self, format: u8, bytes: Vec<u8>) -> Vec<u8> {
        let mut bytes = append_unversioned(self, bytes);
        bytes.truncate(bytes.len() - Self::omitted_bytes(format));
        bytes
    }

    /// Reads a value in `format`. Returns the value and the number of bytes that follow it.
    ///
    /// # Errors
    /// Fails if the bytes are not a valid value of this type.
    fn read(format: u8, body: &[u8]) -> Result<(Self, usize), BodyError> {
        read_padded(None, body, Self::omitted_bytes(format))
    }
}

/// Declares the fields that were added to a record after its first format, each with the format that introduced it.
/// They must be the last fields of the record, in this order, and the default of each must be encoded as zero-valued
/// bytes. An older format is then the same encoding without the trailing zeros.
///
/// The first argument, `$others`, is a function that returns the oldest format that can express the record's other
/// fields.
#[macro_export]
macro_rules! fields_added_later {
    ($others:expr; $($($field:ident).+: $format:expr),+ $(,)?) => {
        fn version(&self) -> u8 {
            let others: fn(&Self) -> u8 = $others;
            let mut version = others(self);
            $(if !$crate::record::is_default(&self.$($field).+) {
                version = version.max($format);
            })+
            version
        }

        fn omitted_bytes(format: u8) -> usize {
            let mut bytes = 0;
            $(if format < $format {
                bytes += $crate::record::size_of_default(|record: &Self| &record.$($field).+);
            })+
            bytes
        }
    };
}

/// Implements [`Record`] for types that have a single format. Each group of arguments is a format version, followed by
/// `Type => "name in error messages"` pairs.
#[macro_export]
macro_rules! records {
    ($($format:expr; $($record:ty => $what:literal),+ $(,)?;)+) => {$($(
        impl $crate::record::Record for $record {
            const TYPE_NAME: &'static str = $what;
            const NEWEST_FORMAT: u8 = $format;

            fn version(&self) -> u8 {
                $format
            }
        }
    )+)+};
}

/// Implements [`Record`] for a type that is stored as [`Tagged`](crate::tagged::Tagged), which every new record should
/// be. After the type's first format, list each field that was added later with its format, oldest first.
#[macro_export]
macro_rules! tagged_record {
    ($record:ty => $name:literal, $first_format:expr $(, $field:ident: $format:expr)*) => {
        impl $crate::record::Record for $record {
            const TYPE_NAME: &'static str = $name;
            const NEWEST_FORMAT: u8 = *[$first_format $(, $format)*].last().expect("there is a first format");

            fn version(&self) -> u8 {
                $first_format$(.max(if $crate::record::is_default(&self.$field) { 0 } else { $format }))*
            }

            fn write(&self, _format: u8, bytes: Vec<u8>) -> Vec<u8> {
                $crate::record::append_unversioned(&$crate::tagged::Tagged(self), bytes)
            }

            fn read(_format: u8, body: &[u8]) -> Result<(Self, usize), $crate::record::BodyError> {
                $crate::record::read_padded(None, body, 0).map(|($crate::tagged::Tagged(value), rest)| (value, rest))
            }
        }
    };
}

#[doc(hidden)]
pub fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

#[doc(hidden)]
pub fn size_of_default<R, T: Default + Serialize>(_field: fn(&R) -> &T) -> usize {
    serialized_size(&T::default()).expect("plain data always serializes")
}

/// The encoded form of `record`.
pub fn encode<T: Record>(record: &T) -> Vec<u8> {
    let version = record.version();
    let mut bytes = Vec::with_capacity(ENCODING_BYTES_RESERVED);
    bytes.push(version);
    record.write(version, bytes)
}

/// Decodes a record.
///
/// # Errors
/// Returns a [`FormatError`] if the version is not known or the bytes are not exactly one record.
pub fn decode<T: Record>(bytes: &[u8]) -> Result<T, FormatError> {
    let (&version, body) = bytes.split_first().ok_or(FormatError::Empty { type_name: T::TYPE_NAME })?;
    if !(V1..=T::NEWEST_FORMAT).contains(&version) {
        return Err(FormatError::UnsupportedVersion {
            type_name: T::TYPE_NAME,
            found: version,
            newest_supported: T::NEWEST_FORMAT,
        });
    }

    let (record, trailing_bytes) =
        T::read(version, body).map_err(|error| FormatError::MalformedBody { type_name: T::TYPE_NAME, error })?;
    if trailing_bytes > 0 && !T::ALLOWS_TRAILING_BYTES {
        return Err(FormatError::TrailingBytes { type_name: T::TYPE_NAME, bytes: trailing_bytes });
    }
    Ok(record)
}

/// Appends the postcard encoding of a value, without a format byte.
pub fn append_unversioned<T: Serialize>(value: &T, bytes: Vec<u8>) -> Vec<u8> {
    postcard::serialize_with_flavor(value, bytes).expect("serializing plain data into a Vec cannot fail")
}

/// Reads the postcard encoding of a value as if `padding_len` zero bytes followed `body`. Returns the value and the
/// number of bytes that follow it. If `variant` is given, it is used as the enum's variant number, which `body` then
/// does not contain.
///
/// # Errors
/// Fails if the bytes are not a valid value of this type.
pub fn read_padded<T: DeserializeOwned>(
    variant: Option<u8>,
    body: &[u8],
    padding_len: usize,
) -> Result<(T, usize), BodyError> {
    let mut deserializer = Deserializer::from_flavor(ZeroPaddedSource { variant, body, padding_len });
    let value = T::deserialize(&mut deserializer)?;
    Ok((value, deserializer.finalize()?))
}

/// The input of [`read_padded`]: an optional variant number, then `body`, then `padding_len` zero bytes.
struct ZeroPaddedSource<'b> {
    variant: Option<u8>,
    body: &'b [u8],
    padding_len: usize,
}

impl<'b> Flavor<'b> for ZeroPaddedSource<'b> {
    type Remainder = usize;
    type PopError = UnexpectedEnd;
    type FinalizeError = Infallible;

    fn pop(&mut self) -> Result<u8, UnexpectedEnd> {
        if let Some(variant) = self.variant.take() {
            return Ok(variant);
        }
        if let Some(byte) = self.body.split_off_first() {
            return Ok(*byte);
        }
        self.padding_len = self.padding_len.checked_sub(1).ok_or(UnexpectedEnd)?;
        Ok(0)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.body.len())
    }

    fn try_take_n(&mut self, count: usize) -> Result<&'b [u8], UnexpectedEnd> {
        self.body.split_off(..count).ok_or(UnexpectedEnd)
    }

    fn finalize(self) -> Result<usize, Infallible> {
        Ok(self.body.len() + self.padding_len)
    }
}

/// The value of a row whose key holds all the information.
impl Record for () {
    const TYPE_NAME: &'static str = "an index entry";
}

/// The outcome of a command: its response or its rejection.
impl<D: Record, R: Record> Record for Result<D, R> {
    const TYPE_NAME: &'static str = "an outcome";
    const NEWEST_FORMAT: u8 = if D::NEWEST_FORMAT > R::NEWEST_FORMAT { D::NEWEST_FORMAT } else { R::NEWEST_FORMAT };

    fn version(&self) -> u8 {
        match self {
            Ok(value) => value.version(),
            Err(rejection) => rejection.version(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    /// A record that gained one field in format 2 and another in format 3.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    struct ExtendedRecord {
        first: u64,
        #[serde(rename = "more")]
        added_in_v2: (Option<u64>, Vec<u8>),
        #[serde(rename = "last")]
        added_in_v3: String,
    }

    impl Record for ExtendedRecord {
        const TYPE_NAME: &'static str = "a record";
        const NEWEST_FORMAT: u8 = 3;

        fields_added_later! { |_| V1; added_in_v2: 2, added_in_v3: 3 }
    }

    #[test]
    fn record_is_written_in_oldest_format_that_can_express_it() {
        let old = ExtendedRecord { first: 7, ..ExtendedRecord::default() };
        let newer = ExtendedRecord { added_in_v2: (Some(5), vec![9]), ..old.clone() };
        let newest = ExtendedRecord { added_in_v3: "x".into(), ..old.clone() };
        for (record, bytes) in [(old, &[1, 7][..]), (newer, &[2, 7, 1, 5, 1, 9]), (newest, &[3, 7, 0, 0, 1, b'x'])] {
            assert_eq!(encode(&record), bytes);
            assert_eq!(decode::<ExtendedRecord>(bytes), Ok(record));
        }
    }

    #[test]
    fn truncated_or_overlong_bytes_are_rejected_in_every_format() {
        for bytes in [&[1, 7, 0][..], &[1], &[2, 7], &[2, 7, 0], &[2, 7, 0, 0, 0], &[3, 7, 0, 0], &[4, 7, 0, 0, 0], &[]]
        {
            assert!(decode::<ExtendedRecord>(bytes).is_err(), "{bytes:?}");
        }
    }
}
