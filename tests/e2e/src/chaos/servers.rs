//! The nodes: real `shoal server` processes with their own data, which can be killed, stopped,
//! suspended and wiped.
//!
//! Invariants: all processes end when `Servers` is dropped. Access control is on, and clients have
//! a token, as in production.

use std::fs::{self, File};
use std::net::{Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};
use std::process::Stdio;

use rustix::process::{Pid, Signal, kill_process};
use shoal::chaos::links::Links;
use shoal::chaos::pipe::NodePipe;
use shoal::chaos::storm::Fault;
use shoal_client::url::ClusterUrl;
use shoal_client::{Builder, Client};
use shoal_server::faults::PeerFaults;
use shoal_testkit::ports::Ports;
use tempfile::TempDir;
use tokio::process::{Child, Command};

/// Some nodes of one cluster, named `node0` and so on.
#[derive(Debug)]
pub(super) struct Servers {
    /// This field comes before the directory, because fields are dropped in this order: no node may
    /// write there while it is removed.
    processes: Vec<Child>,
    pipes: Vec<NodePipe>,
    /// The faults that are not healed yet, by node.
    faults: Vec<(usize, Fault)>,
    /// The program of each node.
    programs: Vec<PathBuf>,
    directory: TempDir,
    _ports: Vec<Ports>,
    /// The address of each node.
    addresses: Vec<SocketAddr>,
    /// The network between the nodes.
    links: Links,
    url: ClusterUrl,
    token: String,
}

impl Servers {
    /// Starts `count` nodes of this program at the same time, and waits until a token could be
    /// created.
    pub(super) async fn start(count: usize, program: &Path) -> Self {
        let directory = tempfile::tempdir().unwrap();
        let ports: Vec<_> = (0..count.div_ceil(3)).map(|_| Ports::reserve()).collect();
        let ports_in_a_row = ports.iter().flat_map(|three| three.base..three.base + 3).take(count);
        let addresses: Vec<_> =
            ports_in_a_row.map(|port| SocketAddr::from((Ipv4Addr::LOCALHOST, port))).collect();
        fs::write(directory.path().join("secret"), "07".repeat(32)).unwrap();
        for node in 0..count {
            fs::write(directory.path().join(format!("node{node}.toml")), config(node, &addresses))
                .unwrap();
        }
        let info = command(program, &directory)
            .args(["connect-info", "--offline", "--config", "node0.toml"])
            .output()
            .await
            .unwrap();
        let url: ClusterUrl = String::from_utf8(info.stdout).unwrap().trim().parse().unwrap();
        let url =
            ClusterUrl { addresses: addresses.iter().map(ToString::to_string).collect(), ..url };
        let (processes, pipes) =
            (0..count).map(|node| spawn(program, &directory, node, PeerFaults::new())).unzip();
        let programs = vec![program.to_owned(); count];

        let token = loop {
            let create =
                ["--url", &url.to_string(), "token", "create", "chaos", "--grant", "admin:*"];
            let done = command(program, &directory)
                .env("SHOAL_SECRET_FILE", "secret")
                .args(create)
                .output()
                .await
                .unwrap();
            if done.status.success() {
                break String::from_utf8(done.stdout).unwrap().lines().next().unwrap().to_owned();
            }
            println!("no token yet: {}", String::from_utf8_lossy(&done.stderr).trim());
        };
        let links = Links::default();
        let faults = Vec::new();
        Self {
            directory,
            _ports: ports,
            addresses,
            links,
            faults,
            processes,
            pipes,
            programs,
            url,
            token,
        }
    }

    /// Connects a client that can use all nodes.
    pub(super) async fn client(&self, builder: Builder) -> Client {
        connect(builder.access_token(&self.token), &self.url).await
    }

    /// Connects a client that uses only this node.
    pub(super) async fn client_of(&self, node: usize) -> Client {
        let url = ClusterUrl { addresses: vec![self.addresses[node].to_string()], ca: self.url.ca };
        connect(Client::builder().unrouted().access_token(&self.token), &url).await
    }

    /// Returns the number of nodes.
    pub(super) const fn count(&self) -> usize {
        self.processes.len()
    }

    /// Replaces the program of a node that does not run.
    pub(super) fn install(&mut self, node: usize, program: &Path) {
        program.clone_into(&mut self.programs[node]);
    }

    /// Deletes the data of a node that does not run.
    pub(super) fn wipe(&self, node: usize) {
        fs::remove_dir_all(self.directory.path().join(format!("node{node}"))).unwrap();
    }

    pub(super) fn address(&self, node: usize) -> SocketAddr {
        self.addresses[node]
    }

    /// Returns what all processes of a node have logged.
    pub(super) fn log(&self, node: usize) -> String {
        fs::read_to_string(self.directory.path().join(format!("node{node}.log"))).unwrap()
    }

    /// Runs a command of `program` as the operator. Returns its output, or its error output if it
    /// has failed.
    pub(super) async fn try_run(
        &self,
        program: &Path,
        arguments: &[&str],
    ) -> Result<String, String> {
        let mut command = command(program, &self.directory);
        command.env("SHOAL_URL", self.url.to_string()).env("SHOAL_SECRET_FILE", "secret");
        let done = command.args(arguments).output().await.unwrap();
        let text = |bytes| String::from_utf8(bytes).unwrap();
        if done.status.success() { Ok(text(done.stdout)) } else { Err(text(done.stderr)) }
    }

    /// Runs a command that must succeed, and returns its output.
    pub(super) async fn run(&self, program: &Path, arguments: &[&str]) -> String {
        let patient = [&["--timeout", "60"], arguments].concat();
        let done = self.try_run(program, &patient).await;
        done.unwrap_or_else(|error| panic!("{arguments:?}: {error}"))
    }

    /// Causes a fault, which lasts until `heal`.
    pub(super) async fn inject(&mut self, node: usize, fault: Fault) {
        match fault {
            Fault::Kill => self.processes[node].kill().await.unwrap(),
            Fault::Stop => self.stop(node).await,
            Fault::Pause => self.signal(node, Signal::STOP),
            Fault::Isolate | Fault::Deafen | Fault::Delay => {
                self.links.inject(fault, self.addresses[node], &self.addresses)
            }
            Fault::Wipe => {
                self.processes[node].kill().await.unwrap();
                self.wipe(node);
                self.start_again(node);
            }
        }
        self.faults.push((node, fault));
        self.apply_links().await;
    }

    /// Ends all faults.
    pub(super) async fn heal(&mut self) {
        self.links.heal();
        for (node, fault) in std::mem::take(&mut self.faults) {
            match fault {
                Fault::Kill | Fault::Stop => self.start_again(node),
                Fault::Pause => self.signal(node, Signal::CONT),
                Fault::Isolate | Fault::Deafen | Fault::Delay | Fault::Wipe => {}
            }
        }
        self.apply_links().await;
    }

    async fn apply_links(&mut self) {
        for (node, pipe) in self.pipes.iter_mut().enumerate() {
            if !self.faults.contains(&(node, Fault::Pause)) {
                pipe.set_faults(self.links.of(self.addresses[node])).await;
            }
        }
    }

    /// Stops a node as an operator does.
    pub(super) async fn stop(&mut self, node: usize) {
        self.signal(node, Signal::TERM);
        assert!(self.processes[node].wait().await.unwrap().success());
    }

    /// Starts a node that has ended.
    pub(super) fn start_again(&mut self, node: usize) {
        let faults = self.links.of(self.addresses[node]);
        (self.processes[node], self.pipes[node]) =
            spawn(&self.programs[node], &self.directory, node, faults);
    }

    /// Sends a signal to a node, for example to suspend it.
    fn signal(&self, node: usize, signal: Signal) {
        let pid = self.processes[node].id().expect("it was not waited for").cast_signed();
        kill_process(Pid::from_raw(pid).expect("no process has the id 0"), signal).unwrap();
    }

    /// Keeps the data and logs of all nodes, and returns their directory.
    pub(super) fn keep_files(&mut self) -> PathBuf {
        self.directory.disable_cleanup(true);
        self.directory.path().to_owned()
    }
}

async fn connect(builder: Builder, url: &ClusterUrl) -> Client {
    let url = url.to_string();
    builder.connect(&url).await.unwrap()
}

fn spawn(
    program: &Path,
    directory: &TempDir,
    node: usize,
    faults: PeerFaults,
) -> (Child, NodePipe) {
    let log = File::options()
        .create(true)
        .append(true)
        .open(directory.path().join(format!("node{node}.log")))
        .unwrap();
    let mut command = command(program, directory);
    // The nodes end with the test, even if the test is killed.
    command.args(["server", "--config", &format!("node{node}.toml")]).stderr(log);
    NodePipe::spawn(&mut command, faults).unwrap()
}

/// Creates a command of this `shoal` program that has no variables from the test's environment.
fn command(program: &Path, directory: &TempDir) -> Command {
    let mut command = Command::new(program);
    command
        .current_dir(directory)
        .env_clear()
        .env("HOME", directory.path())
        .stdin(Stdio::null())
        .kill_on_drop(true);
    command
}

/// Returns the configuration of a node: with small files, and with frequent anti-entropy.
fn config(node: usize, addresses: &[SocketAddr]) -> String {
    let listen = addresses[node];
    // The nodes of a cluster run with and without I/O threads.
    let io_threads = [2, 0, 1][node % 3];
    let seeds: Vec<_> = addresses.iter().map(ToString::to_string).collect();
    format!(
        "data_dir = \"node{node}\"\nname = \"node{node}\"\nlisten = \"{listen}\"\n\
         seeds = {seeds:?}\nexpect = {}\nsecret_file = \"secret\"\nio_threads = {io_threads}\n[limits]\n\
         wal_segment_bytes = 1048576\ndisk_reserve_bytes = 1048576\nanti_entropy_period_ms = 2000\n",
        addresses.len(),
    )
}
