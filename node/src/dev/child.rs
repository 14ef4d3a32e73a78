//! One node of a development cluster, in a child process that ends when its standard input closes.

use std::net::SocketAddr;
use std::path::PathBuf;
use std::process::ExitStatus;
use std::time::Duration;

use shoal_server::config::limits::ServerLimits;
use shoal_server::os::private_files;
use tokio::process::Command;
use tokio::time::{Instant, timeout};

use super::{CLUSTER_NAME, DevDirectory};
use crate::chaos::links::Links;
use crate::chaos::pipe::NodePipe;
use crate::chaos::storm::Fault;
use crate::connection::DevNode;
use crate::terminal::failure::{ENDED, Failure};

/// A node, running or stopped.
pub(super) struct Child {
    pub(super) name: String,
    pub(super) address: SocketAddr,
    /// Empty if the node has none.
    pub(super) region: String,
    /// When the node is started again, if it has ended by itself.
    pub(super) restart_at: Option<Instant>,
    /// The fault that has ended or suspended the process, until it is healed.
    pub(super) fault: Option<Fault>,
    program: PathBuf,
    arguments: Vec<String>,
    log: PathBuf,
    running: Option<Running>,
    pid: u32,
    status: Option<ExitStatus>,
}

struct Running {
    process: tokio::process::Child,
    /// Closing it tells the child to stop.
    pipe: Option<NodePipe>,
}

impl Child {
    /// Prepares the node with this number and address; `common` holds the arguments of all nodes.
    pub(super) fn new(
        directory: &DevDirectory,
        number: u16,
        address: SocketAddr,
        common: &[String],
    ) -> Result<Self, Failure> {
        let name = format!("n{number}");
        let text = |path: PathBuf| path.to_string_lossy().into_owned();

        let mut arguments: Vec<String> =
            ["server", "--cluster", CLUSTER_NAME].map(str::to_owned).into();
        let settings = [
            ("--name", name.clone()),
            ("--zone", name.clone()),
            ("--listen", address.to_string()),
            ("--data-dir", text(directory.data(&name))),
            ("--secret-file", text(directory.secret_file())),
        ];
        arguments
            .extend(settings.into_iter().flat_map(|(option, value)| [option.to_owned(), value]));
        arguments.extend_from_slice(common);

        let log = directory.log(&name);
        let program = std::env::current_exe()?;
        Ok(Self {
            name,
            address,
            region: directory.region(number),
            restart_at: None,
            fault: None,
            program,
            arguments,
            log,
            running: None,
            pid: 0,
            status: None,
        })
    }

    /// Starts the process in its own process group, so that ctrl-C reaches only the parent, which
    /// then stops all nodes. `addresses` are those of all nodes, and the first two are the seeds:
    /// if one loses its data, it learns from the other that there is a cluster
    /// (docs/design/layouts.md#formation).
    pub(super) fn spawn(&mut self, addresses: &[SocketAddr], links: &Links) -> Result<(), Failure> {
        let log = private_files::open(private_files::options().append(true), &self.log);
        let log = log.map_err(|error| Failure::file(&self.log, &error))?;
        let mut command = Command::new(&self.program);
        for (name, _) in std::env::vars_os() {
            if name.to_string_lossy().starts_with("SHOAL_")
                && !PASSED_VARIABLES.iter().any(|passed| name == *passed)
            {
                command.env_remove(name);
            }
        }
        command.args(&self.arguments).stderr(log);
        if !self.region.is_empty() {
            command.arg(format!("--region={}", self.region));
        }
        command.args(["--expect", &addresses.len().to_string()]);
        let limits = ServerLimits::for_shared_machine(addresses.len());
        command.args(["--memory-bytes-max", &limits.node.storage.bytes.to_string()]);
        command.args(["--page-cache-bytes-max", &limits.disk.page_cache_bytes.to_string()]);
        match addresses {
            [] | [_] => command.arg("--found-alone"),
            [first, second, ..] => command.args(["--seeds", &format!("{first},{second}")]),
        };
        #[cfg(unix)]
        command.process_group(0);
        let spawned = NodePipe::spawn(&mut command, links.of(self.address));
        let (process, pipe) = spawned.map_err(|error| Failure::file(&self.program, &error))?;
        self.fault = None;
        self.pid = process.id().unwrap_or(0);
        self.restart_at = None;
        self.running = Some(Running { process, pipe: Some(pipe) });
        Ok(())
    }

    pub(super) const fn is_running(&self) -> bool {
        self.running.is_some()
    }

    pub(super) const fn pid(&self) -> u32 {
        self.pid
    }

    pub(super) fn info(&self, cut_from: Vec<String>) -> DevNode {
        DevNode {
            name: self.name.clone(),
            address: self.address.to_string(),
            region: self.region.clone(),
            pid: self.pid,
            running: self.is_running(),
            paused: self.is_paused(),
            cut_from,
        }
    }

    /// Waits until the process ends and returns the node's name.
    pub(super) async fn ended(&mut self) -> Result<String, Failure> {
        if let Some(running) = &mut self.running {
            self.status = Some(running.process.wait().await?);
            self.running = None;
        }
        Ok(self.name.clone())
    }

    pub(super) fn how_it_ended(&self) -> String {
        self.status.map_or_else(|| "unknown".to_owned(), |status| status.to_string())
    }

    /// Returns the way to give orders to the node, if it can read them now.
    pub(super) fn pipe(&mut self) -> Option<&mut NodePipe> {
        if self.is_paused() { None } else { self.running.as_mut()?.pipe.as_mut() }
    }

    /// Kills the process, if there is one, and waits for its end.
    pub(super) async fn kill(&mut self) -> Result<(), Failure> {
        if let Some(running) = &mut self.running {
            running.process.kill().await?;
        }
        self.running = None;
        self.restart_at = None;
        self.fault = Some(Fault::Kill);
        Ok(())
    }

    /// Suspends the process. If `shoal dev` is killed, the kernel continues it, because its process
    /// group is orphaned.
    pub(super) fn pause(&mut self) -> Result<(), Failure> {
        suspend(self.pid, true)?;
        self.fault = Some(Fault::Pause);
        Ok(())
    }

    pub(super) fn resume(&mut self) {
        if self.is_paused() && suspend(self.pid, false).is_ok() {
            self.fault = None;
        }
    }

    fn is_paused(&self) -> bool {
        self.is_running() && self.fault == Some(Fault::Pause)
    }

    pub(super) fn order_stop(&mut self) {
        self.resume();
        if let Some(running) = &mut self.running {
            running.pipe = None;
        }
    }

    /// Waits until the process ends after `order_stop`, and kills it after `within`.
    pub(super) async fn stopped(&mut self, within: Duration) -> Result<(), Failure> {
        let Some(running) = &mut self.running else { return Ok(()) };
        let Ok(status) = timeout(within, running.process.wait()).await else {
            running.process.kill().await?;
            self.running = None;
            return Err(Failure::new(
                ENDED,
                format!("{} did not stop within {} s", self.name, within.as_secs()),
            ));
        };
        let status = status?;
        self.running = None;
        if status.success() {
            return Ok(());
        }
        Err(Failure::new(
            ENDED,
            format!("{} has ended with {status}; see {}", self.name, self.log.display()),
        ))
    }
}

#[cfg(unix)]
fn suspend(pid: u32, is_suspended: bool) -> std::io::Result<()> {
    use rustix::process::{Pid, Signal, kill_process};
    let pid = Pid::from_raw(pid.cast_signed()).ok_or(std::io::ErrorKind::NotFound)?;
    Ok(kill_process(pid, if is_suspended { Signal::STOP } else { Signal::CONT })?)
}

#[cfg(not(unix))]
fn suspend(_: u32, _: bool) -> std::io::Result<()> {
    Err(std::io::Error::other("pausing a node needs Unix signals"))
}

/// The settings that nodes inherit. Short days let a user watch how deleted keys are purged.
const PASSED_VARIABLES: [&str; 2] = ["SHOAL_DAY_MS", "SHOAL_OTLP_ENDPOINT"];
