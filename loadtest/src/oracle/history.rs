//! Checks the history of one key that many clients write and read concurrently.
//!
//! A history is linearizable if its operations can be ordered, each between its start and its end, so that a single
//! register would have given the observed responses. A write with an unknown outcome may be placed anywhere after its
//! start, or nowhere. The search uses Wing and Gong's algorithm, with Lowe's memoization of visited states. Equivalent
//! writes with unknown outcomes are tried only in the order in which they started, because an outage leaves dozens of
//! them, and trying every order would take too long.

use std::collections::{HashMap, HashSet};

/// The value of a key: the version that was written, or `None` if the key is absent.
pub type Value = Option<u64>;

/// The condition of a write.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Precondition {
    Unconditional,
    /// `If-None-Match: *`.
    Absent,
    /// `If-Match` with this version's ETag.
    Matches(u64),
}

impl Precondition {
    fn holds(self, value: Value) -> bool {
        match self {
            Self::Unconditional => true,
            Self::Absent => value.is_none(),
            Self::Matches(version) => value == Some(version),
        }
    }
}

/// An operation with its result.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Action {
    /// Read this value.
    Read(Value),
    /// Wrote this value. If the operation has no end time, its outcome is unknown.
    Wrote(Value, Precondition),
    /// The write was rejected because its precondition did not hold.
    Rejected(Precondition),
}

/// One operation. Its start and end times are unique numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Operation {
    pub started_at: u64,
    /// `None` for a write of unknown outcome. Writes that certainly did not happen are not part of a history.
    pub finished_at: Option<u64>,
    pub action: Action,
}

/// The history is not linearizable.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
#[error(
    "not linearizable: holding {value:?} after {ordered_count} operations, none of these comes next: {candidates:?}"
)]
pub struct NotLinearizable {
    /// Number of operations in the longest valid order.
    pub ordered_count: usize,
    /// The key's value after them.
    pub value: Value,
    /// The operations that could come next by their times, none of which is consistent with `value`.
    pub candidates: Vec<Operation>,
}

/// Checks the history of a key that was initially absent.
///
/// # Errors
/// Returns [`NotLinearizable`], with the longest valid order that was found.
pub fn check(history: &[Operation]) -> Result<(), NotLinearizable> {
    let mut operations = history.to_vec();
    operations.sort_by_key(|operation| operation.started_at);
    let mut search = Search {
        placed: vec![0; operations.len().div_ceil(64)],
        classes: equivalence_classes(&operations),
        operations,
        visited: HashSet::new(),
        longest_valid_order: NotLinearizable { ordered_count: 0, value: None, candidates: Vec::new() },
    };

    if search.can_linearize_remaining(None, 0) { Ok(()) } else { Err(search.longest_valid_order) }
}

struct Search {
    operations: Vec<Operation>,
    /// For each write of unknown outcome, the number of its equivalence class. See [`equivalence_classes`].
    classes: Vec<Option<usize>>,
    /// A bitmap of the operations that have been placed in the order so far.
    placed: Vec<u64>,
    visited: HashSet<(Vec<u64>, Value)>,
    longest_valid_order: NotLinearizable,
}

/// Assigns the same number to equivalent writes with unknown outcomes. Writes are equivalent if they have the same
/// precondition, and write either the same value or values that no read or precondition refers to. Any of them can take
/// the place of one that started later, since none has an end time.
fn equivalence_classes(operations: &[Operation]) -> Vec<Option<usize>> {
    #[derive(PartialEq, Eq, Hash)]
    enum WrittenValue {
        Deletion,
        Observed(u64),
        Unobserved,
    }

    let observed: HashSet<u64> = operations
        .iter()
        .flat_map(|operation| match operation.action {
            Action::Read(value) => [value, None],
            Action::Wrote(_, Precondition::Matches(version)) | Action::Rejected(Precondition::Matches(version)) => {
                [Some(version), None]
            }
            Action::Wrote(..) | Action::Rejected(_) => [None, None],
        })
        .flatten()
        .collect();

    let mut class_numbers = HashMap::new();
    let class = |operation: &Operation| match (operation.finished_at, operation.action) {
        (None, Action::Wrote(new_value, precondition)) => {
            let written_value = match new_value {
                None => WrittenValue::Deletion,
                Some(version) if observed.contains(&version) => WrittenValue::Observed(version),
                Some(_) => WrittenValue::Unobserved,
            };
            let next_number = class_numbers.len();
            Some(*class_numbers.entry((written_value, precondition)).or_insert(next_number))
        }
        (None | Some(_), Action::Read(_) | Action::Wrote(..) | Action::Rejected(_)) => None,
    };

    operations.iter().map(class).collect()
}

impl Search {
    /// Whether the remaining operations can be placed after those already placed, when the key holds `value`. If they
    /// cannot, `placed` is left as it was before the call.
    fn can_linearize_remaining(&mut self, value: Value, placed_count: usize) -> bool {
        let placed_before = self.placed.clone();
        let mut placed_count = placed_count;
        // Reads and rejections that match the current value are placed immediately. They do not change the value, so
        // placing them early never rules out a valid order.
        while let Some(index) = self.next_matching_read_only(value) {
            self.place(index);
            placed_count += 1;
        }

        if self.earliest_end().is_none() {
            return true;
        }

        if !self.visited.insert((self.placed.clone(), value)) {
            self.placed = placed_before;
            return false;
        }

        if placed_count >= self.longest_valid_order.ordered_count {
            let candidates = self.candidates().map(|index| self.operations[index]).collect();
            self.longest_valid_order = NotLinearizable { ordered_count: placed_count, value, candidates };
        }

        // Of equivalent writes, only the one that started first is tried, because it fits wherever a later one does.
        let mut tried_classes = HashSet::new();
        let mut writes: Vec<usize> = self
            .candidates()
            .filter(|index| self.value_after_write(*index, value).is_some())
            .filter(|index| self.classes[*index].is_none_or(|class| tried_classes.insert(class)))
            .collect();

        // Writes that certainly happened are tried first.
        writes.sort_by_key(|index| self.operations[*index].finished_at.is_none());
        for index in writes {
            let Some(new_value) = self.value_after_write(index, value) else { continue };
            self.place(index);
            if self.can_linearize_remaining(new_value, placed_count + 1) {
                return true;
            }
            self.placed[index / 64] &= !(1 << (index % 64));
        }

        self.placed = placed_before;
        false
    }

    fn is_placed(&self, index: usize) -> bool {
        self.placed[index / 64] & (1 << (index % 64)) != 0
    }

    fn place(&mut self, index: usize) {
        self.placed[index / 64] |= 1 << (index % 64);
    }

    /// Returns the earliest end time among the operations that are not placed. An operation that started after that
    /// time cannot be placed next.
    fn earliest_end(&self) -> Option<u64> {
        (0..self.operations.len())
            .filter(|index| !self.is_placed(*index))
            .filter_map(|index| self.operations[index].finished_at)
            .min()
    }

    /// Operations that may come next.
    fn candidates(&self) -> impl Iterator<Item = usize> {
        let earliest_end = self.earliest_end();
        let is_eligible = move |index: &usize| earliest_end.is_some_and(|end| self.operations[*index].started_at < end);
        (0..self.operations.len()).take_while(is_eligible).filter(|index| !self.is_placed(*index))
    }

    /// Returns a read or rejected write that may come next and is consistent with `value`.
    fn next_matching_read_only(&self, value: Value) -> Option<usize> {
        self.candidates().find(|index| self.is_matching_read_only(*index, value))
    }

    fn is_matching_read_only(&self, index: usize, value: Value) -> bool {
        match self.operations[index].action {
            Action::Read(observed) => observed == value,
            Action::Rejected(precondition) => !precondition.holds(value),
            Action::Wrote(..) => false,
        }
    }

    fn value_after_write(&self, index: usize, value: Value) -> Option<Value> {
        match self.operations[index].action {
            Action::Wrote(new_value, precondition) if precondition.holds(value) => Some(new_value),
            Action::Wrote(..) | Action::Read(_) | Action::Rejected(_) => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use proptest::prelude::*;

    const fn with_known_outcome(started_at: u64, finished_at: u64, action: Action) -> Operation {
        Operation { started_at, finished_at: Some(finished_at), action }
    }

    const fn with_unknown_outcome(started_at: u64, action: Action) -> Operation {
        Operation { started_at, finished_at: None, action }
    }

    fn put(version: u64) -> Action {
        Action::Wrote(Some(version), Precondition::Unconditional)
    }

    #[test]
    fn read_must_return_last_acknowledged_write() {
        let history = |observed| {
            [
                with_known_outcome(1, 2, put(1)),
                with_known_outcome(3, 4, put(2)),
                with_known_outcome(5, 6, Action::Read(observed)),
            ]
        };
        assert_eq!(check(&history(Some(2))), Ok(()));
        assert!(check(&history(Some(1))).is_err(), "the read returned a stale value");
        assert!(check(&history(None)).is_err(), "an acknowledged write was lost");
        assert!(check(&history(Some(3))).is_err(), "version 3 was never written");
    }

    #[test]
    fn reads_during_write_see_old_or_new_value_monotonically() {
        let history = |first, second| {
            [
                with_known_outcome(1, 8, put(1)),
                with_known_outcome(2, 3, Action::Read(first)),
                with_known_outcome(4, 5, Action::Read(second)),
            ]
        };
        assert_eq!(check(&history(None, None)), Ok(()));
        assert_eq!(check(&history(None, Some(1))), Ok(()));
        assert_eq!(check(&history(Some(1), Some(1))), Ok(()));
        assert!(check(&history(Some(1), None)).is_err());
    }

    #[test]
    fn unknown_write_applies_at_most_once_at_any_later_time() {
        let history = |observed: [Value; 3]| {
            let reads = [4, 6, 10]
                .into_iter()
                .zip(observed)
                .map(|(started_at, observed)| with_known_outcome(started_at, started_at + 1, Action::Read(observed)));
            [with_unknown_outcome(1, put(1)), with_known_outcome(2, 3, put(2)), with_known_outcome(8, 9, put(3))]
                .into_iter()
                .chain(reads)
                .collect::<Vec<_>>()
        };

        assert_eq!(check(&history([Some(2), Some(2), Some(3)])), Ok(()));
        assert_eq!(check(&history([Some(2), Some(1), Some(3)])), Ok(()));
        assert_eq!(check(&history([Some(2), Some(2), Some(1)])), Ok(()));
        assert!(
            check(&history([Some(1), Some(2), Some(3)])).is_err(),
            "version 2 must not reappear after version 1 replaced it"
        );
        assert!(check(&history([Some(2), Some(1), Some(1)])).is_err(), "an unknown write must not take effect twice");
    }

    #[test]
    fn precondition_is_evaluated_at_linearization_point() {
        let create = |version| Action::Wrote(Some(version), Precondition::Absent);
        assert!(
            check(&[with_known_outcome(1, 4, create(1)), with_known_outcome(2, 3, create(2))]).is_err(),
            "two conditional creations must not both succeed"
        );

        assert_eq!(
            check(&[
                with_known_outcome(1, 4, create(1)),
                with_known_outcome(2, 3, Action::Rejected(Precondition::Absent))
            ]),
            Ok(())
        );

        assert!(
            check(&[with_known_outcome(1, 2, Action::Rejected(Precondition::Absent))]).is_err(),
            "the key was absent, so the precondition held"
        );

        let compare_and_swap = [
            with_known_outcome(1, 2, put(1)),
            with_known_outcome(3, 4, Action::Wrote(Some(2), Precondition::Matches(1))),
        ];
        assert_eq!(check(&compare_and_swap), Ok(()));
        let lost_update = [
            compare_and_swap[0],
            compare_and_swap[1],
            with_known_outcome(5, 6, Action::Wrote(Some(3), Precondition::Matches(1))),
        ];
        assert!(check(&lost_update).is_err(), "a lost update");

        let deletions = |version| {
            [
                with_known_outcome(1, 2, put(1)),
                with_known_outcome(3, 4, Action::Wrote(None, Precondition::Matches(version))),
            ]
        };
        assert_eq!(check(&deletions(1)), Ok(()));

        let double_delete = [&deletions(1)[..], &[with_known_outcome(5, 6, deletions(1)[1].action)]].concat();
        assert!(check(&double_delete).is_err(), "two conditional deletions must not both succeed");
        assert!(check(&deletions(2)).is_err(), "another version was deleted");

        let rejected_but_applied = [
            with_known_outcome(1, 2, create(1)),
            with_known_outcome(3, 4, Action::Rejected(Precondition::Absent)),
            with_known_outcome(5, 6, Action::Read(Some(2))),
        ];

        assert!(check(&rejected_but_applied).is_err(), "a rejected write must not take effect");
    }

    #[test]
    fn many_unobserved_unknown_writes_are_checked_quickly() {
        let mut history: Vec<_> = (1..=60).map(|version| with_unknown_outcome(version, put(version))).collect();
        history.extend(
            (61..=90)
                .map(|started_at| with_unknown_outcome(started_at, Action::Wrote(None, Precondition::Unconditional))),
        );
        history.extend([with_known_outcome(100, 101, put(100)), with_known_outcome(102, 103, Action::Read(Some(100)))]);
        assert_eq!(check(&history), Ok(()));
        history.extend([
            with_known_outcome(104, 105, Action::Read(Some(7))),
            with_known_outcome(106, 107, Action::Read(Some(100))),
        ]);
        assert!(check(&history).is_err(), "an overwritten value must not reappear");
    }

    /// Tries every order.
    fn check_by_brute_force(history: &[Operation]) -> bool {
        fn search(remaining: &[Operation], value: Value) -> bool {
            let Some(earliest_end) = remaining.iter().filter_map(|operation| operation.finished_at).min() else {
                return true;
            };
            (0..remaining.len()).filter(|index| remaining[*index].started_at < earliest_end).any(|index| {
                let mut others = remaining.to_vec();
                let new_value = match others.remove(index).action {
                    Action::Read(observed) if observed == value => value,
                    Action::Rejected(precondition) if !precondition.holds(value) => value,
                    Action::Wrote(new_value, precondition) if precondition.holds(value) => new_value,
                    Action::Read(_) | Action::Rejected(_) | Action::Wrote(..) => return false,
                };
                search(&others, new_value)
            })
        }

        search(history, None)
    }

    fn value() -> impl Strategy<Value = Value> {
        prop::option::of(1..4_u64)
    }

    fn operation() -> impl Strategy<Value = (Action, u64, u64, bool)> {
        let precondition = prop_oneof![
            Just(Precondition::Unconditional),
            Just(Precondition::Absent),
            (1..4_u64).prop_map(Precondition::Matches)
        ];

        let action = prop_oneof![
            value().prop_map(Action::Read),
            (value(), precondition.clone()).prop_map(|(value, precondition)| Action::Wrote(value, precondition)),
            precondition.prop_map(Action::Rejected),
        ];

        (action, 0..20_u64, 1..12_u64, prop::bool::weighted(0.6))
    }

    proptest! {
        #[test]
        fn search_agrees_with_brute_force(operations in prop::collection::vec(operation(), 0..7)) {
            let history: Vec<_> = (0_u64..).zip(operations).map(|(index, (action, started_at, duration, has_outcome))| {
                // Makes the times distinct.
                let started_at = started_at * 8 + index;
                let has_outcome = has_outcome || !matches!(action, Action::Wrote(..));
                Operation { started_at, finished_at: has_outcome.then_some(started_at + duration * 8), action }
            }).collect();
            prop_assert_eq!(check(&history).is_ok(), check_by_brute_force(&history));
        }
    }
}
