//! Whether the run and the registry can be reached. Nothing is delivered for that.

use crate::config::{Deliver, RegistryConfig};
use crate::decode::DecodeError;
use crate::http_client;
use crate::registry::Registry;
use reqwest::{Method, RequestBuilder};
use std::error::Error;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

/// Time that an address may take to answer.
const TIMEOUT: Duration = Duration::from_secs(10);

/// Asks the run's address for its options, or looks for the command. `Ok` says what was found.
pub(super) async fn run(config: &Deliver) -> Result<String, String> {
    if let Some(command) = &config.exec {
        let program = command.first().map(String::as_str).unwrap_or_default();
        return match find(program, std::env::var_os("PATH").unwrap_or_default().as_os_str()) {
            Some(path) => Ok(format!("the command is {}", path.display())),
            None => Err(format!("{program} is no program on the PATH")),
        };
    }
    let client = http_client::build(config.ca.as_deref(), "deliver.ca", 1).map_err(|e| e.to_string())?;
    let url = config.url.as_deref().unwrap_or_default();
    let mut request = client.request(Method::OPTIONS, url);
    for (name, value) in &config.headers {
        request = request.header(name, value.read().map_err(|e| e.to_string())?);
    }
    answer(request).await
}

/// Asks the registry which kinds of schemas it has.
pub(super) async fn registry(config: &RegistryConfig) -> Result<String, String> {
    let registry = Registry::new(config).map_err(|e| e.to_string())?;
    match registry.check().await {
        Ok(()) => Ok("answers".into()),
        Err(DecodeError::Registry(reason) | DecodeError::Record(reason)) => Err(reason),
    }
}

/// Any answer shows that somebody listens. Only refused credentials and gateways without a server behind them are
/// trouble: many servers do not know OPTIONS.
async fn answer(request: RequestBuilder) -> Result<String, String> {
    match request.timeout(TIMEOUT).send().await {
        Ok(answer) => match answer.status() {
            status if matches!(status.as_u16(), 401 | 403 | 407) => {
                Err(format!("answers {status}: check deliver.headers"))
            }
            status if matches!(status.as_u16(), 502..=504) => Err(format!("answers {status}")),
            status if status.is_redirection() || matches!(status.as_u16(), 404 | 410) => Ok(format!(
                "answers {status} to OPTIONS; if it does so to POST, deliver.url is wrong"
            )),
            status => Ok(format!("answers {status}")),
        },
        Err(e) if e.is_timeout() => Err(format!("no answer within {TIMEOUT:?}")),
        Err(e) => {
            let mut cause: &dyn Error = &e;
            while let Some(source) = cause.source() {
                cause = source;
            }
            Err(cause.to_string())
        }
    }
}

/// The program that a command name starts: a path, or a name in one of the folders of `path`.
fn find(program: &str, path: &std::ffi::OsStr) -> Option<PathBuf> {
    let is_program = |path: &Path| {
        path.metadata()
            .is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
    };
    if program.contains('/') {
        return Some(PathBuf::from(program)).filter(|p| is_program(p));
    }
    std::env::split_paths(path)
        .map(|folder| folder.join(program))
        .find(|p| is_program(p))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_command_is_found_as_the_system_finds_it() {
        let path = std::env::var_os("PATH").unwrap();
        assert!(find("sh", &path).is_some());
        assert!(find("/bin/sh", &path).is_some());
        assert_eq!(find("no-such-command", &path), None);
        // A file that is not executable is no program.
        assert_eq!(find("/etc/passwd", &path), None);
    }
}
