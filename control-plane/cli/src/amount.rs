//! Amounts as people write them: `500GiB`, `10k`, `1000000`.

/// Factors by their names. Case counts for none of them.
const UNITS: [(&str, u64); 13] = [
    ("", 1),
    ("k", 1_000),
    ("m", 1_000_000),
    ("g", 1_000_000_000),
    ("t", 1_000_000_000_000),
    ("kb", 1_000),
    ("mb", 1_000_000),
    ("gb", 1_000_000_000),
    ("tb", 1_000_000_000_000),
    ("kib", 1 << 10),
    ("mib", 1 << 20),
    ("gib", 1 << 30),
    ("tib", 1 << 40),
];

/// Reads a whole number with a unit, or without one.
///
/// # Errors
/// What is allowed.
pub fn parse(text: &str) -> Result<u64, String> {
    let end = text.find(|letter: char| !letter.is_ascii_digit()).unwrap_or(text.len());
    let (digits, unit) = text.split_at(end);
    let factor = UNITS.iter().find(|(name, _)| name.eq_ignore_ascii_case(unit.trim()));
    let amount = digits.parse::<u64>().ok().zip(factor).and_then(|(number, (_, factor))| number.checked_mul(*factor));
    amount.ok_or_else(|| "a whole number from 0 on, such as 500GiB, 10k or 1000000".to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_have_the_units_that_people_write() {
        for (text, amount) in
            [("0", 0), ("7", 7), ("10k", 10_000), ("1GiB", 1 << 30), ("2 TB", 2_000_000_000_000), ("5mib", 5 << 20)]
        {
            assert_eq!(parse(text), Ok(amount), "{text}");
        }
        for text in ["", "-5", "1.5G", "many", "5 apples", "99999999999999999999", "18446744073709551615k"] {
            assert!(parse(text).is_err_and(|error| error.contains("500GiB")), "{text}");
        }
    }
}
