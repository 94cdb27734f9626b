//! The simulation: accounts arrive day by day, are placed as the control plane places them
//! ([`bulkhead_control_plane::placement::rules::headroom`]), and grow.
//!
//! An account of final size *s* holds *s*(1 − e^(−age/τ)), where τ is the growth time constant. The remaining growth of
//! a whole cell therefore shrinks by the same fraction each day, so simulating a day costs one step per cell,
//! regardless of the number of accounts. Placement sees the current usage of cells, but never the final size of an
//! account.

use bulkhead_control_plane::{
    directory::rules::load::{CapacityUsage, SOFT_LIMITS},
    limits::SOFT_LIMIT_PERCENT,
    placement::rules::{
        Ring,
        headroom::{self, CellHeadroom, StampDecision},
    },
};
use bulkhead_model::{AccountId, CellId, api::control_plane::ResourceAmounts, blueprint::Capacity};
use bulkhead_service::{Env, env::Rng};
use std::{collections::HashMap, f64::consts::TAU, time::Duration};

/// The number of simulated days.
const DAYS: u64 = 365;
/// A new cell is stamped (created from the blueprint) when the fleet's free capacity falls below this percentage of one
/// cell. The simulated fleet has one region and one blueprint.
const MIN_HEADROOM_PERCENT: u64 = 400;
/// How often per day the headroom is checked. A newly stamped cell is open by the next check.
const HEADROOM_CHECKS_PER_DAY: u64 = 24;
/// The number of cells at the start. Placement chooses among several candidate cells for each account, so the fleet
/// must start with at least as many cells as there are candidates.
const INITIAL_CELLS: usize = 4;
/// No account grows beyond this share of a cell.
const ACCOUNT_SHARE_OF_CELL_MAX: f64 = 0.1;
/// The resources that a cell must have free to accept an account without a quota.
const RESOURCES_PER_NEW_ACCOUNT: ResourceAmounts = ResourceAmounts { accounts: 1, bytes: 0, objects: 0, requests: 0 };

/// The parameters of the simulated fleet.
pub struct FleetParameters {
    pub accounts: u64,
    pub mean_bytes: f64,
    pub size_lognormal_sigma: f64,
    pub growth_time_constant_days: f64,
    pub seed: u64,
    pub capacity: Capacity,
}

/// Percentiles of a distribution, as fractions of a capacity.
#[derive(Debug, Clone, Copy, Default)]
pub struct Percentiles {
    pub p5: f64,
    pub median: f64,
    pub p95: f64,
    pub max: f64,
}

/// The state of the fleet at the end of a day.
pub struct DayStats {
    pub day: u64,
    pub cells: usize,
    pub closed_cells: usize,
    /// The number of cells that the current load would need if each were filled exactly to its soft limit.
    pub min_required_cells: u64,
    /// The usage of the cells that are closed to new accounts. Each cell is measured by the resource of which it has
    /// the least free capacity.
    pub closed_cell_usage: Percentiles,
    pub all_cell_usage: Percentiles,
    /// The fraction of the byte capacity that the closed cells use.
    pub closed_cell_byte_usage: Percentiles,
}

/// The results of the whole year.
pub struct YearStats {
    pub days: Vec<DayStats>,
    pub placed_accounts: u64,
    pub rejected_accounts: u64,
    pub decisions_per_second: f64,
    /// The fraction of the byte capacity that the closed cells use once all accounts have reached their final size.
    pub closed_cell_final_byte_usage: Percentiles,
    pub sorted_final_byte_usage: Vec<f64>,
    pub sorted_year_end_byte_usage: Vec<f64>,
    pub overfull_cells: usize,
    pub max_cell_share_of_accounts: f64,
    pub max_cell_share_of_bytes: f64,
    pub largest_account_share_of_cell: f64,
}

#[derive(Debug, Clone, Copy, Default)]
struct Cell {
    accounts: u64,
    bytes: f64,
    /// The number of bytes by which the cell's accounts will still grow.
    remaining_growth_bytes: f64,
}

struct SimulatedFleet<'a> {
    parameters: &'a FleetParameters,
    cells: Vec<Cell>,
    cell_indexes: HashMap<CellId, usize>,
    /// The hash ring of the open cells. It is rebuilt when a cell opens or closes.
    ring: Option<Ring>,
}

impl SimulatedFleet<'_> {
    fn capacity_usage(&self, cell: &Cell) -> CapacityUsage {
        let Capacity { accounts, bytes, .. } = self.parameters.capacity;
        let resources = |accounts, bytes| ResourceAmounts { accounts, bytes, ..ResourceAmounts::default() };
        let used = resources(cell.accounts, cell.bytes as u64);
        CapacityUsage { used, capacity: resources(accounts, bytes), soft_limits: Some(SOFT_LIMITS) }
    }

    fn is_open(&self, cell: &Cell) -> bool {
        self.capacity_usage(cell).scarcest_dimension().free > 0
    }

    fn stamp_cell(&mut self) -> anyhow::Result<()> {
        let id: CellId = format!("c{}", self.cells.len() + 1).parse()?;
        self.cell_indexes.insert(id, self.cells.len());
        self.cells.push(Cell::default());
        self.ring = None;
        Ok(())
    }

    /// Stamps cells until the minimum headroom is reached, and rebuilds the ring if the set of open cells has changed.
    fn ensure_headroom(&mut self) -> anyhow::Result<()> {
        let headroom =
            |cell| CellHeadroom::Open { percent: self.capacity_usage(cell).scarcest_dimension().free_permille() / 10 };
        let mut cell_headrooms: Vec<_> = self.cells.iter().map(headroom).collect();
        while headroom::stamp_decision(&cell_headrooms, MIN_HEADROOM_PERCENT, true) == StampDecision::Stamp {
            self.stamp_cell()?;
            cell_headrooms.push(CellHeadroom::Open { percent: 100 });
        }

        let mut open_cells: Vec<_> = self
            .cell_indexes
            .iter()
            .filter(|(_, index)| self.is_open(&self.cells[**index]))
            .map(|(id, _)| id.clone())
            .collect();

        open_cells.sort();
        if !self.ring.as_ref().is_some_and(|ring| ring.is_built_from(&open_cells)) {
            self.ring = Some(Ring::new(&open_cells));
        }
        Ok(())
    }

    /// Chooses a cell for an account. Returns `None` if none of its candidate cells has free capacity.
    fn place(&self, account: AccountId) -> Option<usize> {
        let candidates = self.ring.as_ref()?.candidates(account);
        let candidate_indexes: Vec<usize> =
            candidates.iter().filter_map(|cell| self.cell_indexes.get(cell).copied()).collect();
        let candidate_usages: Vec<CapacityUsage> =
            candidate_indexes.iter().map(|&index| self.capacity_usage(&self.cells[index])).collect();
        headroom::choose_cell(&candidate_usages, RESOURCES_PER_NEW_ACCOUNT).map(|position| candidate_indexes[position])
    }

    fn min_required_cells(&self) -> u64 {
        let capacity = &self.parameters.capacity;
        let soft_limit = |capacity: u64| capacity as f64 * SOFT_LIMIT_PERCENT as f64 / 100.0;
        let bytes: f64 = self.cells.iter().map(|cell| cell.bytes).sum();
        let accounts: u64 = self.cells.iter().map(|cell| cell.accounts).sum();
        (bytes / soft_limit(capacity.bytes)).max(accounts as f64 / soft_limit(capacity.accounts)).ceil() as u64
    }

    fn used_fraction(&self, cell: &Cell) -> f64 {
        let capacity_usage = self.capacity_usage(cell);
        let scarcest_dimension = capacity_usage.scarcest_dimension().dimension;
        capacity_usage.used.get(scarcest_dimension) as f64 / capacity_usage.capacity.get(scarcest_dimension) as f64
    }

    fn day_stats(&self, day: u64) -> DayStats {
        let closed_cells: Vec<&Cell> = self.cells.iter().filter(|cell| !self.is_open(cell)).collect();
        let capacity_bytes = self.parameters.capacity.bytes as f64;
        DayStats {
            day,
            cells: self.cells.len(),
            closed_cells: closed_cells.len(),
            min_required_cells: self.min_required_cells(),
            closed_cell_usage: percentiles(closed_cells.iter().map(|cell| self.used_fraction(cell)).collect()),
            all_cell_usage: percentiles(self.cells.iter().map(|cell| self.used_fraction(cell)).collect()),
            closed_cell_byte_usage: percentiles(closed_cells.iter().map(|cell| cell.bytes / capacity_bytes).collect()),
        }
    }
}

fn percentiles(mut values: Vec<f64>) -> Percentiles {
    values.sort_by(f64::total_cmp);
    let percentile = |fraction: f64| {
        let position = (values.len().saturating_sub(1) as f64 * fraction).round() as usize;
        values.get(position).copied().unwrap_or_default()
    };
    Percentiles { p5: percentile(0.05), median: percentile(0.5), p95: percentile(0.95), max: percentile(1.0) }
}

/// Simulates the year.
///
/// # Errors
/// Fails if a generated name or id is invalid, which would be a bug in this file.
pub fn run(parameters: &FleetParameters, env: &Env) -> anyhow::Result<YearStats> {
    let mut fleet = SimulatedFleet { parameters, cells: Vec::new(), cell_indexes: HashMap::new(), ring: None };
    for _ in 0..INITIAL_CELLS {
        fleet.stamp_cell()?;
    }

    let sampler = AccountSampler(Rng::from_seed(parameters.seed));
    let daily_growth_fraction = 1.0 - (-1.0 / parameters.growth_time_constant_days).exp();
    let mut days = Vec::new();
    let mut placed_accounts = 0;
    let mut rejected_accounts = 0;
    let mut placement_time = Duration::ZERO;
    let mut largest_account_bytes = 0.0_f64;

    for day in 0..DAYS {
        for check_of_day in 0..HEADROOM_CHECKS_PER_DAY {
            let check_number = day * HEADROOM_CHECKS_PER_DAY + check_of_day;
            let new_account_count = parameters.accounts * (check_number + 1) / (DAYS * HEADROOM_CHECKS_PER_DAY)
                - parameters.accounts * check_number / (DAYS * HEADROOM_CHECKS_PER_DAY);
            let new_accounts: Vec<(AccountId, f64)> = (0..new_account_count)
                .map(|_| anyhow::Ok((sampler.account_id()?, sampler.final_size_bytes(parameters))))
                .collect::<anyhow::Result<_>>()?;
            let started_at = env.clock.now();
            fleet.ensure_headroom()?;

            for (account, size) in new_accounts {
                let Some(index) = fleet.place(account) else {
                    rejected_accounts += 1;
                    continue;
                };

                let size = size.min(ACCOUNT_SHARE_OF_CELL_MAX * parameters.capacity.bytes as f64);
                largest_account_bytes = largest_account_bytes.max(size);
                let cell = &mut fleet.cells[index];
                cell.accounts += 1;
                cell.remaining_growth_bytes += size;
                placed_accounts += 1;
            }

            placement_time += env.clock.now().saturating_duration_since(started_at);
        }

        for cell in &mut fleet.cells {
            let growth = cell.remaining_growth_bytes * daily_growth_fraction;
            cell.bytes += growth;
            cell.remaining_growth_bytes -= growth;
        }

        days.push(fleet.day_stats(day + 1));
    }

    Ok(summarize(&fleet, days, (placed_accounts, rejected_accounts, placement_time), largest_account_bytes))
}

fn summarize(
    fleet: &SimulatedFleet<'_>,
    days: Vec<DayStats>,
    (placed_accounts, rejected_accounts, placement_time): (u64, u64, Duration),
    largest_account_bytes: f64,
) -> YearStats {
    let capacity = fleet.parameters.capacity.bytes as f64;
    let sorted = |value: &dyn Fn(&Cell) -> f64| {
        let mut values: Vec<f64> = fleet.cells.iter().map(value).collect();
        values.sort_by(f64::total_cmp);
        values
    };

    let final_used_fraction = |cell: &Cell| (cell.bytes + cell.remaining_growth_bytes) / capacity;
    let closed_cells = fleet.cells.iter().filter(|cell| !fleet.is_open(cell));
    let bytes: f64 = fleet.cells.iter().map(|cell| cell.bytes).sum();
    let max_of = |value: &dyn Fn(&Cell) -> f64| fleet.cells.iter().map(value).fold(0.0, f64::max);
    YearStats {
        days,
        placed_accounts,
        rejected_accounts,
        decisions_per_second: (placed_accounts + rejected_accounts) as f64 / placement_time.as_secs_f64(),
        closed_cell_final_byte_usage: percentiles(closed_cells.map(final_used_fraction).collect()),
        overfull_cells: fleet.cells.iter().filter(|cell| final_used_fraction(cell) > 1.0).count(),
        sorted_final_byte_usage: sorted(&final_used_fraction),
        sorted_year_end_byte_usage: sorted(&|cell| cell.bytes / capacity),
        max_cell_share_of_accounts: max_of(&|cell| cell.accounts as f64) / placed_accounts.max(1) as f64,
        max_cell_share_of_bytes: max_of(&|cell| cell.bytes) / bytes.max(1.0),
        largest_account_share_of_cell: largest_account_bytes / capacity,
    }
}

/// Samples random accounts and their sizes.
struct AccountSampler(Rng);

impl AccountSampler {
    /// Samples a final size from a log-normal distribution, whose mean is e^(µ + σ²/2).
    fn final_size_bytes(&self, parameters: &FleetParameters) -> f64 {
        let mu = parameters.mean_bytes.ln() - parameters.size_lognormal_sigma * parameters.size_lognormal_sigma / 2.0;
        let uniform = || (self.0.u64() >> 11) as f64 / (1_u64 << 53) as f64;
        // The Box-Muller transform turns two uniform numbers into a normally distributed one. 1 - x is never 0.
        let normal = (-2.0 * (1.0 - uniform()).ln()).sqrt() * (TAU * uniform()).cos();
        (mu + parameters.size_lognormal_sigma * normal).exp()
    }

    fn account_id(&self) -> anyhow::Result<AccountId> {
        Ok(AccountId::new(AccountId::FIRST + self.0.below(AccountId::END - AccountId::FIRST))?)
    }
}
