//! A year of a fleet: a million accounts of very different sizes arrive and grow, the real placement decides where each goes, and
//! cells are stamped as headroom runs short. Prints figures and draws them. `make fleet` runs it.
//!
//! Everything follows from the seed but the time that decisions take.

mod simulate;

use anyhow::Context as _;
use bulkhead_loadtest::html::plot::{Plot, Series};
use bulkhead_model::Blueprint;
use bulkhead_service::Env;
use clap::Parser;
use simulate::{Fleet, Year};
use std::path::{Path, PathBuf};

/// Simulates a year of a fleet of `aws-small` cells.
#[derive(Debug, Parser)]
struct Arguments {
    /// Accounts that arrive within the year, the same number each day.
    #[arg(long, default_value_t = 1_000_000)]
    accounts: u64,
    /// What they hold on average once they have grown, bytes.
    #[arg(long, default_value_t = 2_100_000_000)]
    mean_bytes: u64,
    /// How unequal they are: the standard deviation of the logarithm of their sizes. At 2.5 the largest hundredth holds half of all.
    #[arg(long, default_value_t = 2.5)]
    sigma: f64,
    /// Days after which an account has grown to two thirds.
    #[arg(long, default_value_t = 90.0)]
    growth_days: f64,
    /// The blueprint of all cells.
    #[arg(long, default_value = "blueprints/aws-small.toml")]
    blueprint: PathBuf,
    #[arg(long, default_value_t = 1)]
    seed: u64,
    /// Where the plots go; without it none are drawn.
    #[arg(long)]
    plots: Option<PathBuf>,
}

fn main() -> anyhow::Result<()> {
    let arguments = Arguments::parse();
    let text = std::fs::read_to_string(&arguments.blueprint)
        .with_context(|| format!("{} cannot be read", arguments.blueprint.display()))?;
    let blueprint = Blueprint::parse(&text)?;
    let fleet = Fleet {
        accounts: arguments.accounts,
        mean_bytes: arguments.mean_bytes as f64,
        sigma: arguments.sigma,
        growth_days: arguments.growth_days,
        seed: arguments.seed,
        capacity: blueprint.capacity,
    };
    let year = simulate::run(&fleet, &Env::system())?;
    report(&year);
    if let Some(dir) = &arguments.plots {
        draw(&year, dir)?;
    }
    Ok(())
}

fn report(year: &Year) {
    let Some(last) = year.days.last() else { return };
    let percent = |share: f64| format!("{:.1}%", share * 100.0);
    println!("accounts placed                     {}", year.placed);
    println!("refused for want of room            {}", year.refused);
    println!("decisions per second                {:.0}", year.decisions_per_second);
    println!("cells stamped                       {}", last.cells);
    println!("cells an ideal packing needs        {}", last.ideal);
    println!("cells closed at their soft limit    {}", last.closed);
    println!(
        "fill of closed cells, scarcest      p5 {}  median {}  p95 {}  fullest {}",
        percent(last.fill.p5),
        percent(last.fill.median),
        percent(last.fill.p95),
        percent(last.fill.max)
    );
    println!(
        "bytes of closed cells               p5 {}  median {}  p95 {}  fullest {}",
        percent(last.bytes.p5),
        percent(last.bytes.median),
        percent(last.bytes.p95),
        percent(last.bytes.max)
    );
    println!(
        "bytes once all have grown           p5 {}  median {}  p95 {}  fullest {}",
        percent(year.grown.p5),
        percent(year.grown.median),
        percent(year.grown.p95),
        percent(year.grown.max)
    );
    println!("cells over 100% once all have grown {}", year.overfull);
    println!(
        "share of accounts, fullest cell     {:.3}% (an even share is {:.3}%)",
        year.most_accounts * 100.0,
        100.0 / last.cells as f64
    );
    println!("share of bytes, fullest cell        {:.3}%", year.most_bytes * 100.0);
    println!("share of a cell, largest account    {}", percent(year.largest_account));
}

fn draw(year: &Year, dir: &Path) -> anyhow::Result<()> {
    std::fs::create_dir_all(dir)?;
    let daily = |name, class, value: fn(&simulate::Day) -> f64| {
        line(name, class, year.days.iter().map(|day| (day.day as f64, value(day))).collect())
    };
    let cells = chart(
        "Cells over the year",
        "day",
        vec![
            daily("stamped", "a", |day| day.cells as f64),
            daily("ideal packing", "b", |day| day.ideal as f64),
            daily("closed at the soft limit", "c", |day| day.closed as f64),
        ],
    );
    let fill = chart(
        "Fill of all cells in their scarcest dimension, % of capacity",
        "day",
        vec![
            daily("fullest", "d", |day| day.all.max * 100.0),
            daily("95th", "b", |day| day.all.p95 * 100.0),
            daily("median", "a", |day| day.all.median * 100.0),
            daily("5th", "c", |day| day.all.p5 * 100.0),
        ],
    );
    let sorted = |values: &[f64]| {
        let of = values.len().max(1) as f64;
        values.iter().enumerate().map(|(at, value)| (at as f64 * 100.0 / of, value * 100.0)).collect::<Vec<_>>()
    };
    let balance = chart(
        "Bytes in each cell, % of capacity",
        "% of cells, emptiest first",
        vec![
            line("after all accounts have grown", "b", sorted(&year.grown_sorted)),
            line("at the end of the year", "a", sorted(&year.bytes_sorted)),
        ],
    );
    for (name, chart) in [("cells", cells), ("fill", fill), ("balance", balance)] {
        let document = chart.document().with_context(|| format!("the plot of {name} has no points"))?;
        std::fs::write(dir.join(format!("fleet-{name}.svg")), document)?;
    }
    Ok(())
}

fn line(name: &'static str, class: &'static str, points: Vec<(f64, f64)>) -> Series<'static> {
    Series { name, class, points, dots: false, gap: f64::INFINITY }
}

fn chart(title: &'static str, x_unit: &'static str, series: Vec<Series<'static>>) -> Plot<'static> {
    Plot { title, x_unit, height: 400.0, series, bands: Vec::new(), marks: Vec::new(), limit: None, logarithmic: false }
}
