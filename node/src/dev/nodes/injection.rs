//! Applies faults to the processes and links of a development cluster, and heals them.
//!
//! Invariants: an order with an unknown name changes nothing. The faults of a link outlast restarts
//! of its nodes.

use std::net::SocketAddr;
use std::time::Duration;

use super::DevNodes;
use crate::chaos::storm::Fault;
use crate::dev::directory::lock_chaos;
use crate::terminal::failure::Failure;
use crate::terminal::output::note;

impl DevNodes {
    pub(super) async fn inject(&mut self, name: &str, fault: Fault) -> Result<(), Failure> {
        let index = self.find(name)?;
        let all = self.running_first();
        if !self.children[index].is_running() && fault != Fault::Wipe {
            return Err(Failure::usage(format!("{name} does not run")));
        }
        match fault {
            Fault::Kill => self.children[index].kill().await?,
            Fault::Stop => {
                let stopped = self.stop(index).await;
                self.children[index].fault = Some(fault);
                stopped?;
            }
            Fault::Pause => self.children[index].pause()?,
            Fault::Wipe => {
                if self.children.len() == 1 {
                    return Err(Failure::usage(format!(
                        "there is no other node that could refill {name}"
                    )));
                }
                self.children[index].kill().await?;
                self.directory.wipe(name)?;
                self.start(index).await?;
            }
            Fault::Isolate | Fault::Deafen | Fault::Delay => {
                self.links.inject(fault, self.children[index].address, &all)
            }
        }
        note(format_args!("fault: {fault} {name}"));
        Ok(())
    }

    pub(super) fn isolate(&mut self, names: &[String], from: &[String]) -> Result<(), Failure> {
        let group = self.addresses(names)?;
        let others = self.other_side(&group, from)?;
        self.links.isolate(&group, &others);
        note(format_args!("fault: isolate {}", names.join(",")));
        Ok(())
    }

    pub(super) fn delay(
        &mut self,
        name: &str,
        delay: Duration,
        to: &[String],
    ) -> Result<(), Failure> {
        if delay > DELAY_MAX {
            return Err(Failure::usage(format!("a delay is at most {} s", DELAY_MAX.as_secs())));
        }
        let group = self.addresses(&[name.to_owned()])?;
        let others = self.other_side(&group, to)?;
        self.links.delay(&group, &others, delay);
        note(format_args!("fault: delay {name} by {} ms", delay.as_millis()));
        Ok(())
    }

    /// Ends all faults, also if one node cannot start.
    pub(super) async fn heal(&mut self) -> Result<(), Failure> {
        self.has_chaos = false;
        self.links.heal();
        let mut healed = Ok(());
        for index in 0..self.children.len() {
            if self.children[index].fault.is_some() {
                healed = healed.and(self.start(index).await);
            }
        }
        healed.map(|()| note("all faults are healed"))
    }

    /// Returns whether a `shoal dev chaos` has ended without healing its fault.
    pub(in crate::dev) fn is_chaos_abandoned(&self) -> bool {
        self.has_chaos && !matches!(lock_chaos(self.directory.path()), Ok(None))
    }

    /// Returns the addresses of the named nodes, and of all nodes in the named regions.
    fn addresses(&self, names: &[String]) -> Result<Vec<SocketAddr>, Failure> {
        let mut addresses = Vec::new();
        for name in names {
            let inside =
                self.children.iter().filter(|child| child.region == *name && !name.is_empty());
            let inside: Vec<_> = inside.map(|child| child.address).collect();
            addresses.extend(if inside.is_empty() {
                vec![self.children[self.find(name)?].address]
            } else {
                inside
            });
        }
        Ok(addresses)
    }

    /// Returns the addresses of the named nodes, or without names of all nodes.
    fn other_side(
        &self,
        group: &[SocketAddr],
        names: &[String],
    ) -> Result<Vec<SocketAddr>, Failure> {
        let others = if names.is_empty() { self.running_first() } else { self.addresses(names)? };
        if others.iter().all(|other| group.contains(other)) {
            return Err(Failure::usage("no node is left for the other side"));
        }
        Ok(others)
    }
}

/// Links time out at shorter delays already.
const DELAY_MAX: Duration = Duration::from_secs(10);
