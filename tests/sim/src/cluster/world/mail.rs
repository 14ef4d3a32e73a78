//! The requests and responses between the workers of one node. They take time, keep their order,
//! and are lost only with the process.

use shoal_core::node::{Addressed, Effect, Input, WorkerId};

use super::{Event, World};

impl World {
    /// Feeds a request to a node. If it is a tenant's, and arrives at another event loop than that
    /// of its worker, counts the way there and back. A link joins the loops with the same index.
    /// The network's delays stand for the time of both ways.
    pub(super) fn receive(&mut self, node: usize, input: Input) {
        if let Some(process) = &self.hosts[node].process
            && let Some(worker) = process.node.worker_for(&input)
        {
            let receiver = match &input {
                Input::ClientCall { connection, .. } => process.node.worker_of_client(*connection),
                Input::PeerCall { request, call, .. } if call.tenant.is_some() => {
                    process.node.worker_calling(*request).unwrap_or(WorkerId::FIRST)
                }
                _ => worker,
            };
            self.work.mail += 2 * u64::from(receiver != worker);
        }
        self.feed(node, input);
    }

    /// Sends an effect on its way if it is for another worker of its node. Otherwise returns it.
    pub(super) fn mail_if_own(&mut self, node: usize, effect: Effect) -> Option<Effect> {
        let boot = self.hosts[node].boot;
        let Some(process) = self.hosts[node].process.as_mut().filter(|_| self.profile.workers > 1)
        else {
            return Some(effect);
        };
        match process.node.address(effect) {
            Addressed::Effect(_, effect) => Some(effect),
            Addressed::Input(_, input) => {
                let delay = if self.dice.percent(2) {
                    self.dice.millis(BUSY_MS)
                } else {
                    self.dice.micros(USUAL_US)
                };
                process.mail_at = process.mail_at.max(self.now + delay);
                self.agenda
                    .plan(process.mail_at, Event::Mail { node, boot, input: Box::new(input) });
                self.work.mail += 1;
                self.count("messages between workers");
                None
            }
        }
    }
}

/// The time of a message, usually and while its event loop is busy.
const USUAL_US: (u64, u64) = (5, 500);
const BUSY_MS: (u64, u64) = (1, 100);
