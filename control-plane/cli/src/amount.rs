//! Parses sizes and counts such as `500GiB`, `1.5TB`, `10k` and `1000000`.

use bytesize::ByteSize;

/// Parses a number with an optional decimal or binary unit, in any letter case.
///
/// # Errors
/// Fails if the number is malformed, negative or too large.
pub fn parse(text: &str) -> Result<u64, String> {
    let text = text.trim().replace(char::is_whitespace, " ");
    // `ByteSize` rounds a fraction of a byte down and saturates on overflow. Therefore reject a fraction that has no
    // unit larger than a byte, and reject a result of `u64::MAX`.
    let has_multiplier = text.trim_end_matches(['b', 'B']).ends_with(char::is_alphabetic);
    let is_valid = |amount: &u64| *amount < u64::MAX && (has_multiplier || !text.contains('.'));
    let amount_with_unit = text.parse::<ByteSize>().ok().map(|size| size.0).filter(is_valid);
    text.parse::<u64>()
        .ok()
        .or(amount_with_unit)
        .ok_or_else(|| "expected an amount such as 500GiB, 10k or 1000000".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn fractions_and_large_amounts_are_exact() {
        assert_eq!(parse("1.5GiB"), Ok(3 << 29));
        assert_eq!(parse("9007199254740993k"), Ok(9_007_199_254_740_993_000));
        assert_eq!(parse("18446744073709551615"), Ok(u64::MAX));
    }

    #[test]
    fn common_units_are_accepted_and_malformed_amounts_rejected() {
        for (text, amount) in
            [("0", 0), ("7", 7), ("10k", 10_000), ("1GiB", 1 << 30), ("2 TB", 2_000_000_000_000), ("5mib", 5 << 20)]
        {
            assert_eq!(parse(text), Ok(amount), "{text}");
        }
        for text in ["", "-5", "1.5", "0.5B", "many", "5 apples", "99999999999999999999", "18446744073709551615k"] {
            assert!(parse(text).is_err_and(|error| error.contains("500GiB")), "{text}");
        }
    }
}
