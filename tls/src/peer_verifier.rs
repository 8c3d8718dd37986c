//! Lets only the peers of a process complete a handshake with its peer listener.

use std::sync::Arc;

use rustls::client::danger::HandshakeSignatureValid;
use rustls::pki_types::{CertificateDer, UnixTime};
use rustls::server::danger::{ClientCertVerified, ClientCertVerifier};
use rustls::{CertificateError, DigitallySignedStruct, DistinguishedName, Error, OtherError, SignatureScheme};

use crate::{Identity, NoIdentity, PeerCertificate};

/// Adds one check to the standard verifier: the certificate must have the cluster and the role of `own`.
#[derive(Debug)]
pub(crate) struct PeerVerifier {
    pub standard: Arc<dyn ClientCertVerifier>,
    pub own: Identity,
}

impl PeerVerifier {
    fn check_role(&self, certificate: &CertificateDer<'_>) -> Result<(), NoIdentity> {
        let PeerCertificate { identity, .. } = PeerCertificate::of_verified(Some(certificate), self.own.cluster)?;
        if identity.node_id().is_some_and(|id| self.own.peer(id) == identity) {
            return Ok(());
        }
        Err(NoIdentity::Invalid(format!("{} is not a peer of {}", identity.subject, self.own.subject)))
    }
}

impl ClientCertVerifier for PeerVerifier {
    fn verify_client_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        now: UnixTime,
    ) -> Result<ClientCertVerified, Error> {
        let verified = self.standard.verify_client_cert(certificate, intermediates, now)?;
        self.check_role(certificate).map_err(|reason| CertificateError::Other(OtherError(Arc::new(reason))))?;
        Ok(verified)
    }

    fn client_auth_mandatory(&self) -> bool {
        true
    }

    fn root_hint_subjects(&self) -> &[DistinguishedName] {
        self.standard.root_hint_subjects()
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls12_signature(message, certificate, signature)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        self.standard.verify_tls13_signature(message, certificate, signature)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.standard.supported_verify_schemes()
    }
}
