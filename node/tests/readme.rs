//! Runs the transcripts of the README and of the tour of the Dynamo paper on real nodes.
//!
//! Shape: in a `console` block, a line that begins with `$ shoal` is a command, and the lines after
//! it are its output as a terminal shows it. `...` matches any text within a line. A command must
//! fail if, and only if, its output shows an error. Free ports replace the default ones.
//!
//! The tour shows reports that differ between clusters and change while repair runs. So its output
//! is compared more loosely (`shows`), and a report is repeated until it matches.
#![cfg(test)]
#![allow(
    clippy::disallowed_methods,
    clippy::disallowed_types,
    reason = "this test writes files, starts processes and waits for them"
)]

use std::fs;
use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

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

    let readme = read_page("README.md", ports.base);
    let steps = transcript(&readme);
    assert!(!steps.is_empty(), "the README has no transcript");
    assert_eq!(
        steps.len(),
        readme.matches("$ shoal ").count(),
        "a command is outside of a `console` block, or does not run `shoal`"
    );

    let _cluster = DevCluster::start(directory, 3, ports.base);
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
fn the_commands_of_the_dynamo_tour_print_what_it_shows() {
    let directory = tempfile::tempdir().unwrap();
    let directory = directory.path();
    // The tour needs four ports. It has no login, so it can use the port reserved for that.
    let ports = Ports::reserve();
    let port_base = ports.base - 1;

    let tour = read_page("docs/getting-started/dynamo-tour.md", port_base);
    let tour = with_ellipses(&tour);
    let steps = transcript(&tour);
    assert!(!steps.is_empty(), "the tour has no transcript");

    let _cluster = DevCluster::start(directory, 4, port_base);
    let mut key = String::new();
    for (command, expected) in steps {
        // Each command gets a new shell, so the tour's only variable is carried over by hand.
        if command.contains("KEY=") {
            let output = shell(directory, &format!("{command}; printf %s $KEY")).output().unwrap();
            key = String::from_utf8(output.stdout).unwrap();
            continue;
        }

        let is_report = REPORTS.iter().any(|report| command.starts_with(report));
        let deadline = Instant::now() + REPORT_WAIT_MAX;
        loop {
            let line = format!("exec 2>&1; {command}");
            let output = shell(directory, &line).env("KEY", &key).output().unwrap();
            let text = String::from_utf8(output.stdout).unwrap();
            if shows(&expected, &text) {
                assert_eq!(
                    output.status.success(),
                    !text.contains("error["),
                    "$ {command}\n{text}"
                );
                break;
            }
            assert!(
                is_report && Instant::now() < deadline,
                "$ {command}\n{text}\nbut the tour shows:\n{}",
                expected.join("\n")
            );
        }
    }
}

#[test]
fn a_report_may_have_any_order_and_width_but_further_lines_only_for_an_ellipsis() {
    assert!(shows(&["n1  up", "", "n2  ..."], "n2 down\n\nn1    up\n"));
    assert!(shows(&["...", "n1  up"], "n2 down\nn1 up\nn3 up\n"));
    assert!(!shows(&["n1  up"], "n1 up\nn2 down\n"));
    assert!(!shows(&["...", "n1  up"], "n1 down\nn2 up\n"));
}

#[test]
fn an_ellipsis_matches_text_within_one_line_only() {
    assert!(matches(&["a ... c ...", "d"], "a b c c e\nd\n"));
    for different in ["", "a b", "x a b c", "a b c d", "a b\n c", "a b c\nd"] {
        assert!(!matches(&["a ... c"], different), "{different}");
    }
}

/// Reads a page, and replaces the default ports by those from `port_base` on.
fn read_page(path: &str, port_base: u16) -> String {
    let root = Path::new(env!("CARGO_MANIFEST_DIR")).join("..");
    let mut page = fs::read_to_string(root.join(path)).unwrap();
    for node in 0..4 {
        page = page.replace(&format!(":{}", 7400 + node), &format!(":{}", port_base + node));
    }
    page
}

/// Puts `...` in place of the values that differ between clusters. The page lists them in an HTML
/// comment, one on each line after the first.
fn with_ellipses(page: &str) -> String {
    let (_, comment) = page.split_once("<!--").unwrap();
    let (comment, _) = comment.split_once("-->").unwrap();
    let mut page = page.to_owned();
    for value in comment.lines().skip(1) {
        page = page.replace(value, "...");
    }
    page
}

/// Returns each command with the lines of its output.
fn transcript(page: &str) -> Vec<(&str, Vec<&str>)> {
    let blocks = page.split("```console\n").skip(1);
    let mut steps = Vec::new();
    for line in blocks.flat_map(|block| block.lines().take_while(|line| *line != "```")) {
        if let Some(command) = line.strip_prefix("$ ") {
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

/// Returns whether `text` has the `expected` lines, in any order and with columns of any width. It
/// may have further lines only if one of the expected lines is `...`.
fn shows(expected: &[&str], text: &str) -> bool {
    let lines: Vec<_> = text.lines().map(with_single_spaces).collect();
    let has_all = expected.iter().all(|pattern| {
        let pattern = with_single_spaces(pattern);
        lines.iter().any(|line| matches_line(&pattern, line))
    });
    has_all && (expected.contains(&"...") || expected.len() == lines.len())
}

fn with_single_spaces(line: &str) -> String {
    line.split_whitespace().collect::<Vec<_>>().join(" ")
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
    let path = format!("{}:/usr/bin:/bin", programs.display());
    shell.env_clear().env("PATH", path).env("HOME", directory);
    shell
}

/// A running `shoal dev`.
struct DevCluster(Child);

impl DevCluster {
    fn start(directory: &Path, nodes_count: u16, port_base: u16) -> Self {
        let line = format!("exec shoal dev --json --nodes {nodes_count} --port-base {port_base}");
        let mut dev = shell(directory, &line);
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

/// The commands of the tour that only read, and can therefore be repeated.
const REPORTS: &[&str] = &[
    "shoal explain",
    "shoal get",
    "shoal locate",
    "shoal members",
    "shoal repair status",
    "shoal ring",
];
/// How long a report is repeated. It matches within seconds; the limit only turns a wrong page into
/// a failure that shows the output.
const REPORT_WAIT_MAX: Duration = Duration::from_mins(2);
