//! The errors of commands: a code, a message, an optional hint and an exit code.
//!
//! The codes of the client and the cluster come from `shoal_client`; docs/reference/cli.md lists
//! the others, which are the constants here.

use std::path::Path;
use std::process::ExitCode;
use std::{fmt, io};

use shoal_client::{BoundOperation, Quota};
use shoal_protocol::address::{Address, AddressError};
use shoal_server::config::ConfigError;
use shoal_server::tls::TlsError;
use shoal_server::{ServerFailure, StartError};

use super::output::note;

/// The reason why a command failed.
#[derive(Debug)]
pub(crate) struct Failure {
    kind: FailureKind,
    message: String,
    hint: Option<String>,
    /// A write that may have been applied, and can be sent again.
    operation: Option<Box<BoundOperation>>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum FailureKind {
    Coded(FailureCode),
    /// The reader of standard output has gone, so there is nothing to report.
    ReaderGone,
    /// A command that this process has run ended with this code, and has reported its error itself.
    Exit(u8),
}

/// How scripts recognize a failure: by the name in its message, and by the exit code of the
/// process.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct FailureCode {
    name: &'static str,
    exit: u8,
}

impl FailureCode {
    pub(crate) const fn name(self) -> &'static str {
        self.name
    }
}

impl Failure {
    pub(crate) fn new(code: FailureCode, message: impl fmt::Display) -> Self {
        Self {
            kind: FailureKind::Coded(code),
            message: message.to_string(),
            hint: None,
            operation: None,
        }
    }

    pub(crate) fn usage(message: impl fmt::Display) -> Self {
        Self::new(USAGE, message)
    }

    /// Passes on the exit code of another program.
    pub(crate) const fn exit(code: u8) -> Self {
        Self { kind: FailureKind::Exit(code), message: String::new(), hint: None, operation: None }
    }

    pub(crate) fn not_found(address: &Address) -> Self {
        Self::new(NOT_FOUND, format!("{address} is absent"))
    }

    /// Creates the failure for a file that cannot be read, written or locked.
    pub(crate) fn file(path: &Path, error: &io::Error) -> Self {
        Self::new(IO, format!("{}: {error}", path.display()))
    }

    pub(crate) fn hint(self, hint: impl fmt::Display) -> Self {
        Self { hint: Some(hint.to_string()), ..self }
    }

    /// Replaces the message.
    pub(crate) fn reworded(self, message: &str) -> Self {
        Self { message: message.to_owned(), ..self }
    }

    /// Sets the hint, unless there is one already.
    pub(crate) fn or_hint(self, hint: &str) -> Self {
        if self.hint.is_some() { self } else { self.hint(hint) }
    }

    /// Returns the message, without code and hint.
    pub(crate) fn message(&self) -> &str {
        &self.message
    }

    /// Returns whether the credential is above its rate.
    pub(crate) fn is_rate_limit(&self) -> bool {
        self.exceeds(Quota::Rate { retry_after_ms: 0 })
    }

    /// Returns whether this quota is the reason. The message begins with its stable name.
    fn exceeds(&self, quota: Quota) -> bool {
        self.code() == "quota_exceeded"
            && self.message.starts_with(&format!("quota `{}`", quota.name()))
    }

    /// Returns the write whose outcome is unknown.
    pub(crate) fn operation(&self) -> Option<&BoundOperation> {
        self.operation.as_deref()
    }

    /// Prints the failure on standard error and returns the exit code.
    pub(crate) fn report(&self) -> ExitCode {
        match self.kind {
            FailureKind::ReaderGone => ExitCode::SUCCESS,
            FailureKind::Exit(code) => ExitCode::from(code),
            FailureKind::Coded(code) => {
                note(self);
                ExitCode::from(code.exit)
            }
        }
    }

    pub(crate) const fn code(&self) -> &'static str {
        match self.kind {
            FailureKind::Coded(code) => code.name,
            FailureKind::ReaderGone => "reader_gone",
            FailureKind::Exit(_) => "exit",
        }
    }
}

/// Names the grant that a write needs, if its lookup or its read was refused. A `write` grant
/// includes reading.
pub(crate) fn to_write(mut failure: Failure) -> Failure {
    if failure.code() == "forbidden" {
        failure.message = failure.message.replace(" read:", " write:");
    }
    failure
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "error[{}]: {}", self.code(), self.message)?;
        self.hint.as_ref().map_or(Ok(()), |hint| write!(f, "\n  hint: {hint}"))
    }
}

impl From<shoal_client::Error> for Failure {
    fn from(error: shoal_client::Error) -> Self {
        let operation = error.operation().cloned().map(Box::new);
        let code = FailureCode { name: error.code(), exit: error.exit_code() };
        let failure = Self { operation, ..Self::new(code, &error) };
        match error.code() {
            "unknown" => failure.hint("read the key first: running the command again is a new write"),
            "unauthenticated" => {
                failure.hint("set SHOAL_TOKEN to a valid token; operators set SHOAL_SECRET_FILE instead")
            }
            "quota_exceeded" if failure.exceeds(Quota::StoredBytes) => failure.hint(MAKE_ROOM),
            "quota_exceeded" if failure.exceeds(Quota::Watches) => {
                failure.hint("a watch of a keyspace counts as 256; watch a collection, or raise --watches")
            }
            "unavailable" if failure.message.contains(" in region `") => failure.hint(
                "`shoal region status` shows which regions respond; `--level local` needs only one, with weaker \
                 guarantees, and `--via-region` chooses it",
            ),
            "unavailable" => failure.hint(
                "`shoal status` shows which nodes are down or have lost data; unless the keyspace is consistent, \
                 `--w 1` (writes) or `--r 1` (reads) needs only one replica, with weaker guarantees",
            ),
            "unknown_keyspace" => failure.hint("`shoal keyspace list` shows all keyspaces; with --dropped, those that `undrop` can bring back"),
            "wrong_type" if matches!(error, shoal_client::Error::File(_)) => failure.hint("`shoal file list` shows the ids"),
"wrong_type" => failure.hint("`shoal get` shows what is there; `shoal patch` changes the fields of a document"),
            _ => failure,
        }
    }
}

impl From<AddressError> for Failure {
    fn from(error: AddressError) -> Self {
        Self::usage(error)
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Self {
        if error.kind() == io::ErrorKind::BrokenPipe {
            return Self {
                kind: FailureKind::ReaderGone,
                message: String::new(),
                hint: None,
                operation: None,
            };
        }
        Self::new(IO, error)
    }
}

impl From<ConfigError> for Failure {
    fn from(error: ConfigError) -> Self {
        Self::new(CONFIG, error)
    }
}

impl From<TlsError> for Failure {
    fn from(error: TlsError) -> Self {
        let code = if matches!(error, TlsError::File { .. }) { CONFIG } else { SYSTEM };
        Self::new(code, error)
    }
}

impl From<StartError> for Failure {
    fn from(error: StartError) -> Self {
        match error {
            StartError::Config(error) => error.into(),
            StartError::PortInUse { .. } => Self::new(PORT_IN_USE, error),
            StartError::Listen { .. } => Self::new(LISTEN, error),
            StartError::Store { .. } | StartError::State { .. } => Self::new(DATA_DIR, error),
            StartError::WebFiles { .. } => Self::new(CONFIG, error),
            StartError::Tls(error) => error.into(),
            StartError::System { .. } => Self::new(SYSTEM, error),
        }
    }
}

impl From<ServerFailure> for Failure {
    fn from(error: ServerFailure) -> Self {
        Self::new(ENDED, error)
    }
}

/// Returns the remedy for a data directory that its node cannot replace by itself.
pub(crate) fn set_aside_hint(data_dir: &Path) -> String {
    format!(
        "to go on without these files, run `shoal store set-aside {}` and start the node \
         (docs/runbooks/damaged-disk.md#a-damaged-file)",
        data_dir.display()
    )
}

const MAKE_ROOM: &str =
    "delete data or raise the limit with `shoal quota set`, then run the command again";

/// The arguments are invalid or do not fit together.
pub(crate) const USAGE: FailureCode = FailureCode { name: "usage", exit: 2 };
/// A setting is missing or wrong. The client uses the same code.
pub(crate) const CONFIG: FailureCode = FailureCode { name: "config", exit: 2 };
/// An input is too large. The cluster uses the same code.
pub(crate) const LIMIT: FailureCode = FailureCode { name: "limit", exit: 1 };
/// The key is absent.
pub(crate) const NOT_FOUND: FailureCode = FailureCode { name: "not_found", exit: 3 };
/// A file or stream of this machine cannot be used.
pub(crate) const IO: FailureCode = FailureCode { name: "io", exit: 1 };
/// Another program uses the port.
pub(crate) const PORT_IN_USE: FailureCode = FailureCode { name: "port_in_use", exit: 1 };
/// The server cannot listen on the address.
pub(crate) const LISTEN: FailureCode = FailureCode { name: "listen", exit: 1 };
/// The data directory is locked, belongs to another node, has a newer format, or is damaged.
pub(crate) const DATA_DIR: FailureCode = FailureCode { name: "data_dir", exit: 1 };
/// A data directory or backup contains damaged data.
pub(crate) const DAMAGED: FailureCode = FailureCode { name: "damaged", exit: 1 };
/// The operating system refused a thread, random numbers or a certificate.
pub(crate) const SYSTEM: FailureCode = FailureCode { name: "system", exit: 1 };
/// A node ended by itself.
pub(crate) const ENDED: FailureCode = FailureCode { name: "node_ended", exit: 1 };
/// A node runs, but takes no requests yet. The cluster uses the same code.
pub(crate) const NOT_SERVING: FailureCode = FailureCode { name: "not_serving", exit: 4 };
/// A development cluster has not recovered from a fault in time.
pub(crate) const NOT_RECOVERED: FailureCode = FailureCode { name: "not_recovered", exit: 1 };
/// Too few replicas responded, so rows may be missing.
pub(crate) const INCOMPLETE: FailureCode = FailureCode { name: "incomplete", exit: 4 };
/// The input of an import does not have its format, or does not fit the options.
pub(crate) const INPUT: FailureCode = FailureCode { name: "input", exit: 1 };
/// Some records were not imported or restored.
pub(crate) const IMPORT: FailureCode = FailureCode { name: "import", exit: 1 };
/// A repository lacks the backup, is locked, or belongs to another cluster; or the backup was
/// interrupted.
pub(crate) const BACKUP: FailureCode = FailureCode { name: "backup", exit: 1 };
/// A restore needs an empty keyspace.
pub(crate) const NOT_EMPTY: FailureCode = FailureCode { name: "not_empty", exit: 5 };

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_exceeded_quota_has_its_own_hint() {
        for (quota, hint) in [(Quota::StoredBytes, "shoal quota set"), (Quota::Watches, "256")] {
            let error =
                shoal_client::RequestError::QuotaExceeded { quota, scope: "app".into(), limit: 1 };
            assert!(
                Failure::from(shoal_client::Error::Request(error)).hint.unwrap().contains(hint)
            );
        }
    }

    #[test]
    fn a_failure_is_printed_as_code_message_and_hint() {
        let failure = Failure::usage("no").hint("yes");
        assert_eq!(failure.to_string(), "error[usage]: no\n  hint: yes");
    }

    #[test]
    fn a_closed_standard_output_is_not_an_error() {
        let gone = Failure::from(io::Error::from(io::ErrorKind::BrokenPipe));
        assert_eq!(gone.kind, FailureKind::ReaderGone);
        assert_eq!(Failure::from(io::Error::other("x")).code(), "io");
    }

    #[test]
    fn docs_list_every_code_of_the_command_line_with_its_exit_code() {
        let document = include_str!("../../../docs/reference/cli.md");
        let of_this_machine =
            [USAGE, NOT_FOUND, IO, PORT_IN_USE, LISTEN, DATA_DIR, DAMAGED, SYSTEM, ENDED];
        for FailureCode { name: code, exit } in of_this_machine.into_iter().chain([
            INCOMPLETE,
            INPUT,
            IMPORT,
            BACKUP,
            NOT_EMPTY,
            NOT_RECOVERED,
        ]) {
            let row = document.lines().find(|line| line.starts_with(&format!("| `{code}` |")));
            let row = row.unwrap_or_else(|| panic!("{code} is not in docs/reference/cli.md"));
            assert!(row.ends_with(&format!("| {exit} |")), "{row}");
        }
    }
}
