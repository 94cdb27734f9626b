//! Checks the reads of one key against its write history. The key has one writer at a time and any number of readers.
//!
//! ```text
//!  begin ─► in flight ─► Acknowledged  the current value, unless an older unknown write takes effect later
//!               ├──────► Rejected      never takes effect
//!               └──────► Unknown       pending: may take effect once, at any later time, or never
//! ```
//!
//! A read may return only the current value, a pending value, or a value that was written during the read. Once a read
//! has observed a pending write, that write counts as executed and cannot reappear after the next acknowledged write. A
//! correct store never causes a violation. If reads do not overlap writes, every violation is detected.

use super::WriteOutcome;

/// The sequence number of a write to one key, starting at 1. It is also the version of the written content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// What a read returned.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReadResult {
    Absent,
    Version(WriteId),
    /// The object exists, in an unknown version. Listings do not show versions.
    Present,
}

/// A result that no correct store returns.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error("read {result:?}, but only {allowed_values} is possible")]
pub struct Violation {
    pub result: ReadResult,
    pub allowed_values: String,
}

/// A write, and whether the key holds an object after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Write {
    id: WriteId,
    object_exists: bool,
}

/// The write in progress.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct InFlightWrite {
    write: Write,
    /// Whether a read has observed this write.
    is_observed: bool,
    /// Whether a read has observed a different pending write since this write started. If so, the order of the two
    /// writes is unknown.
    is_order_ambiguous: bool,
}

/// A read in progress.
#[derive(Debug, Clone)]
pub struct InFlightRead {
    possible_writes: Vec<Write>,
    /// Writes with this id or a higher one started during the read.
    first_concurrent_write_id: u64,
    candidates_generation: u64,
}

impl InFlightRead {
    /// The version that the key holds unless another write has taken effect, or `None` if it is then absent.
    pub fn likely_version(&self) -> Option<WriteId> {
        self.possible_writes.first().filter(|write| write.object_exists).map(|write| write.id)
    }
}

/// The values that one key may hold. The key is modelled as a read/write register, as in linearizability checking.
#[derive(Debug, Clone)]
pub struct Register {
    last_write_id: u64,
    /// The key's possible values if no pending write has taken effect. Never empty. There are several if it is unknown
    /// which of several writes took effect last.
    current_candidates: Vec<Write>,
    pending_writes: Vec<Write>,
    in_flight: Option<InFlightWrite>,
    last_delete_id: u64,
    /// Counts changes of `current_candidates`. A read narrows the possible values only if nothing changed while it ran.
    candidates_generation: u64,
}

impl Default for Register {
    fn default() -> Self {
        let never_written = Write { id: WriteId(0), object_exists: false };
        Self {
            last_write_id: 0,
            current_candidates: vec![never_written],
            pending_writes: Vec::new(),
            in_flight: None,
            last_delete_id: 0,
            candidates_generation: 0,
        }
    }
}

impl Register {
    /// Starts a put. Returns the version for its content.
    pub fn begin_put(&mut self) -> WriteId {
        self.begin_write(true)
    }

    /// Starts a delete.
    pub fn begin_delete(&mut self) -> WriteId {
        let id = self.begin_write(false);
        self.last_delete_id = id.0;
        id
    }

    fn begin_write(&mut self, object_exists: bool) -> WriteId {
        debug_assert!(self.in_flight.is_none(), "one writer at a time");
        self.last_write_id += 1;
        let write = Write { id: WriteId(self.last_write_id), object_exists };
        self.in_flight = Some(InFlightWrite { write, is_observed: false, is_order_ambiguous: false });
        write.id
    }

    /// Ends the write in progress.
    pub fn end_write(&mut self, outcome: WriteOutcome) {
        let Some(InFlightWrite { write, is_observed, is_order_ambiguous }) = self.in_flight.take() else { return };
        match outcome {
            // A read has already observed this write, so the register already accounts for it.
            WriteOutcome::Acknowledged | WriteOutcome::Unknown if is_observed => {}
            WriteOutcome::Acknowledged if is_order_ambiguous => {
                self.current_candidates.push(write);
                self.candidates_generation += 1;
            }
            WriteOutcome::Acknowledged => self.set_current_candidates(vec![write]),
            WriteOutcome::Unknown => self.pending_writes.push(write),
            WriteOutcome::Rejected => {}
        }
    }

    /// Starts a read.
    pub fn begin_read(&self) -> InFlightRead {
        let in_flight =
            self.in_flight.iter().filter(|in_flight| !in_flight.is_observed).map(|in_flight| in_flight.write);
        let possible_writes =
            self.current_candidates.iter().chain(&self.pending_writes).copied().chain(in_flight).collect();
        InFlightRead {
            possible_writes,
            first_concurrent_write_id: self.last_write_id + 1,
            candidates_generation: self.candidates_generation,
        }
    }

    /// Ends a read: checks its result, and narrows the possible values accordingly.
    ///
    /// # Errors
    /// Returns [`Violation`] if no correct store could have returned this result.
    pub fn end_read(&mut self, in_flight_read: &InFlightRead, result: ReadResult) -> Result<(), Violation> {
        let matching_writes: Vec<Write> =
            in_flight_read.possible_writes.iter().copied().filter(|write| is_consistent(*write, result)).collect();
        let may_be_concurrent_write = match result {
            ReadResult::Version(id) => (in_flight_read.first_concurrent_write_id..=self.last_write_id).contains(&id.0),
            ReadResult::Absent => self.last_delete_id >= in_flight_read.first_concurrent_write_id,
            ReadResult::Present => self.last_write_id >= in_flight_read.first_concurrent_write_id,
        };

        if matching_writes.is_empty() && !may_be_concurrent_write {
            return Err(Violation { result, allowed_values: format!("{:?}", in_flight_read.possible_writes) });
        }
        if let ([only_match], false) = (matching_writes.as_slice(), may_be_concurrent_write) {
            self.record_observation(in_flight_read, *only_match);
        }
        Ok(())
    }

    /// Number of writes that may still take effect.
    pub fn pending_write_count(&self) -> usize {
        self.pending_writes.len()
    }

    /// The version that the key certainly holds; `None` if writes are pending or in progress.
    pub fn certain_version(&self) -> Option<WriteId> {
        match (self.current_candidates.as_slice(), self.pending_writes.is_empty(), self.in_flight) {
            ([Write { id, object_exists: true }], true, None) => Some(*id),
            _ => None,
        }
    }

    pub fn is_writing(&self) -> bool {
        self.in_flight.is_some()
    }

    /// Whether the key may have had more than one value since `read` began.
    pub fn may_have_changed(&self, read: &InFlightRead) -> bool {
        read.possible_writes.len() > 1 || self.last_write_id >= read.first_concurrent_write_id
    }

    fn record_observation(&mut self, in_flight_read: &InFlightRead, write: Write) {
        if self.candidates_generation != in_flight_read.candidates_generation || self.current_candidates == [write] {
            return;
        }

        match &mut self.in_flight {
            Some(in_flight) if in_flight.write == write => in_flight.is_observed = true,
            Some(in_flight) => {
                // The write in progress may take effect before or after the observed write.
                in_flight.is_order_ambiguous = true;
            }
            None => {}
        }

        self.pending_writes.retain(|pending| pending.id != write.id);
        self.set_current_candidates(vec![write]);
    }

    fn set_current_candidates(&mut self, current_candidates: Vec<Write>) {
        self.current_candidates = current_candidates;
        self.candidates_generation += 1;
    }
}

fn is_consistent(write: Write, result: ReadResult) -> bool {
    match result {
        ReadResult::Absent => !write.object_exists,
        ReadResult::Version(id) => write.object_exists && write.id == id,
        ReadResult::Present => write.object_exists,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn put(register: &mut Register, outcome: WriteOutcome) -> WriteId {
        let id = register.begin_put();
        register.end_write(outcome);
        id
    }

    fn delete(register: &mut Register, outcome: WriteOutcome) {
        register.begin_delete();
        register.end_write(outcome);
    }

    fn read(register: &mut Register, result: ReadResult) -> Result<(), Violation> {
        let in_flight_read = register.begin_read();
        register.end_read(&in_flight_read, result)
    }

    #[test]
    fn read_must_return_the_last_acknowledged_write() {
        let mut register = Register::default();
        let first = put(&mut register, WriteOutcome::Acknowledged);
        let second = put(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(read(&mut register, ReadResult::Version(second)), Ok(()));
        assert!(read(&mut register, ReadResult::Version(first)).is_err(), "a stale read must be a violation");
        assert!(read(&mut register, ReadResult::Absent).is_err(), "a lost write must be a violation");
        assert_eq!(register.certain_version(), Some(second));
    }

    #[test]
    fn deleted_object_stays_deleted() {
        let mut register = Register::default();
        let first = put(&mut register, WriteOutcome::Acknowledged);
        delete(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(read(&mut register, ReadResult::Absent), Ok(()));
        assert!(read(&mut register, ReadResult::Version(first)).is_err());
        assert!(read(&mut register, ReadResult::Present).is_err());
    }

    #[test]
    fn unknown_write_need_not_take_effect_until_a_read_observes_it() {
        let mut register = Register::default();
        let old = put(&mut register, WriteOutcome::Acknowledged);
        let unknown_write = put(&mut register, WriteOutcome::Unknown);
        assert_eq!(read(&mut register, ReadResult::Version(old)), Ok(()));
        assert_eq!(read(&mut register, ReadResult::Version(unknown_write)), Ok(()));
        assert!(read(&mut register, ReadResult::Version(old)).is_err(), "a read has already observed the overwrite");
    }

    #[test]
    fn unknown_write_may_take_effect_late_but_only_once() {
        let mut register = Register::default();
        let unknown_write = put(&mut register, WriteOutcome::Unknown);
        let later = put(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(read(&mut register, ReadResult::Version(later)), Ok(()));
        assert_eq!(read(&mut register, ReadResult::Version(unknown_write)), Ok(()));

        let last_write = put(&mut register, WriteOutcome::Acknowledged);
        assert!(
            read(&mut register, ReadResult::Version(unknown_write)).is_err(),
            "the unknown write has already taken effect once"
        );
        assert_eq!(read(&mut register, ReadResult::Version(last_write)), Ok(()));
    }

    #[test]
    fn reading_a_rejected_write_is_a_violation() {
        let mut register = Register::default();
        let rejected = put(&mut register, WriteOutcome::Rejected);
        assert!(read(&mut register, ReadResult::Version(rejected)).is_err());
        assert_eq!(read(&mut register, ReadResult::Absent), Ok(()));
    }

    #[test]
    fn reads_during_a_write_return_either_value_but_are_monotonic() {
        let mut register = Register::default();
        let old = put(&mut register, WriteOutcome::Acknowledged);
        let in_flight = register.begin_put();
        assert_eq!(read(&mut register, ReadResult::Version(old)), Ok(()));
        assert_eq!(read(&mut register, ReadResult::Version(in_flight)), Ok(()));
        assert!(
            read(&mut register, ReadResult::Version(old)).is_err(),
            "a read must not return an older value than an earlier read"
        );
        register.end_write(WriteOutcome::Unknown);

        assert_eq!(
            register.certain_version(),
            Some(in_flight),
            "a write that a read has observed is no longer uncertain"
        );
    }

    #[test]
    fn read_may_return_a_write_that_started_after_it() {
        let mut register = Register::default();
        let in_flight_read = register.begin_read();
        let new = put(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(register.end_read(&in_flight_read, ReadResult::Version(new)), Ok(()));

        let in_flight_read = register.begin_read();
        delete(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(register.end_read(&in_flight_read, ReadResult::Absent), Ok(()));
        assert_eq!(
            read(&mut register, ReadResult::Absent),
            Ok(()),
            "a read that overlapped a write must not narrow the possible values"
        );
    }

    #[test]
    fn pending_write_observed_during_another_write_leaves_both_possible() {
        let mut register = Register::default();
        let pending = put(&mut register, WriteOutcome::Unknown);
        let in_flight = register.begin_put();
        assert_eq!(read(&mut register, ReadResult::Version(pending)), Ok(()));
        register.end_write(WriteOutcome::Acknowledged);
        assert_eq!(read(&mut register.clone(), ReadResult::Version(pending)), Ok(()));
        assert_eq!(read(&mut register, ReadResult::Version(in_flight)), Ok(()));
        assert!(read(&mut register, ReadResult::Version(pending)).is_err());
    }

    #[test]
    fn indistinguishable_deletions_stay_pending() {
        let mut register = Register::default();
        delete(&mut register, WriteOutcome::Unknown);
        delete(&mut register, WriteOutcome::Unknown);

        let put = put(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(read(&mut register, ReadResult::Absent), Ok(()));
        assert_eq!(
            read(&mut register, ReadResult::Version(put)),
            Ok(()),
            "it is unknown which deletion was observed, and whether the put took effect last"
        );
    }
}
