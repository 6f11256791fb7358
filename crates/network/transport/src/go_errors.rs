//! Translates errors of the system, of TLS and of connections into Go's texts, which operators
//! search for in the log of etcd.
//!
//! Errors for which Go has no text keep their own. Start with [`of`]. Source: Go's `net` and
//! `crypto/tls` (`alert.go`, `handshake_server.go`).

use std::error::Error;
use std::io;

use rustls::{AlertDescription, InvalidMessage, PeerIncompatible};

/// Text for a connection that the other end has closed.
pub const EOF: &str = "EOF";

/// Text of the innermost cause, because libraries only describe the operation that failed.
pub fn of(error: &(dyn Error + 'static)) -> String {
    let mut next = Some(error);
    while let Some(cause) = next {
        if let Some(cause) = cause.downcast_ref::<io::Error>() {
            return of_io(cause);
        }
        next = cause.source();
    }
    match error.downcast_ref::<hyper::Error>() {
        Some(error) if error.is_incomplete_message() => EOF.to_owned(),
        _ => error.to_string(),
    }
}

/// Text of a system error, or of a TLS error inside an [`io::Error`].
pub fn of_io(error: &io::Error) -> String {
    let inner = error.get_ref();
    if let Some(tls) = inner.and_then(|inner| inner.downcast_ref::<rustls::Error>()) {
        return of_tls(tls);
    }
    if let Some(code) = error.raw_os_error() {
        let text = error.to_string();
        let text = text
            .strip_suffix(&format!(" (os error {code})"))
            .unwrap_or(&text);
        let first = text.chars().take(1).map(|first| first.to_ascii_lowercase());
        return first.chain(text.chars().skip(1)).collect();
    }
    match error.kind() {
        io::ErrorKind::UnexpectedEof => EOF.to_owned(),
        io::ErrorKind::AddrInUse => "address already in use".to_owned(),
        _ => error.to_string(),
    }
}

fn of_tls(error: &rustls::Error) -> String {
    use rustls::Error as Tls;
    match error {
        Tls::NoCertificatesPresented => "tls: client didn't provide a certificate".to_owned(),
        Tls::AlertReceived(alert) => format!("remote error: tls: {}", of_alert(*alert)),
        Tls::InvalidMessage(InvalidMessage::InvalidContentType) => {
            "tls: first record does not look like a TLS handshake".to_owned()
        }
        Tls::PeerIncompatible(PeerIncompatible::NoCipherSuitesInCommon) => {
            "tls: no cipher suite supported by both client and server".to_owned()
        }
        other => format!("tls: {other}"),
    }
}

fn of_alert(alert: AlertDescription) -> String {
    use AlertDescription as Alert;
    let text = match alert {
        Alert::UnexpectedMessage => "unexpected message",
        Alert::BadRecordMac => "bad record MAC",
        Alert::HandshakeFailure => "handshake failure",
        Alert::BadCertificate => "bad certificate",
        Alert::UnsupportedCertificate => "unsupported certificate",
        Alert::CertificateRevoked => "revoked certificate",
        Alert::CertificateExpired => "expired certificate",
        Alert::CertificateUnknown => "unknown certificate",
        Alert::IllegalParameter => "illegal parameter",
        Alert::UnknownCA => "unknown certificate authority",
        Alert::AccessDenied => "access denied",
        Alert::DecodeError => "error decoding message",
        Alert::DecryptError => "error decrypting message",
        Alert::ProtocolVersion => "protocol version not supported",
        Alert::InsufficientSecurity => "insufficient security level",
        Alert::InternalError => "internal error",
        Alert::UnrecognisedName => "unrecognized name",
        Alert::CertificateRequired => "certificate required",
        Alert::NoApplicationProtocol => "no application protocol",
        other => return format!("alert({})", u8::from(other)),
    };
    text.to_owned()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn errors_read_as_in_the_log_of_an_etcd() {
        let tls = |why: rustls::Error| io::Error::new(io::ErrorKind::InvalidData, why);
        for (error, expected) in [
            (rustix::io::Errno::CONNREFUSED.into(), "connection refused"),
            (rustix::io::Errno::HOSTUNREACH.into(), "no route to host"),
            (io::ErrorKind::UnexpectedEof.into(), "EOF"),
            (
                tls(rustls::Error::NoCertificatesPresented),
                "tls: client didn't provide a certificate",
            ),
            (
                tls(rustls::Error::AlertReceived(
                    AlertDescription::BadCertificate,
                )),
                "remote error: tls: bad certificate",
            ),
            (
                tls(rustls::Error::AlertReceived(AlertDescription::UnknownCA)),
                "remote error: tls: unknown certificate authority",
            ),
        ] {
            assert_eq!(of(&error), expected);
        }
    }
}
