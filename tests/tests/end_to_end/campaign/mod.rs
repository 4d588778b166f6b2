//! Random faults against a whole deployment in simulated time, judged by what its users see.
//!
//! A seed gives a [`Plan`]. The driver carries it out on real nodes and connectors, between models
//! of a server and a gateway. They all write to one record, which is the only input of the checks.

mod checks;
mod config;
mod deployment;
mod driver;
mod models;
mod observer;
mod plan;
mod poor_network;
mod record;

use anyhow::{Context, Result, ensure};
use switchyard_tests::simulation;

use self::plan::Plan;

/// Runs and checks the plan of the simulation's seed.
pub(crate) fn run() -> Result<()> {
    run_plan(&Plan::from_seed(simulation::seed()))
}

fn run_plan(plan: &Plan) -> Result<()> {
    simulation::note(plan);
    let entries = driver::run(plan).with_context(|| plan.to_string())?;
    let report = checks::check(plan, &entries);
    println!("seed {}: {report}", simulation::seed());
    ensure!(report.has_passed(), "{plan}\n{}", report.explain(&entries));
    Ok(())
}

#[test]
fn users_are_served_under_random_faults() -> Result<()> {
    crate::simulated_seeds(4, run)
}

#[test]
fn poor_networks_serve_users_under_random_faults() -> Result<()> {
    crate::simulated_seeds(3, || run_plan(&Plan::on_poor_network(simulation::seed())))
}
