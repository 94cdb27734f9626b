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

/// The sequence number of a write to one key, starting at 1. It is also the version of the written content.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct WriteId(pub u64);

/// The outcome of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum WriteOutcome {
    Acknowledged,
    Rejected,
    Unknown,
}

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
#[error("read {result:?}, but only {allowed} is possible")]
pub struct Violation {
    pub result: ReadResult,
    pub allowed: String,
}

/// A write, and whether the key holds an object after it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct Write {
    id: WriteId,
    present: bool,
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
pub struct PendingRead {
    candidates: Vec<Write>,
    /// Writes with this id or a higher one started during the read.
    first_concurrent_id: u64,
    generation: u64,
}

/// The possible states of one key.
#[derive(Debug, Clone)]
pub struct Register {
    last_write_id: u64,
    /// The key's possible values if no pending write has taken effect. Never empty. There are several if it is unknown
    /// which of several writes took effect last.
    current: Vec<Write>,
    pending: Vec<Write>,
    in_flight: Option<InFlightWrite>,
    last_delete_id: u64,
    /// Counts changes of `current`. A read narrows the possible values only if nothing changed while it ran.
    generation: u64,
}

impl Default for Register {
    fn default() -> Self {
        let never_written = Write { id: WriteId(0), present: false };
        Self {
            last_write_id: 0,
            current: vec![never_written],
            pending: Vec::new(),
            in_flight: None,
            last_delete_id: 0,
            generation: 0,
        }
    }
}

impl Register {
    /// Starts a put. Returns the version for its content.
    pub fn begin_put(&mut self) -> WriteId {
        self.begin(true)
    }

    /// Starts a delete.
    pub fn begin_delete(&mut self) -> WriteId {
        let id = self.begin(false);
        self.last_delete_id = id.0;
        id
    }

    fn begin(&mut self, present: bool) -> WriteId {
        debug_assert!(self.in_flight.is_none(), "one writer at a time");
        self.last_write_id += 1;
        let write = Write { id: WriteId(self.last_write_id), present };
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
                self.current.push(write);
                self.generation += 1;
            }
            WriteOutcome::Acknowledged => self.set_current(vec![write]),
            WriteOutcome::Unknown => self.pending.push(write),
            WriteOutcome::Rejected => {}
        }
    }

    /// Starts a read.
    pub fn begin_read(&self) -> PendingRead {
        let in_flight =
            self.in_flight.iter().filter(|in_flight| !in_flight.is_observed).map(|in_flight| in_flight.write);
        let candidates = self.current.iter().chain(&self.pending).copied().chain(in_flight).collect();
        PendingRead { candidates, first_concurrent_id: self.last_write_id + 1, generation: self.generation }
    }

    /// Ends a read: checks its result, and narrows the possible values accordingly.
    ///
    /// # Errors
    /// Returns [`Violation`] if no correct store could have returned this result.
    pub fn end_read(&mut self, pending_read: &PendingRead, result: ReadResult) -> Result<(), Violation> {
        let matches: Vec<Write> =
            pending_read.candidates.iter().copied().filter(|write| is_consistent(*write, result)).collect();
        let may_be_concurrent_write = match result {
            ReadResult::Version(id) => (pending_read.first_concurrent_id..=self.last_write_id).contains(&id.0),
            ReadResult::Absent => self.last_delete_id >= pending_read.first_concurrent_id,
            ReadResult::Present => self.last_write_id >= pending_read.first_concurrent_id,
        };

        if matches.is_empty() && !may_be_concurrent_write {
            return Err(Violation { result, allowed: format!("{:?}", pending_read.candidates) });
        }
        if let ([only_match], false) = (matches.as_slice(), may_be_concurrent_write) {
            self.record_observation(pending_read, *only_match);
        }
        Ok(())
    }

    /// Number of writes that may still take effect.
    pub fn pending_write_count(&self) -> usize {
        self.pending.len()
    }

    /// The version that the key certainly holds; `None` if writes are pending or in progress.
    #[cfg(test)]
    pub fn certain_version(&self) -> Option<WriteId> {
        match (self.current.as_slice(), self.pending.is_empty(), self.in_flight) {
            ([Write { id, present: true }], true, None) => Some(*id),
            _ => None,
        }
    }

    /// Returns whether the key holds an object regardless of the outcome of pending writes.
    #[cfg(test)]
    pub fn certainly_exists(&self) -> bool {
        self.current.iter().chain(&self.pending).all(|write| write.present)
    }

    fn record_observation(&mut self, pending_read: &PendingRead, write: Write) {
        if self.generation != pending_read.generation || self.current == [write] {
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

        self.pending.retain(|pending| pending.id != write.id);
        self.set_current(vec![write]);
    }

    fn set_current(&mut self, current: Vec<Write>) {
        self.current = current;
        self.generation += 1;
    }
}

fn is_consistent(write: Write, result: ReadResult) -> bool {
    match result {
        ReadResult::Absent => !write.present,
        ReadResult::Version(id) => write.present && write.id == id,
        ReadResult::Present => write.present,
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
        let pending_read = register.begin_read();
        register.end_read(&pending_read, result)
    }

    #[test]
    fn read_must_return_the_last_acknowledged_write() {
        let mut register = Register::default();
        let first = put(&mut register, WriteOutcome::Acknowledged);
        let second = put(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(read(&mut register, ReadResult::Version(second)), Ok(()));
        assert!(read(&mut register, ReadResult::Version(first)).is_err(), "stale");
        assert!(read(&mut register, ReadResult::Absent).is_err(), "lost");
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
    fn unknown_write_is_optional_until_a_read_observes_it() {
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
        assert!(read(&mut register, ReadResult::Version(old)).is_err(), "reads went back in time");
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
        let pending_read = register.begin_read();
        let new = put(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(register.end_read(&pending_read, ReadResult::Version(new)), Ok(()));

        let pending_read = register.begin_read();
        delete(&mut register, WriteOutcome::Acknowledged);
        assert_eq!(register.end_read(&pending_read, ReadResult::Absent), Ok(()));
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
