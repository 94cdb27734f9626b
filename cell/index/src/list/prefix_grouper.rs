//! Pure functions that group keys into common prefixes.

/// Prefix and delimiter of a listing.
#[derive(Debug, Clone, Copy)]
pub(super) struct PrefixGrouper<'q> {
    pub prefix: &'q str,
    pub delimiter: Option<&'q str>,
}

impl<'q> PrefixGrouper<'q> {
    /// An empty delimiter is treated as no delimiter, as in S3.
    pub fn new(prefix: &'q str, delimiter: Option<&'q str>) -> Self {
        Self { prefix, delimiter: delimiter.filter(|delimiter| !delimiter.is_empty()) }
    }

    /// Returns the length of the common prefix that represents `key`, up to and including the first delimiter after the
    /// listing's prefix. `key` must start with the listing's prefix.
    pub fn common_prefix_len(&self, key: &[u8]) -> Option<usize> {
        let delimiter = self.delimiter?.as_bytes();
        let rest = key.get(self.prefix.len()..)?;
        let delimiter_offset = match delimiter {
            [byte] => rest.iter().position(|b| b == byte)?,
            multibyte_delimiter => {
                rest.windows(multibyte_delimiter.len()).position(|window| window == multibyte_delimiter)?
            }
        };

        Some(self.prefix.len() + delimiter_offset + delimiter.len())
    }

    /// Whether the pagination marker is itself a common prefix. If so, the previous page has already covered all keys
    /// under it.
    pub fn is_common_prefix(&self, marker: &str) -> bool {
        marker.starts_with(self.prefix) && self.common_prefix_len(marker.as_bytes()) == Some(marker.len())
    }
}
