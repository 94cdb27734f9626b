//! Decodes the commands that format 1 already had. A command's *number* is the index of its variant in [`Command`].
//!
//! Some of these commands gained fields at their end, and four of them got a new number in format 4. Old logs hold
//! them without the later fields, and with the earlier numbers.

use crate::{
    command::{Command, DeleteObject},
    format::{V4, V6, V7, V10, V14},
};
use bulkhead_raft_store::record::{BodyError, TRUNCATED_BODY, read_padded};

const PUT_PART: u8 = 12;
const PUT_SETTINGS: u8 = 21;
const CREATE_BUCKET: u8 = 22;
const PUT_OBJECT: u8 = 24;
const CREATE_UPLOAD: u8 = 25;
const DELETE_OBJECTS: u8 = 26;

/// Pairs of a command's current number and its number before format 4.
const LEGACY_NUMBERS: [(u8, u8); 4] = [(CREATE_BUCKET, 5), (PUT_OBJECT, 9), (DELETE_OBJECTS, 10), (CREATE_UPLOAD, 11)];

/// Returns, for each field that was appended to a command after format 1, the format that added it. These are the
/// command's last fields, in this order, and each has a default that is encoded as one zero byte.
fn added_field_formats(number: u8) -> &'static [u8] {
    match number {
        // The field `changes`.
        CREATE_BUCKET => &[V4],
        // Tags, retention, legal hold, ACL, encryption.
        CREATE_UPLOAD => &[V4, V4, V4, V6, V10],
        // The same fields as for an upload, and `assumes_no_default_kms_key`.
        PUT_OBJECT => &[V4, V4, V4, V6, V10, V10],
        // The part's `manifest` and `origin_blob_ids`.
        PUT_PART => &[V14, V14],
        // The account's `reserved_capacity`.
        PUT_SETTINGS => &[V7],
        _ => &[],
    }
}

/// Returns the number of trailing bytes that `format` omits from a command.
fn omitted_byte_count(number: u8, format: u8) -> usize {
    added_field_formats(number).iter().filter(|added_in| **added_in > format).count()
}

/// Reads a command in `format`. Returns the command and the number of bytes that follow it.
pub(crate) fn read(format: u8, bytes: &[u8]) -> Result<(Command, usize), BodyError> {
    let (&number, fields) = bytes.split_first().ok_or(TRUNCATED_BODY)?;
    let current_number = LEGACY_NUMBERS.iter().find(|(_, legacy_number)| *legacy_number == number && format < V4);
    let number = current_number.map_or(number, |(current_number, _)| *current_number);
    if number != DELETE_OBJECTS || format >= V4 {
        return read_padded(Some(number), fields, omitted_byte_count(number, format));
    }

    let ((bucket, objects), rest) = postcard::take_from_bytes::<(_, Vec<_>)>(fields)?;
    let to_delete_object = |(key, condition)| DeleteObject { key, condition, ..DeleteObject::default() };
    let objects = objects.into_iter().map(to_delete_object).collect();
    Ok((Command::DeleteObjects { bucket, objects, bypass_governance: false }, rest.len()))
}
