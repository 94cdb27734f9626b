//! Upload ids as text: 32 hex digits.

use super::OpError;
use bulkhead_cell_index::{command::Rejection, record::UploadId};

pub fn format(upload: UploadId) -> String {
    format!("{:032x}", upload.0)
}

/// Parses an upload id.
///
/// # Errors
/// Fails with `NoSuchUpload` for any text that [`format()`] cannot produce.
pub fn parse(text: &str) -> Result<UploadId, OpError> {
    u128::from_str_radix(text, 16)
        .ok()
        .map(UploadId)
        .filter(|upload| format(*upload) == text)
        .ok_or(OpError::Rejected(Rejection::NoSuchUpload))
}
