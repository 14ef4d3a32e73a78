//! A server's configuration from a file, `SHOAL_*` and flags; and what client commands derive from
//! it without a running server.

use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use shoal_client::url::ClusterUrl;
use shoal_server::auth::secret::ClusterSecrets;
use shoal_server::config::{LISTEN_DEFAULT, ServerConfig, Settings};
use shoal_server::tls::https_certificate::HttpsFiles;
use shoal_server::tls::{ClusterCa, pins};

use super::Operator;
use crate::terminal::environment::{unknown_variables, variable, variables};
use crate::terminal::failure::{CONFIG, Failure};
use crate::terminal::output::{Output, note};

/// The sources of a server's settings.
#[derive(Clone, Debug, clap::Args)]
pub(crate) struct ConfigSource {
    /// File with settings (TOML).
    #[arg(long, env = "SHOAL_CONFIG", value_name = "FILE")]
    config: Option<PathBuf>,
    #[command(flatten)]
    flags: Settings,
}

impl ConfigSource {
    /// Returns the complete configuration.
    pub(crate) fn resolve(self) -> Result<ServerConfig, Failure> {
        Ok(self.settings()?.resolve()?)
    }

    /// Combines the sources: flags override `SHOAL_*`, which override the file.
    pub(crate) fn settings(self) -> Result<Settings, Failure> {
        let environment = Settings::from_env(variables()?)?;
        let file =
            self.config.map(|path| Settings::from_file(&path)).transpose()?.unwrap_or_default();
        Ok(Settings::merge([file, environment, self.flags])?)
    }

    /// Returns the operator's credentials if the flags name a secret.
    pub(crate) fn operator_of_flags(&self) -> Result<Option<Operator>, Failure> {
        operator_of(&self.flags)
    }

    /// Whether a configuration file was given.
    pub(crate) const fn names_a_file(&self) -> bool {
        self.config.is_some()
    }
}

/// Returns the URL of the node that the environment configures, as inside its container. A secret
/// is enough.
pub(crate) fn url_of_environment() -> Option<ClusterUrl> {
    let config = variable("SHOAL_CONFIG").map(PathBuf::from);
    let settings = ConfigSource { config, flags: Settings::default() }.settings().ok()?;
    let names_a_node =
        is_complete(&settings) || settings.secret.is_some() || settings.secret_file.is_some();
    url_of(&settings).ok().filter(|_| names_a_node)
}

/// Returns the operator's credentials if the environment configures a node.
pub(crate) fn operator_of_environment() -> Result<Option<Operator>, Failure> {
    let named = ["SHOAL_SECRET", "SHOAL_SECRET_FILE", "SHOAL_CA_FILE"];
    let given = named
        .into_iter()
        .filter_map(|name| Some((name.to_owned(), variable(name)?.into_string().ok()?)));
    operator_of(&Settings::from_env(given)?)
}

/// Returns the operator's credentials from the file that `SHOAL_CONFIG` names. A user who may not
/// read that file, or its secret, can still use other clusters.
pub(crate) fn operator_of_config_file() -> Option<Operator> {
    let settings = Settings::from_file(Path::new(&variable("SHOAL_CONFIG")?)).ok()?;
    operator_of(&settings).ok()?
}

/// Returns the operator's credentials if these settings of a node contain a secret.
pub(crate) fn operator_of(settings: &Settings) -> Result<Option<Operator>, Failure> {
    Ok(settings.secrets()?.map(|secrets| Operator { secrets, ca: settings.ca_file.clone() }))
}

/// Check or print a server's configuration without starting it.
#[derive(Debug, clap::Subcommand)]
pub(crate) enum Command {
    /// Succeed if a server could start with this configuration.
    Check(ConfigSource),
    /// Print the configuration as the server reads it, without secrets.
    Show(ConfigSource),
}

pub(crate) fn run(command: Command, out: &mut Output) -> Result<(), Failure> {
    for name in unknown_variables() {
        note(format_args!("note: unknown variable {name}"));
    }
    match command {
        Command::Check(source) => {
            let config = source.resolve()?;
            config.ca_pin()?;
            config.web.certificate.as_ref().map_or(Ok(()), HttpsFiles::check)?;
            if out.is_json() {
                out.document(&serde_json::json!({ "ok": true }))
            } else {
                out.line("ok")
            }
        }
        Command::Show(source) => {
            let shown = source.resolve()?.show().to_string();
            if !out.is_json() {
                return out.bytes(shown.as_bytes());
            }
            let table: serde_json::Value =
                toml::from_str(&shown).map_err(|error| Failure::new(CONFIG, error))?;
            out.document(&table)
        }
    }
}

/// Whether these are all settings of a server. Otherwise the server may have got others as flags.
pub(crate) const fn is_complete(settings: &Settings) -> bool {
    settings.data_dir.is_some() && settings.name.is_some()
}

/// Returns the URL of the node with these settings, which need not be complete.
pub(crate) fn url_of(settings: &Settings) -> Result<ClusterUrl, Failure> {
    let pin = if is_complete(settings) {
        settings.clone().resolve()?.ca_pin()?
    } else if let Some(file) = &settings.ca_file {
        pins(file)?.into_iter().next().unwrap_or_default()
    } else {
        ClusterCa::derive(settings.secrets()?.unwrap_or_else(ClusterSecrets::public).first())?.pin()
    };

    let lists = [&settings.advertise_client, &settings.advertise_peer];
    let advertised = lists.into_iter().flatten().find(|list| !list.is_empty());
    let local = || vec![reachable(settings.listen.unwrap_or(LISTEN_DEFAULT)).to_string()];
    Ok(ClusterUrl { addresses: advertised.cloned().unwrap_or_else(local), ca: pin.parse()? })
}

/// Returns the address at which a listener is reached from its own machine.
fn reachable(mut listen: SocketAddr) -> SocketAddr {
    if listen.ip().is_unspecified() {
        listen.set_ip(if listen.is_ipv4() {
            Ipv4Addr::LOCALHOST.into()
        } else {
            Ipv6Addr::LOCALHOST.into()
        });
    }
    listen
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_url_of_a_configuration_prefers_the_advertised_address() {
        assert_eq!(url_of(&Settings::default()).unwrap().addresses, ["127.0.0.1:7400"]);
        let everywhere = Settings { listen: "0.0.0.0:7401".parse().ok(), ..Settings::default() };
        assert_eq!(url_of(&everywhere).unwrap().addresses, ["127.0.0.1:7401"]);
        let advertised =
            Settings { advertise_client: Some(vec!["db.example:7400".into()]), ..everywhere };
        assert_eq!(url_of(&advertised).unwrap().addresses, ["db.example:7400"]);
    }

    #[test]
    fn the_url_needs_neither_the_name_nor_the_data_directory() {
        for secret in [None, Some(ClusterSecrets::parse(&"ab".repeat(32)).unwrap())] {
            let least = Settings { secret, ..Settings::default() };
            let complete =
                Settings { data_dir: Some("d".into()), name: Some("a".into()), ..least.clone() };
            assert_eq!(url_of(&least).unwrap(), url_of(&complete).unwrap());
        }
    }
}
