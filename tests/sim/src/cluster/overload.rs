//! Overload: what honest tenants get beside a hostile one, on three nodes whose work takes time.
//!
//! Shape: a hostile workload runs alone, then beside a light client, and then beside a busy honest
//! tenant. Each has a credential of its own. The honest ones use node 0. At the end all clients
//! stop, and the nodes must come to rest. `spikes` has the workloads of clients that time out and
//! retry.
//! Units: virtual time. The figures compare schedulers; they do not predict the speed of a real
//! node.
//! Source: docs/design/testing.md#fairness.

mod driver;
mod requests;
mod spikes;
mod workloads;

use std::collections::BTreeMap;
use std::fmt;
use std::sync::Mutex;
use std::time::Duration;

use shoal_protocol::id::Tenant;

use self::driver::Driver;
pub use self::spikes::{SPIKES, Spike, SpikeFigures};
use self::workloads::{LIGHT, Load};
pub use self::workloads::{WORKLOADS, Workload};

/// The measurements of one workload.
#[derive(Clone, Debug)]
pub struct Figures {
    pub name: &'static str,
    pub alone: Phase,
    pub beside_light: Phase,
    pub beside_busy: Phase,
    /// The throughput of the busy honest tenant, divided by its weighted share of what it gets
    /// alone.
    pub share: f64,
    /// Broken rules, such as memory that is still reserved at rest.
    pub findings: Vec<String>,
}

/// The measurements of one period.
#[derive(Clone, Debug)]
pub struct Phase {
    pub hostile: Served,
    pub honest: Served,
    /// The busiest processor, storage thread or link.
    pub bottleneck: String,
    /// The part of the time in which even the bottleneck was idle, although the hostile tenant
    /// always has requests.
    pub idle: f64,
}

/// What the clients of one credential got.
#[derive(Clone, Debug, Default)]
pub struct Served {
    /// Successful requests, counting each item of a batch.
    pub per_s: f64,
    /// The median time from the first attempt of a request to its success.
    pub latency_median: Duration,
    /// The longest such time, including that of requests which are still open.
    pub latency_max: Duration,
    /// Failed attempts, by the code of their error.
    pub errors: BTreeMap<&'static str, u64>,
}

impl Workload {
    /// Returns the workload with this name.
    #[must_use]
    pub fn named(name: &str) -> Option<&'static Self> {
        WORKLOADS.iter().find(|workload| workload.name == name)
    }

    /// Runs the workload.
    ///
    /// # Panics
    /// If the cluster does not form, or refuses the data that the workload needs.
    #[must_use]
    pub fn measure(&self) -> Figures {
        let mut driver = Driver::new(self.hostile, self.honest);
        driver.start_hostile(self.hostile);
        let alone = driver.measure(self.period);
        driver.start_honest(LIGHT);
        let beside_light = driver.measure(self.period);
        driver.start_honest(self.honest);
        let beside_busy = driver.measure(self.period);
        let findings = driver.finish();

        let share = beside_busy.honest.per_s / (self.honest_alone_per_s() / 2.0);
        Figures { name: self.name, alone, beside_light, beside_busy, share, findings }
    }

    /// Returns `Figures::alone` for other start times of the tasks. Seed 0 has those of `measure`.
    ///
    /// # Panics
    /// As `measure`.
    #[must_use]
    pub fn alone(&self, seed: u64) -> Phase {
        let mut driver = Driver::new(self.hostile, self.honest);
        driver.skip_dice(seed);
        driver.start_hostile(self.hostile);
        driver.measure(self.period)
    }

    /// Returns `Figures::share` for an honest credential of this weight. The hostile one has the
    /// default weight.
    ///
    /// # Panics
    /// As `measure`.
    #[must_use]
    pub fn share_with(&self, weight: u16) -> f64 {
        let mut driver = Driver::new(self.hostile, self.honest);
        driver.set_honest_weight(weight);
        driver.start_hostile(self.hostile);
        driver.start_honest(self.honest);
        let due = f64::from(weight) / (f64::from(weight) + f64::from(Tenant::WEIGHT));
        driver.measure(self.period).honest.per_s / (self.honest_alone_per_s() * due)
    }

    /// Returns the throughput of the honest tenant in a cluster of its own. Most workloads have the
    /// same one.
    fn honest_alone_per_s(&self) -> f64 {
        static KNOWN: Mutex<BTreeMap<(Load, Duration), f64>> = Mutex::new(BTreeMap::new());
        *KNOWN
            .lock()
            .expect("no measurement has panicked")
            .entry((self.honest, self.period))
            .or_insert_with(|| {
                let mut driver = Driver::new(self.honest, self.honest);
                driver.start_hostile(self.honest);
                driver.measure(self.period).hostile.per_s
            })
    }
}

impl Figures {
    /// The head of a table whose rows are displayed figures.
    pub const HEAD: &str = concat!(
        "                     hostile alone |        beside a light client         | beside a busy tenant\n",
        "workload          hostile/s   idle | hostile/s   idle  median ms   max ms | hostile/s   idle  honest/s  of share"
    );
}

impl fmt::Display for Figures {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let columns =
            |phase: &Phase| format!("{:>9.0} {:>4.0} %", phase.hostile.per_s, phase.idle * 100.0);
        let alone = columns(&self.alone);
        let light = columns(&self.beside_light);
        let busy = columns(&self.beside_busy);
        let Served { latency_median, latency_max, .. } = self.beside_light.honest;
        let median = latency_median.as_millis();
        let max = latency_max.as_millis();
        let name = self.name;
        let honest = self.beside_busy.honest.per_s;
        let share = self.share;
        write!(
            f,
            "{name:<17} {alone} | {light} {median:>10} {max:>8} | {busy} {honest:>9.0} {share:>9.2}"
        )?;
        self.findings.iter().try_for_each(|finding| write!(f, "\nBROKEN {finding}"))
    }
}
