//! `shoal dev`: runs a cluster on this machine, each node in a child process.
//!
//! Shape: a directory holds the cluster secret, the data and log of each node and, while the cluster runs,
//! `connect-info`, which the other commands find by themselves. Invariants: a child ends when its standard
//! input closes, so no child outlives this process; at a stop every node finishes its acknowledged writes;
//! the same directory starts the same cluster.

mod child;
mod directory;
mod greeting;

use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use shoal_client::{Client, Error};
use shoal_protocol::client::{KeyspaceLayout, KeyspaceSpec, QuorumMode};
use shoal_protocol::id::Class;
use shoal_protocol::object::Conflict;
use tokio::time::{Instant, sleep, sleep_until};

use super::connect::{DEV_DIR_DEFAULT, DevInfo};
use super::failure::{ENDED, Failure, NOT_SERVING};
use super::output::{Output, note};
use super::signals::stop_ordered;
use crate::host::access::Auth;
use crate::host::config::CELLS_COUNT_MAX;
use crate::host::{Sockets, StartError};
use child::Child;
use directory::DevDirectory;

/// Run a cluster on this machine, for development.
#[derive(Debug, clap::Args)]
pub(super) struct Args {
    /// Directory for data, logs and the cluster secret; created if missing.
    #[arg(long, value_name = "DIR", default_value = DEV_DIR_DEFAULT)]
    data_dir: PathBuf,
    /// Number of nodes.
    #[arg(long, default_value_t = 3, value_parser = clap::value_parser!(u16).range(1..=NODES_MAX))]
    nodes: u16,
    /// Number of stores per node; fixed when its data directory is created, and not needed later.
    #[arg(long, value_name = "COUNT", value_parser = clap::value_parser!(u8).range(1..=i64::from(CELLS_COUNT_MAX)))]
    stores: Option<u8>,
    /// Port of the first node; the others use the following ports.
    #[arg(long, default_value_t = crate::host::config::PORT_DEFAULT, value_parser = clap::value_parser!(u16).range(1..))]
    port_base: u16,
    /// Directory with the browser client's files [default: client-wasm/npm/dist, if it exists].
    #[arg(long, value_name = "DIR")]
    web_dir: Option<PathBuf>,
    /// Seconds until a node that has ended is started again; `never` leaves it stopped.
    #[arg(long, value_name = "SECONDS", default_value = "5", value_parser = restart)]
    restart_after: Restart,
    /// Whether clients need a token, as they do in every other cluster. Commands in this directory need none.
    #[arg(long, value_name = "on|off", default_value = "off")]
    auth: Auth,
    /// Log filter of the nodes, such as `info` or `shoal_node=debug`.
    #[arg(long, env = "SHOAL_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
}

/// The delay before a node that has ended is started again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
struct Restart(Option<Duration>);

/// A running development cluster.
struct Dev {
    directory: DevDirectory,
    children: Vec<Child>,
    restart_after: Option<Duration>,
}

pub(super) async fn run(args: Args, out: &mut Output) -> Result<(), Failure> {
    let addresses = addresses(&args)?;
    let directory = DevDirectory::open(&args.data_dir, args.nodes)?;
    free(&addresses, directory.was_abandoned()).await?;
    let common = args.common();
    let has_demo = args.web_dir().is_some_and(|dir| dir.join("demo").is_dir());
    let children =
        addresses.iter().enumerate().map(|(index, at)| Child::new(&directory, index, *at, &addresses, &common));
    let children = children.collect::<Result<_, _>>()?;
    let mut dev = Dev { directory, children, restart_after: args.restart_after.0 };

    let mut stop = std::pin::pin!(stop_ordered());
    let started = tokio::select! {
        started = dev.start() => started,
        ordered = &mut stop => ordered.map(|()| None).map_err(Failure::from),
    };
    let run = match started {
        Ok(Some(url)) => {
            // A failed print is ignored: the reader may have gone, and the cluster runs anyway.
            let _ = greeting::print(&dev.directory, &dev.info(url), has_demo, out);
            dev.watch(stop.as_mut()).await
        }
        Ok(None) => Ok(()),
        Err(failure) => Err(failure),
    };
    note("stopping the nodes");
    let stopped = dev.stop().await;
    run.and(stopped)
}

impl Args {
    /// Returns the directory of the browser client, if it was built.
    fn web_dir(&self) -> Option<PathBuf> {
        let built = || Some(PathBuf::from(WEB_DIR_DEFAULT)).filter(|built| built.is_dir());
        self.web_dir.clone().or_else(built)
    }

    /// Returns the arguments that all nodes get.
    fn common(&self) -> Vec<String> {
        let path = |path: &Path| path.to_string_lossy().into_owned();
        let settings = [
            ("--log", Some(self.log.clone())),
            ("--stores", self.stores.map(|stores| stores.to_string())),
            ("--web-dir", self.web_dir().as_deref().map(path)),
            ("--auth", Some(if self.auth == Auth::On { "on" } else { "off" }.to_owned())),
            ("--web-origins", Some(DEVELOPERS_ORIGINS.to_owned())),
        ];
        let given = settings.into_iter().filter_map(|(option, value)| Some([option.to_owned(), value?]));
        given.flatten().collect()
    }
}

impl Dev {
    /// Starts every node, waits until all of them serve, creates the keyspaces of a new cluster and returns
    /// the URL.
    async fn start(&mut self) -> Result<Option<String>, Failure> {
        for child in &mut self.children {
            child.spawn()?;
        }
        let url = self.directory.url(self.children.iter().map(|child| child.address))?;
        let ca = url.ca.to_string();
        let token = self.directory.token();
        tokio::select! {
            name = any_ended(&mut self.children) => {
                let name = name?;
                return Err(Failure::new(ENDED, format!("{name} did not start"))
                    .hint(self.directory.last_lines(&name)));
            }
            ready = ready(&url.addresses, &ca, &token) => ready?,
        }
        let url = url.to_string();
        self.directory.announce(&self.info(url.clone()))?;
        Ok(Some(url))
    }

    /// Reports and restarts nodes that end, until a stop is ordered.
    async fn watch(
        &mut self,
        mut stop: std::pin::Pin<&mut impl Future<Output = std::io::Result<()>>>,
    ) -> Result<(), Failure> {
        let mut due: Vec<(Instant, String)> = Vec::new();
        loop {
            let next = due.iter().map(|(at, _)| *at).min();
            tokio::select! {
                ordered = &mut stop => return Ok(ordered?),
                ended = any_ended(&mut self.children) => {
                    let name = ended?;
                    note(self.obituary(&name));
                    due.extend(self.restart_after.map(|after| (Instant::now() + after, name)));
                }
                () = sleep_until(next.unwrap_or_else(Instant::now)), if next.is_some() => {
                    let now = Instant::now();
                    for (_, name) in due.extract_if(.., |(at, _)| *at <= now) {
                        for child in self.children.iter_mut().filter(|child| child.name == name) {
                            child.spawn()?;
                            note(format_args!("{name} is started again, pid {}", child.pid()));
                        }
                    }
                    let url = self.directory.url(self.children.iter().map(|child| child.address))?.to_string();
                    self.directory.announce(&self.info(url))?;
                }
            }
        }
    }

    /// Tells every node to stop and waits for it.
    async fn stop(&mut self) -> Result<(), Failure> {
        self.directory.withdraw();
        self.children.iter_mut().for_each(Child::order_stop);
        let mut stopped = Ok(());
        for child in &mut self.children {
            stopped = stopped.and(child.stopped(STOP_WITHIN).await);
        }
        stopped
    }

    fn info(&self, url: String) -> DevInfo {
        DevInfo { url, nodes: self.children.iter().map(Child::info).collect() }
    }

    /// Describes how a node has ended, and what happens next.
    fn obituary(&self, name: &str) -> String {
        let how = self.children.iter().find(|child| child.name == name).map_or_else(String::new, Child::how_it_ended);
        let log = self.directory.log(name);
        match self.restart_after {
            Some(after) => format!("{name} has ended ({how}); restarting it in {} s", after.as_secs_f64()),
            None => format!("{name} has ended ({how}); see {}", log.display()),
        }
    }
}

/// Waits until a node ends and returns its name; waits for ever if none runs.
async fn any_ended(children: &mut [Child]) -> Result<String, Failure> {
    let running = children.iter_mut().filter(|child| child.is_running());
    let ends: Vec<_> = running.map(|child| Box::pin(child.ended())).collect();
    if ends.is_empty() {
        return std::future::pending().await;
    }
    futures_util::future::select_all(ends).await.0
}

/// Waits until every node serves and reaches all others, then creates the missing keyspaces.
async fn ready(addresses: &[String], ca: &str, token: &str) -> Result<(), Failure> {
    let deadline = Instant::now() + SERVE_WITHIN;
    for address in addresses {
        let url = format!("shoal://{address}/?ca={ca}");
        loop {
            let reason = match missing(&url, token, addresses.len()).await {
                Ok(None) => break,
                Ok(Some(reason)) => reason,
                Err(error @ (Error::Untrusted { .. } | Error::Config { .. })) => return Err(error.into()),
                Err(error) => error.to_string(),
            };
            if Instant::now() >= deadline {
                return Err(Failure::new(NOT_SERVING, format!("the node at {address} does not serve: {reason}")));
            }
            sleep(POLL_EVERY).await;
        }
    }

    // Create the keyspaces that the examples use.
    let url = format!("shoal://{}/?ca={ca}", addresses.join(","));
    let client = Client::builder().access_token(token).connect(&url).await?;
    let class = Class { n: 3, r: 0, w: 0 };
    for (name, layout, conflict) in [
        ("app", KeyspaceLayout::Collection, Conflict::Siblings),
        ("cache", KeyspaceLayout::Key, Conflict::Lww),
        ("core", KeyspaceLayout::Collection, Conflict::Refuse),
    ] {
        let spec = KeyspaceSpec { class, layout, conflict, quorum: QuorumMode::Strict, ttl_s: None, ttl_max_s: None };
        match client.create_keyspace(name, spec).await {
            Err(error) if error.code() != "keyspace_exists" => return Err(error.into()),
            Ok(_) | Err(_) => {}
        }
    }
    Ok(())
}

/// Returns `None` if the node at `url` serves and reaches all others, otherwise what is missing. A node that
/// has just restarted serves before it has found the others, and would then answer from one replica.
async fn missing(url: &str, token: &str, nodes_count: usize) -> Result<Option<String>, Error> {
    let client = Client::builder().deadline(ASK_WITHIN).access_token(token).connect(url).await?;
    let status = client.status().await?;
    let alive_count = status.members.iter().filter(|member| member.is_reachable()).count();
    let alone = || (alive_count < nodes_count).then(|| format!("it reaches {alive_count} of {nodes_count} nodes"));
    Ok(status.serving.err().or_else(alone))
}

fn addresses(args: &Args) -> Result<Vec<SocketAddr>, Failure> {
    let last = args.port_base.checked_add(args.nodes - 1);
    let last = last.ok_or_else(|| {
        Failure::usage(format!("there are fewer than {} ports from {} on", args.nodes, args.port_base))
    })?;
    Ok((args.port_base..=last).map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect())
}

/// Checks that all ports are free before a node is started. After a `shoal dev` that was killed, it first
/// waits for the old nodes to end.
async fn free(addresses: &[SocketAddr], was_abandoned: bool) -> Result<(), Failure> {
    let deadline = Instant::now() + if was_abandoned { STOP_WITHIN } else { Duration::ZERO };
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

fn restart(text: &str) -> Result<Restart, String> {
    if text == "never" { Ok(Restart(None)) } else { super::connect::seconds(text).map(Some).map(Restart) }
}

/// Build directory of the browser client in a checkout of Shoal.
const WEB_DIR_DEFAULT: &str = "client-wasm/npm/dist";
/// Origins of web pages served from this machine, on any port.
const DEVELOPERS_ORIGINS: &str =
    "http://localhost:*,http://127.0.0.1:*,http://[::1]:*,https://localhost:*,https://127.0.0.1:*,https://[::1]:*";
/// Enough for one machine.
const NODES_MAX: i64 = 32;
/// From the start of the processes until the last node serves.
const SERVE_WITHIN: Duration = Duration::from_secs(60);
const ASK_WITHIN: Duration = Duration::from_secs(1);
const POLL_EVERY: Duration = Duration::from_millis(50);
/// A node's own time limit for unfinished requests, plus a margin.
const STOP_WITHIN: Duration = Duration::from_secs(15);
