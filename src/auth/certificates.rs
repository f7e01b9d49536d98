//! Authenticates clients by the subject of a certificate. The TLS handshake has verified that certificate.

use super::authentication::Auth;
use super::principal::{Origin, Principal};

/// The outcome label in the audit log and the metrics.
const CERTIFICATE: &str = "certificate";

impl Auth {
    /// The user that was declared for `subject`, if any. Call [`Self::wait_for_permissions`] first.
    pub fn authenticate_certificate(&self, subject: &str, origin: &Origin) -> Option<Principal> {
        let view = self.view();
        let user = view.user_with_subject(subject)?;
        let authentications = &self.metrics.authentications;
        authentications.get_or_create(&[("outcome", CERTIFICATE)]).inc();
        self.audit().authentication(&user.name, origin, CERTIFICATE, true);
        Some(Principal {
            name: user.name.as_str().into(),
            id: user.id,
            credential: user.credential,
        })
    }
}
