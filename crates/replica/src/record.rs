//! Versioned binary values: one byte for the format, then postcard.
//!
//! A released format is frozen, and golden tests of each machine pin its bytes. A type may only get fields at its end and variants behind the others, each with
//! the next format; so every older format is read with the types of today. A value is written in the oldest format that can express it, so that members with
//! older builds can read it too.

use crate::machine::StoreError;
use postcard::{Deserializer, de_flavors::Flavor, experimental::serialized_size};
use serde::{Serialize, de::DeserializeOwned};

/// The first format.
pub const V1: u8 = 1;

/// Why bytes do not decode.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub enum FormatError {
    #[error("{what} has no bytes, not even a format version")]
    Empty { what: &'static str },
    #[error("{what} has format version {found}; this build reads {known}")]
    Version { what: &'static str, found: u8, known: u8 },
    #[error("{what} does not decode: {why}")]
    Body { what: &'static str, why: postcard::Error },
    #[error("{what} has {bytes} unexpected trailing bytes")]
    Trailing { what: &'static str, bytes: usize },
}

impl FormatError {
    fn what(&self) -> &'static str {
        match self {
            Self::Empty { what }
            | Self::Version { what, .. }
            | Self::Body { what, .. }
            | Self::Trailing { what, .. } => what,
        }
    }
}

impl From<FormatError> for StoreError {
    fn from(error: FormatError) -> Self {
        StoreError::Corrupt { what: error.what(), why: error.to_string() }
    }
}

/// A type that is stored or sent through the log.
pub trait Record: Serialize + DeserializeOwned {
    /// Its name in error messages.
    const WHAT: &'static str;
    /// Whether more bytes may follow: true only for the front part of a longer record.
    const IS_FRONT: bool = false;
    /// The newest format of this type.
    const NEWEST: u8 = V1;

    /// The oldest format that can express this value.
    fn version(&self) -> u8 {
        V1
    }

    /// How many bytes a value takes less in `format`, because later formats have brought fields. See [`later_fields!`](crate::later_fields).
    fn missing(_format: u8) -> usize {
        0
    }

    /// Appends the value in `format`, which can express it.
    fn write(&self, format: u8, bytes: Vec<u8>) -> Vec<u8> {
        let mut bytes = append(self, bytes);
        bytes.truncate(bytes.len() - Self::missing(format));
        bytes
    }

    /// Reads a value in `format`, and returns how many bytes follow it.
    ///
    /// # Errors
    /// When the bytes are no such value.
    fn read(format: u8, body: &[u8]) -> postcard::Result<(Self, usize)> {
        read_padded(None, body, Self::missing(format))
    }
}

/// Declares the fields that a record got after its first format, each with the format that brought it: a new field is one more line. They are the last fields of
/// the record, in this order, and the default of each is written as zero bytes. So older formats are the same bytes without the zeros at the end.
///
/// In front stands the oldest format that can express the other fields.
#[macro_export]
macro_rules! later_fields {
    ($others:expr; $($($field:ident).+: $format:expr),+ $(,)?) => {
        fn version(&self) -> u8 {
            let others: fn(&Self) -> u8 = $others;
            let mut version = others(self);
            $(if !$crate::record::is_default(&self.$($field).+) {
                version = version.max($format);
            })+
            version
        }

        fn missing(format: u8) -> usize {
            let mut bytes = 0;
            $(if format < $format {
                bytes += $crate::record::size_of_default(|record: &Self| &record.$($field).+);
            })+
            bytes
        }
    };
}

/// Declares records, each with the format that brought it and its name in error messages.
#[macro_export]
macro_rules! records {
    ($($format:expr; $($record:ty => $what:literal),+ $(,)?;)+) => {$($(
        impl $crate::record::Record for $record {
            const WHAT: &'static str = $what;
            const NEWEST: u8 = $format;

            fn version(&self) -> u8 {
                $format
            }
        }
    )+)+};
}

#[doc(hidden)]
pub fn is_default<T: Default + PartialEq>(field: &T) -> bool {
    *field == T::default()
}

#[doc(hidden)]
pub fn size_of_default<R, T: Default + Serialize>(_field: fn(&R) -> &T) -> usize {
    serialized_size(&T::default()).expect("plain data")
}

/// The encoded form of `record`.
pub fn encode<T: Record>(record: &T) -> Vec<u8> {
    let version = record.version();
    record.write(version, vec![version])
}

/// Reads an encoded form.
///
/// # Errors
/// [`FormatError`] when the version is not known or the bytes are not exactly one record.
pub fn decode<T: Record>(bytes: &[u8]) -> Result<T, FormatError> {
    let (&version, body) = bytes.split_first().ok_or(FormatError::Empty { what: T::WHAT })?;
    if !(V1..=T::NEWEST).contains(&version) {
        return Err(FormatError::Version { what: T::WHAT, found: version, known: T::NEWEST });
    }
    let (record, bytes) = T::read(version, body).map_err(|why| FormatError::Body { what: T::WHAT, why })?;
    if bytes > 0 && !T::IS_FRONT {
        return Err(FormatError::Trailing { what: T::WHAT, bytes });
    }
    Ok(record)
}

/// Appends the plain encoding of a value, without a version.
pub fn append<T: Serialize>(value: &T, bytes: Vec<u8>) -> Vec<u8> {
    postcard::to_extend(value, bytes).expect("plain data, and a vector takes all of it")
}

/// Reads the plain encoding of a value as if `zeros` zero bytes followed `body`, and returns how many bytes follow the value. `variant` replaces the number of an
/// enum's variant, which then is not in `body`.
///
/// # Errors
/// When the bytes are no such value.
pub fn read_padded<T: DeserializeOwned>(
    variant: Option<u8>,
    body: &[u8],
    zeros: usize,
) -> postcard::Result<(T, usize)> {
    let mut from = Deserializer::from_flavor(Padded { variant, body, zeros });
    let value = T::deserialize(&mut from)?;
    Ok((value, from.finalize()?))
}

/// The source of [`read_padded`].
struct Padded<'b> {
    variant: Option<u8>,
    body: &'b [u8],
    zeros: usize,
}

impl<'b> Flavor<'b> for Padded<'b> {
    type Remainder = usize;
    type Source = &'b [u8];

    fn pop(&mut self) -> postcard::Result<u8> {
        if let Some(variant) = self.variant.take() {
            return Ok(variant);
        }
        if let Some(byte) = self.body.split_off_first() {
            return Ok(*byte);
        }
        self.zeros = self.zeros.checked_sub(1).ok_or(postcard::Error::DeserializeUnexpectedEnd)?;
        Ok(0)
    }

    fn size_hint(&self) -> Option<usize> {
        Some(self.body.len())
    }

    fn try_take_n(&mut self, count: usize) -> postcard::Result<&'b [u8]> {
        self.body.split_off(..count).ok_or(postcard::Error::DeserializeUnexpectedEnd)
    }

    fn finalize(self) -> postcard::Result<usize> {
        Ok(self.body.len() + self.zeros)
    }
}

/// The value of an entry whose key says everything.
impl Record for () {
    const WHAT: &'static str = "an index entry";
}

/// The outcome of a command.
impl<D: Record, R: Record> Record for Result<D, R> {
    const WHAT: &'static str = "an outcome";
    const NEWEST: u8 = if D::NEWEST > R::NEWEST { D::NEWEST } else { R::NEWEST };

    fn version(&self) -> u8 {
        match self {
            Ok(done) => done.version(),
            Err(refusal) => refusal.version(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde::Deserialize;

    /// A record that got `more` in format 2 and `last` in format 3.
    #[derive(Debug, Clone, Default, PartialEq, Serialize, Deserialize)]
    struct Grown {
        first: u64,
        more: (Option<u64>, Vec<u8>),
        last: String,
    }

    impl Record for Grown {
        const WHAT: &'static str = "a record";
        const NEWEST: u8 = 3;

        later_fields! { |_| V1; more: 2, last: 3 }
    }

    #[test]
    fn a_record_is_written_in_the_oldest_format_that_can_express_it() {
        let old = Grown { first: 7, ..Grown::default() };
        let newer = Grown { more: (Some(5), vec![9]), ..old.clone() };
        let newest = Grown { last: "x".into(), ..old.clone() };
        for (record, bytes) in [(old, &[1, 7][..]), (newer, &[2, 7, 1, 5, 1, 9]), (newest, &[3, 7, 0, 0, 1, b'x'])] {
            assert_eq!(encode(&record), bytes);
            assert_eq!(decode::<Grown>(bytes), Ok(record));
        }
    }

    #[test]
    fn bytes_that_are_cut_short_or_go_on_are_no_record_in_any_format() {
        for bytes in [&[1, 7, 0][..], &[1], &[2, 7], &[2, 7, 0], &[2, 7, 0, 0, 0], &[3, 7, 0, 0], &[4, 7, 0, 0, 0], &[]]
        {
            assert!(decode::<Grown>(bytes).is_err(), "{bytes:?}");
        }
    }
}
