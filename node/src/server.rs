//! `shoal server`: runs one node in this process.

mod aborts;
pub(crate) mod supervisor;

use std::io::Read;

use shoal_server::config::ServerConfig;
use shoal_server::faults::PeerFaults;
use shoal_server::{Server, ServerFailure, StartError, allow_all_open_files};
use shoal_storage::engine::OpenError;
use tokio::sync::oneshot;
use tracing_subscriber::EnvFilter;

use self::supervisor::{ServiceState, notify};
use crate::chaos::pipe;
use crate::connection::config::ConfigSource;
use crate::dev::joining;
use crate::terminal::build::DEBUG_WARNING;
use crate::terminal::environment::unknown_variables;
use crate::terminal::failure::{DATA_DIR, ENDED, Failure, set_aside_hint};
use crate::terminal::log::{LogFormat, begin};
use crate::terminal::signals::{renewals, server_stops};

/// Run one node.
#[derive(Debug, clap::Args)]
pub(crate) struct Args {
    #[command(flatten)]
    source: ConfigSource,
    /// Stop when standard input closes, so that the server ends with its parent process.
    #[arg(long, help_heading = None)]
    until_stdin_closes: bool,
    /// For `shoal dev`: begin with these faults, and take orders on standard input until it closes.
    #[arg(long, hide = true, value_parser = pipe::parse_faults)]
    link_faults: Option<PeerFaults>,
    /// Log filter, such as `info` or `shoal_core=debug`.
    #[arg(long, help_heading = None, env = "SHOAL_LOG", default_value = "info", value_name = "FILTER")]
    log: String,
    /// Log format: text, or one JSON object per line.
    #[arg(long, help_heading = None, env = "SHOAL_LOG_FORMAT", default_value = "text", value_name = "text|json")]
    log_format: LogFormat,
}

pub(crate) async fn run(args: Args) -> Result<(), Failure> {
    let filter =
        EnvFilter::try_new(&args.log).map_err(|error| Failure::usage(format!("--log: {error}")))?;
    begin(filter, args.log_format);
    for name in unknown_variables() {
        tracing::warn!(name, "ignored an unknown variable; check its spelling");
    }
    let settings = args.source.settings()?;
    let is_auth_set = settings.auth.is_some();
    let mut config = settings.resolve()?;
    joining::fit(&mut config, is_auth_set).await?;
    if let Some(network) =
        config.access.trusted_proxies.iter().find(|network| network.prefix_len() == 0)
    {
        tracing::warn!(
            %network,
            "every client counts as a trusted proxy: it may send tokens in plain text, and choose its \
             address; narrow `trusted_proxies`"
        );
    }
    allow_all_open_files();
    aborts::exit_instead(config.data_dir.clone());
    let mut parent_gone = match args.link_faults {
        Some(faults) => Some(pipe::follow_parent(config.listen, faults)),
        None => args.until_stdin_closes.then(stdin_closed),
    };
    // Before the server starts, so that no signal is missed.
    let mut stop = server_stops()?;

    // A node that has given up its damaged or outdated files starts again in this process, with an
    // empty store.
    loop {
        match serve(config.clone(), &mut stop, &mut parent_gone).await? {
            Err(ServerFailure::SetAside) => {}
            Err(error @ (ServerFailure::Damaged { .. } | ServerFailure::Outdated { .. })) => {
                return Err(Failure::new(DATA_DIR, error).hint(set_aside_hint(&config.data_dir)));
            }
            ended => return Ok(ended?),
        }
        config.from_snapshot = false;
    }
}

/// Runs the node until it is stopped, or ends by itself with the inner error.
async fn serve(
    config: ServerConfig,
    stop: &mut impl AsyncFnMut(),
    parent_gone: &mut Option<oneshot::Receiver<()>>,
) -> Result<Result<(), ServerFailure>, Failure> {
    let name = config.name.clone();
    let mut renewal = renewals()?;
    let storage = config.limits.node.storage;
    let page_cache_bytes_max = config.limits.disk.page_cache_bytes;
    let server = Server::start(config).await.map_err(|error| {
        if let StartError::Store { path, error: OpenError::Damaged { .. } } = &error {
            return Failure::new(DATA_DIR, &error).hint(set_aside_hint(path));
        }
        Failure::from(error)
    })?;
    let facts = server.facts();
    tracing::info!(name, address = %facts.local_address, cluster = %facts.cluster, ca = facts.ca_pin, "running");
    tracing::info!(
        memory_bytes_max = storage.bytes,
        page_cache_bytes_max,
        wal_bytes_max = storage.wal_bytes,
        "storage limits"
    );
    if let Some(warning) = DEBUG_WARNING {
        tracing::warn!("{warning}");
    }

    let stopper = server.stopper();
    let ready = async {
        if stopper.serves().await {
            notify(ServiceState::Serves);
        }
        std::future::pending::<()>().await;
    };
    let renewer = server.renewer();
    let renew = async {
        loop {
            renewal().await;
            match renewer.renew().await {
                Ok(()) => tracing::info!("certificate reloaded; new connections use it"),
                Err(error) => {
                    tracing::error!(%error, "cannot reload the certificate; the old one stays in use")
                }
            }
        }
    };

    // Run until the node ends, a signal arrives, or the parent ends. The other branches only do
    // their work meanwhile, and never complete.
    let ended = server.ended();
    tokio::pin!(ended);
    tokio::select! {
            ended = &mut ended => return Ok(ended),
            () = stop() => {}
            () = ready => {}
            () = renew => {}
            () = pipe::forward_orders(&stopper) => {}
    () = until_parent_gone(parent_gone) => {}
        }
    tracing::info!(name, "stopping");
    notify(ServiceState::Stops);
    stopper.stop().await;
    tokio::select! {
        ended = ended => ended.map(Ok).map_err(Failure::from),
        // A second signal ends the process without waiting.
        () = stop() => Err(Failure::new(ENDED, "stopped by a second signal before all requests were finished")),
    }
}

/// Completes when the parent process has ended; never, if the server does not follow one.
async fn until_parent_gone(parent_gone: &mut Option<oneshot::Receiver<()>>) {
    match parent_gone {
        Some(gone) => _ = gone.await,
        None => std::future::pending().await,
    }
}

/// Completes when standard input closes. The reading thread may outlive the server; it holds no
/// resources.
fn stdin_closed() -> oneshot::Receiver<()> {
    let (closed, is_closed) = oneshot::channel();
    std::thread::spawn(move || {
        let mut ignored = [0; 1024];
        let mut stdin = std::io::stdin().lock();
        while matches!(stdin.read(&mut ignored), Ok(1..)) {}
        // The receiver is gone if the server has already ended.
        let _ = closed.send(());
    });
    is_closed
}
