//! Simulates one year of a fleet. A million accounts of very different sizes arrive and grow, the real placement code
//! chooses a cell for each, and new cells are stamped (created from a blueprint) when the fleet's free capacity runs
//! low. Prints statistics and plots them. `make fleet` runs it.
//!
//! The seed determines all results except the time that the decisions take.

mod simulate;

use anyhow::Context as _;
use bulkhead_loadtest::html::plot::{Plot, Series};
use bulkhead_model::Blueprint;
use bulkhead_service::Env;
use clap::Parser;
use simulate::{FleetParameters, YearStats};
use std::path::{Path, PathBuf};

/// Simulates a year of a fleet of `aws-small` cells.
#[derive(Debug, Parser)]
struct Arguments {
    /// Accounts that arrive within the year, the same number each day.
    #[arg(long, default_value_t = 1_000_000)]
    accounts: u64,
    /// Mean final size of an account, in bytes.
    #[arg(long, default_value_t = 2_100_000_000)]
    mean_bytes: u64,
    /// Standard deviation of the logarithm of account sizes. At 2.5, the largest 1% of accounts hold half of all data.
    #[arg(long, default_value_t = 2.5)]
    sigma: f64,
    /// Days after which an account has reached two thirds of its final size.
    #[arg(long, default_value_t = 90.0)]
    growth_days: f64,
    /// The blueprint of all cells.
    #[arg(long, default_value = "blueprints/aws-small.toml")]
    blueprint: PathBuf,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Directory for the plots. If omitted, no plots are drawn.
    #[arg(long)]
    plots: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let text = std::fs::read_to_string(&arguments.blueprint)
        .with_context(|| format!("{} cannot be read", arguments.blueprint.display()))?;
    let blueprint = Blueprint::parse(&text)?;
    let parameters = FleetParameters {
        accounts: arguments.accounts,
        mean_bytes: arguments.mean_bytes as f64,
        size_lognormal_sigma: arguments.sigma,
        growth_time_constant_days: arguments.growth_days,
        seed: arguments.seed,
        capacity: blueprint.capacity,
    };

    let year_stats = simulate::run(&parameters, &Env::system())?;
    print_report(&year_stats);
    if let Some(dir) = &arguments.plots {
        draw_plots(&year_stats, dir)?;
    }
    Ok(())
}

fn print_report(year_stats: &YearStats) {
    let Some(last_day) = year_stats.days.last() else { return };
    let percent = |share: f64| format!("{:.1}%", share * 100.0);
    println!("accounts placed                     {}", year_stats.placed_accounts);
    println!("refused for want of room            {}", year_stats.rejected_accounts);
    println!("decisions per second                {:.0}", year_stats.decisions_per_second);
    println!("cells stamped                       {}", last_day.cells);
    println!("cells an ideal packing needs        {}", last_day.min_required_cells);
    println!("cells closed at their soft limit    {}", last_day.closed_cells);

    for (label, usage) in [
        ("fill of closed cells, scarcest", last_day.closed_cell_usage),
        ("bytes of closed cells", last_day.closed_cell_byte_usage),
        ("bytes once all have grown", year_stats.closed_cell_final_byte_usage),
    ] {
        let [p5, median, p95, max] = [usage.p5, usage.median, usage.p95, usage.max].map(percent);
        println!("{label:<36}p5 {p5}  median {median}  p95 {p95}  fullest {max}");
    }

    println!("cells over 100% once all have grown {}", year_stats.overfull_cells);
    println!(
        "share of accounts, fullest cell     {:.3}% (an even share is {:.3}%)",
        year_stats.max_cell_share_of_accounts * 100.0,
        100.0 / last_day.cells as f64
    );

    println!("share of bytes, fullest cell        {:.3}%", year_stats.max_cell_share_of_bytes * 100.0);
    println!("share of a cell, largest account    {}", percent(year_stats.largest_account_share_of_cell));
}

fn draw_plots(year_stats: &YearStats, dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)?;
    let daily_series = |name, css_class, value: fn(&simulate::DayStats) -> f64| {
        line_series(name, css_class, year_stats.days.iter().map(|day| (day.day as f64, value(day))).collect())
    };
    let cells_chart = chart(
        "Cells over the year",
        "day",
        vec![
            daily_series("stamped", "a", |day| day.cells as f64),
            daily_series("ideal packing", "b", |day| day.min_required_cells as f64),
            daily_series("closed at the soft limit", "c", |day| day.closed_cells as f64),
        ],
    );

    let usage_chart = chart(
        "Fill of all cells in their scarcest dimension, % of capacity",
        "day",
        vec![
            daily_series("fullest", "d", |day| day.all_cell_usage.max * 100.0),
            daily_series("95th", "b", |day| day.all_cell_usage.p95 * 100.0),
            daily_series("median", "a", |day| day.all_cell_usage.median * 100.0),
            daily_series("5th", "c", |day| day.all_cell_usage.p5 * 100.0),
        ],
    );

    let to_points = |values: &[f64]| {
        let count = values.len().max(1) as f64;
        values
            .iter()
            .enumerate()
            .map(|(index, value)| (index as f64 * 100.0 / count, value * 100.0))
            .collect::<Vec<_>>()
    };

    let byte_distribution_chart = chart(
        "Bytes in each cell, % of capacity",
        "% of cells, emptiest first",
        vec![
            line_series("after all accounts have grown", "b", to_points(&year_stats.sorted_final_byte_usage)),
            line_series("at the end of the year", "a", to_points(&year_stats.sorted_year_end_byte_usage)),
        ],
    );

    for (name, chart) in [("cells", cells_chart), ("fill", usage_chart), ("balance", byte_distribution_chart)] {
        let document = chart.to_svg_document().with_context(|| format!("the plot of {name} has no points"))?;
        std::fs::write(dir.join(format!("fleet-{name}.svg")), document)?;
    }
    Ok(())
}

fn line_series(name: &'static str, css_class: &'static str, points: Vec<(f64, f64)>) -> Series<'static> {
    Series { name, css_class, points, has_dots: false, max_connected_x_distance: f64::INFINITY }
}

fn chart(title: &'static str, x_unit: &'static str, series: Vec<Series<'static>>) -> Plot<'static> {
    Plot { title, x_unit, height: 400.0, series, bands: Vec::new(), markers: Vec::new(), is_logarithmic: false }
}
