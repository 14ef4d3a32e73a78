//! The requests of other nodes that a process has neither served nor dropped.
//!
//! Rule: once the faults are over, no request stays open long after its deadline. On a real link it
//! would keep its place for ever, and the link would fill up.

use std::collections::BTreeMap;
use std::time::Duration;

use shoal_core::node::{Effect, Input, LinkId};
use shoal_protocol::id::RequestId;
use shoal_protocol::time::Instant;

use super::World;

/// The open requests, each with its deadline.
#[derive(Debug, Default)]
pub(super) struct OpenCalls(BTreeMap<(LinkId, RequestId), Instant>);

impl OpenCalls {
    pub(super) fn note_input(&mut self, now: Instant, input: &Input) {
        if let Input::PeerCall { link, request, call, .. } = input {
            self.0.insert((*link, *request), now + Duration::from_millis(call.deadline_ms.into()));
        }
    }

    pub(super) fn note_effects(&mut self, effects: &[Effect]) {
        for effect in effects {
            if let Effect::RespondToPeer { link, request, .. }
            | Effect::DropPeerCall { link, request } = effect
            {
                self.0.remove(&(*link, *request));
            }
        }
    }
}

impl World {
    /// Checks that no open link has a forgotten request.
    pub fn check_open_calls(&mut self) {
        for node in 0..self.hosts.len() {
            let Some(process) = &self.hosts[node].process else { continue };
            let is_open =
                |link: LinkId| self.network.connections.values().any(|open| open.epoch == link.0);
            let mut calls = process.open_calls.0.iter();
            if let Some(((_, request), _)) =
                calls.find(|((link, _), end)| **end + GRACE < self.now && is_open(*link))
            {
                self.find(
                    "places of links",
                    format!("node {node} has forgotten request {}", request.0),
                );
            }
        }
    }
}

/// How long a request can stay open after its deadline, for example while its row is read.
const GRACE: Duration = Duration::from_secs(5);
