//! A cluster of up to five servers, started as an operator starts them: each is a process of its
//! own.

use std::fs::File;
use std::io::Write;
use std::path::PathBuf;
use std::process::{Child, Stdio};
use std::time::Instant;

use serde_json::Value;
use tempfile::NamedTempFile;

use super::program::{Done, Place, Ports, signal};

/// Number of servers.
pub(super) const COUNT: usize = 5;

/// Processes of `shoal server`. Their only seed is the first one. They end when this value is
/// dropped.
pub(super) struct Servers {
    place: Place,
    secret: NamedTempFile,
    ports: [Ports; 2],
    /// Index of each server's port. One more port is free.
    port_of: [usize; COUNT],
    processes: [Option<Child>; COUNT],
    /// The connection URL of each server, with the certificate authority that it had at its start.
    urls: [String; COUNT],
    cluster_id: Option<String>,
    /// Number of servers that form the cluster.
    expect: usize,
}

impl Servers {
    /// Starts all servers at the same time.
    pub(super) fn start() -> Self {
        Self::start_first(COUNT)
    }

    /// Starts the first `expect` servers at the same time, which form the cluster. The others can
    /// be started later.
    pub(super) fn start_first(expect: usize) -> Self {
        Self::start_with(expect, &[])
    }

    /// Does the same, with additional environment variables for the servers and for all commands.
    pub(super) fn start_with(expect: usize, variables: &[(&'static str, &str)]) -> Self {
        let mut secret = NamedTempFile::new().unwrap();
        secret.write_all("07".repeat(32).as_bytes()).unwrap();
        let place = Place::of_operator(secret.path().to_owned());
        let place = variables.iter().fold(place, |place, (name, value)| place.with(name, value));
        let ports = [Ports::reserve(), Ports::reserve()];
        let port_of = std::array::from_fn(|index| index);
        let (processes, urls) = Default::default();
        let mut servers =
            Self { place, secret, ports, port_of, processes, urls, cluster_id: None, expect };
        for index in 0..expect {
            servers.start_again(index);
        }
        servers
    }

    pub(super) fn names() -> impl Iterator<Item = String> {
        (0..COUNT).map(name)
    }

    /// Runs a command against one server.
    pub(super) fn run(&self, index: usize, arguments: &[&str]) -> Done {
        self.place.run(&[&["--url", self.url(index)], arguments].concat())
    }

    /// Runs a command against one server, with `input` on the command's standard input.
    pub(super) fn run_with(&self, index: usize, arguments: &[&str], input: &[u8]) -> Done {
        self.place.run_with(&[&["--url", self.url(index)], arguments].concat(), input)
    }

    /// Creates a directory for another operator of this cluster.
    pub(super) fn place_of_operator(&self) -> Place {
        Place::of_operator(self.secret.path().to_owned())
    }

    /// Returns the connection URL of a server.
    pub(super) fn url(&self, index: usize) -> &str {
        &self.urls[index]
    }

    /// Changes the secrets of the cluster. Servers read them when they start.
    pub(super) fn change_secrets(&self, secrets: &[&str]) {
        std::fs::write(self.secret.path(), secrets.join("\n")).unwrap();
    }

    /// Adds the cluster's id to the configuration of all servers that are started from now on.
    pub(super) fn write_down_cluster(&mut self) {
        let status = self.until_says(0, &["status"], |status| status["cluster"].is_string());
        self.cluster_id = status["cluster"].as_str().map(str::to_owned);
    }

    pub(super) fn address(&self, index: usize) -> String {
        self.address_at(self.port_of[index])
    }

    pub(super) fn kill(&mut self, index: usize) {
        let mut process = self.processes[index].take().unwrap();
        process.kill().unwrap();
        process.wait().unwrap();
    }

    /// Stops a server as an operator does, and waits for its end.
    pub(super) fn stop(&mut self, index: usize) {
        let mut process = self.processes[index].take().unwrap();
        signal("-TERM", process.id());
        assert!(process.wait().unwrap().success());
    }

    /// Deletes the data of a server that does not run.
    pub(super) fn wipe(&self, index: usize) {
        std::fs::remove_dir_all(self.place.path(&name(index))).unwrap();
    }

    /// Returns the process id of a running server.
    pub(super) fn pid(&self, index: usize) -> u32 {
        self.processes[index].as_ref().unwrap().id()
    }

    /// Waits until every running node reports that exactly these nodes hold data, and that all of
    /// them are complete under one layout.
    pub(super) fn until_held_by(&self, holders: &[usize]) {
        let mut wanted: Vec<String> = holders.iter().copied().map(name).collect();
        wanted.sort();
        let mut last = String::new();
        while let Err(seen) =
            (0..COUNT).filter(|index| self.processes[*index].is_some()).try_for_each(|index| {
                let layouts = self.request(index, &["cluster", "status"])?;
                let members = self.request(index, &["members"])?;
                let holds = |node: &&Value| node["role"]["state"] == "active";
                let nodes = layouts["nodes"].as_array().ok_or("no nodes")?.iter();
                let mut found: Vec<String> = nodes
                    .filter(holds)
                    .map(|node| node["name"].to_string().replace('"', ""))
                    .collect();
                found.sort();
                let is_one = layouts["active"].as_array().is_some_and(|active| active.len() == 1);
                let is_synced = members
                    .as_array()
                    .is_some_and(|all| all.iter().all(|m| m["catching_up"] == false));
                if found == wanted && is_one && is_synced {
                    Ok(())
                } else {
                    Err(format!("{layouts} {members}"))
                }
            })
        {
            if seen != last {
                println!("waiting until {wanted:?} hold everything: {seen}");
                last = seen;
            }
        }
    }

    /// Repeats a command until its output satisfies `is_so`. Returns the output.
    pub(super) fn until_says(
        &self,
        index: usize,
        arguments: &[&str],
        is_so: impl Fn(&Value) -> bool,
    ) -> Value {
        let mut last = String::new();
        loop {
            let seen = match self.request(index, arguments) {
                Ok(response) if is_so(&response) => return response,
                Ok(response) => response.to_string(),
                Err(error) => error,
            };
            if seen != last {
                println!("{} says to {arguments:?}: {seen}", name(index));
                last = seen;
            }
        }
    }

    /// Waits until every running node has compared each of its partitions with all other holders
    /// since this call, and found no difference.
    pub(super) fn until_equal(&self) {
        let begin = Instant::now();
        let mut last = String::new();
        while let Err(seen) =
            (0..COUNT).filter(|index| self.processes[*index].is_some()).try_for_each(|index| {
                let passed_s = begin.elapsed().as_secs();
                let metrics = &self.request(index, &["status"])?["metrics"];
                let never = &metrics["repair_partitions_never_clean"];
                let age_s =
                    metrics["repair_partitions_clean_age_max_s"].as_u64().ok_or("no age")?;
                let is_equal = *never == 0 && age_s + 1 < passed_s;
                if is_equal {
                    Ok(())
                } else {
                    Err(format!("{}: {never} never, {age_s} s ago", name(index)))
                }
            })
        {
            if seen != last {
                println!("waiting until all are equal: {seen}");
                last = seen;
            }
        }
    }

    /// Returns the response of a server as JSON.
    fn request(&self, index: usize, arguments: &[&str]) -> Result<Value, String> {
        let done = self.run(index, &[&["--json", "--timeout", "2"], arguments].concat());
        if done.code != Some(0) {
            return Err(done.err);
        }
        serde_json::from_str(&done.out).map_err(|error| error.to_string())
    }

    pub(super) fn stand_still(&self, index: usize) {
        signal("-STOP", self.pid(index));
    }

    pub(super) fn go_on(&self, index: usize) {
        signal("-CONT", self.pid(index));
    }

    pub(super) fn start_again(&mut self, index: usize) {
        self.start_again_with(index, &[]);
    }

    /// Starts a server with additional environment variables.
    pub(super) fn start_again_with(&mut self, index: usize, variables: &[(&str, String)]) {
        let config = self.config(index);
        self.urls[index] = self
            .place
            .run(&["connect-info", "--offline", "--config", &config])
            .ok()
            .trim()
            .to_owned();
        let mut command = self.place.command(&["server", "--config", &config]);
        let process = command
            .envs(variables.iter().cloned())
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(File::create(self.log_path(index)).unwrap())
            .spawn();
        self.processes[index] = Some(process.unwrap());
    }

    /// Returns the file with the log of a server since its last start.
    pub(super) fn log_path(&self, index: usize) -> PathBuf {
        self.place.path(&format!("{}.log", name(index)))
    }

    /// Moves a server to the free port. This takes effect at its next start.
    pub(super) fn move_to_another_port(&mut self, index: usize) {
        self.port_of[index] = COUNT;
    }

    /// Waits until every node reports that all others are alive and connected.
    pub(super) fn until_all_agree(&self) {
        self.until("all agree", |_, seen| seen["state"] == "alive" && seen["linked"] == true);
    }

    /// Waits until all other nodes report this state of a node.
    pub(super) fn until_all_say(&self, index: usize, state: &str) {
        let is_so = |viewer: &str, seen: &Value| {
            viewer == name(index) || seen["name"] != name(index) || seen["state"] == state
        };
        self.until(&format!("{} is {state}", name(index)), is_so);
    }

    /// Waits until all other nodes know the present address of a node, and are connected to it.
    pub(super) fn until_all_find(&self, index: usize) {
        let address = serde_json::json!([self.address(index)]);
        self.until(&format!("{} is found", name(index)), |_, seen| {
            seen["name"] != name(index) || (seen["addresses"] == address && seen["linked"] == true)
        });
    }

    /// Waits until `is_so` holds for each member in the report of each running node. If that never
    /// happens, the test runner ends the test, and prints the last report.
    fn until(&self, what: &str, is_so: impl Fn(&str, &Value) -> bool) {
        let mut last = String::new();
        loop {
            let Err(seen) = self.look(&is_so) else { return };
            if seen != last {
                println!("waiting until {what}: {seen}");
                last = seen;
            }
        }
    }

    /// Asks all running servers once. Returns the first report that does not satisfy `is_so`.
    fn look(&self, is_so: &impl Fn(&str, &Value) -> bool) -> Result<(), String> {
        for index in (0..COUNT).filter(|index| self.processes[*index].is_some()) {
            let viewer = name(index);
            let done = self.run(index, &["--json", "--timeout", "2", "members"]);
            if done.code != Some(0) {
                // A suspended node does not respond. That is accepted if the caller does not need
                // its report.
                if is_so(
                    &viewer,
                    &serde_json::json!({ "name": viewer, "state": "-", "linked": false }),
                ) {
                    continue;
                }
                return Err(done.err);
            }
            let members: Value = serde_json::from_str(&done.out).unwrap();
            let members = members.as_array().unwrap();
            let others = || members.iter().filter(|seen| seen["name"] != *viewer);
            if others().count() != self.expect - 1 || !others().all(|seen| is_so(&viewer, seen)) {
                return Err(format!("{viewer}: {}", done.out.trim()));
            }
        }
        Ok(())
    }

    /// Writes the configuration file of a server. Returns its path.
    fn config(&self, index: usize) -> String {
        let name = name(index);
        let cluster = self
            .cluster_id
            .as_ref()
            .map_or_else(String::new, |id| format!("cluster_id = \"{id}\"\n"));
        let text = format!(
            "{cluster}data_dir = \"{name}\"\nname = \"{name}\"\nlisten = \"{}\"\nseeds = [\"{}\"]\nexpect = {}\n\
             secret_file = \"{}\"\n[limits]\nwal_segment_bytes = 1048576\ndisk_reserve_bytes = 1048576\n\
             anti_entropy_period_ms = 2000\nrepair_bytes_per_s = 1048576\n",
            self.address(index),
            self.address_at(0),
            self.expect,
            self.secret.path().display(),
        );
        self.place.write(&format!("{name}.toml"), &text)
    }

    fn address_at(&self, at: usize) -> String {
        format!("127.0.0.1:{}", self.ports[at / 3].base + u16::try_from(at % 3).unwrap())
    }
}

impl Drop for Servers {
    fn drop(&mut self) {
        for process in self.processes.iter_mut().flatten() {
            // A failed test may have left the process suspended. Killing works all the same.
            let _ = process.kill();
            let _ = process.wait();
        }
    }
}

fn name(index: usize) -> String {
    format!("node{index}")
}
