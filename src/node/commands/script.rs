//! TessariQL from the command line, on a running node or on the data directory of a stopped one.

use crate::config::{self, Config};
use crate::{DataDir, Node, runtime};
use anyhow::Context;
use auth::{Caller, Origin, Subject, Surface};
use shell::{Remote, ScriptTarget, Shell, ShellOutcome, ask_password, can_ask};
use std::sync::Arc;

/// Runs TessariQL on the node at `--at`, or on the store at PATH.
pub fn shell(config: &Config) -> anyhow::Result<ShellOutcome> {
    let script = &config.script;
    let user = script.user.as_deref();
    let run = |target| {
        let shell = Shell::new(target, script.parameters.clone()).with_format(script.format);
        shell.run(script.execute.clone(), script.file.as_deref())
    };
    let password = config::password(user, can_ask())?;
    if let Some(at) = &script.at {
        // If the node requires a password and none was given, the shell prompts for it.
        let user = user.map(|name| (name, password.as_deref().map(String::as_str)));
        let node = Remote::new(at, script.tls_authority.as_deref(), user)?;
        return Ok(run(ScriptTarget::Remote(Arc::new(node))));
    }
    let user = match user {
        None => None,
        Some(name) => {
            let password = password.or_else(|| ask_password(name));
            Some((name, password.context("--user needs a password")?))
        }
    };
    let data_dir = DataDir::claim(config)?;
    let runtime = runtime()?;
    let node = runtime.block_on(Node::open(
        config,
        &data_dir,
        None,
        &http_api::NotReadyReason::default(),
    ))?;
    let origin = Origin {
        surface: Surface::Shell,
        remote: None,
    };
    // Access to the data directory implies access to all data, so no password is needed. If a user is given, the user's
    // password and permissions still apply, so that they can be tested.
    let subject = match &user {
        None => Subject::LocalShell,
        Some((name, password)) => {
            let authenticating = node.auth.authenticate(name, password.as_bytes(), &origin);
            match runtime.block_on(authenticating) {
                Ok(principal) => Subject::User(principal),
                Err(refused) => {
                    runtime.block_on(node.close());
                    anyhow::bail!("{name}: {refused}");
                }
            }
        }
    };
    let store = ScriptTarget::Local {
        path: config.path.clone().unwrap_or_default(),
        scripts: node.engine.clone(),
        caller: Caller::new(subject, origin),
        runtime: runtime.handle().clone(),
    };
    let ending = run(store);
    runtime.block_on(node.close());
    Ok(ending)
}
