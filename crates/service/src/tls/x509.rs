//! Reads the dates and identifiers of X.509 certificates, and reissues them with later dates. Verification is left to
//! rustls.

use crate::access::Identity;
use bulkhead_model::Timestamp;
use der::{
    Any, DateTime, Decode as _, Encode as _, EncodeValue, Tag, TagNumber, Tagged,
    asn1::{BitStringRef, GeneralizedTime, UintRef, UtcTime},
};
use std::time::{Duration, SystemTime};

/// The tag of the version field, which X.509 version 1 certificates omit.
const VERSION_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(0) };
const EXTENSIONS_TAG: Tag = Tag::ContextSpecific { constructed: true, number: TagNumber(3) };
const KEY_IDENTIFIER_TAG: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(0) };
const DNS_NAME_TAG: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(2) };
const URI_TAG: Tag = Tag::ContextSpecific { constructed: false, number: TagNumber(6) };
/// The object identifier 2.5.29.17.
const SUBJECT_ALTERNATIVE_NAME_OID: &[u8] = &[85, 29, 17];
/// The object identifier 2.5.29.35.
const AUTHORITY_KEY_IDENTIFIER_OID: &[u8] = &[85, 29, 35];

/// A certificate, split into the fields of its signed body.
#[derive(Debug, Clone)]
pub struct Certificate {
    /// The version, serial number, signature algorithm, issuer, validity, subject, subject's public key and extensions.
    body: Vec<Any>,
    /// The index of the serial number in `body`. It is followed by the signature algorithm, issuer, validity and
    /// subject.
    serial_index: usize,
    pub valid_from: Timestamp,
    /// The last second in which the certificate is valid.
    pub expires_at: Timestamp,
}

impl Certificate {
    /// # Errors
    /// Fails if `der` is not a certificate.
    pub fn parse(der: &[u8]) -> der::Result<Self> {
        let [body, _algorithm, _signature] = decode_sequence(&Any::from_der(der)?)?;
        let body: Vec<Any> = body.decode_as()?;
        let serial_index = usize::from(body.first().is_some_and(|first| first.tag() == VERSION_TAG));

        let [not_before, not_after] = decode_sequence(body.get(serial_index + 3).ok_or(Tag::Sequence.length_error())?)?;
        let valid_from = decode_time(&not_before)?;
        let expires_at = decode_time(&not_after)?;

        Ok(Self { body, serial_index, valid_from, expires_at })
    }

    /// The identifier of the issuer's key and the serial number, without their DER headers. `None` if the certificate
    /// has no such identifier.
    pub fn authority_key_id_and_serial(&self) -> Option<(Vec<u8>, Vec<u8>)> {
        let fields = self.extension(AUTHORITY_KEY_IDENTIFIER_OID)?;
        let key_id = contents_if_tagged(fields.first()?, KEY_IDENTIFIER_TAG)?;
        let serial = contents_if_tagged(&self.body[self.serial_index], Tag::Integer)?;
        Some((key_id.into(), serial.into()))
    }

    /// Returns the identity among the subject alternative names, if there is one.
    pub fn identity(&self) -> Option<Identity> {
        let names = self.extension(SUBJECT_ALTERNATIVE_NAME_OID)?;
        names.iter().find_map(|name| Identity::from_uri(str::from_utf8(contents_if_tagged(name, URI_TAG)?).ok()?))
    }

    /// Returns the host names and wildcards among the subject alternative names, in lower case.
    pub fn dns_names(&self) -> Vec<String> {
        let names = self.extension(SUBJECT_ALTERNATIVE_NAME_OID).unwrap_or_default();
        let names = names.iter().filter_map(|name| str::from_utf8(contents_if_tagged(name, DNS_NAME_TAG)?).ok());
        names.map(str::to_ascii_lowercase).collect()
    }

    /// Returns the elements of an extension whose value is a sequence.
    fn extension(&self, id: &[u8]) -> Option<Vec<Any>> {
        let extensions = Vec::<Any>::from_der(contents_if_tagged(self.body.last()?, EXTENSIONS_TAG)?).ok()?;
        let mut extensions = extensions.iter().filter_map(|extension| extension.decode_as::<Vec<Any>>().ok());
        let extension = extensions.find(|fields| {
            fields.first().and_then(|field| contents_if_tagged(field, Tag::ObjectIdentifier)) == Some(id)
        })?;
        Vec::<Any>::from_der(contents_if_tagged(extension.last()?, Tag::OctetString)?).ok()
    }

    /// Returns whether the issuer equals the subject, as in the certificate of a root CA.
    pub fn is_self_signed(&self) -> bool {
        self.body.get(self.serial_index + 2) == self.body.get(self.serial_index + 4)
    }

    /// Returns the same certificate in DER, for the same key, with a new serial number and new dates. `sign` must sign
    /// it with the issuer's key and the same algorithm as before.
    ///
    /// # Errors
    /// Returns the error of `sign`.
    pub fn reissue<E>(
        &self,
        serial: [u8; 16],
        (valid_from, expires_at): (Timestamp, Timestamp),
        sign: impl FnOnce(&[u8]) -> Result<Vec<u8>, E>,
    ) -> Result<Vec<u8>, E> {
        let mut body_fields = self.body.clone();
        body_fields[self.serial_index] = encode(&UintRef::new(&serial).expect(ENCODING_CANNOT_FAIL));
        body_fields[self.serial_index + 3] = encode(&[encode_time(valid_from), encode_time(expires_at)]);
        let body = encode(&body_fields);

        let signature = sign(&body.to_der().expect(ENCODING_CANNOT_FAIL))?;
        let signature = encode(&BitStringRef::from_bytes(&signature).expect(ENCODING_CANNOT_FAIL));
        let algorithm = body_fields[self.serial_index + 1].clone();

        Ok([body, algorithm, signature].to_der().expect(ENCODING_CANNOT_FAIL))
    }
}

/// The `expect` message for DER encoding, which fails only if a length overflows.
const ENCODING_CANNOT_FAIL: &str = "a certificate is far smaller than the largest DER value";

fn encode(value: &(impl Tagged + EncodeValue)) -> Any {
    Any::encode_from(value).expect(ENCODING_CANNOT_FAIL)
}

/// The contents of `value`, if it has this tag.
fn contents_if_tagged(value: &Any, tag: Tag) -> Option<&[u8]> {
    (value.tag() == tag).then(|| value.value())
}

/// Decodes a sequence that must have exactly `N` elements.
fn decode_sequence<const N: usize>(value: &Any) -> der::Result<[Any; N]> {
    value.decode_as::<Vec<Any>>()?.try_into().map_err(|_| Tag::Sequence.length_error().into())
}

/// Reads a certificate's time. Dates before 1970 count as 1970. This uses `yasna`, because `der` rejects such dates and
/// fractions of a second, which would make some existing CAs unusable.
fn decode_time(time: &Any) -> der::Result<Timestamp> {
    let parsed = yasna::parse_der(&time.to_der()?, |reader| {
        if time.tag() == Tag::UtcTime {
            Ok(*reader.read_utctime()?.datetime())
        } else {
            Ok(*reader.read_generalized_time()?.datetime())
        }
    });

    let parsed = parsed.map_err(|_| time.tag().value_error())?;
    Ok(SystemTime::from(parsed).into())
}

/// Writes a time in whole seconds, in the format that RFC 5280 requires for its year.
fn encode_time(time: Timestamp) -> Any {
    // The end of the year 9999 is the last time that a certificate can express.
    let time = DateTime::from_unix_duration(Duration::from_secs(time.unix_seconds())).unwrap_or(DateTime::INFINITY);
    match UtcTime::from_date_time(time) {
        Ok(utc_time) => encode(&utc_time),
        Err(_) => encode(&GeneralizedTime::from_date_time(time)),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use rcgen::{CertificateParams, KeyPair, SigningKey as _, date_time_ymd};

    /// Midnight at the start of 2026-03-01 and of 2051-01-01.
    const MARCH_2026: Timestamp = Timestamp(1_772_323_200_000);
    const YEAR_2051: Timestamp = Timestamp(2_556_144_000_000);

    #[test]
    fn reissued_certificate_differs_only_in_dates_and_serial_number() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
        let mut params = CertificateParams::new(vec!["10.1.1.1".to_owned()]).expect("a name");
        params.not_before = date_time_ymd(2025, 12, 1);
        params.not_after = date_time_ymd(2026, 3, 1);

        let original = params.self_signed(&key).expect("a certificate");
        let parsed = Certificate::parse(original.der()).expect("a certificate");
        assert_eq!(parsed.expires_at, MARCH_2026);
        for expires_at in [MARCH_2026.plus(std::time::Duration::from_secs(1)), YEAR_2051] {
            let reissued = parsed.reissue([0x80; 16], (MARCH_2026, expires_at), |body| key.sign(body)).expect("signed");
            let reissued = Certificate::parse(&reissued).expect("a certificate");
            assert_eq!(reissued.expires_at, expires_at);
            let changed_field_indexes =
                (0..parsed.body.len()).filter(|&field_index| parsed.body[field_index] != reissued.body[field_index]);
            assert_eq!(changed_field_indexes.collect::<Vec<_>>(), [1, 4]);
        }

        assert!(Certificate::parse(b"no certificate").is_err());
        let huge_length_der = [&[0x30, 12, 0x30, 10, 0x02, 0x88][..], &[0xff; 8]].concat();
        assert!(Certificate::parse(&huge_length_der).is_err());
    }

    #[test]
    fn reissuing_with_the_same_serial_number_and_dates_changes_no_byte() {
        // Ed25519 signatures are deterministic.
        let key = KeyPair::generate_for(&rcgen::PKCS_ED25519).expect("randomness");
        let mut serial_with_leading_zeros = [7; 16];
        serial_with_leading_zeros[..2].fill(0);

        for serial in [[0x80; 16], [1; 16], serial_with_leading_zeros] {
            let mut params = CertificateParams::new(vec!["10.1.1.1".to_owned()]).expect("a name");
            params.serial_number = Some(serial.to_vec().into());
            params.not_before = date_time_ymd(2026, 3, 1);
            params.not_after = date_time_ymd(2051, 1, 1);
            let original = params.self_signed(&key).expect("a certificate");

            let parsed = Certificate::parse(original.der()).expect("a certificate");
            let reissued = parsed.reissue(serial, (MARCH_2026, YEAR_2051), |body| key.sign(body)).expect("signed");

            assert_eq!(reissued, original.der().as_ref());
        }
    }

    #[test]
    fn start_dates_before_1970_count_as_1970() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
        for (year, expected) in [(1, 0), (1949, 0), (1950, 0), (1969, 0), (1970, 0), (1971, 31_536_000_000)] {
            let mut params = CertificateParams::default();
            params.not_before = date_time_ymd(year, 1, 1);
            params.not_after = date_time_ymd(2026, 3, 1);

            let parsed = Certificate::parse(params.self_signed(&key).expect("a certificate").der()).expect("valid");

            assert_eq!((parsed.valid_from, parsed.expires_at), (Timestamp(expected), MARCH_2026), "{year}");
        }
    }

    #[test]
    fn fractional_seconds_are_accepted_and_invalid_dates_rejected() {
        let read = |tag, text: &str| decode_time(&Any::new(tag, text.as_bytes()).expect("a value")).ok();

        assert_eq!(read(Tag::GeneralizedTime, "20260301000000.5Z"), Some(Timestamp(MARCH_2026.0 + 500)));
        assert_eq!(read(Tag::UtcTime, "260301000000Z"), Some(MARCH_2026));
        assert_eq!(read(Tag::UtcTime, "601301000000Z"), None);
        assert_eq!(read(Tag::OctetString, "20260301000000Z"), None);
    }

    #[test]
    fn authority_key_id_and_serial_are_returned_without_der_headers() {
        let key = KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).expect("randomness");
        let mut params = CertificateParams::new(vec!["10.1.1.1".to_owned()]).expect("a name");
        params.serial_number = Some(vec![0x87, 0x65].into());
        params.key_identifier_method = rcgen::KeyIdMethod::PreSpecified(vec![1, 2, 3]);

        for expected in [None, Some((vec![1, 2, 3], vec![0, 0x87, 0x65]))] {
            params.use_authority_key_identifier_extension = expected.is_some();
            let parsed = Certificate::parse(params.self_signed(&key).expect("a certificate").der()).expect("valid");

            assert_eq!(parsed.authority_key_id_and_serial(), expected);
        }
    }
}
