//! `quorate secret`: makes a secret, and prints what is derived from one. No node is asked.

use std::process::ExitCode;

use quorate_security::Secret;
use serde_json::json;

use crate::arguments::SecretVerb;
use crate::error::CliError;
use crate::output::Screen;

pub(crate) fn run(screen: &Screen, verb: &SecretVerb) -> Result<ExitCode, CliError> {
    let (field, text) = match verb {
        SecretVerb::New { algorithm } => {
            ("secret", Secret::generate_for(algorithm.unwrap_or_default()).to_file_text())
        }
        SecretVerb::Ca { file } => ("ca", Secret::read(file)?.client_ca_pem()),
        SecretVerb::Password { file } => ("password", Secret::read(file)?.root_password()),
    };
    if !matches!(verb, SecretVerb::Ca { .. }) {
        screen.make_private();
    }
    if screen.is_json() {
        screen.value(&json!({ field: text.trim_end() }));
    } else {
        screen.line(text.trim_end());
    }
    Ok(ExitCode::SUCCESS)
}
