//! Upload ids as text: 32 hex digits.

use super::OpError;
use bulkhead_cell_index::{command::Refusal, record::UploadId};

pub fn show(upload: UploadId) -> String {
    format!("{:032x}", upload.0)
}

/// Reads an id.
///
/// # Errors
/// `NoSuchUpload` for a text that [`show`] never returns.
pub fn parse(text: &str) -> Result<UploadId, OpError> {
    u128::from_str_radix(text, 16)
        .ok()
        .map(UploadId)
        .filter(|upload| show(*upload) == text)
        .ok_or(OpError::Refused(Refusal::NoSuchUpload))
}
