//! Validation of bucket names and object keys according to S3's rules.

/// The longest object key, in bytes of UTF-8.
pub const KEY_BYTES_MAX: usize = 1024;

/// The reason why a bucket name is invalid. The message is returned to the client in `InvalidBucketName`.
#[derive(Debug, Clone, Copy, PartialEq, Eq, thiserror::Error)]
pub enum BucketNameError {
    #[error("a bucket name must be 3 to 63 characters long")]
    Length,
    #[error("a bucket name can contain only a-z, 0-9, '.' and '-'")]
    Character,
    #[error("a bucket name must begin and end with a letter or a digit")]
    FirstOrLastCharacter,
    #[error("a bucket name must not contain '..', '.-' or '-.'")]
    AdjacentPunctuation,
    #[error("a bucket name must not be formatted as an IP address")]
    IpAddress,
    #[error(
        "a bucket name must not begin with xn--, sthree- or amzn-s3-demo-, or end with -s3alias, --ol-s3, .mrap, \
         --x-s3, --table-s3 or -an"
    )]
    Reserved,
}

/// Checks a name for a *new* bucket against S3's general-purpose bucket rules.
///
/// # Errors
/// The first rule that the name breaks.
pub fn check_bucket_name(name: &str) -> Result<(), BucketNameError> {
    const RESERVED_PREFIXES: [&str; 3] = ["xn--", "sthree-", "amzn-s3-demo-"];
    const RESERVED_SUFFIXES: [&str; 6] = ["-s3alias", "--ol-s3", ".mrap", "--x-s3", "--table-s3", "-an"];
    let bytes = name.as_bytes();
    if !(3..=63).contains(&bytes.len()) {
        return Err(BucketNameError::Length);
    }

    let is_alphanumeric = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit();
    if !bytes.iter().all(|&b| is_alphanumeric(b) || b == b'.' || b == b'-') {
        return Err(BucketNameError::Character);
    }
    if !is_alphanumeric(bytes[0]) || !is_alphanumeric(bytes[bytes.len() - 1]) {
        return Err(BucketNameError::FirstOrLastCharacter);
    }
    if ["..", ".-", "-."].iter().any(|pair| name.contains(pair)) {
        return Err(BucketNameError::AdjacentPunctuation);
    }
    if name.parse::<std::net::Ipv4Addr>().is_ok() {
        return Err(BucketNameError::IpAddress);
    }
    if RESERVED_PREFIXES.iter().any(|p| name.starts_with(p)) || RESERVED_SUFFIXES.iter().any(|s| name.ends_with(s)) {
        return Err(BucketNameError::Reserved);
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ordinary_names_are_accepted() {
        let longest = "a".repeat(63);
        for name in ["abc", "my-bucket", "my.bucket.eu", "0a0", longest.as_str()] {
            assert_eq!(check_bucket_name(name), Ok(()), "{name}");
        }
    }

    #[test]
    fn invalid_names_report_the_violated_rule() {
        let too_long = "a".repeat(64);
        for (name, error) in [
            ("ab", BucketNameError::Length),
            (too_long.as_str(), BucketNameError::Length),
            ("Upper", BucketNameError::Character),
            ("under_score", BucketNameError::Character),
            ("-abc", BucketNameError::FirstOrLastCharacter),
            ("abc.", BucketNameError::FirstOrLastCharacter),
            ("a..b", BucketNameError::AdjacentPunctuation),
            ("a.-b", BucketNameError::AdjacentPunctuation),
            ("192.168.5.4", BucketNameError::IpAddress),
            ("xn--abc", BucketNameError::Reserved),
            ("abc-s3alias", BucketNameError::Reserved),
            ("abc--table-s3", BucketNameError::Reserved),
            ("logs-123456789012-eu-west-1-an", BucketNameError::Reserved),
        ] {
            assert_eq!(check_bucket_name(name), Err(error), "{name}");
        }
    }
}
