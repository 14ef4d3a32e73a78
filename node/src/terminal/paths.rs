//! Refuses a URL in every argument that is a path, so that no command has to remember it.

use clap::builder::{PathBufValueParser, TypedValueParser, ValueParser};
use clap::{Arg, Command};
use shoal_server::os::private_files::refuse_url;

/// Adds the check to the arguments of a command and of all commands below it.
pub(crate) fn without_urls(command: Command) -> Command {
    let local = PathBufValueParser::new().try_map(|path| refuse_url(&path).map(|()| path));
    let is_path = |arg: &Arg| arg.get_value_parser().type_id() == ValueParser::path_buf().type_id();
    command
        .mut_args(|arg| if is_path(&arg) { arg.value_parser(local.clone()) } else { arg })
        .mut_subcommands(without_urls)
}
