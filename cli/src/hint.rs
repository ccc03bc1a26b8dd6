//! Command lines that messages and pages suggest. Each names the data directory, so that it can be pasted into a shell.

use std::borrow::Cow;
use std::fmt::Display;
use std::path::Path;
use std::sync::OnceLock;

use crate::cli::{Cli, Command, DEFAULT_DIR};

/// The start of every suggested command line.
static PROGRAM: OnceLock<String> = OnceLock::new();

/// Sets the directory that hints name. They leave out the default one.
pub(crate) fn set_directory(cli: &Cli) {
    let dir = &cli.common.dir;
    let named = match cli.command {
        // The reader of a page has a shell with another working directory.
        Command::Ui(_) => std::path::absolute(dir).unwrap_or_else(|_| dir.clone()),
        _ if dir == Path::new(DEFAULT_DIR) && std::env::var_os("THALWEG_DIR").is_none() => return,
        _ if dir.to_string_lossy().starts_with('-') => Path::new(".").join(dir),
        _ => dir.clone(),
    };
    PROGRAM.get_or_init(|| format!("thalweg -d {}", quoted(&named.to_string_lossy())));
}

/// Returns the command line with these arguments. A group's name in them must be [`quoted`]; a topic's never needs that.
pub(crate) fn command_line(arguments: impl Display) -> String {
    format!("{} {arguments}", PROGRAM.get().map_or("thalweg", String::as_str))
}

/// Returns the [`command_line`] in backticks, for a message.
pub(crate) fn hint(arguments: impl Display) -> String {
    format!("`{}`", command_line(arguments))
}

/// Returns a message of the library that suggests commands, and then the way to run them on this directory.
pub(crate) fn with_directory(message: impl Display) -> String {
    match PROGRAM.get() {
        Some(program) => format!("{message}; for this directory, begin such a command with `{program}`"),
        None => message.to_string(),
    }
}

/// Quotes `word` for a POSIX shell, if necessary. It adds no backslash, because messages on a terminal escape those.
pub(crate) fn quoted(word: &str) -> Cow<'_, str> {
    let is_plain = |character: char| character.is_ascii_alphanumeric() || "/._-+:,@".contains(character);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.into()
    } else {
        format!("'{}'", word.replace('\'', r#"'"'"'"#)).into()
    }
}
