//! The steps of a run. They are chosen before it starts, so that a failing run can be repeated with fewer of them.

use super::{
    features::{self, Action, Actor, disasters, endpoints},
    shape::Shape,
};
use crate::entropy::mixed;
use bulkhead_service::env::Rng;
use std::{fmt, str::FromStr};

/// Few, so that commands meet on the same account.
pub const ACCOUNTS: usize = 2;
/// The number of random steps in a run. One that starts with an incident has half as many.
const STEPS: usize = 48;
const VARIANTS: u64 = 1_000;
/// Pairs of commands that each seed starts together. Consecutive seeds go through all pairs.
const PAIRS: u64 = 3;

#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// Milliseconds after the set-up, not counting jumps of the time. A step does not wait for earlier ones.
    pub at: u64,
    pub action: Action,
    pub account: usize,
    variant: u64,
}

impl Step {
    /// Whether the step is part of an incident. Its faults then hit the cell of its account.
    pub fn is_aimed(self) -> bool {
        self.variant >= VARIANTS
    }

    /// Makes one of the step's choices. Choices with different names are independent.
    pub fn pick<T: Clone>(self, choice: &str, options: &[T]) -> T {
        let random = choice.bytes().fold(self.variant, |state, byte| mixed(state << 8 | u64::from(byte)));
        options[(random % options.len() as u64) as usize].clone()
    }

    pub fn pick_any<T: Clone>(self, choice: &str, options: &[T]) -> Option<T> {
        (!options.is_empty()).then(|| self.pick(choice, options))
    }

    pub fn one_in(self, choice: &str, count: u64) -> bool {
        self.pick(choice, &Vec::from_iter(0..count)) == 0
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.at, self.action.name, self.account, self.variant)
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let [at, name, account, variant] = text.split(':').collect::<Vec<_>>()[..] else { return None };
            let action = features::actions().into_iter().find(|action| action.name == name)?;
            let account = account.parse().ok().filter(|account| *account < ACCOUNTS)?;
            Some(Self { at: at.parse().ok()?, action, account, variant: variant.parse().ok()? })
        };
        parse().ok_or_else(|| format!("{text:?} is not a step: expected MILLISECONDS:ACTION:ACCOUNT:VARIANT"))
    }
}

/// Every pair of the operator's commands, including each command with itself.
fn pairs() -> Vec<[Action; 2]> {
    let all: Vec<_> = features::actions().into_iter().filter(|action| action.actor == Actor::Operator).collect();
    all.iter().enumerate().flat_map(|(at, one)| all[..=at].iter().map(|other| [*one, *other])).collect()
}

pub fn seeds_for_all_pairs() -> u64 {
    (pairs().len() as u64).div_ceil(PAIRS)
}

/// This many consecutive seeds start with each incident once.
pub fn seeds_for_all_incidents() -> u64 {
    let incidents: usize = features::all().iter().map(|feature| feature.incidents().len()).sum();
    cycle_length(incidents) as u64
}

/// A third of the seeds have only random steps.
fn cycle_length(incidents: usize) -> usize {
    incidents * 3 / 2 + 1
}

pub fn steps(seed: u64) -> Vec<Step> {
    let rng = Rng::from_seed(mixed(!seed));
    let all = features::actions();
    let step = |at, action| Step { at, action, account: usize::from(rng.below(4) == 0), variant: rng.below(VARIANTS) };
    if seed >= disasters::FIRST_SEED {
        let actions = all.iter().filter(|action| disasters::actions_of(seed).contains(&action.name));
        return actions.map(|action| step(0, *action)).collect();
    }
    let mut steps = Vec::new();
    // Each run leaves out some actions. Otherwise locks would prevent every purge, for example.
    let mut enabled = Vec::new();
    let random = all.iter().copied().filter(|action| action.weight > 0);
    for action in random.filter(|action| action.weight >= 10 || rng.below(5) < 3) {
        enabled.extend(vec![action; action.weight]);
        if action.prepares && rng.below(4) > 0 {
            steps.push(step(rng.below(600), action));
        }
    }
    let mut at = 1_000;
    let incidents: Vec<_> = features::all().iter().flat_map(|feature| feature.incidents()).collect();
    let incident = incidents.get(seed as usize % cycle_length(incidents.len()));
    for word in incident.iter().flat_map(|incident| incident.split(' ')) {
        match all.iter().find(|action| action.name == word) {
            Some(&action) => steps.push(Step { at, action, account: 0, variant: VARIANTS + rng.below(VARIANTS) }),
            None => at += word.parse::<u64>().expect("an action or a pause"),
        }
    }
    let first = at;
    for _ in 0..incident.map_or(STEPS, |_| STEPS / 2) {
        at += rng.below([40, 40, 300, 300, 300, 1_000, 1_000, 3_000][rng.below(8) as usize]);
        steps.push(step(at, enabled[rng.below(enabled.len() as u64) as usize]));
    }
    let pairs = pairs();
    for number in seed * PAIRS..(seed + 1) * PAIRS {
        let at = at - rng.below((at - first) * 2 / 3);
        steps.extend(pairs[(number % pairs.len() as u64) as usize].map(|action| step(at, action)));
    }
    if rng.below(2) == 0 || Shape::of(seed, &steps).nodes(1).len() > 1 {
        steps.push(step(0, endpoints::ENABLE));
    }
    for name in features::all().iter().flat_map(|feature| feature.extra_steps(seed)) {
        steps.push(step(rng.below(at), *all.iter().find(|action| action.name == name).expect("an action")));
    }
    steps.sort_by_key(|step| step.at);
    steps
}
