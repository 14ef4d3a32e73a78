//! The configuration of a server.
//!
//! Shape: `Settings` is one layer of settings, all of them optional: a TOML file, environment
//! variables, or flags. Flags override variables, variables override the file, and the file
//! overrides the defaults. The result is a `ServerConfig`.
//! Source: docs/reference/settings.md.
//! Invariants: an unknown key in a file is an error. An unknown `SHOAL_*` variable only causes a
//! warning, because Kubernetes itself sets some for a service called shoal. Secrets are never
//! printed: `ServerConfig::show` contains only their number.

mod error;
mod layers;
pub mod limits;
mod shown;
pub mod traces;

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use shoal_protocol::id::ClusterId;

pub use self::error::ConfigError;
use self::limits::{LimitSettings, ServerLimits};
pub use self::shown::PrintedConfig;
use self::traces::{TraceConfig, TraceSettings};
use crate::auth::origins::is_origin;
use crate::auth::secret::{ClusterSecrets, node_id};
use crate::auth::{AccessConfig, Auth};
use crate::os::{bounded, disk, memory, private_files};
use crate::tls::https_certificate::HttpsFiles;
use crate::tls::{CertificateFiles, NodeIdentity, TlsError};
use shoal_core::cluster::metadata::JoinMode;

/// One layer of settings. A lower layer provides those that this one does not set.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, clap::Args)]
#[serde(default, deny_unknown_fields)]
pub struct Settings {
    /// Directory for this node's data.
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Address and port to listen on, UDP and TCP [default: 127.0.0.1:7400].
    #[arg(long, value_name = "IP:PORT")]
    pub listen: Option<SocketAddr>,
    /// This node's name, unique in the cluster and the same at every start.
    #[arg(long)]
    pub name: Option<String>,
    /// This node's region, if the cluster spans several, such as `eu`. Applies when the node joins,
    /// and never changes.
    #[arg(long)]
    pub region: Option<String>,
    /// Name of everything that fails together with this node, such as a rack, a room or a
    /// provider's zone. Applies when the node joins; later, use `shoal cluster set` [default:
    /// default].
    #[arg(long)]
    pub zone: Option<String>,
    /// This node's share of the data, relative to the others' weights. Applies when the node joins;
    /// later, use `shoal cluster set` [default: 100].
    #[arg(long)]
    pub weight: Option<u32>,
    /// The cluster's name [default: shoal].
    #[arg(long, value_name = "NAME")]
    pub cluster: Option<String>,
    /// The cluster's id, as `shoal status` prints it. Required once the first cluster secret is
    /// being replaced.
    #[arg(long, value_name = "HEX")]
    pub cluster_id: Option<String>,
    /// File with the cluster secret: 64 hex digits, or base64 of 32 bytes. During a rotation it has
    /// one secret per line, newest first.
    #[arg(long, value_name = "FILE")]
    pub secret_file: Option<PathBuf>,
    /// File with this node's certificate and the intermediate certificates up to its CA (PEM)
    /// [default: derived from the secret].
    #[arg(long, value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// File with the private key of that certificate (PEM).
    #[arg(long, value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// File with the CA that issues all nodes' certificates (PEM). While one CA replaces another,
    /// it contains both.
    #[arg(long, value_name = "FILE")]
    pub ca_file: Option<PathBuf>,
    /// File with the certificate for HTTPS and the intermediate certificates up to its CA (PEM)
    /// [default: the node issues one].
    #[arg(long, value_name = "FILE")]
    pub http_cert_file: Option<PathBuf>,
    /// File with the private key of that certificate (PEM).
    #[arg(long, value_name = "FILE")]
    pub http_key_file: Option<PathBuf>,
    /// Other nodes to contact, `host:port`, comma-separated.
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub seeds: Option<Vec<String>>,
    /// Nodes to wait for before the cluster is formed [default: 3, or 1 with `--found-alone`].
    #[arg(long, value_name = "COUNT")]
    pub expect: Option<u16>,
    /// Whether a new node becomes a member by itself (`auto`) or waits for `shoal cluster commit`
    /// (`manual`) [default: auto].
    #[arg(long, value_name = "MODE")]
    pub join: Option<JoinMode>,
    /// `host:port` at which other nodes reach this one, comma-separated [default: the listen
    /// address].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub advertise_peer: Option<Vec<String>>,
    /// `host:port` at which clients reach this node, comma-separated [default: the same as for
    /// nodes].
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub advertise_client: Option<Vec<String>>,
    /// Number of threads for connections, beside the main thread [default: 0 with fewer than four
    /// CPUs, otherwise 2 to 4].
    #[arg(long, value_name = "COUNT")]
    pub io_threads: Option<u8>,
    /// How long the node still serves after SIGTERM while `/readyz` fails, so that load balancers
    /// can leave it [default: 0].
    #[arg(long, value_name = "MS")]
    pub shutdown_delay_ms: Option<u32>,
    /// Directory with files that the node serves under `/shoal/`. They override the browser client
    /// and the demo in the program.
    #[arg(long, value_name = "DIR")]
    pub web_dir: Option<PathBuf>,
    /// Origins of the web pages that can use this node, in addition to its own pages:
    /// `https://app.example`, `http://localhost:*` for any port, or `*` for every page;
    /// comma-separated.
    #[arg(long, value_name = "ORIGIN", value_delimiter = ',')]
    pub web_origins: Option<Vec<String>>,
    /// Whether clients need an access token [default: on if there is a cluster secret; as at the
    /// seeds in a cluster of `shoal dev`].
    #[arg(long, value_name = "on|off")]
    pub auth: Option<Auth>,
    /// Networks (`172.16.0.0/12`) from which tokens are accepted over HTTP and WebSockets without
    /// encryption, in addition to loopback. Meant for reverse proxies that speak TLS with clients
    /// and set `X-Forwarded-For`; comma-separated.
    #[arg(long, value_name = "NETWORK", value_delimiter = ',')]
    pub trusted_proxies: Option<Vec<IpNet>>,
    /// Name that signed tokens must contain in `aud` [default: `aud` is not checked].
    #[arg(long, value_name = "NAME")]
    pub token_audience: Option<String>,
    /// The node's limits.
    #[command(flatten)]
    pub limits: LimitSettings,
    /// Where traces are sent.
    #[command(flatten)]
    pub traces: TraceSettings,
    /// Form a cluster of this node alone, if the data directory is empty. This cannot be set in a
    /// file or variable, because it must not happen by itself after a loss of data.
    #[arg(long, help_heading = None)]
    #[serde(skip)]
    pub found_alone: bool,
    /// The data directory was restored from a snapshot or a copy. The node then catches up before
    /// it serves reads or votes. Give this for the first start only; it cannot be set in a file or
    /// variable.
    #[arg(long, help_heading = None)]
    #[serde(skip)]
    pub from_snapshot: bool,
    /// The cluster secret, which only `SHOAL_SECRET` can set.
    #[arg(skip)]
    #[serde(skip)]
    pub secret: Option<ClusterSecrets>,
}

impl Settings {
    /// Returns the cluster's secrets, read from the file if one is configured.
    ///
    /// # Errors
    /// `ConfigError::File`, `ConfigError::Secret` or `ConfigError::TwoSecrets`.
    pub fn secrets(&self) -> Result<Option<ClusterSecrets>, ConfigError> {
        match (&self.secret, &self.secret_file) {
            (Some(_), Some(_)) => Err(ConfigError::TwoSecrets),
            (Some(secrets), None) => Ok(Some(secrets.clone())),
            (None, Some(path)) => {
                let wrong = |error| ConfigError::Secret { from: path.display().to_string(), error };
                ClusterSecrets::parse(&read(path)?).map(Some).map_err(wrong)
            }
            (None, None) => Ok(None),
        }
    }

    /// Returns the files of the node's certificate, of which either all or none must be set.
    ///
    /// # Errors
    /// `ConfigError::Missing`.
    pub fn certificate(&self) -> Result<Option<CertificateFiles>, ConfigError> {
        let certificate = &self.cert_file;
        let key = &self.key_file;
        let ca = &self.ca_file;
        if [certificate, key, ca].into_iter().all(Option::is_none) {
            return Ok(None);
        }
        let named =
            |file: &Option<PathBuf>, setting| file.clone().ok_or(ConfigError::Missing { setting });
        let certificate = named(certificate, "cert_file")?;
        let key = named(key, "key_file")?;
        Ok(Some(CertificateFiles { certificate, key, ca: named(ca, "ca_file")? }))
    }

    /// Returns the files of the certificate for HTTPS, of which either both or none must be set.
    fn https_certificate(&self) -> Result<Option<HttpsFiles>, ConfigError> {
        match (self.http_cert_file.clone(), self.http_key_file.clone()) {
            (Some(certificate), Some(key)) => Ok(Some(HttpsFiles { certificate, key })),
            (None, None) => Ok(None),
            (Some(_), None) => Err(ConfigError::Missing { setting: "http_key_file" }),
            (None, Some(_)) => Err(ConfigError::Missing { setting: "http_cert_file" }),
        }
    }

    fn check_paths(&self) -> Result<(), ConfigError> {
        let paths = [
            ("data_dir", &self.data_dir),
            ("web_dir", &self.web_dir),
            ("secret_file", &self.secret_file),
            ("cert_file", &self.cert_file),
            ("key_file", &self.key_file),
            ("ca_file", &self.ca_file),
            ("http_cert_file", &self.http_cert_file),
            ("http_key_file", &self.http_key_file),
        ];
        paths.into_iter().try_for_each(|(setting, path)| {
            path.as_deref()
                .map_or(Ok(()), private_files::refuse_url)
                .map_err(|error| ConfigError::BadPath { setting, error })
        })
    }

    /// Checks the settings, reads the secret's file and adds defaults.
    ///
    /// # Errors
    /// `ConfigError` for the first missing or wrong setting.
    pub fn resolve(self) -> Result<ServerConfig, ConfigError> {
        self.check_paths()?;
        let secrets = self.secrets()?;
        let certificate = self.certificate()?;
        let https = self.https_certificate()?;
        let cluster_id = self.cluster_id.map(|text| cluster_id(&text)).transpose()?;
        let listen = self.listen.unwrap_or(LISTEN_DEFAULT);
        let auth = self.auth.unwrap_or(if secrets.is_some() { Auth::On } else { Auth::Off });
        let trusted_proxies = self.trusted_proxies.unwrap_or_default();
        let disk_bytes = self.data_dir.as_deref().and_then(disk::total_bytes);

        let config = ServerConfig {
            data_dir: self.data_dir.ok_or(ConfigError::Missing { setting: "data_dir" })?,
            listen,
            name: self.name.ok_or(ConfigError::Missing { setting: "name" })?,
            region: self.region.unwrap_or_default(),
            zone: self.zone.unwrap_or_else(|| "default".to_owned()),
            weight: self.weight.unwrap_or(WEIGHT_DEFAULT),
            cluster: self.cluster.unwrap_or_else(|| "shoal".to_owned()),
            cluster_id,
            secrets,
            certificate,
            seeds: self.seeds.unwrap_or_default(),
            expect: self.expect.unwrap_or(if self.found_alone { 1 } else { EXPECT_DEFAULT }),
            join: self.join.unwrap_or_default(),
            found_alone: self.found_alone,
            from_snapshot: self.from_snapshot,
            advertise_peer: self.advertise_peer.unwrap_or_default(),
            advertise_client: self.advertise_client.unwrap_or_default(),
            io_threads: self.io_threads.unwrap_or_else(default_io_threads),
            shutdown_delay_ms: self.shutdown_delay_ms.unwrap_or(0),
            web: WebConfig {
                dir: self.web_dir,
                origins: self.web_origins.unwrap_or_default(),
                certificate: https,
            },
            access: AccessConfig { auth, trusted_proxies, token_audience: self.token_audience },
            limits: self
                .limits
                .resolve(ServerLimits::for_machine(memory::available_bytes(), disk_bytes)),
            traces: self.traces.resolve()?,
        };
        config.check()?;
        Ok(config)
    }
}

/// The complete configuration of a server.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ServerConfig {
    pub data_dir: PathBuf,
    /// Address and port to listen on, for UDP and TCP. Port 0 chooses one that is free for both.
    pub listen: SocketAddr,
    pub name: String,
    /// Empty if the node names no region.
    pub region: String,
    /// Name of everything that fails together with this node.
    pub zone: String,
    /// The node's share of the data, relative to the other nodes' weights.
    pub weight: u32,
    pub cluster: String,
    /// The cluster's id; `None` if it is derived from the secret and the cluster's name. It must be
    /// set while secrets are being replaced.
    pub cluster_id: Option<ClusterId>,
    /// The cluster secrets. Without one, the node listens on loopback only.
    pub secrets: Option<ClusterSecrets>,
    /// The files of the node's certificate; `None` if it is derived from the secret.
    pub certificate: Option<CertificateFiles>,
    /// Addresses (`host:port`) of other nodes.
    pub seeds: Vec<String>,
    /// Number of nodes to meet before a first layout is proposed.
    pub expect: u16,
    /// Whether new nodes become members by themselves.
    pub join: JoinMode,
    /// Whether this node forms a cluster alone.
    pub found_alone: bool,
    /// Whether the data directory may lack writes that it has acknowledged, by the word of an
    /// operator.
    pub from_snapshot: bool,
    /// Addresses (`host:port`) for other nodes; if there are none, the listen address counts.
    pub advertise_peer: Vec<String>,
    /// Addresses (`host:port`) for clients; if there are none, those for nodes count.
    pub advertise_client: Vec<String>,
    /// Number of threads for connections, from 0 to [`IO_THREADS_MAX`]. With 0, the main thread
    /// serves them.
    pub io_threads: u8,
    /// How long a graceful stop keeps serving while the node is not ready.
    pub shutdown_delay_ms: u32,
    pub web: WebConfig,
    pub access: AccessConfig,
    pub limits: ServerLimits,
    pub traces: TraceConfig,
}

/// Settings for browsers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct WebConfig {
    /// Directory with the files of the browser client.
    pub dir: Option<PathBuf>,
    /// Origins of the pages that can use the node, in addition to its own pages.
    pub origins: Vec<String>,
    /// The files of the certificate for HTTPS; `None` if the node issues one.
    pub certificate: Option<HttpsFiles>,
}

impl ServerConfig {
    /// Checks the rules that hold for every server, wherever its settings come from.
    ///
    /// # Errors
    /// `ConfigError` for the first rule that is broken.
    pub fn check(&self) -> Result<(), ConfigError> {
        let named = [("name", &self.name), ("zone", &self.zone), ("cluster", &self.cluster)];
        for (setting, value) in named {
            if !(1..=NAME_BYTES_MAX).contains(&value.len()) || value.chars().any(char::is_control) {
                return Err(ConfigError::BadName { setting });
            }
        }

        if !self.region.is_empty() && shoal_protocol::region::check_name(&self.region).is_err() {
            return Err(ConfigError::BadRegion);
        }

        let advertised = [
            ("advertise_peer", &self.advertise_peer),
            ("advertise_client", &self.advertise_client),
        ];
        if let Some((setting, _)) =
            advertised.into_iter().find(|(_, list)| list.len() > ADDRESSES_COUNT_MAX)
        {
            return Err(ConfigError::TooManyAddresses { setting });
        }
        for address in self.seeds.iter().chain(&self.advertise_peer).chain(&self.advertise_client) {
            if !is_address(address) {
                return Err(ConfigError::BadAddress { address: address.clone() });
            }
        }

        for (setting, count) in [("expect", u32::from(self.expect)), ("weight", self.weight)] {
            if count == 0 {
                return Err(ConfigError::Zero { setting });
            }
        }
        if self.io_threads > IO_THREADS_MAX {
            return Err(ConfigError::TooManyIoThreads);
        }

        // Other machines may reach the node only if it has a secret and checks tokens.
        if self.secrets.is_none() && !self.listen.ip().is_loopback() {
            return Err(ConfigError::NoSecret { listen: self.listen });
        }
        if self.access.auth == Auth::On && self.secrets.is_none() {
            // The operators' token is derived from the secret.
            return Err(ConfigError::Missing { setting: "secret_file" });
        }
        if self.access.auth == Auth::Off && !self.listen.ip().is_loopback() {
            return Err(ConfigError::NoAuth { listen: self.listen });
        }
        if self.secrets.as_ref().is_some_and(|secrets| secrets.iter().count() > 1)
            && self.cluster_id.is_none()
        {
            return Err(ConfigError::Missing { setting: "cluster_id" });
        }

        if let Some(origin) = self.web.origins.iter().find(|origin| !is_origin(origin)) {
            return Err(ConfigError::BadOrigin { origin: origin.clone() });
        }
        self.limits.check()?;
        if self.listen.ip().is_unspecified() && self.advertise_peer.is_empty() {
            return Err(ConfigError::Missing { setting: "advertise_peer" });
        }
        Ok(())
    }

    #[must_use]
    pub fn cluster(&self) -> ClusterId {
        self.cluster_id
            .unwrap_or_else(|| self.secrets_or_public().first().cluster_id(&self.cluster))
    }

    /// Returns the hash of the certificate authority, by which clients recognize the cluster.
    ///
    /// # Errors
    /// `TlsError::File` if other nodes would not accept the configured certificate as this node's.
    pub fn ca_pin(&self) -> Result<String, TlsError> {
        self.identity().pin()
    }

    pub(crate) fn identity(&self) -> NodeIdentity {
        let node = node_id(self.cluster(), &self.name);
        NodeIdentity { node, secrets: self.secrets_or_public(), files: self.certificate.clone() }
    }

    /// Returns the secrets. A node without any uses the public one, which is part of the source
    /// code.
    pub(crate) fn secrets_or_public(&self) -> ClusterSecrets {
        self.secrets.clone().unwrap_or_else(ClusterSecrets::public)
    }

    /// Returns the configuration as `shoal config show` prints it: as TOML, without secrets.
    #[must_use]
    pub fn show(&self) -> PrintedConfig<'_> {
        PrintedConfig(self)
    }
}

fn read(path: &Path) -> Result<String, ConfigError> {
    let bytes = bounded::read_settings(path)
        .map_err(|error| ConfigError::File { path: path.to_owned(), error })?;
    String::from_utf8(bytes).map_err(|_| ConfigError::Toml {
        path: path.to_owned(),
        reason: "not UTF-8 text".to_owned(),
    })
}

/// Describes a mistake in a text of TOML. The parser quotes its whole line, and can quote a value,
/// so a long description is cut down to the place and the beginning of the reason.
#[must_use]
pub fn describe_toml(error: &toml::de::Error) -> String {
    const BYTES_MAX: usize = 1 << 10;
    let whole = error.to_string();
    if whole.len() <= 4 * BYTES_MAX {
        return whole;
    }
    let place = whole.lines().next().unwrap_or_default();
    let mut short = format!("{place}: {}", error.message());
    short.truncate(short.floor_char_boundary(BYTES_MAX));
    short
}

/// Whether the text is a `host:port` with a port other than 0 and a host no longer than a DNS name
/// can be.
fn is_address(text: &str) -> bool {
    let Some((host, port)) = text.rsplit_once(':') else { return false };
    (1..=HOST_BYTES_MAX).contains(&host.len()) && port.parse::<u16>().is_ok_and(|port| port != 0)
}

fn cluster_id(text: &str) -> Result<ClusterId, ConfigError> {
    let bad = || ConfigError::BadClusterId { text: text.to_owned() };
    if text.len() != 16 {
        return Err(bad());
    }
    u64::from_str_radix(text, 16).map(ClusterId).map_err(|_| bad())
}

/// Most addresses tried for each name, and most names of each member.
pub(crate) const ADDRESSES_COUNT_MAX: usize = 16;
/// Default address to listen on.
pub const LISTEN_DEFAULT: SocketAddr =
    SocketAddr::new(IpAddr::V4(Ipv4Addr::LOCALHOST), PORT_DEFAULT);
/// Default port, for all protocols.
pub const PORT_DEFAULT: u16 = 7400;
/// Default of `expect`: the smallest cluster that survives the loss of a node.
const EXPECT_DEFAULT: u16 = 3;
/// Default weight. Only the ratio between nodes matters; 100 leaves space for smaller nodes.
const WEIGHT_DEFAULT: u32 = 100;
/// Longest host name in bytes (RFC 1035 §2.3.4).
const HOST_BYTES_MAX: usize = 255;
/// Longest name of a node, zone or cluster in bytes. Names are part of every hello.
const NAME_BYTES_MAX: usize = 64;

/// Returns the number of I/O threads for the processors that this process may use. The standard
/// library counts them by the affinity mask and the quota of the control group.
fn default_io_threads() -> u8 {
    let count = io_threads_for(std::thread::available_parallelism().map_or(1, usize::from));
    // Only Linux spreads the packets of one port over several sockets.
    if cfg!(target_os = "linux") { count } else { count.min(1) }
}

/// Leaves one processor to the main thread, and one to storage. More than four I/O threads would
/// only wait for the main thread.
const fn io_threads_for(processors_count: usize) -> u8 {
    match processors_count {
        0..=3 => 0,
        4 => 2,
        5 => 3,
        _ => 4,
    }
}

/// Most I/O threads of a node.
pub const IO_THREADS_MAX: u8 = 16;

#[cfg(test)]
mod tests {
    use super::*;
    use crate::auth::secret::SecretError;

    fn file(text: &str) -> Result<Settings, ConfigError> {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), text).unwrap();
        Settings::from_file(file.path())
    }

    fn env(variables: &[(&str, &str)]) -> Result<Settings, ConfigError> {
        Settings::from_env(
            variables.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned())),
        )
    }

    fn least() -> Settings {
        Settings { data_dir: Some("d".into()), name: Some("a".into()), ..Settings::default() }
    }

    #[test]
    fn flags_win_over_the_environment_and_that_over_the_file() {
        let file = file("name = \"f\"\nzone = \"f\"\ncluster = \"f\"\ndata_dir = \"f\"").unwrap();
        let env = env(&[
            ("SHOAL_NAME", "e"),
            ("SHOAL_ZONE", "e"),
            ("SHOAL_SEEDS", "x:1, y:2"),
            ("SHOAL_CLUSTER", ""),
        ]);
        let flags = Settings { name: Some("flag".to_owned()), ..Settings::default() };
        let config = Settings::merge([file, env.unwrap(), flags]).unwrap().resolve().unwrap();
        assert_eq!((&*config.name, &*config.zone, &*config.cluster), ("flag", "e", "f"));
        assert_eq!(config.seeds, ["x:1", "y:2"]);
        assert_eq!(config.listen, LISTEN_DEFAULT);
    }

    #[test]
    fn an_unknown_key_is_refused_by_name() {
        let error = file("nmae = \"a\"").unwrap_err().to_string();
        assert!(error.contains("nmae"), "{error}");
        // Founding a cluster alone must be requested each time, and a secret must not be in a file
        // that other users can read.
        assert!(file("found_alone = true").is_err());
        assert!(file("secret = \"00\"").is_err());
    }

    #[test]
    fn a_node_that_founds_a_cluster_alone_expects_no_other_node() {
        let expect = |found_alone| Settings { found_alone, ..least() }.resolve().unwrap().expect;
        assert_eq!([true, false].map(expect), [1, EXPECT_DEFAULT]);
    }

    #[test]
    fn limits_come_from_all_layers_and_are_checked() {
        let lowest =
            file("name = \"a\"\ndata_dir = \"d\"\n[limits]\nrequests_max = 1\nsiblings_max = 2")
                .unwrap();
        let env = env(&[("SHOAL_SIBLINGS_MAX", "3"), ("SHOAL_CLIENT_BYTES_MAX", "4")]).unwrap();
        let limits = Settings::merge([lowest, env]).unwrap().resolve().unwrap().limits;
        assert_eq!((limits.node.requests_max, limits.node.objects.siblings_max), (1, 3));
        assert_eq!(limits.node.client_bytes_max, 4);
        let none = LimitSettings { link_requests_max: Some(0), ..LimitSettings::default() };
        let refused = Settings { limits: none, ..least() }.resolve().unwrap_err();
        assert!(
            matches!(refused, ConfigError::BadLimit { setting: "link_requests_max", .. }),
            "{refused}"
        );
        assert!(file("[limits]\nrequest_max = 1").unwrap_err().to_string().contains("request_max"));
    }

    #[test]
    fn listening_beyond_loopback_needs_a_secret() {
        let open = Settings { listen: Some("192.0.2.1:7400".parse().unwrap()), ..least() };
        assert!(matches!(open.clone().resolve(), Err(ConfigError::NoSecret { .. })));
        let secret = ClusterSecrets::parse(&"ab".repeat(32)).unwrap();
        let closed = Settings { secret: Some(secret), ..open };
        assert!(closed.clone().resolve().is_ok());
        let keyless = Settings { auth: Some(Auth::On), ..least() }.resolve();
        assert!(matches!(keyless, Err(ConfigError::Missing { setting: "secret_file" })));
        let unguarded = Settings { auth: Some(Auth::Off), ..closed }.resolve();
        assert!(matches!(unguarded, Err(ConfigError::NoAuth { .. })));
    }

    #[test]
    fn a_secret_of_the_wrong_length_is_named_as_such() {
        let error = env(&[("SHOAL_SECRET", "abcd")]).unwrap_err();
        assert!(matches!(
            &error,
            ConfigError::Secret { error: SecretError::WrongLength { bytes: 2 }, .. }
        ));
        assert!(!error.to_string().contains("abcd"));
    }

    #[test]
    fn bad_values_are_told_apart() {
        let check = |settings: Settings| settings.resolve().unwrap_err();
        assert!(matches!(check(Settings::default()), ConfigError::Missing { setting: "data_dir" }));
        let seeds = |seed: &str| Settings { seeds: Some(vec![seed.to_owned()]), ..least() };
        for seed in ["host", ":1", "host:", "host:0", "host:70000"] {
            assert!(matches!(check(seeds(seed)), ConfigError::BadAddress { .. }), "{seed}");
        }
        assert!(matches!(
            check(Settings { expect: Some(0), ..least() }),
            ConfigError::Zero { setting: "expect" }
        ));
        assert!(matches!(
            check(Settings { zone: Some(String::new()), ..least() }),
            ConfigError::BadName { .. }
        ));
        let id = |id: &str| Settings { cluster_id: Some(id.to_owned()), ..least() };
        assert!(matches!(check(id("12")), ConfigError::BadClusterId { .. }));
        assert_eq!(id("00000000000000ff").resolve().unwrap().cluster_id, Some(ClusterId(255)));
    }

    #[test]
    fn a_shown_configuration_reads_back_the_same_and_hides_the_secret() {
        let secret = "ab".repeat(32);
        let limits = LimitSettings { requests_max: Some(7), ..LimitSettings::default() };
        let config = Settings { secret: ClusterSecrets::parse(&secret).ok(), limits, ..least() }
            .resolve()
            .unwrap();
        let shown = config.show().to_string();
        assert!(!shown.contains("abab") && shown.contains("secrets: 1"), "{shown}");
        assert!(shown.contains("[limits]\nrequests_max = 7\n"), "{shown}");
        let again =
            Settings { secret: ClusterSecrets::parse(&secret).ok(), ..file(&shown).unwrap() };
        assert_eq!(again.resolve().unwrap(), config);
    }

    #[test]
    fn a_variable_is_read_as_the_type_of_its_setting() {
        let read = env(&[
            ("SHOAL_NAME", "007"),
            ("SHOAL_ZONE", "a, b"),
            ("SHOAL_WEIGHT", "7"),
            ("SHOAL_LISTEN", "[::1]:1"),
            ("SHOAL_AUTH", "off"),
            ("SHOAL_TRUSTED_PROXIES", "10.0.0.0/8,fd00::/8"),
            ("SHOAL_TRACE_ONE_IN", "2"),
        ]);
        let same = r#"
            name = "007"
            zone = "a, b"
            weight = 7
            listen = "[::1]:1"
            auth = "off"
            trusted_proxies = ["10.0.0.0/8", "fd00::/8"]
            traces.trace_one_in = 2
        "#;
        assert_eq!(read.unwrap(), file(same).unwrap());
    }

    #[test]
    fn an_error_names_a_variable_that_is_not_a_number() {
        let refused = env(&[("SHOAL_GAPS_MAX", "many")]).unwrap_err();
        assert!(refused.to_string().contains("SHOAL_GAPS_MAX"), "{refused}");
        for unknown in ["SHOAL_SOMETHING_ELSE", "SHOAL_LIMITS", "SHOAL_FOUND_ALONE"] {
            assert_eq!(env(&[(unknown, "true")]).unwrap(), Settings::default());
        }
    }

    #[test]
    fn a_secret_hides_the_file_of_an_earlier_layer_but_not_of_its_own() {
        let secret = "ab".repeat(32);
        let layers =
            [file("secret_file = \"f\"").unwrap(), env(&[("SHOAL_SECRET", &secret)]).unwrap()];
        assert!(Settings::merge(layers).unwrap().secrets().unwrap().is_some());
        let both = env(&[("SHOAL_SECRET", &secret), ("SHOAL_SECRET_FILE", "f")]).unwrap();
        assert!(matches!(Settings::merge([both]).unwrap().secrets(), Err(ConfigError::TwoSecrets)));
    }
}
