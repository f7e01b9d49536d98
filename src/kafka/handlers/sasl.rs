//! SaslHandshake (17), SaslAuthenticate (36), and SASL tokens without a request header.

use crate::authentication::Admission;
use crate::call::KafkaCall;
use crate::plain;
use crate::response::{KafkaResponse, RequestError};
use auth::{AuthenticationError, Subject};
use bytes::{Bytes, BytesMut};
use kafka_protocol::ResponseError;
use kafka_protocol::messages::{
    ApiKey, ApiVersionsResponse, SaslAuthenticateRequest, SaslAuthenticateResponse, SaslHandshakeRequest,
    SaslHandshakeResponse,
};
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;
use tokio::time::Instant;

/// The only supported SASL mechanism. The store keeps Argon2id hashes, and SCRAM would need a second secret per
/// password.
const PLAIN: &str = "PLAIN";
/// Delay of the response to a failed authentication (`connection.failed.authentication.delay.ms`).
const REFUSAL_DELAY: Duration = Duration::from_millis(100);

/// Accepts PLAIN. For any other mechanism, the response lists PLAIN, and the connection closes, as in Kafka.
pub(crate) fn handshake(call: &KafkaCall, request: &SaslHandshakeRequest) -> Result<KafkaResponse, RequestError> {
    let mechanisms = vec![StrBytes::from_static_str(PLAIN)];
    let response = SaslHandshakeResponse::default().with_mechanisms(mechanisms);
    if &*request.mechanism == PLAIN {
        call.peer.authentication.agreed(call.version >= 1, Instant::now());
        return call.encode(&response).map(KafkaResponse::Whole);
    }
    call.peer.authentication.failed();
    let response = response.with_error_code(ResponseError::UnsupportedSaslMechanism.code());
    let bytes = call.encode(&response)?;
    Ok(KafkaResponse::Last(bytes, RequestError::Mechanism))
}

pub(crate) async fn authenticate(
    call: &KafkaCall,
    request: SaslAuthenticateRequest,
) -> Result<KafkaResponse, RequestError> {
    let response = SaslAuthenticateResponse::default().with_error_message(None);
    match check(call, request.auth_bytes).await? {
        Ok(lifetime) => {
            let response = match call.version {
                1.. => response.with_session_lifetime_ms(lifetime),
                _ => response,
            };
            call.encode(&response).map(KafkaResponse::Whole)
        }
        Err(why) => {
            let response = response
                .with_error_code(ResponseError::SaslAuthenticationFailed.code())
                .with_error_message(Some(StrBytes::from_string(why)));
            let bytes = call.encode(&response)?;
            Ok(KafkaResponse::Last(bytes, RequestError::AuthenticationRefused))
        }
    }
}

/// Checks a SASL token that the client sent without a request header, as it does after SaslHandshake version 0. On
/// success, the response is an empty frame. After an error, the connection closes without a response.
pub(crate) async fn token(call: &KafkaCall, token: Bytes) -> Result<KafkaResponse, RequestError> {
    check(call, token)
        .await?
        .map_err(|_| RequestError::AuthenticationRefused)?;
    // Success is an empty frame: only the four bytes of its length, 0.
    Ok(KafkaResponse::Whole(BytesMut::zeroed(4)))
}

/// Checks the name and password in a SASL PLAIN token. Returns the lifetime of the authentication in milliseconds, or
/// the reason for the refusal.
///
/// Returns `RequestError` if the password could not be checked, or does not match a catalog that may be outdated. That
/// closes the connection. Clients retry after a closed connection, but not after a refusal.
async fn check(call: &KafkaCall, token: Bytes) -> Result<Result<i64, String>, RequestError> {
    let authentication = &call.peer.authentication;
    let outcome = match plain::parse(&token) {
        Err(why) => Err(why.to_owned()),
        // The store has no users, so credentials are ignored.
        Ok(_) if call.view().is_open() => Ok(Subject::Anonymous),
        Ok(plain) => {
            let origin = call.peer.origin();
            let auth = &call.shared.auth;
            let again = matches!(authentication.subject(), Subject::User(user) if &*user.name == plain.name);
            let authenticated = if again {
                auth.reauthenticate(plain.name, plain.password, &origin).await
            } else {
                auth.authenticate(plain.name, plain.password, &origin).await
            };
            if matches!(
                authenticated,
                Err(AuthenticationError::Unconfirmed | AuthenticationError::Crowded | AuthenticationError::Busy)
            ) {
                authentication.failed();
                return Err(RequestError::AuthenticationRefused);
            }
            authenticated.map(Subject::User).map_err(|error| error.to_string())
        }
    };
    drop(token);
    let outcome = outcome.and_then(|subject| {
        authentication
            .succeeded(subject, Instant::now())
            .ok_or_else(|| "a connection can't change its user; open a new one".to_owned())
    });
    if outcome.is_ok() && authentication.is_user() {
        call.shared.watch.enter(&call.peer);
    }
    if outcome.is_err() {
        authentication.failed();
        // Delay the response, to slow down password guessing.
        tokio::select! {
            () = tokio::time::sleep(REFUSAL_DELAY) => {}
            () = call.shared.stopping.cancelled() => {}
        }
    }
    Ok(outcome)
}

/// Encodes ILLEGAL_SASL_STATE (34) as a response to the request.
pub(crate) fn illegal_state(call: &KafkaCall, admission: &Admission) -> Result<KafkaResponse, RequestError> {
    let code = ResponseError::IllegalSaslState.code();
    let bytes = match call.api.key {
        ApiKey::SaslHandshake => call.encode(&SaslHandshakeResponse::default().with_error_code(code)),
        ApiKey::SaslAuthenticate => {
            let why = StrBytes::from_static_str(
                "no SASL handshake preceded this request, or the connection is already authenticated",
            );
            let response = SaslAuthenticateResponse::default();
            call.encode(&response.with_error_code(code).with_error_message(Some(why)))
        }
        _ => call.encode(&ApiVersionsResponse::default().with_error_code(code)),
    }?;
    Ok(match admission {
        Admission::IllegalStateAndClose => {
            KafkaResponse::Last(bytes, RequestError::AuthenticationRequired(call.api.key))
        }
        _ => KafkaResponse::Whole(bytes),
    })
}
