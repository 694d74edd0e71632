//! One line of a secret file, and the keys and the password that HKDF-SHA-256 derives from it.
//!
//! The salt and the labels never change: nodes of all releases must derive the same CAs, and
//! clients store the client CA and root's password.

use aws_lc_rs::hkdf;

use super::algorithm::Algorithm;
use super::random::{self, PASSWORD_BYTES};

const SALT: &[u8] = b"quorate secret 1";
const SEED_BYTES: usize = 32;

#[derive(Clone, PartialEq, Eq)]
pub(crate) struct Seed {
    algorithm: Algorithm,
    bytes: [u8; SEED_BYTES],
}

pub(crate) enum SigningKey {
    P256(p256::ecdsa::SigningKey),
    P384(p384::ecdsa::SigningKey),
}

impl Seed {
    pub(crate) fn generate(algorithm: Algorithm) -> Seed {
        let mut bytes = [0; SEED_BYTES];
        random::fill(&mut bytes);
        Seed { algorithm, bytes }
    }

    /// Parses `[algorithm:]digits`. The error completes the sentence "line 1 …".
    pub(crate) fn parse(line: &str) -> Result<Seed, String> {
        let (name, digits) = line.split_once(':').unwrap_or(("p256", line));
        let algorithm = name.parse().map_err(|known| format!("names an unknown algorithm; {known}"))?;
        let digits: Option<Vec<u8>> = digits
            .trim()
            .chars()
            .map(|c| c.to_digit(16).and_then(|digit| u8::try_from(digit).ok()))
            .collect();
        let digits = digits.ok_or("has a character that is not a hex digit")?;
        if digits.len() != 2 * SEED_BYTES {
            return Err(format!("has {} digits", digits.len()));
        }
        Ok(Seed { algorithm, bytes: std::array::from_fn(|i| digits[2 * i] << 4 | digits[2 * i + 1]) })
    }

    pub(crate) fn to_line(&self) -> String {
        match self.algorithm {
            // Release 0.2.0 reads only this form.
            Algorithm::P256 => random::hex(&self.bytes),
            Algorithm::P384 => format!("p384:{}", random::hex(&self.bytes)),
        }
    }

    pub(crate) fn root_password(&self) -> String {
        random::hex(&self.derive::<PASSWORD_BYTES>(&[b"root password"]))
    }

    /// Derives a key. If an output is no valid key, which is rare, the next counter is tried.
    pub(crate) fn signing_key(&self, label: &str) -> SigningKey {
        let key = |counter| match self.algorithm {
            Algorithm::P256 => {
                let bytes = self.derive::<32>(&[label.as_bytes(), &[counter]]);
                p256::ecdsa::SigningKey::from_slice(&bytes).map(SigningKey::P256).ok()
            }
            // With the same info, this key would begin with the P-256 key of the same digits.
            Algorithm::P384 => {
                let bytes = self.derive::<48>(&[b"p384 ", label.as_bytes(), &[counter]]);
                p384::ecdsa::SigningKey::from_slice(&bytes).map(SigningKey::P384).ok()
            }
        };
        (0..=u8::MAX).find_map(key).expect("one of 256 outputs is a valid key")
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
            .extract(&self.bytes)
            .expand(info, Length(BYTES))
            .and_then(|material| material.fill(&mut output))
            .expect("HKDF yields up to 8,160 bytes");
        output
    }
}
