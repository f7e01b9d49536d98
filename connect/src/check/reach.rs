//! Checks that the handler is reachable, without delivering a record.

use crate::config::Deliver;
use reqwest::{Method, RequestBuilder};
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;
use tessaridb_registry::http_client;

/// The timeout of a request that tests whether the handler is reachable.
const PROBE_TIMEOUT: Duration = Duration::from_secs(10);

/// Sends an OPTIONS request to an HTTP handler, or checks that a handler's command exists. `Ok` describes what was
/// found.
pub(super) async fn run(config: &Deliver) -> Result<String, String> {
    if let Some(command) = &config.exec {
        let program = command.first().map(String::as_str).unwrap_or_default();
        let path = find(program, std::env::var_os("PATH").unwrap_or_default().as_os_str());
        let path = path.ok_or_else(|| format!("{program} is not a program on the PATH"))?;
        if let Some(script) = script(command) {
            std::fs::metadata(script).map_err(|e| format!("its script {script}: {e}"))?;
        }
        return Ok(format!("the command is {}", path.display()));
    }
    let url = config.parsed_url().map_err(|e| e.to_string())?;
    let client = http_client::build(&url, config.ca.as_deref(), "deliver.ca", 1).map_err(|e| e.to_string())?;
    let mut request = client.request(Method::OPTIONS, url);
    for (name, value) in &config.headers {
        request = request.header(name, value.read().map_err(|e| e.to_string())?.into_bytes());
    }
    respond(request).await
}

/// Sends a probe request, and judges the response. Many servers do not support OPTIONS, so any status counts as
/// success, except for refused credentials and gateway errors.
async fn respond(request: RequestBuilder) -> Result<String, String> {
    match request.timeout(PROBE_TIMEOUT).send().await {
        Ok(response) => match response.status() {
            status if matches!(status.as_u16(), 401 | 403 | 407) => {
                Err(format!("responds with {status}: check deliver.headers"))
            }
            status if matches!(status.as_u16(), 502..=504) => Err(format!("responds with {status}")),
            status if status.is_redirection() || matches!(status.as_u16(), 404 | 410) => Ok(format!(
                "responds with {status} to OPTIONS; if it does so to POST, deliver.url is wrong"
            )),
            status => Ok(format!("responds with {status}")),
        },
        Err(e) if e.is_timeout() => Err(format!("no response within {PROBE_TIMEOUT:?}")),
        Err(e) => Err(http_client::root_cause(&e)),
    }
}

/// The script that `command` passes to a known interpreter. `None` for other programs, whose arguments may mean
/// anything.
fn script(command: &[String]) -> Option<&str> {
    const INTERPRETERS: &str = "python node deno bun ruby perl php sh bash java";
    const EXTENSIONS: &str = "py js mjs cjs ts rb pl php sh java jar";
    let is_in = |list: &str, word: &str| list.split(' ').any(|known| known == word);
    let (program, arguments) = command.split_first()?;
    let name = program
        .rsplit('/')
        .next()?
        .trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    // Stop looking for a script at an option such as `-c` or `-m`, because inline code or a module name follows it.
    let mut arguments = arguments
        .iter()
        .take_while(|argument| !is_in("-c -e -m -r -cp", argument));
    let is_script = |argument: &&String| argument.rsplit_once('.').is_some_and(|(_, end)| is_in(EXTENSIONS, end));
    let first = arguments
        .clone()
        .next()
        .filter(|first| !first.starts_with('-') && !is_in("deno bun java", name));
    let script = first.or_else(|| arguments.find(|argument| !argument.starts_with('-') && is_script(argument)));
    script.map(String::as_str).filter(|_| is_in(INTERPRETERS, name))
}

/// Finds the executable for `program`, which is either a path or a name in one of the directories of `path`.
fn find(program: &str, path: &std::ffi::OsStr) -> Option<PathBuf> {
    let is_program = |path: &Path| {
        path.metadata()
            .is_ok_and(|m| m.is_file() && m.permissions().mode() & 0o111 != 0)
    };
    if program.contains('/') {
        return Some(PathBuf::from(program)).filter(|p| is_program(p));
    }
    std::env::split_paths(path)
        .map(|directory| directory.join(program))
        .find(|p| is_program(p))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_the_script_of_an_interpreter_must_exist() {
        for (command, expected) in [
            ("python3 land.py out.js", Some("land.py")),
            ("/opt/venv/bin/python3.12 -u -W ignore land.py", Some("land.py")),
            ("sh run", Some("run")),
            ("java -jar run.jar", Some("run.jar")),
            ("python3 -m runs land.py", None),
            ("java Main", None),
            ("docker run image land.py", None),
        ] {
            let words: Vec<String> = command.split(' ').map(str::to_owned).collect();
            assert_eq!(script(&words), expected, "{command}");
        }
    }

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
