//! Faults against a whole deployment in simulated time, judged by what its users and components see.
//!
//! A seed gives a [`Plan`]. The driver carries it out on real nodes and connectors, between models
//! of a server, a gateway and bots. They all write to one record, which is the only input of the checks.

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
use switchyard_tests::simulation::{self, seed};

use self::plan::Plan;

fn run(plan: &Plan) -> Result<()> {
    simulation::note(plan);
    let history = driver::run(plan).with_context(|| plan.to_string())?;
    let report = checks::check(plan, &history)?;
    println!("seed {}: {}", seed(), report.summary);
    ensure!(report.has_passed(), "{plan}\n{}", report.explain(&history));
    Ok(())
}

#[test]
fn strict_one_fault_has_the_outcome_of_its_row() -> Result<()> {
    crate::simulated_seeds(2, || run(&Plan::strict(seed())))
}

#[test]
fn loose_overlapping_faults_are_safe_and_heal() -> Result<()> {
    crate::simulated_seeds(2, || run(&Plan::loose(seed())))
}

#[test]
fn poor_networks_with_overlapping_faults_are_safe_and_heal() -> Result<()> {
    crate::simulated_seeds(1, || run(&Plan::on_poor_network(seed())))
}
