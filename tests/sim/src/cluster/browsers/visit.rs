//! A visit: the random steps of one browser's user, and the timer of that browser.
//!
//! Units: the *pace* is the longest pause between two steps. In a history of days, it is a day.

use std::time::Duration;

use shoal_protocol::time::Instant;

use super::BrowserContext;
use super::device::BrowserDevice;
use crate::cluster::world::{Outcome, Wake};

#[derive(Debug)]
pub(super) struct Visit {
    pub(super) device: BrowserDevice,
    pace_ms: u64,
    steps_left: usize,
    step_at: Instant,
    /// When the device connects if it has no connection; `None` if it stays offline.
    connect_at: Option<Instant>,
    /// The earliest wake that is planned.
    wake_at: Option<Instant>,
    /// Whether the device is about to get a clone of the other browser's profile.
    pub(super) wants_clone: bool,
}

impl Visit {
    pub(super) fn begin(cx: &mut BrowserContext<'_>, device: BrowserDevice, pace_ms: u64) -> Self {
        let step_at = cx.world.now + Duration::from_millis(pace_ms);
        let connect_at = Some(cx.world.now);
        let mut visit = Self {
            device,
            pace_ms,
            steps_left: STEPS_COUNT,
            step_at,
            connect_at,
            wake_at: None,
            wants_clone: false,
        };
        visit.drive(cx, None);
        visit
    }

    pub(super) const fn is_over(&self) -> bool {
        self.steps_left == 0
    }

    /// Ends the steps and the faults of the device, and its present connection.
    pub(super) fn rest(&mut self, cx: &mut BrowserContext<'_>, is_online: bool) {
        self.steps_left = 0;
        self.device.has_faults = false;
        self.device.disconnect(cx);
        self.connect_at = is_online.then_some(cx.world.now + RECONNECT_PAUSE);
        self.drive(cx, None);
    }

    /// Handles the end of an attempt, if there is one. Then does all that is due, and plans the
    /// next wake.
    pub(super) fn drive(&mut self, cx: &mut BrowserContext<'_>, ended: Option<(u64, Outcome)>) {
        let now = cx.world.now;
        if let Some((attempt, outcome)) = ended {
            self.device.on_response(cx, attempt, outcome);
        }
        self.device.tick(cx);
        if !self.is_over() && self.step_at <= now {
            self.step(cx);
        }
        if !self.device.is_linked() && self.connect_at.is_some_and(|at| at <= now) {
            self.connect_at = Some(now + Duration::from_millis(self.pace_ms / 4));
            self.device.connect(cx);
        }

        self.wake_at.take_if(|at| *at <= now);
        let step_at = (!self.is_over()).then_some(self.step_at);
        let connect_at = self.connect_at.filter(|_| !self.device.is_linked());
        if let Some(at) =
            [step_at, connect_at, self.device.next_deadline()].into_iter().flatten().min()
        {
            let at = at.max(now + TIMER_MIN);
            if self.wake_at.is_none_or(|planned| at < planned) {
                self.wake_at = Some(at);
                cx.world.wake(at.since(now), Wake::Browser(self.device.index));
            }
        }
    }

    fn step(&mut self, cx: &mut BrowserContext<'_>) {
        let now = cx.world.now;
        let device = &mut self.device;
        self.steps_left -= 1;
        // After a short pause, the next step meets the commits and requests of this one.
        let pause_ms_max = device.dice.pick(&[8, self.pace_ms]);
        self.step_at = now + device.dice.millis((0, pause_ms_max));

        match device.dice.index(100) {
            0..=2 if device.is_linked() => {
                cx.world.count("browser absences");
                device.disconnect(cx);
                self.connect_at =
                    Some(now + device.dice.millis((0, OFFLINE_PACES_MAX * self.pace_ms)));
            }
            3..=8 => device.disconnect(cx),
            9..=14 => device.reload(cx),
            15 => device.roll_back(cx),
            16 if device.index == 0 => self.wants_clone = true,
            16 => device.roll_back(cx),
            17..=69 => device.write(cx),
            70..=72 if device.index == 1 => device.change_range(cx),
            _ => device.read(cx),
        }
    }
}

/// Steps of one user. They take about 25 paces.
const STEPS_COUNT: usize = 100;
/// Longest time offline, in paces. In a history of days, that is longer than a session and its
/// tombstones last.
const OFFLINE_PACES_MAX: u64 = 14;
/// Time between the end of the steps and the last connection.
const RECONNECT_PAUSE: Duration = Duration::from_millis(10);
/// Shortest delay of a timer, so that time passes even if a tab always asks for a tick.
const TIMER_MIN: Duration = Duration::from_micros(100);
