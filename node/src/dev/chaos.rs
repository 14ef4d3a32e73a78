//! `shoal dev chaos`: runs a command under random faults, then checks that the replicas agree.
//!
//! Shape: this process draws the faults, and orders them from the running `shoal dev`. The timeline
//! goes to standard error, because standard output belongs to the command.
//! Invariants: one node has a fault at a time, and the next fault waits until the cluster has
//! recovered. This process holds a lock, and `shoal dev` heals its faults when that is free, so
//! none outlasts the process.

use std::ffi::OsString;
use std::path::Path;
use std::pin::pin;
use std::time::Duration;

use futures_util::future::{Either, join, select};
use shoal_client::Client;
use tokio::process::Command;
use tokio::sync::Notify;
use tokio::time::{Instant, sleep, timeout};

use super::commands::RunningDev;
use super::control::{NodeOrder, send_order};
use super::directory::lock_chaos;
use super::faults::duration;
use crate::chaos::recovery::{agree_within, is_whole};
use crate::chaos::storm::{Fault, Round, Storm};
use crate::connection::DevNode;
use crate::data::lock::{ProcessFamily, Signals, exit_code};
use crate::terminal::failure::{Failure, NOT_RECOVERED, SYSTEM};
use crate::terminal::output::{note, plural};

/// Run a command under random faults, then heal the cluster and check that its replicas agree.
///
/// One node has a fault at a time. The command finds the cluster in SHOAL_URL. The exit code is
/// that of the command, or 1 if the command succeeds and the cluster does not recover.
#[derive(Debug, clap::Args)]
pub(super) struct ChaosArgs {
    /// The same seed gives the same sequence of faults [default: random].
    #[arg(long)]
    seed: Option<u64>,
    /// End the faults after this time, such as 30s or 2m [default: when the command ends].
    #[arg(long = "for", value_name = "DURATION", value_parser = duration, required_unless_present = "command")]
    length: Option<Duration>,
    /// The kinds of faults, separated by commas [default: all].
    #[arg(long, value_name = "KINDS", value_enum, value_delimiter = ',')]
    faults: Vec<Fault>,
    /// Longest wait for the cluster to recover from a fault, and for its replicas to agree.
    #[arg(long, value_name = "DURATION", default_value = "2m", value_parser = duration)]
    recover_within: Duration,
    /// The command with its arguments.
    #[arg(last = true)]
    command: Vec<OsString>,
}

struct ChaosRun<'a> {
    dev: &'a RunningDev<'a>,
    nodes: Vec<DevNode>,
    /// A client of each node.
    probes: Vec<Client>,
    recover_within: Duration,
    began: Instant,
}

pub(super) async fn run(args: ChaosArgs, dev: &RunningDev<'_>) -> Result<(), Failure> {
    let _lock = lock_chaos(dev.path)?
        .ok_or_else(|| Failure::usage("another `shoal dev chaos` runs on this cluster"))?;
    let seed = match args.seed {
        Some(seed) => seed,
        None => u64::from(getrandom::u32().map_err(|error| Failure::new(SYSTEM, error))?),
    };
    let chaos = ChaosRun::prepare(dev, args.recover_within).await?;
    let kinds = if args.faults.is_empty() { Fault::ALL.to_vec() } else { args.faults };
    let storm = Storm::new(seed, &kinds, chaos.nodes.len());
    chaos.log(&format!("seed {seed}, {}", plural(chaos.nodes.len(), "node")));

    let length = args.length.unwrap_or(Duration::MAX);
    let Some((program, arguments)) = args.command.split_first() else {
        chaos.inject_until(storm, sleep(length)).await?;
        return chaos.check().await;
    };

    let mut signals = Signals::listen()?;
    let mut family = ProcessFamily::spawn(
        Command::new(program).args(arguments).env("SHOAL_URL", dev.url.to_string()),
    )
    .map_err(|error| Failure::file(Path::new(program), &error))?;
    let ended = Notify::new();
    let command = async {
        let status = family.run(&mut signals).await;
        ended.notify_one();
        let code = exit_code(status?);
        chaos.log(&format!("the command has ended with exit code {code}"));
        Ok::<_, Failure>(code)
    };
    let (injected, code) =
        join(chaos.inject_until(storm, timeout(length, ended.notified())), command).await;

    let checked = match injected {
        Ok(()) => match select(pin!(chaos.check()), pin!(signals.next())).await {
            Either::Left((checked, _)) => checked,
            Either::Right((signal, _)) => signal.end_this_process(),
        },
        Err(failure) => Err(failure),
    };
    match code? {
        0 => checked,
        code => {
            if let Err(failure) = checked {
                note(failure);
            }
            Err(Failure::exit(code))
        }
    }
}

impl<'a> ChaosRun<'a> {
    /// Heals earlier faults, and waits until the cluster has recovered from them.
    async fn prepare(dev: &'a RunningDev<'a>, recover_within: Duration) -> Result<Self, Failure> {
        let nodes = dev.heal().await?;
        let mut probes = Vec::new();
        for DevNode { name, address, running, .. } in &nodes {
            if !running {
                return Err(Failure::usage(format!(
                    "{name} is stopped; run `shoal dev start {name}` first"
                )));
            }
            let url = format!("shoal://{address}/?ca={}", dev.url.ca);
            probes.push(Client::builder().unrouted().access_token(&dev.token).connect(&url).await?);
        }
        let chaos = Self { dev, nodes, probes, recover_within, began: Instant::now() };
        chaos.until_whole().await?;
        Ok(Self { began: Instant::now(), ..chaos })
    }

    /// Injects and heals faults until `end`. Only waits are cancelled: an abandoned order could
    /// overtake the next one.
    async fn inject_until(&self, mut storm: Storm, end: impl Future) -> Result<(), Failure> {
        let mut end = pin!(end);
        loop {
            let Round { first: (index, mut fault), lasting, .. } = storm.round();
            if fault == Fault::Wipe && !self.survives_wipe().await? {
                self.log("no wipe, because an acknowledged write may have only one copy");
                fault = Fault::Kill;
            }
            let node = &self.nodes[index].name;
            send_order(
                &self.dev.access,
                &NodeOrder::Inject { node: node.clone(), fault, is_chaos: true },
            )
            .await?;
            self.log(&format!("{fault} {node}"));

            let is_over = timeout(ROUND_UNIT * lasting, end.as_mut()).await.is_ok();
            send_order(&self.dev.access, &NodeOrder::Heal).await?;
            self.log("heal");
            if is_over {
                return Ok(());
            }

            match select(pin!(self.until_whole()), end.as_mut()).await {
                Either::Left((whole, _)) => whole?,
                Either::Right(_) => return Ok(()),
            }
            self.log("recovered");
            if timeout(PAUSE_BETWEEN_FAULTS, end.as_mut()).await.is_ok() {
                return Ok(());
            }
        }
    }

    /// Returns whether every keyspace promises to keep its writes if one disk is lost.
    async fn survives_wipe(&self) -> Result<bool, Failure> {
        let keyspaces = self.probes[0].list_keyspaces().await?;
        let mut classes = keyspaces.iter().map(|keyspace| keyspace.spec.class);
        let has_neighbours = |node: &DevNode| {
            self.nodes.iter().filter(|other| other.region == node.region).count() >= 3
        };
        Ok(self.nodes.iter().all(has_neighbours)
            && classes.all(|class| class.n >= 3 && class.w != 1))
    }

    /// Waits until every two holders of every partition have found their copies equal, after this
    /// call.
    async fn check(&self) -> Result<(), Failure> {
        self.until_whole().await?;
        let since = Instant::now();
        // Nodes report the age of an exchange in whole seconds.
        sleep(Duration::from_secs(1)).await;
        send_order(&self.dev.access, &NodeOrder::AntiEntropy).await?;
        self.until(async || {
            let seconds = since.elapsed().as_secs();
            agree_within(
                &self.probes[0].repair().await.map_err(|error| error.to_string())?,
                seconds,
            )
        })
        .await?;
        self.log("the replicas agree");
        Ok(())
    }

    async fn until_whole(&self) -> Result<(), Failure> {
        self.until(async || is_whole(&self.probes).await).await
    }

    async fn until(&self, condition: impl AsyncFn() -> Result<(), String>) -> Result<(), Failure> {
        let began = Instant::now();
        while let Err(reason) = condition().await {
            if began.elapsed() >= self.recover_within {
                let hint = format!(
                    "see `shoal repair status` and the logs in {}",
                    self.dev.path.display()
                );
                return Err(Failure::new(
                    NOT_RECOVERED,
                    format!("the cluster has not recovered: {reason}"),
                )
                .hint(hint));
            }
            sleep(POLL_EVERY).await;
        }
        Ok(())
    }

    fn log(&self, event: &str) {
        note(format_args!("chaos {:6.1}s  {event}", self.began.elapsed().as_secs_f64()));
    }
}

/// A fault lasts 2 to 10 s, so that some end before the other nodes notice them, and some after.
const ROUND_UNIT: Duration = Duration::from_millis(40);
/// Time between a recovery and the next fault. Guess: clients have returned to the node by then.
/// With less, a fault may hit a node that no client uses; with more, a run has fewer faults.
const PAUSE_BETWEEN_FAULTS: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(250);
