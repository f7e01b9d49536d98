//! Translates the properties of Confluent's Schema Registry client to `[registry]`.

use super::truststore_error;
use crate::config::{RegistryConfig, Secret};
use percent_encoding::percent_decode_str;
use reqwest::Url;
use std::collections::BTreeMap;

const PREFIX: &str = "schema.registry.";
/// How the other properties of the client begin. They may also have [`PREFIX`].
const OTHERS: [&str; 4] = ["basic.auth.", "bearer.auth.", "proxy.", "request.header."];

/// Removes the client's properties from `values`. `None` if they name no registry.
pub(super) fn take(values: &mut BTreeMap<String, String>) -> Option<Result<RegistryConfig, String>> {
    let is_own = |name: &str| name.starts_with(PREFIX) || OTHERS.iter().any(|start| name.starts_with(start));
    let own = values.extract_if(.., |name, _| is_own(name));
    let mut own: BTreeMap<_, _> = own.map(|(name, value)| (name.replacen(PREFIX, "", 1), value)).collect();
    let urls = own.remove("url")?;
    let sasl = values.get("sasl.username").zip(values.get("sasl.password"));
    Some(translate(
        &urls,
        own,
        sasl.map(|(user, password)| format!("{user}:{password}")),
    ))
}

fn translate(urls: &str, mut own: BTreeMap<String, String>, sasl: Option<String>) -> Result<RegistryConfig, String> {
    let mut in_url = None;
    let mut servers = Vec::new();
    for url in urls.split(',').filter(|url| !url.trim().is_empty()) {
        let mut url = Url::parse(url).map_err(|e| format!("{PREFIX}url: {e}"))?;
        if !url.username().is_empty() {
            let credentials = format!("{}:{}", url.username(), url.password().unwrap_or_default());
            in_url.get_or_insert_with(|| percent_decode_str(&credentials).decode_utf8_lossy().into_owned());
            let _ = url.set_username("").and_then(|()| url.set_password(None));
        }
        servers.push(url.to_string());
    }
    let user_info = own.remove("basic.auth.user.info");
    let basic = match own.remove("basic.auth.credentials.source").as_deref() {
        Some("SASL_INHERIT") => sasl,
        Some("USER_INFO") => user_info.or(in_url),
        _ => in_url.or(user_info),
    };
    let auth = own.remove("bearer.auth.token").or(basic).map(Secret::Literal);
    let ca = match (own.remove("ssl.truststore.location"), own.remove("ssl.truststore.type")) {
        (Some(file), kind) if kind.as_deref() != Some("PEM") => {
            return Err(truststore_error(
                PREFIX,
                &file,
                "add [registry] with its url and ca = \"ca.pem\"",
            ));
        }
        (file, _) => file.map(Into::into),
    };
    for (name, value) in own {
        let remedy = match name.as_str() {
            "bearer.auth.credentials.source" if value != "STATIC_TOKEN" => {
                "keep a token in a file, and name it in auth"
            }
            "ssl.truststore.certificates" => "save the certificates in a file, and name it in ca",
            "ssl.keystore.location" | "ssl.keystore.key" => "give a password or a token in auth",
            "proxy.host" => "set HTTPS_PROXY",
            _ if name.starts_with("request.header.") => "give the credentials in auth",
            _ => {
                tracing::warn!("the registry's property {name} is left out: it applies only to Java clients");
                continue;
            }
        };
        return Err(format!(
            "the registry's {name} is not supported: add [registry] with its url, and {remedy}"
        ));
    }
    Ok(RegistryConfig {
        url: servers.join(","),
        auth,
        ca,
        validate: None,
    })
}
