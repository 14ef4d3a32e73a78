//! A configuration as `shoal config show` prints it.

use std::fmt;

use super::limits::LimitSettings;
use super::traces::TraceSettings;
use super::{ServerConfig, Settings};

/// A configuration that can be printed.
pub struct PrintedConfig<'a>(pub(super) &'a ServerConfig);

impl fmt::Display for PrintedConfig<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let config = self.0;
        let settings = Settings {
            data_dir: Some(config.data_dir.clone()),
            listen: Some(config.listen),
            name: Some(config.name.clone()),
            region: (!config.region.is_empty()).then(|| config.region.clone()),
            zone: Some(config.zone.clone()),
            weight: Some(config.weight),
            cluster: Some(config.cluster.clone()),
            cluster_id: config.cluster_id.map(|id| id.to_string()),
            cert_file: config.certificate.as_ref().map(|files| files.certificate.clone()),
            key_file: config.certificate.as_ref().map(|files| files.key.clone()),
            ca_file: config.certificate.as_ref().map(|files| files.ca.clone()),
            http_cert_file: config.web.certificate.as_ref().map(|files| files.certificate.clone()),
            http_key_file: config.web.certificate.as_ref().map(|files| files.key.clone()),
            seeds: Some(config.seeds.clone()),
            expect: Some(config.expect),
            join: Some(config.join),
            advertise_peer: Some(config.advertise_peer.clone()),
            advertise_client: Some(config.advertise_client.clone()),
            io_threads: Some(config.io_threads),
            shutdown_delay_ms: Some(config.shutdown_delay_ms),
            web_dir: config.web.dir.clone(),
            web_origins: Some(config.web.origins.clone()),
            auth: Some(config.access.auth),
            trusted_proxies: Some(config.access.trusted_proxies.clone()),
            token_audience: config.access.token_audience.clone(),
            limits: LimitSettings::of(&config.limits),
            traces: TraceSettings::of(&config.traces),
            ..Settings::default()
        };

        let secrets_count = config.secrets.as_ref().map_or(0, |secrets| secrets.iter().count());
        f.write_str(&toml::to_string(&settings).map_err(|_| fmt::Error)?)?;
        writeln!(f, "# secrets: {secrets_count}, not shown")?;
        writeln!(f, "# names in its certificate: {}", config.identity().names().join(", "))
    }
}
