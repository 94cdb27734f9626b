//! Sizes with units in blueprint files, such as `bytes = "40TiB"`.
//!
//! They are converted to numbers before the blueprint is deserialized, so they do not affect its hash or stored form.

use crate::blueprint::BlueprintError;
use bytesize::ByteSize;
use toml::{Table, Value};

/// Keys whose value may end in `/s`.
const RATE_KEYS: [&str; 5] =
    ["bytes_per_second", "network_bytes_per_second", "bytes_in", "bytes_out", "throughput_bytes"];
/// Keys whose value is stored in 32 bits.
const U32_KEYS: [&str; 2] = ["chunk_bytes", "inline_bytes_max"];

/// Converts the string value of every key with `bytes` in its name to a number. Returns whether any value was
/// converted.
pub(crate) fn convert_sizes_to_numbers(table: &mut Table, path: &str) -> Result<bool, BlueprintError> {
    let mut converted = false;
    for (key, value) in table.iter_mut() {
        match value {
            Value::Table(inner) => converted |= convert_sizes_to_numbers(inner, &format!("{path}{key}."))?,
            Value::String(text) if key.contains("bytes") => {
                let original_text = text.clone();
                let bytes = parse_size(key, &original_text);
                let bytes = bytes.map_err(|reason| BlueprintError::InvalidSize {
                    key: format!("{path}{key}"),
                    actual: original_text,
                    reason,
                })?;

                *value = Value::Integer(bytes);
                converted = true;
            }
            _ => {}
        }
    }

    Ok(converted)
}

fn parse_size(key: &str, text: &str) -> Result<i64, &'static str> {
    let size = text.strip_suffix("/s").filter(|_| RATE_KEYS.contains(&key)).unwrap_or(text);
    let size: ByteSize = size.parse().map_err(|_| "not a size; use a number of bytes or a string such as \"40TiB\"")?;
    // On overflow, `ByteSize` saturates at `u64::MAX`. That value does not fit in an `i64`, so it is rejected here too.
    let bytes = i64::try_from(size.0).ok();
    bytes.filter(|bytes| !U32_KEYS.contains(&key) || u32::try_from(*bytes).is_ok()).ok_or("too large")
}

#[cfg(test)]
mod tests {
    use crate::Blueprint;

    const AWS_SMALL_BLUEPRINT: &str = include_str!("../../../blueprints/aws-small.toml");

    fn canonical_json_replacing_size(number: u64, size: &str) -> Result<String, String> {
        let text = AWS_SMALL_BLUEPRINT.replace(&format!("= {number} "), &format!("= {size:?} "));
        assert_ne!(text, AWS_SMALL_BLUEPRINT);
        Blueprint::parse(&text).map(|blueprint| blueprint.canonical_json()).map_err(|error| error.to_string())
    }

    #[test]
    fn size_with_unit_has_same_canonical_form_as_number() {
        let expected = Blueprint::parse(AWS_SMALL_BLUEPRINT).expect("valid").canonical_json();
        for (number, size) in [
            (6 << 40, "6TiB"),
            (4 << 40, "4 tib"),
            (4 << 20, "4194304"),
            (16 << 10, "16.384kB"),
            (150 << 20, "150MiB"),
            (500 << 20, "500MiB/s"),
            (600 << 20, "600 MiB/s"),
        ] {
            assert_eq!(canonical_json_replacing_size(number, size).as_ref(), Ok(&expected), "{size}");
        }
    }

    #[test]
    fn invalid_size_is_reported_with_its_key() {
        for size in ["", "lots", "-1GiB", "4 TiBs", "1,5TiB", "6TiB/s"] {
            let error = canonical_json_replacing_size(6 << 40, size).expect_err(size);
            assert!(error.contains(&format!("capacity.bytes is {size:?}, which is not a size")), "{error}");
        }

        for (number, size) in [(6 << 40, "8EiB"), (6 << 40, "99999999999999999999999TiB"), (4 << 20, "4GiB")] {
            let error = canonical_json_replacing_size(number, size).expect_err(size);
            assert!(error.ends_with("which is too large"), "{error}");
        }

        let error = canonical_json_replacing_size(4 << 20, "1GiB").expect_err("out of range");
        assert!(error.contains("is 1073741824 (1.0 GiB), but must be 65536 (64.0 KiB) to"), "{error}");
        assert!(canonical_json_replacing_size(50_000_000, "50MB").is_err(), "a number of objects has no unit");
    }
}
