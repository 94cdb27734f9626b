//! Upload ids as text: 32 hex digits.

use super::OpError;
use bulkhead_cell_index::{command::Rejection, record::UploadId};

pub fn format(upload_id: UploadId) -> String {
    format!("{:032x}", upload_id.0)
}

/// Parses an upload id.
///
/// # Errors
/// Fails with `NoSuchUpload` for any text that [`format()`] cannot produce.
pub fn parse(text: &str) -> Result<UploadId, OpError> {
    u128::from_str_radix(text, 16)
        .ok()
        .map(UploadId)
        .filter(|upload_id| format(*upload_id) == text)
        .ok_or(OpError::Rejected(Rejection::NoSuchUpload))
}
