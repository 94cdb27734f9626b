//! Finds the pieces of a file that the server already has: first in the file's previous object, then in the rest of the account.
//!
//! A lookup that the server refuses only costs bandwidth.

use super::upload::Part;
use crate::{Bucket, Result, limits::PIECE_WINDOW_BYTES};
use bulkhead_pieces::{
    Fingerprint, FingerprintKey,
    delta::DeltaWriter,
    filter::Filter,
    frame::Encoding,
    is_zeros,
    limits::PIECES_MAX,
    messages::{FindPieces, FoundPieces, ObjectName, Piece, PieceFilter, PieceList},
};
use http::Method;
use parking_lot::Mutex;
use std::collections::HashMap;

pub struct Account<'b> {
    bucket: &'b Bucket,
    pub key: FingerprintKey,
    /// Downloaded when it is first needed.
    filter: Mutex<Option<Filter>>,
}

impl<'b> Account<'b> {
    /// Takes the fingerprint key from the piece list of an existing object.
    pub fn new(bucket: &'b Bucket, object: &str) -> Result<Self> {
        Ok(Self { bucket, key: FingerprintKey(list(bucket, object, 0)?.key), filter: Mutex::default() })
    }

    fn filter(&self) -> Result<Filter> {
        let mut filter = self.filter.lock();
        if filter.is_none() {
            let response =
                optional(self.bucket.call(Method::GET, "").query("bulkhead-filter", "").message::<PieceFilter>())?;
            *filter = Some(response.map(|response| response.filter).unwrap_or_default());
        }
        Ok(filter.clone().unwrap_or_default())
    }

    fn find(&self, fingerprints: &[Fingerprint]) -> Result<Vec<(ObjectName, Vec<Piece>)>> {
        let mut objects = Vec::new();
        for group in fingerprints.chunks(PIECES_MAX) {
            let filter = self.filter()?;
            if group.iter().any(|fingerprint| filter.may_contain(*fingerprint)) {
                let call =
                    self.bucket.post("bulkhead-find", &FindPieces { fingerprints: group.into() }, Encoding::Plain);
                objects.extend(optional(call.message::<FoundPieces>())?.unwrap_or_default().objects);
            }
        }
        Ok(objects)
    }
}

fn list(bucket: &Bucket, key: &str, offset: u64) -> Result<PieceList> {
    bucket.call(Method::GET, key).query("bulkhead-pieces", "").query("offset", offset).message()
}

fn optional<T>(lookup: Result<T>) -> Result<Option<T>> {
    lookup.map(Some).or_else(|error| if error.concerns_one_file() { Ok(None) } else { Err(error) })
}

pub struct Matcher<'a> {
    account: &'a Account<'a>,
    previous: ObjectName,
    window: Mutex<Window>,
}

/// The pieces of the previous object near the current position.
struct Window {
    pieces: HashMap<Fingerprint, Piece>,
    next_page: Option<u64>,
}

impl<'a> Matcher<'a> {
    pub fn new(account: &'a Account<'a>, previous: Option<String>) -> Self {
        let window = Mutex::new(Window { pieces: HashMap::new(), next_page: previous.is_some().then_some(0) });
        Self {
            account,
            previous: ObjectName { bucket: account.bucket.name.clone(), key: previous.unwrap_or_default() },
            window,
        }
    }

    pub fn delta(&self, part: &Part) -> Result<DeltaWriter> {
        let fingerprint = |bytes: &[u8]| (!is_zeros(bytes)).then(|| self.account.key.fingerprint(bytes));
        let fingerprints: Vec<_> = part.pieces.iter().map(|bytes| fingerprint(bytes)).collect();
        let mut known = HashMap::new();
        let mut missing = Vec::new();
        let mut window = self.window.lock();
        self.advance(&mut window, part.offset)?;
        for fingerprint in fingerprints.iter().flatten() {
            match window.pieces.get(fingerprint) {
                Some(piece) => known.extend([(*fingerprint, (&self.previous, *piece))]),
                None => missing.push(*fingerprint),
            }
        }
        drop(window);
        let found = self.account.find(&missing)?;
        for (object, pieces) in &found {
            known.extend(pieces.iter().map(|piece| (piece.fingerprint, (object, *piece))));
        }
        let mut delta = DeltaWriter::default();
        for (bytes, fingerprint) in part.pieces.iter().zip(fingerprints) {
            match fingerprint.map(|fingerprint| known.get(&fingerprint)) {
                None => delta.zeros(bytes.len() as u64),
                Some(Some((source, piece))) => delta.reference(source, *piece),
                Some(None) => delta.literal(bytes),
            }
        }
        Ok(delta)
    }

    fn advance(&self, window: &mut Window, position: u64) -> Result<()> {
        while let Some(offset) = window.next_page.take_if(|offset| *offset < position + PIECE_WINDOW_BYTES) {
            let Some(page) = optional(list(self.account.bucket, &self.previous.key, offset))? else { break };
            window.pieces.retain(|_, piece| piece.offset >= position.saturating_sub(PIECE_WINDOW_BYTES));
            window.pieces.extend(page.pieces.into_iter().map(|piece| (piece.fingerprint, piece)));
            window.next_page = page.next.filter(|next| *next > offset);
        }
        Ok(())
    }
}
