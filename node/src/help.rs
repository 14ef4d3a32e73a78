//! Arranges the help: commands are listed in groups, and the options for connections are kept out
//! of the help of commands that use none of them.
//!
//! These options are global, so that they can stand before or after any command. A command's own
//! option of the same name takes the place of the global one, and can be hidden.

mod groups;

use clap::Command;

pub(crate) use groups::in_groups;

/// Hides the options for connections in the commands that talk to no cluster.
pub(crate) fn without_unused(shoal: Command) -> Command {
    let of_connections = shoal
        .get_arguments()
        .filter(|option| CONNECTION_OPTIONS.contains(&option.get_id().as_str()));
    let hidden: Vec<_> = of_connections.map(|option| option.clone().hide(true)).collect();
    shoal.mut_subcommands(|command| {
        if UNCONNECTED_COMMANDS.contains(&command.get_name()) {
            command.args(hidden.clone())
        } else {
            command
        }
    })
}

/// The width of the help on a wide terminal.
pub(crate) const COLUMNS_MAX: usize = 100;
const CONNECTION_OPTIONS: [&str; 6] =
    ["url", "via", "via_region", "level", "timeout", "sessionless"];
const UNCONNECTED_COMMANDS: [&str; 5] = ["server", "dev", "config", "store", "completions"];

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;
    use crate::Cli;

    #[test]
    fn only_commands_that_connect_describe_the_options_for_it() {
        let has_url = |words: &[&str]| {
            let arguments = ["shoal"].iter().chain(words).chain(&["--help"]);
            without_unused(Cli::command())
                .try_get_matches_from(arguments)
                .unwrap_err()
                .to_string()
                .contains("--url <")
        };
        assert!(has_url(&["get"]) && has_url(&["counter", "add"]));
        assert!(!has_url(&["server"]) && !has_url(&["config", "check"]));
    }
}
