//! What commands print on a real pseudo-terminal, and in a pipe.

use super::program::{Dev, Done};

/// Runs its arguments on a terminal of 60 columns, and prints what they have written to it.
const ON_TERMINAL: &str = r#"
import fcntl, os, struct, subprocess, sys, termios, tty
screen, terminal = os.openpty()
tty.setraw(terminal)
fcntl.ioctl(terminal, termios.TIOCSWINSZ, struct.pack("4H", 24, 60, 0, 0))
command = subprocess.Popen(sys.argv[1:], stdout=terminal)
os.close(terminal)
try:
    while shown := os.read(screen, 65536):
        sys.stdout.buffer.write(shown)
except OSError:
    pass  # Linux reports the end of the output as an error.
sys.exit(command.wait())
"#;

/// Returns what a command shows on a terminal, with this value of `NO_COLOR`.
fn shown(dev: &Dev, command: &str, no_color: &str) -> String {
    let mut python = dev.place.command_of("python3".into());
    python.args(["-c", ON_TERMINAL]).arg(dev.place.command(&[]).get_program());
    python.args(command.split(' ')).env("TERM", "xterm").env("NO_COLOR", no_color);
    Done::from(python.output().unwrap()).ok()
}

#[test]
fn a_terminal_gets_indented_json_colours_and_tables_and_a_pipe_gets_lines() {
    let dev = Dev::start_one();
    let long = format!(r#"{{"due":1.50,"title":"{}"}}"#, "Milk ".repeat(20));
    dev.run(&["put", "docs/todos/1", r#"{"due":12}"#, "--document"]).ok();
    dev.run(&["put", "docs/todos/2", &long, "--document"]).ok();

    assert_eq!(shown(&dev, "get docs/todos/1", "1"), "{\n  \"due\": 12\n}\n");
    assert_eq!(
        shown(&dev, "get docs/todos/1", ""),
        "{\n  \u{1b}[1m\u{1b}[34m\"due\"\u{1b}[0m: \u{1b}[36m12\u{1b}[0m\n}\n"
    );
    assert_eq!(dev.run(&["get", "docs/todos/1"]).ok(), "{\"due\":12}\n");

    // Only a row that is too long for its line is indented.
    let rows = shown(&dev, "scan docs/todos", "1");
    assert!(rows.starts_with("1\t{\"due\":12}\n2\t{\n  \"due\": 1.50,\n"), "{rows}");
    assert_eq!(dev.run(&["scan", "docs/todos"]).ok(), format!("1\t{{\"due\":12}}\n2\t{long}\n"));

    let table = shown(&dev, "scan docs/todos --table", "1");
    let cut = &"Milk ".repeat(20)[..48];
    assert_eq!(table, format!("key  due   title\n1    12\n2    1.50  {cut}…\n"));
    let selected = dev.run(&["find", "docs/todos", "--table", "--select", "due,none"]).ok();
    assert_eq!(selected, "key  due   none\n1    12\n2    1.50\n");
    dev.run(&["--json", "scan", "docs/todos", "--table"]).fails("usage", 2);

    assert!(shown(&dev, "--help", "").contains("\u{1b}[1mget\u{1b}[0m"));
    assert!(!shown(&dev, "--help", "1").contains('\u{1b}'));
}

#[test]
fn stored_data_cannot_send_escape_sequences_to_a_terminal() {
    let dev = Dev::start_one();
    // These clear the screen in two ways, set the title, overwrite the line, and reverse it.
    let attack = "ATTACK\u{1b}[2J\u{9b}2J\u{1b}]0;title\u{7}\r\u{202e}";
    let document = serde_json::json!({ attack: attack }).to_string();
    dev.run(&["put", "docs/c/%1B%5B2J%C2%9B", &document, "--document"]).ok();
    dev.run(&["put", "docs/c/text", attack, "--text"]).ok();
    dev.run(&["put", "docs/c/not-json", attack, "--content-type", "application/json"]).ok();
    dev.place.write("attack.txt", attack);
    let file = dev.run(&["file", "put", "docs/files", "attack.txt"]).ok();

    for command in [
        "get docs/c/%1B%5B2J%C2%9B",
        "get docs/c/text",
        "get docs/c/not-json",
        "scan docs/c",
        "scan docs/c --json",
        "scan docs/c --table",
        "find docs/c",
        "export docs/c --plain",
        "export docs/c --csv",
        "export docs/c --csv --output /dev/stdout",
        &format!("file get docs/files {}", file.trim()),
    ] {
        let text = shown(&dev, command, "1");
        let is_harmful = |c: char| c.is_control() && !matches!(c, '\n' | '\t') || c == '\u{202e}';
        assert!(text.contains("ATTACK") && !text.contains(is_harmful), "{command}: {text:?}");
    }
}
