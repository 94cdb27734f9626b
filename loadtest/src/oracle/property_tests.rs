//! Property tests of the consistency checker for one key ([`Register`]). It must accept every history of a correct
//! model store, and must reject stale reads.

use super::{InFlightRead, ReadResult, WriteId, WriteOutcome, register::Register};
use proptest::prelude::*;

/// One event of a history. Events that are impossible in the current state are ignored.
#[derive(Debug, Clone, Copy)]
enum Event {
    BeginPut,
    BeginDelete,
    /// The unapplied write with this index takes effect. It is either in progress or has an unknown outcome.
    TakeEffect(usize),
    /// The write in progress finishes. The value is `true` if its response arrives.
    EndWrite(bool),
    BeginRead(usize),
    /// The read takes its value from the store.
    ReadValue(usize),
    EndRead(usize),
}

const READERS: usize = 3;

#[derive(Debug, Clone, Copy)]
struct Write {
    id: WriteId,
    value: ReadResult,
}

/// A correct store with its clients, and the register that checks it.
#[derive(Default)]
struct Model {
    register: Register,
    stored_value: Option<ReadResult>,
    /// Writes that were sent and have not taken effect: the one in progress and those of unknown outcome.
    unapplied_writes: Vec<Write>,
    in_flight: Option<Write>,
    reads: [Option<(InFlightRead, Option<ReadResult>)>; READERS],
}

impl Model {
    fn apply(&mut self, event: Event) -> Result<(), String> {
        match event {
            Event::BeginPut if self.in_flight.is_none() => {
                let id = self.register.begin_put();
                self.begin_write(Write { id, value: ReadResult::Version(id) });
            }
            Event::BeginDelete if self.in_flight.is_none() => {
                let id = self.register.begin_delete();
                self.begin_write(Write { id, value: ReadResult::Absent });
            }
            Event::TakeEffect(index) if !self.unapplied_writes.is_empty() => {
                let write = self.unapplied_writes.remove(index % self.unapplied_writes.len());
                self.stored_value = Some(write.value);
            }
            Event::EndWrite(has_response) => {
                if let Some(write) = self.in_flight.take() {
                    let has_taken_effect = self.unapplied_writes.iter().all(|unapplied| unapplied.id != write.id);
                    // A store acknowledges a write only after it took effect.
                    self.register.end_write(if has_response && has_taken_effect {
                        WriteOutcome::Acknowledged
                    } else {
                        WriteOutcome::Unknown
                    });
                }
            }
            Event::BeginRead(reader) if self.reads[reader].is_none() => {
                self.reads[reader] = Some((self.register.begin_read(), None));
            }
            Event::ReadValue(reader) => {
                if let Some((_, result)) = &mut self.reads[reader] {
                    *result = Some(self.stored_value.unwrap_or(ReadResult::Absent));
                }
            }
            Event::EndRead(reader) => {
                if let Some((in_flight_read, Some(result))) = self.reads[reader].take() {
                    self.register.end_read(&in_flight_read, result).map_err(|violation| violation.to_string())?;
                }
            }
            Event::BeginPut | Event::BeginDelete | Event::TakeEffect(_) | Event::BeginRead(_) => {}
        }

        Ok(())
    }

    fn begin_write(&mut self, write: Write) {
        self.in_flight = Some(write);
        self.unapplied_writes.push(write);
    }
}

fn event() -> impl Strategy<Value = Event> {
    prop_oneof![
        2 => Just(Event::BeginPut),
        1 => Just(Event::BeginDelete),
        3 => (0_usize..4).prop_map(Event::TakeEffect),
        3 => any::<bool>().prop_map(Event::EndWrite),
        3 => (0..READERS).prop_map(Event::BeginRead),
        3 => (0..READERS).prop_map(Event::ReadValue),
        3 => (0..READERS).prop_map(Event::EndRead),
    ]
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 2000, failure_persistence: None, ..Default::default() })]

    #[test]
    fn correct_store_never_causes_a_violation(events in prop::collection::vec(event(), 0..80)) {
        let mut model = Model::default();
        for event in events {
            if let Err(violation) = model.apply(event) {
                prop_assert!(false, "{violation}");
            }
        }
    }

    #[test]
    fn stale_read_after_an_acknowledged_write_is_always_a_violation(history in prop::collection::vec(event(), 0..40)) {
        let mut model = Model::default();
        for event in history {
            model.apply(event).map_err(TestCaseError::fail)?;
        }
        model.apply(Event::EndWrite(false)).map_err(TestCaseError::fail)?;
        // The old value was observed before the put started, so it cannot be returned after the put.
        let old = model.stored_value.unwrap_or(ReadResult::Absent);
        read(&mut model.register, old).map_err(TestCaseError::fail)?;
        let id = model.register.begin_put();
        model.register.end_write(WriteOutcome::Acknowledged);
        if old != ReadResult::Absent {
            // Skip the check if the old value was "absent": a pending delete could correctly make the key absent again.
            prop_assert!(read(&mut model.register.clone(), old).is_err(), "{old:?} came back");
        }
        prop_assert!(read(&mut model.register, ReadResult::Version(id)).is_ok());
    }
}

fn read(register: &mut Register, result: ReadResult) -> Result<(), String> {
    let in_flight_read = register.begin_read();
    register.end_read(&in_flight_read, result).map_err(|violation| violation.to_string())
}
