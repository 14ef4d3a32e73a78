//! `shoal dynamodb`: runs a gateway for DynamoDB's API, and prints access keys for it.

use std::net::SocketAddr;
use std::path::{Path, PathBuf};

use ipnet::IpNet;
use serde_json::json;
use shoal_dynamodb::access_key::GatewaySecret;
use shoal_dynamodb::{ClusterSettings, Gateway, GatewaySettings, ListenError};
use shoal_server::allow_all_open_files;
use shoal_server::os::bounded;
use shoal_server::tls::https_certificate::HttpsFiles;
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

use crate::connection::{Connect, DEV_DIR_DEFAULT, DevInfo};
use crate::terminal::environment::variable;
use crate::terminal::failure::{CONFIG, ENDED, Failure, LISTEN, PORT_IN_USE};
use crate::terminal::log::{LogFormat, begin};
use crate::terminal::output::Output;
use crate::terminal::signals::server_stops;

/// Serve DynamoDB's API from the cluster, for programs that use an AWS SDK.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(subcommand)]
    command: Option<DynamodbCommand>,
    /// File with a random text of at least 32 characters that all gateways share. With it, requests
    /// must be signed with an access key. Without, the gateway listens only on loopback, and
    /// accepts any key.
    #[arg(long, global = true, env = "SHOAL_DYNAMODB_SECRET_FILE", value_name = "FILE")]
    gateway_secret_file: Option<PathBuf>,
    /// Address to listen on. Port 0 chooses a free one.
    #[arg(long, value_name = "IP:PORT", default_value_t = LISTEN_DEFAULT)]
    listen: SocketAddr,
    /// File with the certificate for HTTPS and its intermediate certificates (PEM). It is read
    /// again when it changes.
    #[arg(long, value_name = "FILE", requires = "http_key_file")]
    http_cert_file: Option<PathBuf>,
    /// File with the private key of that certificate (PEM).
    #[arg(long, value_name = "FILE", requires = "http_cert_file")]
    http_key_file: Option<PathBuf>,
    /// Networks (`172.16.0.0/12`) from which signed requests are accepted without TLS, in addition
    /// to loopback; comma-separated.
    #[arg(long, env = "SHOAL_TRUSTED_PROXIES", value_name = "NETWORK", value_delimiter = ',')]
    trusted_proxies: Vec<IpNet>,
    /// Free a deleted table at once, instead of keeping it for `shoal keyspace undrop`.
    #[arg(long)]
    purge_deleted_tables: bool,
    /// Log filter, such as `info` or `shoal_dynamodb=debug`.
    #[arg(long, env = "SHOAL_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
    /// Log format: text, or one JSON object per line.
    #[arg(long, env = "SHOAL_LOG_FORMAT", default_value = "text", value_name = "text|json")]
    log_format: LogFormat,
}

#[derive(Debug, clap::Subcommand)]
enum DynamodbCommand {
    /// Print the access key for the token in SHOAL_TOKEN or SHOAL_TOKEN_FILE, as variables for
    /// AWS's tools. It has the token's grants, and ends when the token is revoked.
    Key,
}

pub(crate) async fn run(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    match args.command {
        Some(DynamodbCommand::Key) => print_key(args.gateway_secret_file, out),
        None => serve(args, connect, out).await,
    }
}

async fn serve(args: Args, connect: &Connect, out: &mut Output) -> Result<(), Failure> {
    // The client has a span for each call, which costs time and names the partition key.
    let filter = format!("shoal_client=warn,{}", args.log);
    let filter =
        EnvFilter::try_new(filter).map_err(|error| Failure::usage(format!("--log: {error}")))?;
    begin(filter, args.log_format);
    allow_all_open_files();
    let mut stop = server_stops()?;

    let files = args.http_cert_file.zip(args.http_key_file);
    let tls = files.map(|(certificate, key)| HttpsFiles { certificate, key }.server_config());
    let scheme = if tls.is_some() { "https" } else { "http" };
    let settings = GatewaySettings {
        cluster: ClusterSettings {
            url: connect.url()?.to_string(),
            purges_deleted_tables: args.purge_deleted_tables,
        },
        secret: args.gateway_secret_file.as_deref().map(read_secret).transpose()?,
        tls: tls.transpose()?,
        trusted_proxies: args.trusted_proxies,
    };
    let gateway = Gateway::listen(args.listen, settings).await.map_err(cannot_listen)?;

    let endpoint = format!("{scheme}://{}", gateway.address()?);
    tracing::info!(endpoint, "running");
    if out.is_json() {
        out.document(&json!({ "dynamodb": endpoint }))?;
        out.flush()?;
    }

    // On a thread of the runtime, where its connections run, too.
    let (stopper, stopped) = oneshot::channel();
    let serving = tokio::spawn(gateway.serve(async { _ = stopped.await }));
    stop().await;
    tracing::info!("stopping");
    _ = stopper.send(());
    tokio::select! {
        ended = serving => ended.map_err(|error| Failure::new(ENDED, error)),
        () = stop() => Err(Failure::new(ENDED, "stopped by a second signal before all requests were finished")),
    }
}

fn print_key(secret_file: Option<PathBuf>, out: &mut Output) -> Result<(), Failure> {
    let of_dev =
        Some(DevInfo::secret_file(Path::new(DEV_DIR_DEFAULT))).filter(|file| file.exists());
    let secret_file = secret_file.or(of_dev).ok_or_else(|| {
        Failure::new(CONFIG, "the gateways' secret is needed")
            .hint("give --gateway-secret-file, or run this command in the directory of `shoal dev`")
    })?;

    let token = given_token()?;
    let id = read_secret(&secret_file)?.access_key_id(&token).ok_or_else(|| {
        Failure::new(CONFIG, "only a token of `shoal token create` can be an access key")
    })?;
    if out.is_json() {
        // The form that `credential_process` of AWS's tools reads.
        return out.document(&json!({ "Version": 1, "AccessKeyId": id, "SecretAccessKey": token }));
    }
    out.line(format_args!("AWS_ACCESS_KEY_ID={id}"))?;
    out.line(format_args!("AWS_SECRET_ACCESS_KEY={token}"))
}

fn given_token() -> Result<String, Failure> {
    if let Some(token) = variable("SHOAL_TOKEN") {
        return Ok(token.to_string_lossy().trim().to_owned());
    }
    let file = PathBuf::from(variable("SHOAL_TOKEN_FILE").ok_or_else(|| {
        Failure::new(CONFIG, "no token given")
            .hint("SHOAL_TOKEN=$(shoal token create NAME --grant GRANT) shoal dynamodb key")
    })?);
    let text = bounded::read_settings(&file).map_err(|error| Failure::file(&file, &error))?;
    Ok(String::from_utf8_lossy(&text).trim().to_owned())
}

pub(crate) fn read_secret(file: &Path) -> Result<GatewaySecret, Failure> {
    let text = bounded::read_settings(file).map_err(|error| Failure::file(file, &error))?;
    GatewaySecret::new(&text)
        .map_err(|error| Failure::new(CONFIG, format!("{}: {error}", file.display())))
}

pub(crate) fn cannot_listen(error: ListenError) -> Failure {
    match &error {
        ListenError::NeedsSecret(_) => {
            Failure::new(CONFIG, error).hint("give --gateway-secret-file")
        }
        ListenError::System(_, cause) if cause.kind() == std::io::ErrorKind::AddrInUse => {
            Failure::new(PORT_IN_USE, error)
        }
        ListenError::System(..) => Failure::new(LISTEN, error),
    }
}

/// Below the ports of a development cluster's login and nodes.
pub(crate) const LISTEN_DEFAULT: SocketAddr =
    SocketAddr::new(std::net::IpAddr::V4(std::net::Ipv4Addr::LOCALHOST), 7398);
