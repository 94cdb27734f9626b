//! Takes a view at a requested log position, and reads a view's rows in pages that end where damage begins.

use super::{
    Store, View,
    rocks::{APPLIED_LOG_ID_KEY, INTERNAL_FAMILY, decode},
};
use crate::{
    machine::{StateColumnFamily, StateReader as _, StoreError},
    types::LogId,
};
use bytes::Bytes;
use parking_lot::Mutex;
use serde::{Deserialize, Serialize};
use tokio::sync::oneshot;

/// The log positions at which views are wanted, and their receivers.
pub(super) type ViewRequests = Mutex<Vec<(u64, oneshot::Sender<View>)>>;

/// Consecutive rows of a family. No row between the requested key and the last row is left out.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct RowPage {
    pub rows: Vec<(Bytes, Bytes)>,
    /// Whether the family is known to have no further rows.
    pub is_last: bool,
}

impl Store {
    /// Requests a view of the state after `position` entries. If the request comes too late, the view is of a later
    /// state, so the caller must check [`View::last_log_id`].
    pub fn request_view(&self, position: u64) -> oneshot::Receiver<View> {
        let (sender, receiver) = oneshot::channel();
        self.view_requests.lock().push((position, sender));
        self.send_requested_views();
        receiver
    }

    /// The position at which the next batch of entries must end, so that a requested view can be taken.
    pub fn next_requested_position(&self) -> Option<u64> {
        self.view_requests.lock().iter().map(|(position, _)| *position).min()
    }

    pub(super) fn send_requested_views(&self) {
        let mut requests = self.view_requests.lock();
        requests.retain(|(_, sender)| !sender.is_closed());
        for (_, sender) in requests.extract_if(.., |(position, _)| *position <= self.applied_position()) {
            drop(sender.send(self.view()));
        }
    }

    /// The families of the state machine, and the one that records what was applied.
    pub fn all_families(&self) -> impl Iterator<Item = StateColumnFamily> + use<> {
        self.families.iter().copied().chain([INTERNAL_FAMILY])
    }
}

impl View {
    /// The last entry that this view includes.
    pub(crate) fn last_log_id(&self) -> Result<Option<LogId>, StoreError> {
        // Use a cursor, because the row cache is not told when this row changes.
        let mut cursor = self.cursor(INTERNAL_FAMILY);
        cursor.seek(APPLIED_LOG_ID_KEY)?;
        let row = cursor.entry().filter(|(key, _)| *key == APPLIED_LOG_ID_KEY);
        row.map(|(_, value)| decode("the applied log id", value)).transpose()
    }

    /// Reads the rows from the key `from` on, up to `bytes_max` or to the first one that cannot be read.
    ///
    /// # Errors
    /// Fails if not even the first row can be read.
    pub(crate) fn read_page(
        &self,
        family: StateColumnFamily,
        from: &[u8],
        bytes_max: usize,
    ) -> Result<RowPage, StoreError> {
        let mut cursor = self.cursor(family);
        cursor.seek(from)?;

        let mut rows = Vec::new();
        let mut bytes = 0;
        while let Some((key, value)) = cursor.entry() {
            bytes += key.len() + value.len() + size_of::<(Bytes, Bytes)>();
            if bytes > bytes_max && !rows.is_empty() {
                return Ok(RowPage { rows, is_last: false });
            }

            rows.push((Bytes::copy_from_slice(key), Bytes::copy_from_slice(value)));
            // The request for the next page begins after this row, and reports the error.
            if cursor.advance().is_err() {
                return Ok(RowPage { rows, is_last: false });
            }
        }

        Ok(RowPage { rows, is_last: true })
    }
}
