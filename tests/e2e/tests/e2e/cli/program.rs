//! Runs the program `shoal`, alone or as a development cluster.

use std::ffi::OsString;
use std::io::{BufRead, BufReader, Write};
use std::path::PathBuf;
use std::process::{Child, Command, Output, Stdio};

use serde_json::Value;
pub(super) use shoal_e2e::programs::beside;
pub(super) use shoal_testkit::ports::Ports;

/// The output of a command, and how it ended.
#[derive(Debug)]
pub(super) struct Done {
    pub(super) code: Option<i32>,
    pub(super) out: String,
    pub(super) err: String,
}

impl Done {
    /// Returns the standard output of a command that must have succeeded.
    #[track_caller]
    pub(super) fn ok(self) -> String {
        assert_eq!(self.code, Some(0), "{self:?}");
        self.out
    }

    /// Returns whether the command has changed nothing, because the cluster was unavailable or too
    /// slow.
    pub(super) fn has_given_up(&self) -> bool {
        self.code == Some(4) || self.err.contains("error[timeout]")
    }

    /// Checks that the command failed with this error code and exit code, and printed nothing on
    /// standard output.
    #[track_caller]
    pub(super) fn fails(&self, code: &str, exit: i32) {
        assert_eq!(self.code, Some(exit), "{self:?}");
        assert!(self.err.contains(&format!("error[{code}]: ")), "{self:?}");
        assert_eq!(self.out, "", "a failed command must print no data");
    }
}

impl From<Output> for Done {
    fn from(output: Output) -> Self {
        let text = |bytes| String::from_utf8(bytes).unwrap();
        Self { code: output.status.code(), out: text(output.stdout), err: text(output.stderr) }
    }
}

/// A directory with a home of its own. Commands that run in it do not see the user's settings.
pub(super) struct Place {
    directory: tempfile::TempDir,
    /// Additional environment variables of the commands.
    variables: Vec<(&'static str, OsString)>,
}

impl Place {
    pub(super) fn new() -> Self {
        Self { directory: tempfile::tempdir().unwrap(), variables: Vec::new() }
    }

    /// Creates a directory for an operator, who may do everything because of the cluster's secret.
    pub(super) fn of_operator(secret: PathBuf) -> Self {
        Self::new().with("SHOAL_SECRET_FILE", secret)
    }

    /// Adds an environment variable.
    pub(super) fn with(mut self, name: &'static str, value: impl Into<OsString>) -> Self {
        self.variables.push((name, value.into()));
        self
    }

    pub(super) fn path(&self, name: &str) -> PathBuf {
        self.directory.path().join(name)
    }

    pub(super) fn write(&self, name: &str, text: &str) -> String {
        std::fs::write(self.path(name), text).unwrap();
        self.path(name).to_str().unwrap().to_owned()
    }

    pub(super) fn command(&self, arguments: &[&str]) -> Command {
        let mut command = self.command_of(beside("shoal"));
        command.args(arguments);
        command
    }

    pub(super) fn command_of(&self, program: PathBuf) -> Command {
        let mut command = Command::new(program);
        for (name, _) in
            std::env::vars_os().filter(|(name, _)| name.to_string_lossy().starts_with("SHOAL_"))
        {
            command.env_remove(name);
        }
        command.current_dir(self.directory.path()).env("XDG_STATE_HOME", self.path("state"));
        command.envs(self.variables.iter().cloned());
        command
    }

    pub(super) fn run(&self, arguments: &[&str]) -> Done {
        self.command(arguments).stdin(Stdio::null()).output().unwrap().into()
    }

    pub(super) fn run_with(&self, arguments: &[&str], input: &[u8]) -> Done {
        let mut command = self.command(arguments);
        let mut child = command
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped())
            .spawn()
            .unwrap();
        let mut stdin = child.stdin.take().unwrap();
        let input = input.to_vec();
        // The command may end without reading all of its input.
        let writer = std::thread::spawn(move || drop(stdin.write_all(&input)));
        let output = child.wait_with_output().unwrap();
        writer.join().unwrap();
        output.into()
    }
}

/// A development cluster in a directory of its own. Its processes end when it is dropped.
pub(super) struct Dev {
    pub(super) place: Place,
    process: Child,
    /// The line that it printed when it was ready.
    pub(super) greeting: Value,
    ports: Ports,
}

impl Dev {
    pub(super) fn start() -> Self {
        Self::start_in(Place::new(), Ports::reserve())
    }

    /// Starts a cluster of one node.
    pub(super) fn start_one() -> Self {
        Self::start_one_in(Place::new(), Ports::reserve())
    }

    pub(super) fn start_one_in(place: Place, ports: Ports) -> Self {
        Self::start_with(&["--nodes", "1"], place, ports)
    }

    pub(super) fn start_in(place: Place, ports: Ports) -> Self {
        Self::start_with(&[], place, ports)
    }

    pub(super) fn start_with(options: &[&str], place: Place, ports: Ports) -> Self {
        let mut command = place.command(&["dev", "--json", "--restart-after", "never"]);
        let command = command.args(options).args(["--port-base", &ports.base.to_string()]);
        let mut process = command
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::inherit())
            .spawn()
            .unwrap();
        let mut greeting = String::new();
        BufReader::new(process.stdout.take().unwrap()).read_line(&mut greeting).unwrap();
        let greeting = serde_json::from_str(&greeting)
            .expect("`shoal dev --json` prints one line when it is ready");
        Self { place, process, greeting, ports }
    }

    pub(super) fn run(&self, arguments: &[&str]) -> Done {
        self.place.run(arguments)
    }

    /// Runs a command with a short timeout, and again if that has passed before a node responded.
    pub(super) fn run_until_connected(&self, arguments: &[&str]) -> Done {
        std::iter::repeat_with(|| self.run(arguments))
            .find(|done| !done.err.contains("error[connect]"))
            .unwrap()
    }

    pub(super) fn url(&self) -> &str {
        self.greeting["url"].as_str().unwrap()
    }

    /// Returns the process ids of the nodes.
    pub(super) fn pids(&self) -> Vec<u32> {
        let nodes = self.greeting["nodes"].as_array().unwrap();
        nodes.iter().map(|node| node["pid"].as_u64().unwrap().try_into().unwrap()).collect()
    }

    /// Returns the address of the n-th node, from 0, as `HOST:PORT`.
    pub(super) fn address(&self, n: usize) -> &str {
        self.greeting["nodes"][n]["address"].as_str().unwrap()
    }

    /// Kills `shoal dev`, but not its nodes. Returns its directory and ports.
    pub(super) fn kill(self) -> (Place, Ports) {
        let (_, place, ports) = self.end("-KILL");
        (place, ports)
    }

    /// Ends the cluster by SIGTERM, because tests in the background inherit an ignored SIGINT.
    /// Returns the exit code, the directory and the ports.
    pub(super) fn interrupt(self) -> (Option<i32>, Place, Ports) {
        self.end("-TERM")
    }

    fn end(mut self, by: &str) -> (Option<i32>, Place, Ports) {
        signal(by, self.process.id());
        let code = self.process.wait().unwrap().code();
        let place = std::mem::replace(&mut self.place, Place::new());
        let ports = std::mem::replace(&mut self.ports, Ports::reserve());
        (code, place, ports)
    }
}

impl Drop for Dev {
    fn drop(&mut self) {
        // The nodes end by themselves when their parent has ended. A failed test may have left some
        // suspended, so they are continued first.
        let _ = self.process.kill();
        let _ = self.process.wait();
        let pids = self.pids().into_iter().map(|pid| pid.to_string());
        let _ = Command::new("kill").arg("-CONT").args(pids).stderr(Stdio::null()).status();
    }
}

pub(super) fn signal(signal: &str, pid: u32) {
    assert!(Command::new("kill").args([signal, &pid.to_string()]).status().unwrap().success());
}

/// Returns whether a process runs. A process that has ended does not, even if its parent has not
/// waited for it yet.
pub(super) fn runs(pid: u32) -> bool {
    let stat = std::fs::read_to_string(format!("/proc/{pid}/stat")).unwrap_or_default();
    let state = stat.rsplit_once(')').and_then(|(_, rest)| rest.trim_start().chars().next());
    state.is_some_and(|state| state != 'Z' && state != 'X')
}
