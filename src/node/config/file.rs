//! `--config FILE`: variables in the format of systemd's `EnvironmentFile`, as in `deploy/systemd/tessaridb.env`.
//!
//! They become variables of this process, because libraries read names such as `AWS_REGION` from there.

use super::Config;
use super::misspelled::unknown_variable;
use clap::CommandFactory;
use clap::error::ErrorKind;
use cluster::catalog::identifier::is_word;
use std::ffi::OsString;
use std::path::PathBuf;

/// Sets the variables of the file that `arguments` name, if they name one. Call it before any thread is started.
///
/// # Errors
/// The file can't be read, or has an invalid line. No variable is set then.
#[allow(unsafe_code)]
pub(crate) fn load_variables(arguments: &[OsString]) -> Result<(), clap::Error> {
    // The command line may be incomplete without the file. Its errors are reported when it is parsed again.
    let matches = Config::command().ignore_errors(true).try_get_matches_from(arguments);
    let Some(file) = matches.ok().and_then(|mut found| found.remove_one::<PathBuf>("config")) else {
        return Ok(());
    };
    let refusal = |why: String| clap::Error::raw(ErrorKind::InvalidValue, format!("{}{why}", file.display()));
    let text = text_file::read(&file).map_err(|error| refusal(format!(": {error}")))?;
    let mut variables = Vec::new();
    for (number, line) in (1..).zip(text.lines().map(str::trim)) {
        if !line.is_empty() && !line.starts_with(['#', ';']) {
            variables.push(variable(line).map_err(|why| refusal(format!(", line {number}: {why}")))?);
        }
    }
    for (name, value) in variables {
        // SAFETY: the process has only one thread, so nothing else reads the environment.
        unsafe { std::env::set_var(name, value) };
    }
    Ok(())
}

/// Parses `NAME=VALUE`. Refuses the quotes and escapes to which systemd would give another meaning. An error never has
/// the value, which may be a secret.
fn variable(line: &str) -> Result<(&str, &str), String> {
    let parts = line.split_once('=').map(|(name, value)| (name.trim(), value.trim()));
    let Some((name, value)) = parts.filter(|(name, value)| is_word(name) && !value.contains('\0')) else {
        return Err("write NAME=VALUE, or begin a comment with #".to_owned());
    };
    if let Some(why) = unknown_variable(name) {
        return Err(why);
    }
    let between = |quote: char| {
        value
            .strip_prefix(quote)?
            .strip_suffix(quote)
            .filter(|text| !text.contains(quote))
    };
    let unquoted = (!value.starts_with(['\'', '"'])).then_some(value);
    let plain = between('"').or(unquoted).filter(|text| !text.contains('\\'));
    match between('\'').or(plain) {
        Some(value) => Ok((name, value)),
        None => Err(format!(
            "the value of {name} has a backslash or a stray quote; put all of it in single quotes"
        )),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_means_what_it_means_to_systemd_or_is_refused() {
        for (line, value) in [
            ("A=b=c", Some("b=c")),
            ("A = $b # c", Some("$b # c")),
            ("A=it's", Some("it's")),
            ("A=", Some("")),
            (r#"A=" b ""#, Some(" b ")),
            (r#"A='b\"'"#, Some(r#"b\""#)),
            (r"A=b\", None),
            (r#"A="b\n""#, None),
            ("A='b", None),
            ("A='b' 'c'", None),
            ("export A=b", None),
            ("A", None),
        ] {
            assert_eq!(variable(line).ok(), value.map(|value| ("A", value)), "{line}");
        }
    }

    #[test]
    fn each_variable_of_the_shipped_file_is_known() {
        let lines = include_str!("../../../deploy/systemd/tessaridb.env").lines();
        for line in lines.filter(|line| !line.starts_with("# ") && line.contains('=')) {
            assert_eq!(variable(line.trim_start_matches('#')).err(), None, "{line}");
        }
    }
}
