//! Runs the README's transcript on three real nodes.
//!
//! Shape: in a `console` block, a line that begins with `$ shoal` is a command, and the lines after
//! it are its output as a terminal shows it. `...` matches any text within a line. A command must
//! fail if, and only if, its output shows an error. Free ports replace the default ones.
#![cfg(test)]
#![allow(clippy::disallowed_methods, reason = "this test writes files and starts processes")]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use shoal_testkit::ports::Ports;

#[test]
fn the_commands_of_the_readme_print_what_it_shows() {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let directory = tempfile::tempdir().unwrap();
    let ports = Ports::reserve();
    let directory = directory.path();
    fs::create_dir(directory.join("examples")).unwrap();
    fs::copy(root.join("examples/users.csv"), directory.join("examples/users.csv")).unwrap();

    let mut readme = fs::read_to_string(root.join("README.md")).unwrap();
    for node in 0..3 {
        readme = readme.replace(&format!(":{}", 7400 + node), &format!(":{}", ports.base + node));
    }
    let steps = transcript(&readme);
    assert!(!steps.is_empty(), "the README has no transcript");
    assert_eq!(
        steps.len(),
        readme.matches("$ shoal ").count(),
        "a command is outside of a `console` block"
    );

    let _cluster = DevCluster::start(directory, &ports);
    for (command, expected) in steps {
        let output = shell(directory, &format!("exec 2>&1; {command}")).output().unwrap();
        let text = String::from_utf8(output.stdout).unwrap();
        assert!(
            matches(&expected, &text),
            "$ {command}\n{text}\nbut the README shows:\n{}",
            expected.join("\n")
        );
        assert_eq!(output.status.success(), !text.contains("error["), "$ {command}\n{text}");
    }
}

#[test]
fn an_ellipsis_matches_text_within_one_line_only() {
    assert!(matches(&["a ... c ...", "d"], "a b c c e\nd\n"));
    for different in ["", "a b", "x a b c", "a b c d", "a b\n c", "a b c\nd"] {
        assert!(!matches(&["a ... c"], different), "{different}");
    }
}

/// Returns each command with the lines of its output.
fn transcript(readme: &str) -> Vec<(&str, Vec<&str>)> {
    let blocks = readme.split("```console\n").skip(1);
    let mut steps = Vec::new();
    for line in blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")) {
        if let Some(command) = line.strip_prefix("$ ") {
            assert!(command.starts_with("shoal "), "the transcript may only run `shoal`: {line}");
            steps.push((command, Vec::new()));
        } else {
            steps.last_mut().expect("a transcript begins with a command").1.push(line);
        }
    }
    steps
}

fn matches(expected: &[&str], text: &str) -> bool {
    expected.len() == text.lines().count()
        && expected
            .iter()
            .zip(text.lines())
            .all(|(pattern, line)| matches_line(pattern, line.trim_end()))
}

fn matches_line(pattern: &str, line: &str) -> bool {
    let Some((head, tail)) = pattern.split_once("...") else { return pattern == line };
    let Some(rest) = line.strip_prefix(head) else { return false };
    (0..=rest.len()).filter_map(|at| rest.get(at..)).any(|rest| matches_line(tail, rest))
}

/// Prepares a command line that finds the `shoal` of this build, and none of the user's settings.
fn shell(directory: &Path, line: &str) -> Command {
    let programs = Path::new(env!("CARGO_BIN_EXE_shoal")).parent().unwrap();
    let mut shell = Command::new("/bin/sh");
    shell.args(["-c", line]).current_dir(directory).stdin(Stdio::null());
    shell.env_clear().env("PATH", programs).env("HOME", directory);
    shell
}

/// A running `shoal dev`.
struct DevCluster(Child);

impl DevCluster {
    fn start(directory: &Path, ports: &Ports) -> Self {
        let mut dev =
            shell(directory, &format!("exec shoal dev --json --port-base {}", ports.base));
        let mut cluster = Self(dev.stdout(Stdio::piped()).spawn().unwrap());
        let greeting = BufReader::new(cluster.0.stdout.as_mut().unwrap()).lines().next();
        assert!(greeting.is_some(), "`shoal dev` has ended before it served");
        cluster
    }
}

impl Drop for DevCluster {
    /// Stops the nodes, so that their directory can be removed.
    fn drop(&mut self) {
        let _ = kill_process(Pid::from_child(&self.0), Signal::TERM);
        let _ = self.0.wait();
    }
}
