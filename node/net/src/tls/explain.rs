//! Causes and remedies for the failed handshakes whose errors say little.

use std::{error::Error as StdError, io, iter};

use rustls::{AlertDescription, CertificateError as Problem, Error, InvalidMessage};

/// Explains the error of an outgoing connection, if one of its causes is such a handshake.
pub fn explain_tls(error: &(dyn StdError + 'static)) -> Option<&'static str> {
    iter::successors(Some(error), |error| cause(*error)).find_map(|error| sentence(error.downcast_ref()?))
}

fn cause<'a>(error: &'a (dyn StdError + 'static)) -> Option<&'a (dyn StdError + 'static)> {
    // The `source` of an I/O error skips the error that it wraps.
    match error.downcast_ref::<io::Error>() {
        Some(error) => Some(error.get_ref()?),
        None => error.source(),
    }
}

fn sentence(error: &Error) -> Option<&'static str> {
    let problem = match error {
        Error::InvalidCertificate(problem) => problem,
        Error::AlertReceived(AlertDescription::HandshakeFailure) => {
            return Some(
                "the server has refused the handshake; it may demand a client certificate, or have only old ciphers or a \
                 P-521 key",
            );
        }
        Error::AlertReceived(AlertDescription::NoApplicationProtocol) => {
            return Some("the port serves another protocol, such as gRPC instead of HTTPS; check the port");
        }
        Error::InvalidMessage(InvalidMessage::InvalidContentType) => {
            return Some(
                "the server doesn't answer with TLS; check the port, and whether it needs plain text",
            );
        }
        _ => return None,
    };
    // rustls passes some errors of its verifier on without a variant of its own.
    let is_named = |name| matches!(problem, Problem::Other(other) if other.to_string().contains(name));
    Some(match problem {
        Problem::UnsupportedSignatureAlgorithmContext { .. }
        | Problem::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => {
            "the server's certificate is signed with an unsupported algorithm, such as SHA-1 or P-521; sign it with \
             SHA-256, by a CA with RSA, P-256, P-384 or Ed25519"
        }
        Problem::BadSignature => {
            "a signature of the server doesn't verify; its key may be RSA with fewer than 2,048 bits, or not that of its \
             certificate, or another CA of the same name has signed it"
        }
        _ if is_named("CaUsedAsEndEntity") => {
            "the server's certificate is that of a CA (CA:TRUE), and isn't trusted; give this very certificate as the \
             CA (for a check: with SSL_CERT_FILE where it runs, or else set TLSSkipVerify)"
        }
        _ if is_named("UnsupportedCertVersion") => {
            "the server's certificate is of X.509 version 1, which has no names; issue it with a subjectAltName"
        }
        _ if is_named("UnsupportedCriticalExtension") => {
            "the server's certificate has an unknown extension that is marked critical; issue it without that mark"
        }
        _ => return None,
    })
}
