//! The fuzz target for the frames of the archive protocol, Bulkhead's S3 extensions for deduplicated and batched
//! transfers.

use crate::{
    Fingerprint,
    delta::DeltaStep,
    frame::{self, Encoding},
    messages::{
        BatchOutcomes, CopyObjects, CopyOutcome, FetchedObject, FindPieces, FoundPieces, GetObjects, PieceFilter,
        PieceList, PutObjects,
    },
};
use bulkhead_fuzzing::Target;
use serde::{Serialize, de::DeserializeOwned};

pub const TARGETS: [Target; 1] = [("archive_frames", fuzz_frames)];

/// Decodes the input as every message type. Most mutations make the lengths in the header wrong, so the payload is also
/// decoded with a correct header.
fn fuzz_frames(input: &[u8]) {
    let payload = input.get(frame::HEADER_BYTES..).unwrap_or_default();
    let len = u32::try_from(payload.len()).unwrap_or(u32::MAX).to_be_bytes();
    for input in [input, &[&[0][..], &len, &len, payload].concat()] {
        let _ = round_trip::<DeltaStep>(input).map(|step| step.decoded_len());
        let _ = round_trip::<PieceFilter>(input).map(|message| message.filter.may_contain(Fingerprint([0xff; 16])));
        round_trip::<PieceList>(input);
        round_trip::<FindPieces>(input);
        round_trip::<FoundPieces>(input);
        round_trip::<PutObjects>(input);
        round_trip::<GetObjects>(input);
        round_trip::<BatchOutcomes<FetchedObject>>(input);
        round_trip::<CopyObjects>(input);
        round_trip::<CopyOutcome>(input);
    }
}

fn round_trip<T: Serialize + DeserializeOwned + PartialEq>(input: &[u8]) -> Option<T> {
    let message = frame::decode::<T>(input).ok()?;
    assert!(frame::decode::<T>(&frame::encode(&message, Encoding::Zstd)).is_ok_and(|decoded| decoded == message));
    Some(message)
}

#[cfg(test)]
mod tests {
    #[test]
    fn fuzz_corpus_does_not_crash_parsers() {
        bulkhead_fuzzing::run_seeds_and_mutations(&super::TARGETS);
    }
}
