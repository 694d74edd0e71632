//! The cluster secret: the content of a secret file.

use std::fmt;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};

use super::algorithm::Algorithm;
use super::authority::{Audience, Authority};
use super::files;
use super::seed::Seed;
use crate::error::Error;

/// One line, or two during a rotation. The first signs, and both are accepted.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret {
    first: Seed,
    second: Option<Seed>,
}

impl Secret {
    /// Makes a random secret of one line.
    pub fn generate() -> Secret {
        Secret::generate_for(Algorithm::default())
    }

    /// Like `generate`, for the CAs of this algorithm.
    pub fn generate_for(algorithm: Algorithm) -> Secret {
        Secret { first: Seed::generate(algorithm), second: None }
    }

    /// Parses the content of a secret file. Empty lines and white space around a line are ignored.
    pub fn parse(text: &str) -> Result<Secret, Error> {
        Secret::parse_lines(text).map_err(|fault| invalid("the secret", &fault))
    }

    /// Reads a secret file.
    pub fn read(path: &Path) -> Result<Secret, Error> {
        if Secret::is_given_as(path) {
            return Err(Error("give the path of the secret file, not the secret itself".to_owned()));
        }
        Secret::parse_lines(&files::read("secret file", path)?)
            .map_err(|fault| invalid(&format!("the secret file {}", path.display()), &fault))
    }

    /// Returns true if `path` is a secret in the place of its file. No error may show it.
    pub fn is_given_as(path: &Path) -> bool {
        path.file_name().is_some_and(|name| Secret::parse(&name.to_string_lossy()).is_ok()) && !path.exists()
    }

    fn parse_lines(text: &str) -> Result<Secret, String> {
        let lines = text.lines().map(str::trim).zip(1..);
        let mut seeds = lines
            .filter(|(line, _)| !line.is_empty())
            .map(|(line, number)| Seed::parse(line).map_err(|fault| format!("line {number} {fault}")));
        let first = seeds.next().ok_or("it is empty")??;
        let second = seeds.next().transpose()?;
        match seeds.next() {
            None => Ok(Secret { first, second }),
            Some(_) => Err("it has more than two lines".into()),
        }
    }

    /// Returns the content of a secret file with this secret.
    pub fn to_file_text(&self) -> String {
        self.seeds().map(|seed| seed.to_line() + "\n").collect()
    }

    /// Returns root's password by the first line.
    pub fn root_password(&self) -> String {
        self.first.root_password()
    }

    /// Returns the SHA-256 of root's password by each line.
    pub fn root_password_hashes(&self) -> Vec<[u8; 32]> {
        let hash = |seed: &Seed| digest(&SHA256, seed.root_password().as_bytes());
        self.seeds().map(|seed| hash(seed).as_ref().try_into().expect("SHA-256 has 32 bytes")).collect()
    }

    /// Returns the certificate of the client CA of each line, in PEM format.
    pub fn client_ca_pem(&self) -> String {
        self.accepted(Audience::Clients).map(|authority| authority.certificate().pem()).collect()
    }

    /// Returns 16 hex digits for each line, by which logs tell secrets apart. They are public: the
    /// subject of the line's client CA ends with them.
    pub fn fingerprints(&self) -> Vec<String> {
        self.accepted(Audience::Clients).map(|authority| authority.fingerprint).collect()
    }

    pub(crate) fn signer(&self, audience: Audience) -> Authority {
        Authority::derive(&self.first, audience)
    }

    pub(crate) fn accepted(&self, audience: Audience) -> impl Iterator<Item = Authority> {
        self.seeds().map(move |seed| Authority::derive(seed, audience))
    }

    fn seeds(&self) -> impl Iterator<Item = &Seed> {
        std::iter::once(&self.first).chain(&self.second)
    }
}

fn invalid(what: &str, fault: &str) -> Error {
    Error(format!(
        "{what} is not valid: {fault}. It must be a line of 64 hex digits, with or without `p384:` before them, \
         as from `quorate secret new`, or two such lines"
    ))
}

impl fmt::Debug for Secret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Secret").finish_non_exhaustive()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::tls::random::hex;

    const LINE: &str = "000102030405060708090a0b0c0d0e0f101112131415161718191a1b1c1d1e1f";

    /// The values were computed with the HKDF and the P-256 of Python's `cryptography`. If one of
    /// them changes, the next release cannot join a cluster, or locks its clients out.
    #[test]
    fn the_derivation_never_changes() {
        let secret = Secret::parse(LINE).unwrap();
        assert_eq!(secret.root_password(), "4fb3c12e3d4e4b994a7c54eb684bdab89f5a2f13614dabf9");
        assert_eq!(
            hex(&secret.root_password_hashes().concat()),
            "77d029e8747802bfc573e305dcc46533194d134094e204b8097d57701604a18f"
        );
        let peer_key = "043fff7b05c39d7484e338e21300461a55d02353dfc94131366d080f2ab8eede2b\
                        9624e867509e330fc77d65ba9eae42b0d35f6bb47b6961b3b9d6f5cf1ee25fc2";
        let client_key = "0488cd3f24a5a36b215078de2bc4cb102e18f37cb9391b01664f0c717f9ce3eedc\
                          1141b586b34ba49be1eef8fc469965751988249bb07b5e8df21b21508540cc2b";
        for (audience, key, subject) in [
            (Audience::Peers, peer_key, "Quorate peer CA a025457817e9a40a"),
            (Audience::Clients, client_key, "Quorate client CA 2acfa68046b23318"),
        ] {
            let certificate = hex(secret.signer(audience).certificate().der());
            assert!(certificate.contains(key) && certificate.contains(&hex(subject.as_bytes())), "{subject}");
        }
        assert_eq!(secret.fingerprints(), ["2acfa68046b23318"]);
    }

    /// Verifiers also compare the subject's encoding and the key identifier with a stored `ca.pem`.
    #[test]
    fn the_ca_certificate_always_has_the_same_bytes() {
        assert_eq!(Secret::parse(LINE).unwrap().client_ca_pem(), include_str!("test_vector_ca.pem"));
    }

    /// The fingerprints were computed with Python's `cryptography`.
    #[test]
    fn a_line_names_its_algorithm() {
        let named = |name| Secret::parse(&format!("{name}{LINE}")).unwrap();
        let secret = named("p384:");
        assert_eq!(secret.signer(Audience::Peers).fingerprint, "2fbd7c2421ad43d8");
        assert_eq!(secret.fingerprints(), ["9d5dd08a3ad59b5d"]);
        assert_eq!(secret.client_ca_pem(), include_str!("test_vector_ca_p384.pem"));
        assert_eq!(secret.root_password(), named("").root_password());
        assert_eq!(named("P-384: ").to_file_text(), format!("p384:{LINE}\n"));
        assert_eq!(named("p256:"), named(""));
        assert!(Secret::is_given_as(Path::new(&format!("p384:{LINE}"))));
    }

    #[test]
    fn editors_do_not_change_a_secret() {
        let upper = LINE.to_uppercase();
        for text in [format!("{LINE}\r\n"), format!("\n \t{upper} \n\n")] {
            assert_eq!(Secret::parse(&text).unwrap().to_file_text(), format!("{LINE}\n"));
        }
    }

    #[test]
    fn the_first_line_signs_and_both_are_accepted() {
        let (first, second) = (Secret::generate(), Secret::generate());
        let both = Secret::parse(&(first.to_file_text() + &second.to_file_text())).unwrap();
        assert_eq!(both.root_password(), first.root_password());
        assert_ne!(first.root_password(), second.root_password());
        assert_eq!(both.client_ca_pem(), first.client_ca_pem() + &second.client_ca_pem());
        assert_eq!(
            both.root_password_hashes(),
            [first.root_password_hashes(), second.root_password_hashes()].concat()
        );
    }

    #[test]
    fn errors_name_the_line_but_never_show_it() {
        for (text, fault) in [
            (" \n".to_owned(), "it is empty"),
            (format!("p521:{LINE}"), "line 1 names an unknown algorithm"),
            (format!("{LINE}:p384"), "line 1 names an unknown algorithm"),
            (LINE[1..].to_owned(), "line 1 has 63 digits"),
            (format!("{LINE}\n\n{LINE}0"), "line 3 has 65 digits"),
            (format!("+{}", &LINE[1..]), "line 1 has a character that is not a hex digit"),
            (format!("é{}", &LINE[2..]), "line 1 has a character that is not a hex digit"),
            (format!("{LINE}\n{LINE}\n{LINE}"), "it has more than two lines"),
        ] {
            let error = Secret::parse(&text).unwrap_err().to_string();
            assert!(error.contains(fault) && !error.contains("0a0b0c"), "{error}");
        }
        assert!(!Secret::read(Path::new(LINE)).unwrap_err().to_string().contains("0a0b0c"));
        assert_eq!(format!("{:?}", Secret::generate()), "Secret { .. }");
    }
}
