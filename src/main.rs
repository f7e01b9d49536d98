//! Entry point: reads the configuration, then starts a node, the shell or a subcommand.
//!
//! The crate `node` does the rest. `docs/internals/architecture.md` lists all parts, and follows a produce and a fetch
//! through them.

use anyhow::anyhow;
use clap::error::ErrorKind;
use logging::{FlushOnDrop, LogOutput};
use node::config::{self, Config, Connect, Form, LogFormat, NodeAccess, Ready, Task};
use shell::{Remote, ScriptTarget, Shell};
use std::io::Write;
use std::os::unix::process::CommandExt;
use std::process::{Command, ExitCode};
use std::sync::Arc;
use std::time::Duration;
use terminal::{errln, outln};
use tls::issue;
use tracing_subscriber::EnvFilter;

#[global_allocator]
static ALLOCATOR: mimalloc::MiMalloc = mimalloc::MiMalloc;

const VERSION: &str = build_version::version!();

/// A log filter that silences two openraft modules, which log a change of leader or a clean stop as an error. Real
/// failures are logged by Raft's core, or by the caller that gets them. A filter in `--log` that names one of the
/// modules overrides this.
const QUIET_MODULES: &str = "openraft::raft=off,openraft::core::heartbeat=off";

/// Exit status if the configuration is invalid or the process can't start.
const REFUSED: u8 = 2;
/// Exit status of a member that was dropped from its store. A service manager should not restart it.
const DROPPED: u8 = 3;

/// Exit status after a panic in a background task. Rust uses the same status for a panic of the main thread.
const PANICKED: i32 = 101;

fn main() -> ExitCode {
    // Ignore SIGHUP until `node::run` installs its handler, so that a request to reload can't end a starting node.
    let inherited = set_hangup_action(libc::SIG_IGN);
    let _flush = FlushOnDrop;
    storage::tasks::on_panic(stop_after_panic);
    #[cfg(target_os = "linux")]
    use_small_pages();
    let config = match Config::read() {
        Ok(config) => Config {
            build: VERSION,
            ..config
        },
        Err(e) if e.kind() == ErrorKind::DisplayVersion => {
            let _ = writeln!(terminal::out(), "tessaridb {VERSION}");
            return ExitCode::SUCCESS;
        }
        Err(e) if e.kind() == ErrorKind::DisplayHelp => {
            let _ = e.print();
            return ExitCode::SUCCESS;
        }
        Err(e) => {
            // A misspelled variable may be the reason why a setting is missing.
            for warning in config::misspelled_variables() {
                errln!("tessaridb: {warning}");
            }
            return fail(REFUSED, &one_line(&e));
        }
    };
    if config.task.is_some() || !config.is_node() {
        set_hangup_action(inherited);
    }
    match log_to_stderr(&config).and_then(|()| run(&config)) {
        Ok(status) => ExitCode::from(status),
        Err(e) if e.is::<node::Dropped>() => fail(DROPPED, &format!("{e:#}")),
        Err(e) => fail(REFUSED, &format!("{e:#}")),
    }
}

/// Runs the subcommand, the node or the shell that `config` selects. Returns the process's exit status.
fn run(config: &Config) -> anyhow::Result<u8> {
    let misspelled = config::misspelled_variables();
    if config.task.is_none() && config.is_node() && !misspelled.is_empty() {
        anyhow::bail!(misspelled.join(" "));
    }
    for warning in misspelled {
        tracing::warn!("{warning}");
    }
    match &config.task {
        Some(Task::Produce(produce)) => return Ok(produce.arguments.run(remote(&produce.node)?)),
        Some(Task::Consume(consume)) => return Ok(consume.arguments.run(remote(&consume.node)?)),
        Some(Task::Topic(topic)) => return Ok(topic.arguments.run(shell_on(remote(&topic.node)?)) as u8),
        Some(Task::Group(group)) => return Ok(group.arguments.run(shell_on(remote(&group.node)?)) as u8),
        Some(Task::Export(export)) => return Ok(shell_on(remote(&export.node)?).export()),
        Some(Task::Apply(apply)) => return Ok(apply.arguments.run(shell_on(remote(&apply.node)?))),
        Some(Task::Certs(certs)) => {
            let written =
                issue::issue(&certs.dir, &certs.nodes, &certs.also, certs.renew).map_err(anyhow::Error::msg)?;
            written.iter().for_each(|path| outln!("{}", path.display()));
        }
        Some(Task::Ready(ready)) => return check_ready(ready),
        Some(Task::Status(status)) => return Ok(shell_on(remote(&status.node)?).status(status.format)),
        Some(Task::Bundle(bundle)) => return Ok(shell_on(remote(&bundle.node)?).bundle(&bundle.arguments) as u8),
        Some(Task::Form(form)) => return form_store(form),
        Some(Task::Advertise(what)) => {
            let timeout = Duration::from_secs(what.timeout_seconds.into());
            if let Err(why) = shell_on(remote(&what.node)?).advertise(&what.address, timeout) {
                errln!("tessaridb: {why}");
                return Ok(1);
            }
        }
        Some(Task::Check(what)) => {
            let faults = node::check(config, &what.path)?;
            faults.iter().for_each(|fault| outln!("{fault}"));
            if !faults.is_empty() {
                return Ok(1);
            }
            outln!("all files are intact");
        }
        Some(Task::GiveUp(what)) => node::give_up(config, what)?.iter().for_each(|line| outln!("{line}")),
        Some(Task::HealthCheck) => {
            if let Err(why) = node::health_check() {
                errln!("tessaridb: {why:#}");
                return Ok(1);
            }
            outln!("healthy");
        }
        Some(Task::UnsafeRecover(what)) => terminal::out().write_all(node::recover(what)?.as_bytes())?,
        Some(Task::Connect(connect)) => return Err(become_connector(connect)),
        Some(Task::Completions(completions)) => match terminal::out().write_all(&completions.script()) {
            Err(error) if error.kind() == std::io::ErrorKind::BrokenPipe => {}
            written => written?,
        },
        Some(Task::Manual(manual)) => manual.write()?,
        Some(Task::Version) => outln!("tessaridb {VERSION}"),
        None if config.is_node() => node::run(config)?,
        None => return Ok(node::shell(config)? as u8),
    }
    Ok(0)
}

fn remote(node: &NodeAccess) -> anyhow::Result<Remote> {
    let user = node.user.as_deref();
    let password = config::password(user, shell::can_ask())?;
    let user = user.map(|name| (name, password.as_deref().map(String::as_str)));
    Ok(Remote::new(&node.at, node.tls_authority.as_deref(), user)?)
}

fn shell_on(node: Remote) -> Shell {
    Shell::new(ScriptTarget::Remote(Arc::new(node)), [])
}

/// Runs the subcommand `ready`. Returns the process's exit status.
fn check_ready(ready: &Ready) -> anyhow::Result<u8> {
    let node = Remote::new(ready.at(), ready.node.tls_authority.as_deref(), None)?;
    let checked = if ready.in_sync { node.in_sync() } else { node.ready() };
    let result = checked.map(|()| "ready").map_err(|why| why.to_string());
    Ok(ready.format.print_verdict("ready", "tessaridb", result) as u8)
}

/// Runs the subcommand `form`. Returns the process's exit status.
fn form_store(form: &Form) -> anyhow::Result<u8> {
    let node = remote(&form.node)?;
    if let (None, Some(owner)) = (&form.node.user, Config::initial_user()?) {
        node.authenticate(&owner.name, &owner.password);
    }
    let timeout = Duration::from_secs(form.timeout_seconds.into());
    let result = shell_on(node).form(&form.members, timeout);
    Ok(form.format.print_verdict("formed", "the store is not formed", result) as u8)
}

/// Replaces this process with the connector. Returns only on failure, with the reason.
fn become_connector(connect: &Connect) -> anyhow::Error {
    const PROGRAM: &str = "tessaridb-connect";
    let beside = std::env::current_exe().map(|own| own.with_file_name(PROGRAM));
    let program = beside
        .ok()
        .filter(|path| path.is_file())
        .unwrap_or_else(|| PROGRAM.into());
    let error = Command::new(program).args(&connect.arguments).exec();
    anyhow!("can't start {PROGRAM} ({error}): install it in the directory of this program, or on PATH")
}

/// Sets the action of SIGHUP to `SIG_IGN` or `SIG_DFL`, and returns the previous one.
#[allow(unsafe_code)]
fn set_hangup_action(action: libc::sighandler_t) -> libc::sighandler_t {
    // SAFETY: `SIG_IGN` and `SIG_DFL` run no code of this process, and a process can inherit no other action.
    unsafe { libc::signal(libc::SIGHUP, action) }
}

/// Disables transparent huge pages, which would double the memory use of an idle node.
#[cfg(target_os = "linux")]
#[allow(unsafe_code)]
fn use_small_pages() {
    // SAFETY: this only changes how later page faults of this process are served. A refusal by the kernel is harmless.
    unsafe { libc::prctl(libc::PR_SET_THP_DISABLE, 1, 0, 0, 0) };
}

/// Exits the process at once after a background task has panicked, because an orderly shutdown might wait for that task
/// forever. Acknowledged data is durable, and the next start recovers as after a crash.
fn stop_after_panic(task: &str, message: &str) -> ! {
    let line = format!("tessaridb: stopping, because the background task {task} panicked: {message}");
    logging::write_last(&logging::single_line(&line));
    logging::flush();
    std::process::exit(PANICKED)
}

fn fail(status: u8, why: &str) -> ExitCode {
    logging::write_last(&format!("tessaridb: {}", why.trim_end()));
    ExitCode::from(status)
}

/// Reduces a command-line error to one line, without the usage text. Of clap's tips, keeps only the suggestion of a
/// similar flag or value.
fn one_line(e: &clap::Error) -> String {
    let text = e.to_string();
    let first: Vec<&str> = text
        .lines()
        .take_while(|l| !l.trim().is_empty())
        .map(str::trim)
        .collect();
    let first = first.join(" ");
    let first = first.strip_prefix("error: ").unwrap_or(&first);
    let mut tips = text.lines().filter_map(|line| line.trim().strip_prefix("tip: "));
    match tips.find(|tip| tip.contains(" similar ")) {
        Some(similar) => format!("{first}; {similar}"),
        None => first.to_owned(),
    }
}

fn log_to_stderr(config: &Config) -> anyhow::Result<()> {
    // The shell and the subcommands log only warnings and errors, so that log lines do not clutter their output.
    let filter = if config.is_node() {
        &config.log
    } else {
        "warn,openraft=error"
    };
    let filter = format!("{QUIET_MODULES},{filter}");
    let filter = EnvFilter::try_new(filter).map_err(|e| anyhow!("--log {}: {e}", config.log))?;
    if config.task.is_none() && config.is_node() {
        logging::start().map_err(|e| anyhow!("can't start the thread that writes the log: {e}"))?;
    }
    let builder = tracing_subscriber::fmt()
        .with_env_filter(filter)
        .with_writer(LogOutput {
            is_important: auth::is_audited_change,
        });
    match config.log_format {
        LogFormat::Text => builder.with_ansi(false).init(),
        LogFormat::Json => builder.json().init(),
    }
    Ok(())
}
