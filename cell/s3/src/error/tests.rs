//! Tests of the errors that clients see.

use super::*;
use bulkhead_cell_index::record::ChecksumAlgorithm;
use bulkhead_model::Epoch;

#[test]
fn usage_is_shown_with_units() {
    assert_eq!(format_usage(CapacityDimension::Bytes, 1_536, 1 << 30), "1.5 KiB of 1.0 GiB used");
    assert_eq!(format_usage(CapacityDimension::Objects, 5, 5), "5 of 5 objects used");
}

#[test]
fn refusal_of_a_full_cell_reveals_no_usage_of_other_accounts() {
    for dimension in [CapacityDimension::Bytes, CapacityDimension::Objects] {
        let message = from_rejection(&Rejection::CellFull { dimension, used: 7, max: 8 }).message;
        assert!(!message.contains(char::is_numeric) && !message.contains("cell"), "{message}");
    }
}

#[test]
fn errors_carry_retry_headers_for_routers() {
    let has_header = |error: OpError, header: &str| Error::from(error).headers.iter().any(|(name, _)| name == header);
    for (error, is_not_executed, is_outcome_unknown) in [
        (OpError::SlowDown(Reason::BodyMemoryExhausted), true, false),
        (OpError::NotExecuted(String::new()), true, false),
        (OpError::NoQuorum, true, false),
        // These two are not marked for a retry by the router. Retrying an overload would use up the retry budget
        // that all accounts share, and full disks affect every node of the cell.
        (OpError::Overloaded(Reason::QueueFull), false, false),
        (OpError::DiskFull, false, false),
        (OpError::OutcomeUnknown(String::new()), false, true),
        (OpError::Internal(String::new()), false, false),
    ] {
        assert_eq!(has_header(error.clone(), headers::NOT_EXECUTED), is_not_executed, "{error}");
        assert_eq!(has_header(error.clone(), headers::OUTCOME_UNKNOWN), is_outcome_unknown, "{error}");
    }

    let moved_error = Error::from(OpError::from(Rejection::AccountMoved { current_epoch: Epoch(3) }));
    assert_eq!(moved_error.code.status().as_u16(), 421);
    assert_eq!(moved_error.headers, [(HeaderName::from_static(headers::ACCOUNT_MOVED), HeaderValue::from_static("3"))]);
}

#[test]
fn checksum_mismatch_reports_algorithm() {
    let error = Error::from(OpError::BadDigest(DigestKind::Checksum(ChecksumAlgorithm::Crc32)));
    assert_eq!((error.code.name(), error.code.status().as_u16()), ("BadDigest", 400));
    assert!(error.message.starts_with("The CRC32 you specified"));
}

#[test]
fn refusal_for_space_says_whether_a_retry_will_succeed() {
    for (error, is_reclaiming, expected_text) in [
        (OpError::DiskFull, false, "full of stored data"),
        (OpError::DiskFull, true, "try again"),
        (OpError::Overloaded(Reason::CodingBehind), false, "try again"),
        (OpError::Overloaded(Reason::QueueFull), true, "request rate"),
    ] {
        let error = Error::from(error);
        let explained = error.clone().with_cause_of_full_disks(|| is_reclaiming);
        assert_eq!((explained.code, explained.rejection_reason), (error.code, error.rejection_reason));
        assert!(explained.message.contains(expected_text) && !explained.message.contains("cell"), "{explained:?}");
    }
}

#[test]
fn disk_full_message_lists_operations_that_still_work() {
    let message = Error::from(OpError::DiskFull).message;
    for expected_text in ["disks", "full", "Writes will fail", "still read", "delete"] {
        assert!(message.contains(expected_text), "{expected_text:?} is not in {message:?}");
    }
}
