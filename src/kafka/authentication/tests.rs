use super::*;
use storage::ids::UserId;

const OPEN: Result<(), NotAuthenticated> = Ok(());
const STANDS: Result<(), NotAuthenticated> = Ok(());
const WANTED: Result<(), NotAuthenticated> = Err(NotAuthenticated::AuthenticationRequired);
const ENDED: Result<(), NotAuthenticated> = Err(NotAuthenticated::UserChanged);

fn user(id: u64) -> Subject {
    Subject::User(Principal {
        name: "billing".into(),
        id: UserId(id),
        credential: 1,
    })
}

fn later(seconds: u64) -> Instant {
    Instant::now() + Duration::from_secs(seconds)
}

fn run(subject: Subject) -> Result<Admission, RequestError> {
    Ok(Admission::Run(subject))
}

/// An authenticated connection whose session lasts `session` seconds; 0: unlimited.
fn authenticated(session: u64) -> SaslState {
    let authentication = SaslState::new((session > 0).then(|| Duration::from_secs(session)));
    let now = Instant::now();
    assert_eq!(
        authentication.admit(ApiKey::SaslHandshake, WANTED, now),
        Ok(Admission::Handshake)
    );
    authentication.agreed(true, now);
    assert_eq!(
        authentication.admit(ApiKey::SaslAuthenticate, WANTED, now),
        Ok(Admission::Authenticate)
    );
    assert_eq!(authentication.succeeded(user(1), now), Some(session as i64 * 1000));
    authentication
}

#[test]
fn before_authentication_one_api_versions_and_sasl() {
    let now = Instant::now();
    let authentication = SaslState::new(None);
    assert_eq!(
        authentication.admit(ApiKey::ApiVersions, WANTED, now),
        run(Subject::Anonymous)
    );
    assert_eq!(
        authentication.admit(ApiKey::SaslHandshake, WANTED, now),
        Ok(Admission::Handshake)
    );
    for key in [ApiKey::ApiVersions, ApiKey::Metadata, ApiKey::SaslAuthenticate] {
        let authentication = SaslState::new(None);
        authentication.admit(ApiKey::ApiVersions, WANTED, now).unwrap();
        assert_eq!(
            authentication.admit(key, WANTED, now),
            Err(RequestError::AuthenticationRequired(key))
        );
        // Requests that are pipelined behind the refused request are refused, too.
        assert_eq!(
            authentication.admit(ApiKey::SaslHandshake, WANTED, now),
            Err(RequestError::AfterEnd)
        );
    }
}

#[test]
fn an_open_store_requires_no_authentication_and_accepts_any() {
    let now = Instant::now();
    let authentication = SaslState::new(None);
    assert_eq!(
        authentication.admit(ApiKey::Metadata, OPEN, now),
        run(Subject::Anonymous)
    );
    assert_eq!(
        authentication.admit(ApiKey::SaslAuthenticate, OPEN, now),
        Ok(Admission::IllegalState)
    );
    assert_eq!(
        authentication.admit(ApiKey::SaslHandshake, OPEN, now),
        Ok(Admission::Handshake)
    );
    authentication.agreed(true, now);
    assert_eq!(
        authentication.admit(ApiKey::SaslAuthenticate, OPEN, now),
        Ok(Admission::Authenticate)
    );
    assert_eq!(authentication.succeeded(Subject::Anonymous, now), Some(0));
    assert_eq!(
        authentication.admit(ApiKey::Produce, OPEN, now),
        run(Subject::Anonymous)
    );
    // The store gets its first user, so authentication becomes required.
    assert_eq!(
        authentication.admit(ApiKey::Produce, WANTED, now),
        Err(RequestError::AuthenticationRequired(ApiKey::Produce))
    );
}

#[test]
fn a_token_of_its_own_is_awaited_after_a_handshake_of_version_0_only() {
    let now = Instant::now();
    let authentication = SaslState::new(None);
    assert!(!authentication.awaits_token());
    authentication.agreed(false, now);
    assert!(authentication.awaits_token());
    authentication.succeeded(user(1), now).unwrap();
    assert!(!authentication.awaits_token());
    authentication.agreed(true, now);
    assert!(!authentication.awaits_token());
}

#[test]
fn within_the_exchange_only_the_token_goes_on() {
    let now = Instant::now();
    for (key, expected) in [
        (ApiKey::ApiVersions, Ok(Admission::IllegalStateAndClose)),
        (ApiKey::SaslHandshake, Ok(Admission::IllegalStateAndClose)),
        (
            ApiKey::Produce,
            Err(RequestError::AuthenticationRequired(ApiKey::Produce)),
        ),
    ] {
        for permissions in [WANTED, OPEN] {
            let authentication = SaslState::new(None);
            authentication.agreed(true, now);
            assert_eq!(authentication.admit(key, permissions, now), expected);
            assert_eq!(
                authentication.admit(ApiKey::SaslAuthenticate, permissions, now),
                Err(RequestError::AfterEnd)
            );
        }
    }
    // A SaslAuthenticate request instead of the expected bare token.
    let authentication = SaslState::new(None);
    authentication.agreed(false, now);
    assert!(authentication.admit(ApiKey::SaslAuthenticate, WANTED, now).is_err());
}

#[test]
fn without_a_session_end_a_second_authentication_is_refused() {
    let authentication = authenticated(0);
    for key in [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate] {
        assert_eq!(
            authentication.admit(key, STANDS, later(100)),
            Ok(Admission::IllegalState)
        );
    }
    assert_eq!(
        authentication.admit(ApiKey::Fetch, STANDS, later(100_000)),
        run(user(1))
    );
}

#[test]
fn a_session_ends_unless_the_same_user_reauthenticates() {
    let authentication = authenticated(10);
    assert_eq!(authentication.admit(ApiKey::Fetch, STANDS, later(9)), run(user(1)));
    // A reauthentication is refused if it comes too soon after the first authentication.
    assert_eq!(
        authentication.admit(ApiKey::SaslHandshake, STANDS, Instant::now()),
        Ok(Admission::IllegalState)
    );
    // The session has expired, but authenticating again is allowed.
    assert_eq!(
        authentication.admit(ApiKey::SaslHandshake, STANDS, later(11)),
        Ok(Admission::Handshake)
    );
    authentication.agreed(true, later(11));
    assert_eq!(authentication.subject(), user(1));
    assert_eq!(authentication.succeeded(user(1), later(11)), Some(10_000));
    assert_eq!(authentication.admit(ApiKey::Fetch, STANDS, later(20)), run(user(1)));
    assert_eq!(
        authentication.admit(ApiKey::Fetch, STANDS, later(22)),
        Err(RequestError::SessionExpired)
    );
    assert_eq!(
        authentication.admit(ApiKey::SaslHandshake, STANDS, later(22)),
        Err(RequestError::AfterEnd)
    );
}

#[test]
fn a_connection_stays_with_its_user() {
    for other in [user(2), Subject::Anonymous] {
        let authentication = authenticated(10);
        authentication.agreed(true, later(5));
        assert_eq!(authentication.succeeded(other, later(5)), None);
        assert_eq!(authentication.subject(), Subject::Anonymous);
        assert_eq!(
            authentication.admit(ApiKey::Fetch, WANTED, later(5)),
            Err(RequestError::AfterEnd)
        );
    }
}

#[test]
fn a_user_that_is_no_more_ends_its_connections() {
    for key in [ApiKey::ApiVersions, ApiKey::SaslHandshake, ApiKey::Fetch] {
        let authentication = authenticated(10);
        assert_eq!(
            authentication.admit(key, ENDED, later(5)),
            Err(RequestError::UserChanged)
        );
        assert!(!authentication.is_user());
    }
}
