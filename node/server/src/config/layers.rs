//! Reads layers of settings from a file and from variables, and combines them with `figment`.
//!
//! Shape: the variable of a setting is `SHOAL_` and its name in capitals, without the name of its
//! table. Names and types come from `Settings`, so a new setting needs no code here. The `Env` of
//! `figment` is not used, because it guesses the type from the text: a node called `007` would get
//! a number for a name.
//! Invariant: the secret is never given to `figment`, whose errors quote values.

use std::path::Path;

use figment::Figment;
use figment::providers::Serialized;
use figment::value::Value;

use super::{ConfigError, Settings, describe_toml, read};
use crate::auth::secret::ClusterSecrets;

impl Settings {
    /// Reads a settings file.
    ///
    /// # Errors
    /// `ConfigError::File` if the file cannot be read, `ConfigError::Toml` if it is not a valid
    /// settings file.
    pub fn from_file(path: &Path) -> Result<Self, ConfigError> {
        let text = read(path)?;
        toml::from_str(&text).map_err(|error| ConfigError::Toml {
            path: path.to_owned(),
            reason: describe_toml(&error),
        })
    }

    /// Reads settings from environment variables. Empty variables count as not set.
    ///
    /// # Errors
    /// `ConfigError::Variable` or `ConfigError::Secret` if a value is invalid.
    pub fn from_env(
        variables: impl IntoIterator<Item = (String, String)>,
    ) -> Result<Self, ConfigError> {
        let all = Value::serialize(Self::default()).map_err(invalid)?;
        let mut layers = Vec::new();
        let mut secret = None;
        for (name, text) in variables.into_iter().filter(|(_, text)| !text.is_empty()) {
            if name == "SHOAL_SECRET" {
                secret = Some(
                    ClusterSecrets::parse(&text)
                        .map_err(|error| ConfigError::Secret { from: name, error })?,
                );
            } else if let Some(key) =
                name.strip_prefix("SHOAL_").and_then(|name| key_of(name, &all))
            {
                layers.push(
                    Self::from_text(&key, &text)
                        .map_err(|reason| ConfigError::Variable { name, reason })?,
                );
            }
        }
        Ok(Self { secret, ..Self::merge(layers)? })
    }

    /// Returns the layer that sets only `key`. Commas separate the items of a list.
    fn from_text(key: &str, text: &str) -> Result<Self, String> {
        let is_list =
            extract(&Figment::from(Serialized::default(key, Vec::<String>::new()))).is_ok();
        let items = text.split(',').map(str::trim).filter(|item| !item.is_empty());
        let value =
            if is_list { Value::from(items.collect::<Vec<_>>()) } else { Value::from(text) };
        extract(&Figment::from(Serialized::default(key, value)))
    }

    /// Combines layers; later ones override earlier ones. The secret and its file count as one
    /// setting: a layer that sets either of them hides both of the earlier layers.
    ///
    /// # Errors
    /// `ConfigError::Layer` if a path is not UTF-8.
    pub fn merge(layers: impl IntoIterator<Item = Self>) -> Result<Self, ConfigError> {
        let mut merged = Figment::new();
        let mut secret = None;
        let mut secret_file = None;
        let mut found_alone = false;
        let mut from_snapshot = false;
        for layer in layers {
            let mut values = Value::serialize(&layer).map_err(invalid)?;
            remove_unset(&mut values);
            merged = merged.merge(Serialized::defaults(values));

            found_alone |= layer.found_alone;
            from_snapshot |= layer.from_snapshot;
            if layer.secret.is_some() || layer.secret_file.is_some() {
                secret = layer.secret;
                secret_file = layer.secret_file;
            }
        }
        let merged = extract(&merged).map_err(|reason| ConfigError::Layer { reason })?;
        Ok(Self { secret, secret_file, found_alone, from_snapshot, ..merged })
    }
}

/// Converts values to settings. Each other way to extract them would compile the readers of all
/// settings again.
fn extract(values: &Figment) -> Result<Settings, String> {
    values.extract_lossy().map_err(|error| error.kind.to_string())
}

/// Finds a setting by its name in capitals, and returns its key: `limits.gaps_max` for `GAPS_MAX`.
fn key_of(name: &str, table: &Value) -> Option<String> {
    table.as_dict()?.iter().find_map(|(key, value)| match value.as_dict() {
        Some(_) => key_of(name, value).map(|inner| format!("{key}.{inner}")),
        None => (key.to_uppercase() == name).then(|| key.clone()),
    })
}

/// Removes the settings that are `None`, which would otherwise hide those of earlier layers.
fn remove_unset(values: &mut Value) {
    if let Value::Dict(_, table) = values {
        table.retain(|_, value| !matches!(value, Value::Empty(..)));
        for value in table.values_mut() {
            remove_unset(value);
        }
    }
}

fn invalid(error: figment::Error) -> ConfigError {
    ConfigError::Layer { reason: error.kind.to_string() }
}
