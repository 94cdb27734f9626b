//! The fuzz targets of this crate. Each is beside the parsers it is for.

use crate::{chunks, issuers, meta, ops, peer, poison, s3};
use bulkhead_fuzzing::Target;

pub const TARGETS: [Target; 18] = [
    ("chunk_messages", peer::fuzz_messages),
    ("chunked_bodies", s3::fuzz::chunked_bodies),
    ("crash_logs", poison::exchange::fuzz),
    ("documents", s3::fuzz::documents),
    ("extents", chunks::format::fuzz::extents),
    ("form_policies", s3::fuzz::form_policies),
    ("forms", s3::fuzz::forms),
    ("header_values", s3::fuzz::header_values),
    ("heads", s3::fuzz::heads),
    ("identity_tokens", issuers::fuzz::tokens),
    ("index_keys", meta::fuzz::keys),
    ("index_records", meta::fuzz::records),
    ("issuer_keys", issuers::fuzz::issuer_keys),
    ("kms_requests", s3::fuzz::kms_requests),
    ("noted_requests", poison::fuzz_slots),
    ("queries", s3::fuzz::queries),
    ("session_tokens", ops::identities::sessions::fuzz),
    ("vouchers", s3::fuzz::vouchers),
];

#[cfg(test)]
mod tests {
    #[test]
    fn no_bytes_from_outside_break_their_parser() {
        bulkhead_fuzzing::replay(&super::TARGETS);
    }
}
