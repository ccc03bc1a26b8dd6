//! The `thalweg users` subcommand, which edits the server's credentials file.

use std::io::{self, BufRead, IsTerminal, Read};
use std::path::PathBuf;

use clap::{Args, Subcommand};
use serde_json::json;
use thalweg::server::{list_users, remove_user, set_password};

use crate::cli::GlobalOptions;
use crate::failure::{Result, failed};

/// Maximum number of bytes to read for a piped password, which exceeds any valid password.
const MAX_LINE_BYTES: u64 = 4096;

const EXAMPLES: &str = "\
Examples:
  thalweg users add alice --credentials users            prompt for the password
  thalweg users add sensor --credentials users < secret  read it from the first line
  thalweg users remove alice --credentials users";

/// Manage the users of `thalweg serve`, even while it is running
#[derive(Args, Debug)]
#[command(after_help = EXAMPLES)]
pub(crate) struct Users {
    #[command(subcommand)]
    action: UsersCommand,
}

#[derive(Debug, Subcommand)]
enum UsersCommand {
    /// List the users
    List {
        /// The credentials file
        #[arg(long, value_name = "FILE")]
        credentials: PathBuf,
    },
    /// Add a user, or change a user's password
    Add(UserArgs),
    /// Remove a user
    Remove(UserArgs),
}

#[derive(Args, Debug)]
struct UserArgs {
    name: String,
    /// The credentials file
    #[arg(long, value_name = "FILE")]
    credentials: PathBuf,
}

impl Users {
    pub(crate) fn run(&self, common: &GlobalOptions) -> Result<()> {
        let mut out = common.output();
        match &self.action {
            UsersCommand::List { credentials } => {
                list_users(credentials)?.iter().try_for_each(|name| out.report(&json!({"user": name}), name))?;
            }
            UsersCommand::Add(UserArgs { name, credentials }) => {
                set_password(credentials, name, &read_password()?)?;
                out.json(&json!({"user": name, "added": true}))?;
            }
            UsersCommand::Remove(UserArgs { name, credentials }) => {
                if !remove_user(credentials, name)? {
                    return failed(format!("{} has no user {name}", credentials.display()));
                }
                out.json(&json!({"user": name, "removed": true}))?;
            }
        }
        Ok(out.flush()?)
    }
}

fn read_password() -> Result<String> {
    if !io::stdin().is_terminal() {
        let line = io::stdin().lock().take(MAX_LINE_BYTES).lines().next().transpose();
        let line = line.or_else(|error| failed(format!("cannot read the password: {error}")))?.unwrap_or_default();
        return Ok(line.trim_start_matches('\u{feff}').to_owned());
    }
    let password = rpassword::prompt_password("Password: ")?;
    if password == rpassword::prompt_password("Repeat password: ")? {
        Ok(password)
    } else {
        failed("the two passwords differ")
    }
}
