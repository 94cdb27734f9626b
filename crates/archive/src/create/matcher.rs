//! Finds the pieces (content-defined units of deduplication) of a file that the server already has: first in the file's
//! previous object, then in the rest of the account.
//!
//! If the server rejects a lookup, the pieces are uploaded instead, which only costs bandwidth.

use super::upload::Part;
use crate::{BucketClient, Result, limits::PIECE_WINDOW_BYTES};
use bulkhead_pieces::{
    Fingerprint, FingerprintKey,
    delta::DeltaWriter,
    filter::BloomFilter,
    frame::Encoding,
    is_all_zeros,
    limits::PIECES_PER_MESSAGE_MAX,
    messages::{FindPieces, FoundPieces, ObjectName, Piece, PieceFilter, PieceList},
};
use http::Method;
use parking_lot::Mutex;
use std::collections::HashMap;

pub struct AccountPieceLookup<'b> {
    bucket: &'b BucketClient,
    pub fingerprint_key: FingerprintKey,
    /// The server's approximate set of the account's fingerprints, used to skip lookups that cannot match. Downloaded
    /// when it is first needed.
    bloom_filter: Mutex<Option<BloomFilter>>,
}

impl<'b> AccountPieceLookup<'b> {
    /// Fetches the account's fingerprint key, which the server returns with the piece list of any object. `object_key`
    /// must refer to an existing object.
    pub fn new(bucket: &'b BucketClient, object_key: &str) -> Result<Self> {
        Ok(Self {
            bucket,
            fingerprint_key: FingerprintKey(list_pieces(bucket, object_key, 0)?.fingerprint_key),
            bloom_filter: Mutex::default(),
        })
    }

    fn bloom_filter(&self) -> Result<BloomFilter> {
        let mut filter = self.bloom_filter.lock();
        if filter.is_none() {
            let response = none_if_rejected(
                self.bucket.request(Method::GET, "").query("bulkhead-filter", "").send_and_decode::<PieceFilter>(),
            )?;
            *filter = Some(response.map(|response| response.filter).unwrap_or_default());
        }
        Ok(filter.clone().unwrap_or_default())
    }

    fn find_objects_with_pieces(&self, fingerprints: &[Fingerprint]) -> Result<Vec<(ObjectName, Vec<Piece>)>> {
        let mut objects = Vec::new();
        for batch in fingerprints.chunks(PIECES_PER_MESSAGE_MAX) {
            let filter = self.bloom_filter()?;
            if batch.iter().any(|fingerprint| filter.may_contain(*fingerprint)) {
                let request = self.bucket.extension_request(
                    "bulkhead-find",
                    &FindPieces { fingerprints: batch.into() },
                    Encoding::Plain,
                );
                objects.extend(none_if_rejected(request.send_and_decode::<FoundPieces>())?.unwrap_or_default().objects);
            }
        }

        Ok(objects)
    }
}

fn list_pieces(bucket: &BucketClient, key: &str, offset: u64) -> Result<PieceList> {
    bucket.request(Method::GET, key).query("bulkhead-pieces", "").query("offset", offset).send_and_decode()
}

fn none_if_rejected<T>(lookup: Result<T>) -> Result<Option<T>> {
    lookup.map(Some).or_else(|error| if error.affects_only_one_file() { Ok(None) } else { Err(error) })
}

pub struct PieceMatcher<'a> {
    account_pieces: &'a AccountPieceLookup<'a>,
    previous_object: ObjectName,
    window: Mutex<PieceWindow>,
}

/// The pieces of the file's previous object that are near the offset that is being uploaded.
struct PieceWindow {
    pieces: HashMap<Fingerprint, Piece>,
    next_page_offset: Option<u64>,
}

impl<'a> PieceMatcher<'a> {
    pub fn new(account_pieces: &'a AccountPieceLookup<'a>, previous_key: Option<String>) -> Self {
        let window =
            Mutex::new(PieceWindow { pieces: HashMap::new(), next_page_offset: previous_key.is_some().then_some(0) });
        Self {
            account_pieces,
            previous_object: ObjectName {
                bucket: account_pieces.bucket.name.clone(),
                key: previous_key.unwrap_or_default(),
            },
            window,
        }
    }

    pub fn encode_delta(&self, part: &Part) -> Result<DeltaWriter> {
        let fingerprint =
            |bytes: &[u8]| (!is_all_zeros(bytes)).then(|| self.account_pieces.fingerprint_key.fingerprint(bytes));
        let fingerprints: Vec<_> = part.pieces.iter().map(|bytes| fingerprint(bytes)).collect();
        let mut existing_pieces = HashMap::new();
        let mut missing_fingerprints = Vec::new();
        let mut window = self.window.lock();
        self.advance_window(&mut window, part.offset)?;

        for fingerprint in fingerprints.iter().flatten() {
            match window.pieces.get(fingerprint) {
                Some(piece) => existing_pieces.extend([(*fingerprint, (&self.previous_object, *piece))]),
                None => missing_fingerprints.push(*fingerprint),
            }
        }

        drop(window);
        let account_matches = self.account_pieces.find_objects_with_pieces(&missing_fingerprints)?;
        for (object, pieces) in &account_matches {
            existing_pieces.extend(pieces.iter().map(|piece| (piece.fingerprint, (object, *piece))));
        }

        let mut delta = DeltaWriter::default();
        for (bytes, fingerprint) in part.pieces.iter().zip(fingerprints) {
            match fingerprint.map(|fingerprint| existing_pieces.get(&fingerprint)) {
                None => delta.push_zeros(bytes.len() as u64),
                Some(Some((source, piece))) => delta.push_reference(source, *piece),
                Some(None) => delta.push_literal(bytes),
            }
        }

        Ok(delta)
    }

    fn advance_window(&self, window: &mut PieceWindow, file_offset: u64) -> Result<()> {
        while let Some(offset) = window.next_page_offset.take_if(|offset| *offset < file_offset + PIECE_WINDOW_BYTES) {
            let Some(page) =
                none_if_rejected(list_pieces(self.account_pieces.bucket, &self.previous_object.key, offset))?
            else {
                break;
            };
            window.pieces.retain(|_, piece| piece.offset >= file_offset.saturating_sub(PIECE_WINDOW_BYTES));
            window.pieces.extend(page.pieces.into_iter().map(|piece| (piece.fingerprint, piece)));
            window.next_page_offset = page.next_offset.filter(|next| *next > offset);
        }

        Ok(())
    }
}
