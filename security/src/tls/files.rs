//! Reads the small files that hold secrets, keys and certificates.

use std::fs::File;
use std::io::Read;
use std::path::Path;

use rustls::pki_types::CertificateDer;
use rustls::pki_types::pem::PemObject;

use crate::error::Error;
use crate::input::file_text;

/// Twenty times a system's bundle of CAs. A wrong path, such as a device, must not fill the memory.
const MAX_FILE_BYTES: u64 = 4 << 20;
const PEM_START: &str = "-----BEGIN";

/// Reads a text file. `what` names the file in errors.
pub(crate) fn read(what: &str, path: &Path) -> Result<String, Error> {
    let mut bytes = Vec::new();
    File::open(path)
        .and_then(|file| file.take(MAX_FILE_BYTES + 1).read_to_end(&mut bytes))
        .map_err(|error| Error(format!("cannot read the {what} {}: {error}", path.display())))?;
    if bytes.len() as u64 > MAX_FILE_BYTES {
        return Err(Error(format!("the {what} {} is larger than 4 MiB; check the path", path.display())));
    }
    // The comments in a bundle of CAs may have any encoding.
    let text = file_text(&bytes).unwrap_or_else(|lossy| lossy);
    if !text.contains(PEM_START) && text.replace('\0', "").contains(PEM_START) {
        let path = path.display();
        return Err(Error(format!(
            "the {what} {path} is in UTF-32, or in UTF-16 without a mark; save it as UTF-8"
        )));
    }
    Ok(text)
}

/// Reads one or more certificates in PEM format.
pub(crate) fn read_certificates(what: &str, path: &Path) -> Result<Vec<CertificateDer<'static>>, Error> {
    // The parser's error is left out: it may quote a key that is in the same file.
    CertificateDer::pem_slice_iter(read(what, path)?.as_bytes())
        .collect::<Result<Vec<_>, _>>()
        .ok()
        .filter(|certificates| !certificates.is_empty())
        .ok_or_else(|| {
            Error(format!(
                "the {what} {} must hold whole certificates in PEM format (-----BEGIN CERTIFICATE-----)",
                path.display()
            ))
        })
}
