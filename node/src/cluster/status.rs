//! Asks one node about itself: `status`, `healthcheck`, `connect-info`.

use serde_json::json;
use shoal_client::url::ClusterUrl;
use shoal_server::auth::secret::ClusterSecrets;
use shoal_server::config::ServerConfig;
use shoal_server::json::reports;
use shoal_server::tls::https_certificate::HttpsAuthority;

use super::members;
use crate::connection::config::{ConfigSource, url_of};
use crate::connection::{Connect, Operator};
use crate::terminal::failure::{CONFIG, Failure, NOT_SERVING};
use crate::terminal::output::{Output, note};

/// Arguments of `shoal connect-info`.
#[derive(Debug, clap::Args)]
pub(crate) struct ConnectInfoArgs {
    /// Print the CA certificate of the nodes' HTTPS certificates (PEM), for `curl --cacert` and for programs
    /// in any language.
    #[arg(long)]
    ca: bool,
    #[command(flatten)]
    source: ConfigSource,
}

/// Arguments of `shoal status`.
#[derive(Debug, clap::Args)]
pub(crate) struct StatusArgs {
    /// Also print the node's metrics, such as its open requests and hints.
    #[arg(long)]
    all: bool,
}

pub(crate) async fn status(args: StatusArgs, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let status = connect.open().await?.status().await?;
    if out.is_json() {
        return out.document(&reports::status(&status));
    }

    out.line(format_args!("node      {} {}, version {}", status.name, status.node, status.version))?;
    out.line(format_args!("cluster   {}", status.cluster))?;
    match &status.serving {
        Ok(()) => out.line("serving   yes")?,
        Err(reason) => out.line(format_args!("serving   no: {reason}"))?,
    }
    out.line(format_args!("layout    {}", or_dash(status.layout)))?;
    out.line(format_args!("purged    {}", reports::forgotten(&status)))?;

    out.line("")?;
    out.table(&members::table(status.node, &status.members))?;
    if !status.warnings.is_empty() {
        out.line("")?;
        status.warnings.iter().try_for_each(|warning| out.line(format_args!("warning   {warning}")))?;
    }

    if !args.all {
        return Ok(());
    }
    out.line("")?;
    let figures = status.figures.iter().map(|(name, value)| vec![name.clone(), value.to_string()]);
    out.table(&figures.collect::<Vec<_>>())
}

pub(crate) async fn healthcheck(source: ConfigSource, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let (url, connect) = way(source, connect)?;
    let status = connect.open_at(&url).await?.status().await?;
    match &status.serving {
        Ok(()) if out.is_json() => out.document(&json!({ "serving": true, "node": status.name })),
        Ok(()) => out.line(format_args!("{} serves", status.name)),
        Err(reason) => Err(Failure::new(NOT_SERVING, format!("{} does not serve: {reason}", status.name))),
    }
}

/// Prints a URL with all nodes of the cluster or, without a running cluster, the URL of the configured node.
pub(crate) async fn connect_info(
    ConnectInfoArgs { ca, source }: ConnectInfoArgs,
    connect: &Connect,
    out: &mut Output,
) -> Result<(), Failure> {
    if ca {
        return https_ca(source, connect, out);
    }
    let url = if !source.names_a_file() && connect.names_a_cluster() {
        let known = connect.url()?;
        let status = connect.open_at(&known).await?.status().await?;
        let members = status.members.into_iter().filter(|member| member.in_layout);
        let addresses: Vec<String> =
            members.filter_map(|member| member.endpoint.addresses.into_iter().next()).collect();
        if addresses.is_empty() { known } else { ClusterUrl { addresses, ca: known.ca } }
    } else {
        url_of(&configured(source)?)?
    };
    if out.is_json() {
        out.document(&json!({ "url": url.to_string(), "addresses": url.addresses, "ca": url.ca.to_string() }))
    } else {
        out.line(url)
    }
}

/// Prints the CA certificate for HTTPS, or two while the cluster secret is being replaced.
fn https_ca(source: ConfigSource, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    let secrets = if !source.names_a_file() && connect.names_a_cluster() {
        let operator = connect.operator(&connect.url()?)?;
        let unknown =
            || Failure::new(CONFIG, "the CA for HTTPS is derived from the cluster secret, which is not available here");
        operator
            .ok_or_else(|| unknown().hint("run this command on a node's machine, or set SHOAL_SECRET_FILE"))?
            .secrets
    } else {
        let config = configured(source)?;
        if let Some(files) = &config.web.certificate {
            let file = files.certificate.display();
            return Err(Failure::new(CONFIG, format!("this node uses the certificate in {file} for HTTPS"))
                .hint("clients need the CA that issued it; most systems already trust public CAs"));
        }
        config.secrets.unwrap_or_else(|| {
            note("note: this node has no secret, so its CA key is public; trust this CA in tests only");
            ClusterSecrets::public()
        })
    };

    let authorities = secrets.iter().map(|secret| Ok(HttpsAuthority::derive(secret)?.pem().to_owned()));
    let pem = authorities.collect::<Result<String, Failure>>()?;
    if out.is_json() { out.document(&json!({ "https_ca": pem })) } else { out.bytes(pem.as_bytes()) }
}

/// Chooses the node to ask: the one configured by `--config`, else the cluster given on the command line,
/// else the node configured by the environment. A container thus checks itself with its own settings.
fn way(source: ConfigSource, connect: &Connect) -> Result<(ClusterUrl, Connect), Failure> {
    if !source.names_a_file() && connect.names_a_cluster() {
        return Ok((connect.url()?, connect.clone()));
    }
    let config = configured(source)?;
    let url = url_of(&config)?;
    let ca = config.certificate.map(|files| files.ca);
    Ok((url, connect.as_operator(config.secrets.map(|secrets| Operator { secrets, ca }))))
}

fn configured(source: ConfigSource) -> Result<ServerConfig, Failure> {
    let hint = "choose a cluster with --url or SHOAL_URL, or a server with --config";
    source.resolve().map_err(|failure| failure.hint(hint))
}

pub(crate) fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or_else(|| "-".to_owned(), |value| value.to_string())
}
