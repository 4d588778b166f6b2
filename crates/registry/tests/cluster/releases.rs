//! A cluster mixes this release only with 0.4.0 and later ones.

use std::sync::Arc;
use std::time::Duration;

use switchyard_registry::{Config, Findings, JoinError, Profile, Setting};
use tokio::time::timeout;

use crate::fixture::{Node, Plan, start_prepared};

const OLD: &str = "0.3.0 (ebfac46fd8)";
const CURRENT: &str = env!("CARGO_PKG_VERSION");
const STEP: &str = "upgrade every node to 0.4.0 first, or stop all nodes and upgrade them together";

struct Release(&'static str);

impl Profile for Release {
    fn version(&self) -> &str {
        self.0
    }

    fn settings(&self) -> &[Setting] {
        &[]
    }

    fn findings(&self) -> Findings {
        Findings::default()
    }
}

/// Starts `n1`, which is the only voter, or `n2`.
async fn start(plan: &Plan, index: usize, release: &'static str) -> Result<Node, JoinError> {
    let config = Config {
        voters: 1,
        members: plan.initial_members[..1].to_vec(),
        ..plan.config(index)
    };
    let address = config.advertise.clone();
    start_prepared(&address, config, |it| {
        it.set_profile(Arc::new(Release(release)))
    })
    .await
}

fn assert_names(reason: &str, node: &str) {
    let cause = format!("{node} runs a release older than 0.4.0");
    assert!(
        reason.contains(&cause) && reason.ends_with(STEP),
        "{reason}"
    );
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn the_leader_refuses_an_old_node_until_that_is_upgraded() {
    let plan = Plan::new(2).await;
    let leader = start(&plan, 0, CURRENT).await.unwrap();
    let refusal = start(&plan, 1, OLD).await.err().unwrap();
    assert_names(&refusal.to_string(), "n2");
    assert_eq!(leader.registry.routes().nodes().len(), 1);
    for release in ["0.4.0 (b2b1286d0c)", "0.10.0", "1.0.0"] {
        start(&plan, 1, release).await.unwrap().leave().await;
    }
    leader.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_does_not_join_an_old_leader() {
    let plan = Plan::new(2).await;
    let leader = start(&plan, 0, OLD).await.unwrap();
    let refusal = start(&plan, 1, CURRENT).await.err().unwrap();
    assert_names(&refusal.to_string(), "n1");
    leader.leave().await;
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn a_node_stops_when_an_old_one_has_joined_unchecked() {
    let plan = Plan::new(2).await;
    let leader = start(&plan, 0, CURRENT).await.unwrap();
    let learner = start(&plan, 1, CURRENT).await.unwrap();
    leader.kill().await;
    let leader = start(&plan, 0, OLD).await.unwrap();
    let reason = timeout(Duration::from_secs(30), learner.registry.failed()).await;
    assert_names(&reason.unwrap(), "n1");
    Node::leave_all(vec![learner, leader]).await;
}
