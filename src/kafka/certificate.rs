//! Authenticates a new connection by its client certificate.

use crate::call::{KafkaContext, KafkaPeer};
use crate::response::RequestError;
use auth::Subject;
use connections::ConnectionActivity;
use std::sync::Arc;

/// Makes the connection run as the user that was declared for `subject`. If there is no such user, the connection stays
/// anonymous. In both cases, the client may still begin with SASL.
///
/// # Errors
/// This member's catalog lags behind, or the user has too many connections. Close the connection: clients then retry.
pub(crate) async fn authenticate(
    shared: &KafkaContext,
    peer: &Arc<KafkaPeer>,
    activity: &ConnectionActivity,
    subject: &str,
) -> Result<(), RequestError> {
    shared.auth.wait_for_permissions().await?;
    let Some(user) = shared.auth.authenticate_certificate(subject, &peer.origin()) else {
        shared.undeclared_subjects_log.log_limited(|more| {
            tracing::info!(
                more,
                "the client's certificate is ignored, because no user has its subject: {subject}"
            );
        });
        return Ok(());
    };
    let caller = Subject::User(user.clone());
    activity.share.charge_to(shared.auth.account(&caller))?;
    peer.meter.set_subject(&caller);
    peer.authentication.certified(user);
    shared.watch.enter(peer);
    Ok(())
}
