//! The processes of a development cluster: starts, stops, adds and removes them.
//!
//! Shape: the node with number `k` is called `nk`, and listens on the `k`th port from the first
//! one.
//! Invariant: a node that was stopped by an order stays stopped until an order, or the next
//! `shoal dev`, starts it.

mod injection;

use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;

use shoal_client::url::ClusterUrl;
use shoal_server::{Sockets, StartError};
use tokio::time::{Instant, sleep};

use super::child::Child;
use super::control::NodeOrder;
use super::{DevDirectory, NODES_MAX, POLL_EVERY};
use crate::chaos::links::Links;
use crate::connection::DevNode;
use crate::terminal::failure::{Failure, NOT_FOUND};
use crate::terminal::output::note;

/// The nodes of a development cluster, running or stopped.
pub(super) struct DevNodes {
    pub(super) directory: DevDirectory,
    children: Vec<Child>,
    links: Links,
    /// Whether `shoal dev chaos` has caused a fault that is not healed yet.
    pub(super) has_chaos: bool,
    port_base: u16,
    /// The arguments that all nodes get.
    common: Vec<String>,
}

impl DevNodes {
    pub(super) fn new(directory: DevDirectory, port_base: u16, common: Vec<String>) -> Self {
        Self {
            directory,
            children: Vec::new(),
            links: Links::default(),
            has_chaos: false,
            port_base,
            common,
        }
    }

    /// Starts all nodes of the directory, or none if a port is in use.
    pub(super) async fn start_all(&mut self) -> Result<(), Failure> {
        let numbers: Vec<u16> = self.directory.numbers().collect();
        self.children =
            numbers.into_iter().map(|number| self.child(number)).collect::<Result<_, _>>()?;
        // After a `shoal dev` that was killed, the old nodes need some time to end.
        let wait_max = if self.directory.was_abandoned() { STOP_WITHIN } else { Duration::ZERO };
        let addresses = self.running_first();
        wait_for_free_ports(&addresses, wait_max).await?;
        self.children.iter_mut().try_for_each(|child| child.spawn(&addresses, &self.links))
    }

    /// Tells every node to stop and waits for it.
    pub(super) async fn stop_all(&mut self) -> Result<(), Failure> {
        self.directory.withdraw();
        if self.children.iter().any(Child::is_running) {
            note("stopping the nodes");
        }
        for child in self.children.iter_mut() {
            child.order_stop();
        }
        let mut stopped = Ok(());
        for child in &mut self.children {
            stopped = stopped.and(child.stopped(STOP_WITHIN).await);
        }
        stopped
    }

    /// Carries out an order. Stopping a stopped node, and starting a running one, change nothing.
    pub(super) async fn perform_order(&mut self, order: &NodeOrder) -> Result<(), Failure> {
        let done = self.apply(order).await;
        for child in &mut self.children {
            let faults = self.links.of(child.address);
            if let Some(pipe) = child.pipe() {
                pipe.set_faults(faults).await;
            }
        }
        done
    }

    async fn apply(&mut self, order: &NodeOrder) -> Result<(), Failure> {
        match order {
            NodeOrder::List => Ok(()),
            NodeOrder::Stop(name) => self.stop(self.find(name)?).await,
            NodeOrder::Start(name) => self.start(self.find(name)?).await,
            NodeOrder::Inject { node, fault, is_chaos } => {
                self.has_chaos |= *is_chaos;
                self.inject(node, *fault).await
            }
            NodeOrder::Isolate { nodes, from } => self.isolate(nodes, from),
            NodeOrder::Delay { node, delay, to } => self.delay(node, *delay, to),
            NodeOrder::Heal => self.heal().await,
            NodeOrder::AntiEntropy => {
                for pipe in self.children.iter_mut().filter_map(Child::pipe) {
                    pipe.begin_anti_entropy().await;
                }
                Ok(())
            }
            NodeOrder::Add(region) => self.add(region.clone()).await,
            NodeOrder::Remove(name) => {
                let index = self.find(name)?;
                self.stop(index).await?;
                self.directory.remove(name)?;
                self.children.remove(index);
                note(format_args!("{name} is removed"));
                Ok(())
            }
        }
    }

    /// Waits until a node ends and returns its name; waits for ever if none runs.
    pub(super) async fn any_ended(&mut self) -> Result<String, Failure> {
        let running = self.children.iter_mut().filter(|child| child.is_running());
        let ends: Vec<_> = running.map(|child| Box::pin(child.ended())).collect();
        if ends.is_empty() {
            return std::future::pending().await;
        }
        futures_util::future::select_all(ends).await.0
    }

    /// Reports how a node has ended by itself, and plans its restart.
    pub(super) fn on_node_ended(&mut self, name: &str, restart_after: Option<Duration>) {
        for child in self.children.iter_mut().filter(|child| child.name == name) {
            let next = match restart_after {
                Some(after) => format!("restarting it in {} s", after.as_secs_f64()),
                None => format!("see {}", self.directory.log(name).display()),
            };
            note(format_args!("{name} has ended ({}); {next}", child.how_it_ended()));
            child.restart_at = restart_after.map(|after| Instant::now() + after);
        }
    }

    pub(super) fn next_restart(&self) -> Option<Instant> {
        self.children.iter().filter_map(|child| child.restart_at).min()
    }

    pub(super) fn restart_due(&mut self) -> Result<(), Failure> {
        let now = Instant::now();
        let addresses = self.running_first();
        for child in
            self.children.iter_mut().filter(|child| child.restart_at.is_some_and(|at| at <= now))
        {
            child.spawn(&addresses, &self.links)?;
            note(format_args!("{} is started again, pid {}", child.name, child.pid()));
        }
        Ok(())
    }

    /// Returns the URL for clients.
    pub(super) fn url(&self) -> Result<ClusterUrl, Failure> {
        self.directory.url(self.running_first().into_iter())
    }

    pub(super) fn infos(&self) -> Vec<DevNode> {
        let info = |child: &Child| {
            let cut = self
                .children
                .iter()
                .filter(|other| self.links.is_cut(child.address, other.address));
            child.info(cut.map(|other| other.name.clone()).collect())
        };
        self.children.iter().map(info).collect()
    }

    async fn stop(&mut self, index: usize) -> Result<(), Failure> {
        let child = &mut self.children[index];
        child.order_stop();
        child.restart_at = None;
        child.fault = None;
        if child.is_running() {
            child.stopped(STOP_WITHIN).await?;
            note(format_args!("{} is stopped", child.name));
        }
        Ok(())
    }

    async fn start(&mut self, index: usize) -> Result<(), Failure> {
        let addresses = self.running_first();
        let child = &mut self.children[index];
        child.resume();
        if !child.is_running() {
            wait_for_free_ports(&[child.address], Duration::ZERO).await?;
            child.spawn(&addresses, &self.links)?;
            note(format_args!("{} is started again, pid {}", child.name, child.pid()));
        }
        Ok(())
    }

    async fn add(&mut self, region: Option<String>) -> Result<(), Failure> {
        if self.children.len() >= usize::from(NODES_MAX) {
            return Err(Failure::usage(format!(
                "a development cluster has at most {NODES_MAX} nodes"
            )));
        }
        if !self.children.iter().any(Child::is_running) {
            return Err(Failure::usage(
                "a new node cannot join while all nodes are stopped; start one first",
            ));
        }
        let number = self.directory.next_number();
        wait_for_free_ports(&[self.address(number)?], Duration::ZERO).await?;

        self.directory.add(region.as_ref().unwrap_or(&self.children[0].region))?;
        let mut child = self.child(number)?;
        let addresses = [self.running_first(), vec![child.address]].concat();
        let spawned = child
            .spawn(&addresses, &self.links)
            .map(|()| note(format_args!("{} is added, pid {}", child.name, child.pid())));
        self.children.push(child);
        spawned
    }

    /// Prepares a node and its links.
    fn child(&mut self, number: u16) -> Result<Child, Failure> {
        let child = Child::new(&self.directory, number, self.address(number)?, &self.common)?;
        let region = self.directory.regions().iter().position(|region| *region == child.region);
        self.links.place(child.address, region.unwrap_or(0));
        Ok(child)
    }

    fn address(&self, number: u16) -> Result<SocketAddr, Failure> {
        let port = self.port_base.checked_add(number - 1);
        let port = port.ok_or_else(|| {
            Failure::usage(format!(
                "there are fewer than {number} ports from {} on; lower --port-base",
                self.port_base
            ))
        })?;
        Ok(SocketAddr::from((Ipv4Addr::LOCALHOST, port)))
    }

    fn find(&self, name: &str) -> Result<usize, Failure> {
        self.children
            .iter()
            .position(|child| child.name == name)
            .ok_or_else(|| unknown(name, &self.infos()))
    }

    /// Returns the addresses of all nodes, those of the running ones first.
    fn running_first(&self) -> Vec<SocketAddr> {
        let mut children: Vec<_> = self.children.iter().collect();
        children.sort_by_key(|child| !child.is_running());
        children.into_iter().map(|child| child.address).collect()
    }
}

/// Creates the failure for a name that none of the nodes has.
pub(super) fn unknown(name: &str, nodes: &[DevNode]) -> Failure {
    let names: Vec<_> = nodes.iter().map(|node| node.name.as_str()).collect();
    Failure::new(NOT_FOUND, format!("node `{name}` not found; the nodes are {}", names.join(", ")))
}

/// Checks that all ports are free, or become free within `wait_max`.
async fn wait_for_free_ports(addresses: &[SocketAddr], wait_max: Duration) -> Result<(), Failure> {
    let deadline = Instant::now() + wait_max;
    for address in addresses {
        while let Err(error) = Sockets::bind(*address) {
            let is_in_use = matches!(error, StartError::PortInUse { .. });
            if !is_in_use || Instant::now() >= deadline {
                let hint = "stop the program that uses it, or choose other ports with --port-base";
                let failure = Failure::from(error);
                return Err(if is_in_use { failure.hint(hint) } else { failure });
            }
            sleep(POLL_EVERY).await;
        }
    }
    Ok(())
}

/// A node's own time limit for unfinished requests, plus a margin.
const STOP_WITHIN: Duration = Duration::from_secs(15);
