//! One line of a secret file, and the keys and the password that HKDF-SHA-256 derives from it.
//!
//! The salt and the labels never change: nodes of all releases must derive the same CAs, and
//! clients store the client CA and root's password.

use aws_lc_rs::hkdf;
use p256::ecdsa::SigningKey;

use super::random::{self, PASSWORD_BYTES};

const SALT: &[u8] = b"quorate secret 1";
const SEED_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Seed([u8; SEED_BYTES]);

impl Seed {
    pub(crate) fn generate() -> Seed {
        let mut bytes = [0; SEED_BYTES];
        random::fill(&mut bytes);
        Seed(bytes)
    }

    /// Parses 64 hex digits. The error completes the sentence "line 1 …".
    pub(crate) fn parse(line: &str) -> Result<Seed, String> {
        let digits: Option<Vec<u8>> =
            line.chars().map(|c| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok())).collect();
        let digits = digits.ok_or("has a character that is no hex digit")?;
        if digits.len() != 2 * SEED_BYTES {
            return Err(format!("has {} digits", digits.len()));
        }
        Ok(Seed(std::array::from_fn(|i| digits[2 * i] << 4 | digits[2 * i + 1])))
    }

    pub(crate) fn to_hex(&self) -> String {
        random::hex(&self.0)
    }

    pub(crate) fn root_password(&self) -> String {
        random::hex(&self.derive::<PASSWORD_BYTES>(&[b"root password"]))
    }

    /// Derives a P-256 key. One output in 2^32 is no valid key; then the next counter is tried.
    pub(crate) fn signing_key(&self, label: &str) -> SigningKey {
        (0..=u8::MAX)
            .find_map(|counter| {
                SigningKey::from_slice(&self.derive::<32>(&[label.as_bytes(), &[counter]])).ok()
            })
            .expect("one of 256 outputs is a valid key")
    }

    fn derive<const BYTES: usize>(&self, info: &[&[u8]]) -> [u8; BYTES] {
        struct Length(usize);
        impl hkdf::KeyType for Length {
            fn len(&self) -> usize {
                self.0
            }
        }
        let mut output = [0; BYTES];
        hkdf::Salt::new(hkdf::HKDF_SHA256, SALT)
            .extract(&self.0)
            .expand(info, Length(BYTES))
            .and_then(|material| material.fill(&mut output))
            .expect("HKDF yields up to 8,160 bytes");
        output
    }
}
