//! Starts and stops the control plane node, the cell node and the router. Each has its own tasks, so that they can stop
//! in order.

use crate::configs::ConfigFile;
use anyhow::{Context as _, anyhow};
use bulkhead_router::{RunningRouter, console::ConsoleFactory};
use bulkhead_service::{Env, budgets::Budgets, config, isolation::Isolation, telemetry::Metrics};
use futures::future::{BoxFuture, ready, select_all};
use std::{future::pending, net::SocketAddr, sync::Arc};

pub struct Parts {
    /// The metrics of the process, with the gauges of the parts that have started.
    pub metrics: Metrics,
    pub node: Option<bulkhead_cell::node::Node>,
    node_address: Option<SocketAddr>,
    control_plane: Option<bulkhead_control_plane::node::Node>,
    router: Option<RunningRouter>,
    budgets: Arc<Budgets>,
    envs: Vec<Env>,
    /// Applies to the parts that start from now on.
    pub isolation: Arc<Isolation>,
}

impl Parts {
    pub fn new(metrics: Metrics, env: Env) -> Self {
        Self {
            metrics,
            node: None,
            node_address: None,
            control_plane: None,
            router: None,
            budgets: Arc::clone(&env.budgets),
            envs: vec![env],
            isolation: Arc::default(),
        }
    }

    fn new_env(&mut self) -> Env {
        let env = Env { isolation: Arc::clone(&self.isolation), budgets: Arc::clone(&self.budgets), ..Env::system() };
        self.envs.push(env.clone());
        env
    }

    pub async fn start_control_plane(&mut self, file: &ConfigFile) -> anyhow::Result<()> {
        let config = config::load(file.write()?)?;
        let start = bulkhead_control_plane::node::Node::start(config, self.new_env(), self.metrics.clone());
        let control_plane = self.control_plane.insert(start.await.context("the control plane failed to start")?);
        self.metrics = control_plane.metrics();
        Ok(())
    }

    /// Resolves when the server knows whether it is an older copy, or has given up waiting for its backup target.
    pub fn wait_for_target_comparison(&self) -> BoxFuture<'static, ()> {
        match &self.control_plane {
            Some(control_plane) => control_plane.wait_for_target_comparison(),
            None => Box::pin(ready(())),
        }
    }

    pub async fn start_node(&mut self, file: &ConfigFile) -> anyhow::Result<()> {
        let config = bulkhead_cell::config::Config::load(file.write()?)?;
        self.node_address = Some(config.file.s3);
        let comparison = self.wait_for_target_comparison();
        let start =
            bulkhead_cell::node::Node::start_with_jobs_after(config, self.new_env(), self.metrics.clone(), comparison);
        self.node = Some(start.await.context("the node failed to start")?);
        Ok(())
    }

    /// Starts the router, and returns its configuration. Clients can connect from then on.
    pub async fn start_router(
        &mut self,
        file: &ConfigFile,
        console_factory: ConsoleFactory,
    ) -> anyhow::Result<bulkhead_router::config::Config> {
        let config = bulkhead_router::config::Config::load(file.write()?)?;
        let local_node = self.node.as_ref().map(bulkhead_cell::node::Node::local_node).zip(self.node_address);
        let start = bulkhead_router::start_with_local_node(
            self.new_env(),
            &config,
            self.metrics.clone(),
            console_factory,
            local_node,
        );
        self.router = Some(start.await?);
        Ok(config)
    }

    /// Whether the parts that are running store their data in this build's newest formats.
    pub fn has_newest_formats(&self) -> bool {
        self.node.as_ref().is_none_or(bulkhead_cell::node::Node::has_newest_format)
            && self.control_plane.as_ref().is_none_or(bulkhead_control_plane::node::Node::has_newest_format)
    }

    pub fn router(&self) -> Option<&RunningRouter> {
        self.router.as_ref()
    }

    /// Waits until a part can no longer run, and returns the reason.
    pub async fn wait_for_failure(&self) -> anyhow::Error {
        let control_plane_failure = async {
            let Some(control_plane) = &self.control_plane else { return pending().await };
            control_plane.wait_for_failure().await
        };
        let node_failure = async {
            let Some(node) = &self.node else { return pending().await };
            node.wait_for_failure().await
        };

        tokio::select! {
            reason = control_plane_failure => anyhow!("the control plane has failed: {reason}"),
            reason = node_failure => anyhow!("the node has failed: {reason}"),
            _ = select_all(self.envs.iter().map(|env| Box::pin(env.tasks.wait_for_panic()))) => {
                anyhow!("a background task has panicked")
            }
        }
    }

    pub async fn stop_node(&mut self) {
        if let Some(node) = self.node.take() {
            node.stop(bulkhead_cell_limits::SHUTDOWN_TIMEOUT).await;
        }
    }

    /// Lets the requests in flight finish, and then stops the parts that they use.
    pub async fn stop(mut self) {
        if let Some(router) = self.router.take() {
            router.stop().await;
        }
        self.stop_node().await;
        if let Some(control_plane) = self.control_plane {
            control_plane.stop().await;
        }
    }
}
