//! The event loop of a node whose work takes time; see `World::is_timed`.
//!
//! Shape: as in the server, an iteration passes a batch of inputs with one reading of the clock,
//! and reports the time of each to the node. The effects leave when the time of the whole iteration
//! has passed. Inputs wait meanwhile.
//! Invariant: inputs and effects keep their order, and are lost only with the process.

use std::collections::VecDeque;
use std::time::Duration;

use shoal_core::node::{Effect, Input};
use shoal_protocol::time::{Instant, Now};

use super::hardware::{Device, effect_time, host_time, input_time};
use super::host::Process;
use super::{Event, World};

#[derive(Debug, Default)]
pub(super) struct EventLoop {
    inputs: VecDeque<Input>,
    /// The effects of the running iteration; `None` while the loop is idle.
    pub(super) effects: Option<Vec<Effect>>,
}

impl World {
    /// Adds an input to the queue of a node's loop, and wakes the loop.
    pub(super) fn enqueue(&mut self, node: usize, input: Input) {
        let boot = self.hosts[node].boot;
        let Some(Process { event_loop, .. }) = &mut self.hosts[node].process else { return };
        // Each iteration looks whether a tick is due.
        if !matches!(input, Input::Tick) {
            event_loop.inputs.push_back(input);
        }
        if event_loop.effects.is_none() {
            event_loop.effects = Some(Vec::new());
            self.agenda.plan(self.now, Event::Iterate { node, boot });
        }
    }

    /// Ends an iteration, and begins the next one if there is work.
    pub(super) fn iterate(&mut self, node: usize, boot: u32) {
        let Some(effects) =
            self.process(node, boot).and_then(|process| process.event_loop.effects.take())
        else {
            return;
        };
        self.perform(node, effects);

        let now = self.clock(node);
        let Some(process) = &mut self.hosts[node].process else { return };
        let now = process.node.on_time(now);
        let mut effects = Vec::new();
        let mut time = Duration::ZERO;
        for _ in 0..BATCH_COUNT_MAX {
            let Some(input) = process.event_loop.inputs.pop_front() else { break };
            process.open_calls.note_input(self.now, &input);
            time += process.step(now, input, &mut effects);
        }
        if process.node.next_deadline().is_some_and(|at| at <= now.instant) {
            time += process.step(now, Input::Tick, &mut effects);
        }
        while process.node.may_resume(now.instant) {
            time += process.step(now, Input::Resume, &mut effects);
        }
        if time.is_zero() {
            return self.plan_tick(node);
        }

        process.open_calls.note_effects(&effects);
        for effect in &mut effects {
            time += host_time(effect);
            // The check of invariants would take the memory of a response on its way for a leak.
            if let Effect::RespondToClient { reservation, .. } = effect {
                *reservation = None;
            }
        }
        process.event_loop.effects = Some(effects);
        if process.node.is_behind() {
            self.count("iterations that left work waiting");
        }
        let end = self.occupy(Device::Cpu(node), time);
        self.agenda.plan(end, Event::Iterate { node, boot });
        self.trace_event(node, "works", &[], || format!("{time:?}"));
        self.end_unrecognized(node);
    }
}

impl Process {
    /// Passes an input to a node whose work takes no time, and runs the queued work of this
    /// iteration.
    pub(super) fn handle_at_once(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        self.node.handle(now, input, effects);
        while self.node.may_resume(now.instant) {
            self.node.handle(now, Input::Resume, effects);
        }
    }

    /// Returns the time of the world at which the node needs a tick, or the next iteration.
    pub(super) fn next_tick(&self, now: Instant) -> Option<Instant> {
        let due =
            self.node.next_deadline().map(|at| Instant(at.0.saturating_sub(self.zero)).max(now));
        due.into_iter().chain(self.node.is_behind().then(|| now + Duration::from_micros(1))).min()
    }

    /// Passes an input to the node, and reports and returns its time.
    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) -> Duration {
        let known_count = effects.len();
        let time = input_time(&input);
        self.node.handle(now, input, effects);
        let time = time + effects[known_count..].iter().map(effect_time).sum::<Duration>();
        self.node.took(time);
        time
    }
}

/// Most inputs of an iteration, as in the server.
const BATCH_COUNT_MAX: usize = 1_024;
