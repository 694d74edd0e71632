//! A certificate authority (CA) that is derived from the secret.
//!
//! Its certificate has the same bytes wherever it is made, because it is signed deterministically
//! (RFC 6979). All certificates are valid from 1970 to 9999, so a wrong clock refuses none.

use aws_lc_rs::digest::{SHA256, digest};
use p256::ecdsa::signature::Signer;
use rcgen::{
    BasicConstraints, Certificate, CertificateParams, DnType, ExtendedKeyUsagePurpose, IsCa, Issuer, KeyPair,
    KeyUsagePurpose, PKCS_ECDSA_P256_SHA256, PKCS_ECDSA_P384_SHA384, PublicKeyData as _, SignatureAlgorithm,
    date_time_ymd,
};
use rustls::pki_types::PrivateKeyDer;
use rustls::sign::CertifiedKey;

use super::provider::provider;
use super::random::hex;
use super::seed::{Seed, SigningKey};
use crate::error::Error;

/// Who trusts a CA. The two have different keys, so neither's certificates pass for the other's.
#[derive(Clone, Copy)]
pub(crate) enum Audience {
    Peers,
    Clients,
}

pub(crate) struct Authority {
    pub(crate) fingerprint: String,
    audience: Audience,
    params: CertificateParams,
    key: DerivedKey,
}

impl Authority {
    pub(crate) fn derive(seed: &Seed, audience: Audience) -> Authority {
        let label = match audience {
            Audience::Peers => "peer CA",
            Audience::Clients => "client CA",
        };
        let key = DerivedKey::new(seed.signing_key(label));
        // Some verifiers try only the first CA with a matching subject, and a rotation needs two.
        let fingerprint = hex(&digest(&SHA256, &key.public).as_ref()[..8]);
        let mut params = CertificateParams::default();
        set_subject_and_validity(&mut params, &format!("Quorate {label} {fingerprint}"));
        params.is_ca = IsCa::Ca(BasicConstraints::Constrained(0));
        params.key_usages = vec![KeyUsagePurpose::KeyCertSign, KeyUsagePurpose::CrlSign];
        Authority { fingerprint, audience, params, key }
    }

    pub(crate) fn certificate(&self) -> Certificate {
        self.params.self_signed(&self.key).expect("the parameters are fixed, and valid")
    }

    /// Makes a random key, and a certificate for it with these host names and IP addresses.
    pub(crate) fn issue(&self, names: Vec<String>) -> Result<CertifiedKey, Error> {
        let mut params = CertificateParams::new(names)?;
        set_subject_and_validity(&mut params, "Quorate node");
        // Strict verifiers demand both key identifiers. rcgen writes the subject's only together
        // with the basic constraints.
        params.is_ca = IsCa::ExplicitNoCa;
        params.use_authority_key_identifier_extension = true;
        params.key_usages = vec![KeyUsagePurpose::DigitalSignature];
        params.extended_key_usages = match self.audience {
            Audience::Peers => vec![ExtendedKeyUsagePurpose::ServerAuth, ExtendedKeyUsagePurpose::ClientAuth],
            Audience::Clients => vec![ExtendedKeyUsagePurpose::ServerAuth],
        };
        let key = KeyPair::generate_for(self.key.algorithm())?;
        let certificate = params.signed_by(&key, &Issuer::from_params(&self.params, &self.key))?;
        let key = PrivateKeyDer::Pkcs8(key.serialize_der().into());
        Ok(CertifiedKey::from_der(vec![certificate.into()], key, &provider())?)
    }
}

fn set_subject_and_validity(params: &mut CertificateParams, common_name: &str) {
    params.distinguished_name = rcgen::DistinguishedName::new();
    params.distinguished_name.push(DnType::CommonName, common_name);
    params.not_before = date_time_ymd(1970, 1, 1);
    // Not the year's last second, which overflows in libraries that convert it to local time.
    params.not_after = date_time_ymd(9999, 1, 1);
}

/// Lets rcgen sign with a key of p256 or p384. The signatures of AWS-LC are not deterministic.
struct DerivedKey {
    private: SigningKey,
    /// The uncompressed point.
    public: Vec<u8>,
}

impl DerivedKey {
    fn new(private: SigningKey) -> DerivedKey {
        let public = match &private {
            SigningKey::P256(key) => key.verifying_key().to_sec1_point(false).as_bytes().to_vec(),
            SigningKey::P384(key) => key.verifying_key().to_sec1_point(false).as_bytes().to_vec(),
        };
        DerivedKey { private, public }
    }
}

impl rcgen::PublicKeyData for DerivedKey {
    fn der_bytes(&self) -> &[u8] {
        &self.public
    }

    fn algorithm(&self) -> &'static SignatureAlgorithm {
        match self.private {
            SigningKey::P256(_) => &PKCS_ECDSA_P256_SHA256,
            SigningKey::P384(_) => &PKCS_ECDSA_P384_SHA384,
        }
    }
}

impl rcgen::SigningKey for DerivedKey {
    fn sign(&self, message: &[u8]) -> Result<Vec<u8>, rcgen::Error> {
        let der = match &self.private {
            SigningKey::P256(key) => {
                key.try_sign(message).map(|signature: p256::ecdsa::Signature| signature.to_der().to_bytes())
            }
            SigningKey::P384(key) => {
                key.try_sign(message).map(|signature: p384::ecdsa::Signature| signature.to_der().to_bytes())
            }
        };
        der.map(Vec::from).map_err(|_| rcgen::Error::RemoteKeyError)
    }
}
