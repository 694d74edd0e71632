//! Random bytes from the system, and their form as text.

use aws_lc_rs::rand::{SecureRandom, SystemRandom};

/// Shorter than a secret, so that nobody can use a password as a secret by mistake.
pub(crate) const PASSWORD_BYTES: usize = 24;

pub(crate) fn fill(bytes: &mut [u8]) {
    SystemRandom::new().fill(bytes).expect("the system provides random bytes");
}

pub(crate) fn hex(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Returns so many random hex digits.
pub fn random_hex(digits: usize) -> String {
    let mut bytes = vec![0; digits.div_ceil(2)];
    fill(&mut bytes);
    let mut text = hex(&bytes);
    text.truncate(digits);
    text
}

/// Returns a password of 48 hex digits, which needs no escaping in a URL or a shell.
pub fn random_password() -> String {
    random_hex(2 * PASSWORD_BYTES)
}
