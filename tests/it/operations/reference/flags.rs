//! Turns the output of `--help` into tables of flags.

use super::{code_list, table};
use harness::paths;
use std::process::Command;

const HEAD: [&str; 4] = ["flag", "variable", "default", "meaning"];
/// Begins each line that describes a flag.
const INDENT: &str = "          ";

/// A flag, with the lines that describe it.
struct Flag {
    heading: String,
    usage: String,
    lines: Vec<String>,
}

impl Flag {
    /// The meaning is the first sentence of the help, and any that explains the value 0.
    fn row(&self) -> [String; 4] {
        let whole = self.lines.join(" ");
        let bracket = |start: &str| Some(whole.split_once(start)?.1.split_once(']')?.0);
        let paragraph = self.lines.split(String::is_empty).next().expect("a text").join(" ");
        let prose = paragraph.split(" [").next().unwrap_or_default();
        let sentences = Vec::from_iter(prose.split(". "));
        let default = bracket("[default: ").or_else(|| sentences.iter().find_map(|one| one.strip_prefix("Default: ")));
        let mut meaning = sentences[0].to_owned();
        if let Some(zero) = sentences.iter().find(|one| one.starts_with("0: ")) {
            meaning += &format!(". {zero}");
        }
        let listed = self.lines.iter().filter_map(|line| line.strip_prefix("- "));
        let values = code_list(listed.filter_map(|line| line.split(':').next()));
        if !values.is_empty() {
            meaning += &format!(": {values}");
        }
        [
            code_list([self.usage.replace(['<', '>'], "")]),
            code_list(bracket("[env: ").map(|variable| variable.trim_end_matches('='))),
            default.unwrap_or_default().to_owned(),
            meaning,
        ]
    }
}

/// The arguments and flags of a command, in the order of its help.
fn read(command: &[&str]) -> Vec<Flag> {
    // The help shows the values of the variables that are set.
    let output = Command::new(paths::broker())
        .args(command)
        .arg("--help")
        .env_clear()
        .output();
    let help = String::from_utf8(output.expect("the program runs").stdout).expect("UTF-8");
    let mut flags = Vec::<Flag>::new();
    let mut heading = "";
    for line in help.lines() {
        if line.is_empty() || line.starts_with(INDENT) {
            if let Some(flag) = flags.last_mut() {
                flag.lines.push(line.trim().to_owned());
            }
        } else if !line.starts_with(' ') {
            heading = line.trim_end_matches(':');
        } else {
            flags.push(Flag {
                heading: heading.to_owned(),
                usage: line.trim().to_owned(),
                lines: Vec::new(),
            });
        }
    }
    // The other entries are commands, examples, --help and --version.
    flags.retain(|flag| flag.usage.starts_with("--") || flag.heading == "Arguments");
    flags
}

/// One table for the flags of a command.
pub(super) fn of_command(command: &[&str]) -> String {
    table(HEAD, read(command).iter().map(Flag::row))
}

/// A table for each heading in the help of a node.
pub(super) fn of_node() -> String {
    let mut flags = read(&[]);
    // These are the flags of the shell.
    flags.retain(|flag| flag.heading != "TessariQL");
    let is_general = |flag: &Flag| ["Arguments", "Options"].contains(&flag.heading.as_str());
    let groups = flags.chunk_by(|one, next| one.heading == next.heading || is_general(next));
    let tables = groups.map(|group| {
        let text = table(HEAD, group.iter().map(Flag::row));
        if is_general(&group[0]) {
            text
        } else {
            format!("\n### {}\n\n{text}", group[0].heading)
        }
    });
    tables.collect()
}
