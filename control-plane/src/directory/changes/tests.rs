//! Tests of trackers and watches.
