//! The steps of a fleet simulation run. They are chosen before the run starts, so that a failing run can be repeated
//! with fewer of them.

use super::{
    features::{self, Action, Actor, disasters, endpoints, timelines},
    layout::FleetLayout,
};
use crate::entropy::splitmix64;
use bulkhead_service::env::Rng;
use std::{fmt, str::FromStr};

/// The number of accounts. There are few, so that commands often affect the same account.
pub const ACCOUNT_COUNT: usize = 2;
/// The number of random steps in a run. A run that starts with a scripted scenario has half as many.
const RANDOM_STEP_COUNT: usize = 48;
const RANDOM_STEP_SEED_LIMIT: u64 = 1_000;
/// The number of pairs of operator commands that each seed starts concurrently. Consecutive seeds cover all pairs.
const PAIRS_PER_SEED: u64 = 3;

#[derive(Debug, Clone, Copy)]
pub struct Step {
    /// When the step starts, counted from the end of the set-up and excluding clock jumps. A step does not wait for
    /// earlier ones.
    pub start_ms: u64,
    pub action: Action,
    pub account: usize,
    pub step_seed: u64,
}

impl Step {
    /// Whether the step is part of a scripted scenario, which is marked by a `step_seed` of at least
    /// `RANDOM_STEP_SEED_LIMIT`. The faults of such a step hit the cell of its account.
    pub fn is_scripted(self) -> bool {
        self.step_seed >= RANDOM_STEP_SEED_LIMIT
    }

    /// Picks one of `options` deterministically, based on `step_seed`. Picks with different labels are independent.
    pub fn pick<T: Clone>(self, label: &str, options: &[T]) -> T {
        let random = label.bytes().fold(self.step_seed, |state, byte| splitmix64(state << 8 | u64::from(byte)));
        options[(random % options.len() as u64) as usize].clone()
    }

    pub fn try_pick<T: Clone>(self, label: &str, options: &[T]) -> Option<T> {
        (!options.is_empty()).then(|| self.pick(label, options))
    }

    pub fn with_chance_one_in(self, label: &str, count: u64) -> bool {
        self.pick(label, &Vec::from_iter(0..count)) == 0
    }
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}:{}:{}", self.start_ms, self.action.name, self.account, self.step_seed)
    }
}

impl FromStr for Step {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let parse = || {
            let [start_ms, name, account, step_seed] = text.split(':').collect::<Vec<_>>()[..] else { return None };
            let action = features::actions().into_iter().find(|action| action.name == name)?;
            let account = account.parse().ok().filter(|account| *account < ACCOUNT_COUNT)?;
            Some(Self { start_ms: start_ms.parse().ok()?, action, account, step_seed: step_seed.parse().ok()? })
        };
        parse().ok_or_else(|| format!("{text:?} is not a step: expected MILLISECONDS:ACTION:ACCOUNT:VARIANT"))
    }
}

/// Every pair of the operator's commands, including each command with itself.
fn command_pairs() -> Vec<[Action; 2]> {
    let actions: Vec<_> = features::actions().into_iter().filter(|action| action.actor == Actor::Operator).collect();
    actions
        .iter()
        .enumerate()
        .flat_map(|(index, first)| actions[..=index].iter().map(|second| [*first, *second]))
        .collect()
}

pub fn seed_count_for_all_command_pairs() -> u64 {
    (command_pairs().len() as u64).div_ceil(PAIRS_PER_SEED)
}

/// Returns the number of consecutive seeds that are needed to run every scripted scenario once.
pub fn seed_count_for_all_scenarios() -> u64 {
    let scenario_count: usize = features::all().iter().map(|feature| feature.scripted_scenarios().len()).sum();
    scenario_cycle_length(scenario_count) as u64
}

/// Returns the number of seeds after which the scripted scenarios repeat. A third of these seeds get no scenario, and
/// so have only random steps.
fn scenario_cycle_length(scenario_count: usize) -> usize {
    scenario_count * 3 / 2 + 1
}

pub fn steps_for_seed(seed: u64) -> Vec<Step> {
    let rng = Rng::from_seed(splitmix64(!seed));
    let actions = features::actions();
    let step = |start_ms, action| Step {
        start_ms,
        action,
        account: usize::from(rng.below(4) == 0),
        step_seed: rng.below(RANDOM_STEP_SEED_LIMIT),
    };

    if seed >= timelines::FIRST_SEED {
        // These steps run one after the other, so their start times only number them.
        let action = |name| *actions.iter().find(|action| action.name == name).expect("an action");
        return (0..).zip(timelines::choose_actions(&rng)).map(|(number, name)| step(number, action(name))).collect();
    }

    if seed >= disasters::FIRST_SEED {
        let actions = actions.iter().filter(|action| disasters::actions_for_seed(seed).contains(&action.name));
        return actions.map(|action| step(0, *action)).collect();
    }

    let mut steps = Vec::new();
    // Each run leaves out some actions. Otherwise object locks would prevent every purge, for example.
    let mut enabled_actions = Vec::new();
    let random_actions = actions.iter().copied().filter(|action| action.weight > 0);
    for action in random_actions.filter(|action| action.weight >= 10 || rng.below(5) < 3) {
        enabled_actions.extend(vec![action; action.weight]);
        if action.is_prerequisite && rng.below(4) > 0 {
            steps.push(step(rng.below(600), action));
        }
    }

    let mut start_ms = 1_000;
    let scenarios: Vec<_> = features::all().iter().flat_map(|feature| feature.scripted_scenarios()).collect();
    let scenario = scenarios.get(seed as usize % scenario_cycle_length(scenarios.len()));
    for word in scenario.iter().flat_map(|scenario| scenario.split(' ')) {
        match actions.iter().find(|action| action.name == word) {
            Some(&action) => steps.push(Step {
                start_ms,
                action,
                account: 0,
                step_seed: RANDOM_STEP_SEED_LIMIT + rng.below(RANDOM_STEP_SEED_LIMIT),
            }),
            None => start_ms += word.parse::<u64>().expect("an action or a pause"),
        }
    }

    let first_random_ms = start_ms;
    for _ in 0..scenario.map_or(RANDOM_STEP_COUNT, |_| RANDOM_STEP_COUNT / 2) {
        start_ms += rng.below([40, 40, 300, 300, 300, 1_000, 1_000, 3_000][rng.below(8) as usize]);
        steps.push(step(start_ms, enabled_actions[rng.below(enabled_actions.len() as u64) as usize]));
    }

    let pairs = command_pairs();
    for number in seed * PAIRS_PER_SEED..(seed + 1) * PAIRS_PER_SEED {
        let start_ms = start_ms - rng.below((start_ms - first_random_ms) * 2 / 3);
        steps.extend(pairs[(number % pairs.len() as u64) as usize].map(|action| step(start_ms, action)));
    }

    if rng.below(2) == 0 || FleetLayout::for_run(seed, &steps).initial_node_hosts(1).len() > 1 {
        steps.push(step(0, endpoints::ENABLE_ENDPOINTS));
    }
    for name in features::all().iter().flat_map(|feature| feature.extra_actions(seed)) {
        steps.push(step(rng.below(start_ms), *actions.iter().find(|action| action.name == name).expect("an action")));
    }

    steps.sort_by_key(|step| step.start_ms);
    steps
}
