//! SASL on the Kafka port, with raw requests.

use bytes::{BufMut, Bytes, BytesMut};
use harness::process::Process;
use harness::wire::Wire;
use kafka_protocol::messages::*;
use kafka_protocol::protocol::StrBytes;
use std::time::Duration;

const PASSWORD: &str = "correct horse";

/// A closed store with the user `billing`.
fn node(arguments: &[&str]) -> Process {
    let process = Process::start(arguments);
    process.script(&format!("DEFINE USER owner ROLE owner PASSWORD '{PASSWORD}'"));
    for user in ["billing", "other"] {
        process.script_as(
            "owner",
            PASSWORD,
            &format!("DEFINE USER {user} ROLE viewer PASSWORD '{PASSWORD}'"),
        );
    }
    process
}

pub(crate) fn handshake(wire: &mut Wire, version: i16, mechanism: &str) -> (i16, Vec<String>) {
    let request = SaslHandshakeRequest::default().with_mechanism(StrBytes::from_string(mechanism.to_owned()));
    let response: SaslHandshakeResponse = wire.call(ApiKey::SaslHandshake, version, &request);
    let mechanisms = response.mechanisms.iter().map(|m| m.to_string());
    (response.error_code, mechanisms.collect())
}

pub(crate) fn token(authorization: &str, name: &str, password: &str) -> Bytes {
    Bytes::from(format!("{authorization}\0{name}\0{password}"))
}

pub(crate) fn authenticate(wire: &mut Wire, version: i16, token: Bytes) -> SaslAuthenticateResponse {
    let request = SaslAuthenticateRequest::default().with_auth_bytes(token);
    wire.call(ApiKey::SaslAuthenticate, version, &request)
}

fn is_in(wire: &mut Wire) -> bool {
    let request = MetadataRequest::default().with_topics(None);
    let response: Option<MetadataResponse> = wire.ask(ApiKey::Metadata, 9, &request);
    response.is_some()
}

#[test]
fn tokens_come_in_requests_after_a_handshake_of_version_1() {
    let node = node(&[]);
    for version in 0..=2 {
        for authorization in ["", "billing"] {
            let mut wire = Wire::connect(node.kafka);
            assert_eq!(handshake(&mut wire, 1, "PLAIN"), (0, vec!["PLAIN".to_owned()]));
            let response = authenticate(&mut wire, version, token(authorization, "billing", PASSWORD));
            assert_eq!((response.error_code, response.error_message), (0, None));
            assert_eq!((response.auth_bytes.len(), response.session_lifetime_ms), (0, 0));
            assert!(is_in(&mut wire));
        }
    }
}

#[test]
fn tokens_come_bare_after_a_handshake_of_version_0() {
    let node = node(&[]);
    let mut wire = Wire::connect(node.kafka);
    assert_eq!(handshake(&mut wire, 0, "PLAIN"), (0, vec!["PLAIN".to_owned()]));
    wire.frame(&token("", "billing", PASSWORD));
    assert_eq!(wire.next_frame().as_deref(), Some(&[][..]));
    assert!(is_in(&mut wire));

    for wrong in [
        token("", "billing", "wrong"),
        token("", "nobody", PASSWORD),
        Bytes::from_static(b"billing"),
    ] {
        let mut wire = Wire::connect(node.kafka);
        handshake(&mut wire, 0, "PLAIN");
        wire.frame(&wrong);
        // The protocol has no response for this error.
        assert!(wire.is_closed());
    }
    // A request in place of the token is read as a wrong token.
    let mut wire = Wire::connect(node.kafka);
    handshake(&mut wire, 0, "PLAIN");
    wire.send(
        ApiKey::SaslAuthenticate,
        0,
        &SaslAuthenticateRequest::default().with_auth_bytes(token("", "billing", PASSWORD)),
    );
    assert!(wire.is_closed());
}

#[test]
fn another_mechanism_is_refused_with_a_list_and_closed() {
    let node = node(&[]);
    for version in 0..=1 {
        for mechanism in ["SCRAM-SHA-256", "SCRAM-SHA-512", "GSSAPI", "OAUTHBEARER", "plain", ""] {
            let mut wire = Wire::connect(node.kafka);
            assert_eq!(
                handshake(&mut wire, version, mechanism),
                (33, vec!["PLAIN".to_owned()]),
                "{mechanism}"
            );
            assert!(wire.is_closed());
        }
    }
}

#[test]
fn a_refused_token_gets_a_response_before_the_connection_closes() {
    let mut node = node(&[]);
    let mut said = Vec::new();
    for wrong in [
        token("", "billing", "wrong"),
        token("", "nobody_at_all", PASSWORD),
        token("owner", "billing", PASSWORD),
        token("", "billing", ""),
        token("", "", PASSWORD),
        Bytes::from_static(b"n,,n=user,r=fyko+d2lbbFgONRv9qkxdawL"),
        Bytes::new(),
    ] {
        for version in [0, 1, 2] {
            if version > 0 && said.len() > 3 {
                break;
            }
            let mut wire = Wire::connect(node.kafka);
            handshake(&mut wire, 1, "PLAIN");
            let response = authenticate(&mut wire, version, wrong.clone());
            assert_eq!(response.error_code, 58, "{wrong:?}");
            let why = response.error_message.expect("a sentence").to_string();
            assert!(!why.contains(PASSWORD) && !why.contains("wrong\0"), "{why}");
            said.push(why);
            assert!(wire.is_closed(), "{wrong:?}");
        }
    }
    node.terminate();
    let log = node.log();
    assert!(!log.contains(PASSWORD), "{log}");
}

#[test]
#[ignore = "slow"]
fn unknown_users_and_wrong_passwords_get_the_same_response() {
    let node = node(&[]);
    let refuse = |user: &str| {
        let mut wire = Wire::connect(node.kafka);
        let response = wire.authenticate(user, &uuid::Uuid::new_v4().to_string());
        assert!(wire.is_closed());
        (
            response.error_code,
            response.error_message.expect("a sentence").to_string(),
        )
    };
    for attempt in 0..3 {
        assert_eq!(refuse("billing"), refuse("nobody_at_all"), "{attempt}");
    }
    // The delay grows with each wrong password. Continue until it is several seconds, so that it lasts until the next
    // attempt.
    let waits = |why: &str| why.split_whitespace().find_map(|word| word.parse::<u64>().ok());
    while waits(&refuse("billing").1).is_none_or(|seconds| seconds < 4) {}
    // The right password is delayed now, too.
    let mut wire = Wire::connect(node.kafka);
    let response = wire.authenticate("billing", PASSWORD);
    assert_eq!(response.error_code, 58);
    let why = response.error_message.expect("a sentence").to_string();
    assert!(waits(&why).is_some(), "{why}");
    assert!(wire.is_closed());
    // Other users are not affected.
    let mut other = Wire::authenticated(node.kafka, "other", PASSWORD);
    assert!(is_in(&mut other));
}

#[test]
fn before_authentication_only_api_versions_and_sasl_get_a_response() {
    let node = node(&[]);
    let versions = ApiVersionsRequest::default();
    // An unsupported version gets the usual response, and does not count as the ApiVersions request.
    let mut wire = Wire::connect(node.kafka);
    let mut unknown = BytesMut::new();
    unknown.put_i16(ApiKey::ApiVersions as i16);
    unknown.put_i16(99);
    unknown.put_i32(7);
    unknown.put_i16(-1);
    unknown.put_u8(0);
    wire.frame(&unknown);
    assert!(wire.next_frame().is_some());
    let response: ApiVersionsResponse = wire.call(ApiKey::ApiVersions, 2, &versions);
    assert_eq!(response.error_code, 0);
    for key in [ApiKey::SaslHandshake, ApiKey::SaslAuthenticate] {
        assert!(response.api_keys.iter().any(|k| k.api_key == key as i16));
    }
    // A second request closes the connection, as in Kafka.
    let again: Option<ApiVersionsResponse> = wire.ask(ApiKey::ApiVersions, 2, &versions);
    assert!(again.is_none());

    let mut wire = Wire::connect(node.kafka);
    let _: ApiVersionsResponse = wire.call(ApiKey::ApiVersions, 2, &versions);
    let response = wire.authenticate("billing", PASSWORD);
    assert_eq!(response.error_code, 0);
    let _: ApiVersionsResponse = wire.call(ApiKey::ApiVersions, 2, &versions);
    assert!(is_in(&mut wire));

    assert!(!is_in(&mut Wire::connect(node.kafka)));
    let mut wire = Wire::connect(node.kafka);
    let before: Option<SaslAuthenticateResponse> = wire.ask(
        ApiKey::SaslAuthenticate,
        2,
        &SaslAuthenticateRequest::default().with_auth_bytes(token("", "billing", PASSWORD)),
    );
    assert!(before.is_none());
}

#[test]
fn frames_are_small_until_the_client_has_authenticated() {
    let node = node(&[]);
    let mut wire = Wire::connect(node.kafka);
    // The length alone is enough to close the connection.
    wire.raw(&(512i32 * 1024 + 1).to_be_bytes());
    wire.raw(&[0; 8]);
    assert!(wire.is_closed());

    let mut wire = Wire::authenticated(node.kafka, "billing", PASSWORD);
    let topics = (0..40_000).map(|n| {
        let name = StrBytes::from_string(format!("shop.orders.topic_{n}"));
        metadata_request::MetadataRequestTopic::default().with_name(Some(TopicName(name)))
    });
    let request = MetadataRequest::default().with_topics(Some(topics.collect()));
    let response: MetadataResponse = wire.call(ApiKey::Metadata, 9, &request);
    assert_eq!(response.topics.len(), 40_000);
}

#[test]
fn inside_the_exchange_other_requests_end_it() {
    let node = node(&[]);
    let mut wire = Wire::connect(node.kafka);
    handshake(&mut wire, 1, "PLAIN");
    let response: ApiVersionsResponse = wire.call(ApiKey::ApiVersions, 2, &ApiVersionsRequest::default());
    assert_eq!(response.error_code, 34);
    assert!(wire.is_closed());

    let mut wire = Wire::connect(node.kafka);
    handshake(&mut wire, 1, "PLAIN");
    assert_eq!(handshake(&mut wire, 1, "PLAIN").0, 34);
    assert!(wire.is_closed());

    let mut wire = Wire::connect(node.kafka);
    handshake(&mut wire, 1, "PLAIN");
    assert!(!is_in(&mut wire));
}

#[test]
fn a_second_authentication_is_refused_where_sessions_do_not_end() {
    let node = node(&[]);
    let mut wire = Wire::authenticated(node.kafka, "billing", PASSWORD);
    assert_eq!(handshake(&mut wire, 1, "PLAIN").0, 34);
    assert_eq!(
        authenticate(&mut wire, 2, token("", "billing", PASSWORD)).error_code,
        34
    );
    assert!(is_in(&mut wire));
}

#[test]
fn requests_sent_behind_an_authentication_are_judged_after_it() {
    let node = node(&[]);
    for (password, right) in [(PASSWORD, true), ("wrong", false)] {
        let mut wire = Wire::connect(node.kafka);
        let handshake = wire.send(
            ApiKey::SaslHandshake,
            1,
            &SaslHandshakeRequest::default().with_mechanism(StrBytes::from_static_str("PLAIN")),
        );
        let token = wire.send(
            ApiKey::SaslAuthenticate,
            2,
            &SaslAuthenticateRequest::default().with_auth_bytes(token("", "billing", password)),
        );
        let metadata = MetadataRequest::default().with_topics(None);
        let behind = [(); 3].map(|()| wire.send(ApiKey::Metadata, 9, &metadata));
        let agreed: SaslHandshakeResponse = wire.receive(ApiKey::SaslHandshake, 1, handshake);
        assert_eq!(agreed.error_code, 0);
        if right {
            let response: SaslAuthenticateResponse = wire.receive(ApiKey::SaslAuthenticate, 2, token);
            assert_eq!(response.error_code, 0);
            for correlation in behind {
                let _: MetadataResponse = wire.receive(ApiKey::Metadata, 9, correlation);
            }
        } else {
            // The kernel may drop the response if the client has sent more data, but the connection still ends.
            let response: Option<SaslAuthenticateResponse> = wire.receive_or_close(ApiKey::SaslAuthenticate, 2, token);
            assert!(response.is_none_or(|a| a.error_code == 58));
            assert!(wire.is_closed());
        }
    }
}

#[test]
fn a_session_that_ends_is_renewed_by_its_own_user_or_closed() {
    let node = node(&["--kafka-session-seconds", "2"]);
    let connect = |user: &str| {
        let mut wire = Wire::connect(node.kafka);
        let response = wire.authenticate(user, PASSWORD);
        assert_eq!((response.error_code, response.session_lifetime_ms), (0, 2000));
        wire
    };
    let mut idle = connect("billing");
    let mut renewed = connect("billing");
    let mut stranger = connect("billing");
    let beyond = Duration::from_millis(2100);
    std::thread::sleep(beyond);
    assert!(!is_in(&mut idle));

    assert_eq!(handshake(&mut renewed, 1, "PLAIN").0, 0);
    let response = authenticate(&mut renewed, 1, token("", "billing", PASSWORD));
    assert_eq!((response.error_code, response.session_lifetime_ms), (0, 2000));
    assert!(is_in(&mut renewed));

    assert_eq!(handshake(&mut stranger, 1, "PLAIN").0, 0);
    assert_eq!(
        authenticate(&mut stranger, 1, token("", "other", PASSWORD)).error_code,
        58
    );
    assert!(stranger.is_closed());
}

#[test]
fn an_open_store_accepts_any_credentials_or_none() {
    let open = Process::start(&[]);
    let mut wire = Wire::connect(open.kafka);
    assert!(is_in(&mut wire));
    assert_eq!(
        authenticate(&mut wire, 2, token("", "billing", PASSWORD)).error_code,
        34
    );
    assert_eq!(handshake(&mut wire, 1, "PLAIN").0, 0);
    assert_eq!(
        authenticate(&mut wire, 2, token("", "anyone", "anything")).error_code,
        0
    );
    assert!(is_in(&mut wire));
    let mut wire = Wire::connect(open.kafka);
    assert_eq!(handshake(&mut wire, 1, "SCRAM-SHA-256").0, 33);
    assert!(wire.is_closed());
}

#[test]
fn the_log_names_the_user_topic_and_reason_of_a_refused_batch() {
    use crate::support::requests::{create, large, node, produce_one};
    let (node, mut wire) = node();
    create(&mut wire, "t", 1, &[("cleanup.policy", "compact")]);
    node.script("DEFINE USER billing ROLE owner PASSWORD 'a long password'");
    let mut wire = Wire::authenticated(node.kafka, "billing", "a long password");
    assert_eq!(produce_one(&mut wire, "shop.orders.t", large(10)).0, 87);
    node.until_logged("a batch is refused");
    let log = node.log();
    let line = log.lines().find(|line| line.contains("a batch is refused")).unwrap();
    assert!(
        ["billing", "shop.orders.t", "key"]
            .iter()
            .all(|part| line.contains(part)),
        "{line}"
    );
}
