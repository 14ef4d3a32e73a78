//! Errors of the configuration.

use std::io;
use std::net::SocketAddr;
use std::path::PathBuf;

use super::{ADDRESSES_COUNT_MAX, IO_THREADS_MAX, NAME_BYTES_MAX};
use crate::auth::secret::SecretError;

/// A setting is missing or wrong. Nothing was started.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ConfigError {
    /// A file cannot be read.
    #[error("cannot read {}: {error}", path.display())]
    File { path: PathBuf, error: io::Error },
    /// The file is not TOML, or has a key that does not exist, or a value of the wrong type.
    #[error("{}: {reason}", path.display())]
    Toml {
        path: PathBuf,
        /// Line and reason.
        reason: String,
    },
    /// An environment variable has an invalid value.
    #[error("{name}: {reason}")]
    Variable { name: String, reason: String },
    /// The layers of settings cannot be combined, for example because a path is not UTF-8.
    #[error("invalid setting: {reason}")]
    Layer { reason: String },
    /// The cluster secret is malformed.
    #[error("{from}: {error}")]
    Secret {
        /// The file or variable that contains it.
        from: String,
        error: SecretError,
    },
    /// Both `SHOAL_SECRET` and `SHOAL_SECRET_FILE` are set.
    #[error("the secret is given twice, directly and by file; remove one")]
    TwoSecrets,
    /// A setting without a default is not set.
    #[error("setting `{setting}` is missing")]
    Missing { setting: &'static str },
    /// A name that is empty, too long, or has control characters.
    #[error("setting `{setting}` must have 1 to {NAME_BYTES_MAX} bytes and no control characters")]
    BadName { setting: &'static str },
    /// The name of the region is invalid.
    #[error("setting `region` must be 1 to 64 of a-z 0-9 _ -")]
    BadRegion,
    /// An address does not have the form `host:port`.
    #[error("invalid address `{address}`: expected host:port")]
    BadAddress { address: String },
    /// The setting has more addresses than fit into a hello.
    #[error("setting `{setting}` has more than {ADDRESSES_COUNT_MAX} addresses")]
    TooManyAddresses { setting: &'static str },
    /// An entry of `web_origins` is not an origin.
    #[error("invalid origin `{origin}`; valid ones are https://app.example or http://localhost:*")]
    BadOrigin { origin: String },
    /// The URL of the trace collector is invalid.
    #[error("invalid URL of a trace collector `{url}`; a valid one is http://localhost:4318")]
    BadCollector { url: String },
    /// The cluster id does not have 16 hex digits.
    #[error("`{text}` is not a cluster id (16 hex digits)")]
    BadClusterId { text: String },
    /// A number that must be at least 1 is 0.
    #[error("setting `{setting}` must not be 0")]
    Zero { setting: &'static str },
    /// The number of I/O threads is too large.
    #[error("setting `io_threads` must be from 0 to {IO_THREADS_MAX}")]
    TooManyIoThreads,
    /// A limit is 0, or larger than frames and codec can carry.
    #[error("setting `limits.{setting}` must be from 1 to {max}")]
    BadLimit {
        setting: &'static str,
        /// The largest value allowed.
        max: usize,
    },
    /// The address can be reached from other machines, but there is no cluster secret.
    #[error(
        "refusing to listen on {listen}, beyond loopback, without a cluster secret; set --secret-file"
    )]
    NoSecret { listen: SocketAddr },
    /// The address can be reached from other machines, but access control is off.
    #[error("refusing to listen on {listen}, beyond loopback, with auth = off")]
    NoAuth { listen: SocketAddr },
    /// The setting for a file or directory is a URL.
    #[error("setting `{setting}`: {error}")]
    BadPath { setting: &'static str, error: io::Error },
}
