//! Requests to a store with users: credentials and sessions.

use super::*;
use std::assert_matches;

#[tokio::test]
async fn a_store_with_users_serves_authenticated_clients() {
    let node = start().await;
    node.auth.declare_first("ada", b"pass:word").await.unwrap();
    for authorization in [
        String::new(),
        basic("ada:wrong"),
        basic("nobody:pass:word"),
        basic("ada"),
        basic("\u{0}:"),
        "Authorization: Basic %%%\r\n".to_owned(),
        "Authorization: Digest ada\r\n".to_owned(),
        "Authorization: nonsense\r\n".to_owned(),
        "Authorization: Bearer nonsense\r\n".to_owned(),
        format!("Authorization: Bearer {}\r\n", "A".repeat(43)),
    ] {
        for what in ["POST /script", "GET /metrics", "POST /session"] {
            // Send at most one wrong password per user name: three would throttle the user.
            if what != "POST /script" && authorization.contains("Basic") {
                continue;
            }
            let (status, head, body) = signed(node.address, what, &authorization).await;
            assert_eq!(status, 401, "{what} {authorization}");
            assert!(head.contains("www-authenticate: basic realm="), "{head}");
            assert!(
                body.contains(r#""code":"unauthenticated""#) && !body.contains("pass:"),
                "{body}"
            );
        }
    }
    assert!(node.fake.caller.lock().is_none(), "no script got through");
    for open in ["/health", "/ready", "/", "/console/app.js"] {
        assert_eq!(get(node.address, open).await.0, 200, "{open}");
    }
    let (status, body) = status_and_body(node.address, &post(&" ".repeat(MAX_BODY), "")).await;
    assert_eq!(
        (status, body.contains("authentication required")),
        (401, true),
        "heard by who sends much"
    );
    let ada = basic("ada:pass:word");
    assert_eq!(signed(node.address, "POST /script", &ada).await.0, 200);
    let caller = node.fake.caller.lock().take().unwrap();
    assert_matches!(caller.subject, Subject::User(principal) if &*principal.name == "ada");
    assert!(caller.origin.remote.is_some_and(|remote| remote.ip().is_loopback()));
    assert_eq!(signed(node.address, "GET /metrics", &ada).await.0, 200);
}

#[tokio::test]
async fn only_users_of_the_whole_store_see_names_in_metrics() {
    use cluster::catalog::{Acknowledge, CatalogCommand, Role, ScopeName};
    let node = start().await;
    node.auth.declare_first("ada", b"password").await.unwrap();
    let namespace = CatalogCommand::DefineNamespace {
        name: "shop".into(),
        if_not_exists: false,
        replication: None,
        acknowledge: Acknowledge::Majority,
    };
    node.catalog.propose(namespace).await.unwrap();
    for (name, scope) in [
        ("monitor", ScopeName::Store),
        ("clerk", ScopeName::Namespace("shop".into())),
    ] {
        let user = CatalogCommand::DefineUser {
            name: name.into(),
            if_not_exists: false,
            only_first: false,
            subject: None,
            scope,
            role: Role::Viewer,
            hash: node.auth.hash(b"password").await.unwrap(),
        };
        node.catalog.propose(user).await.unwrap();
    }
    for (user, sees_names) in [("ada", true), ("monitor", true), ("clerk", false)] {
        let (status, _, metrics) = signed(node.address, "GET /metrics", &basic(&format!("{user}:password"))).await;
        assert_eq!(status, 200, "{user}");
        assert!(metrics.contains("tessaridb_more 1\n"), "{metrics}");
        assert_eq!(metrics.contains("tessaridb_named"), sees_names, "{user}");
    }
}

#[tokio::test]
async fn an_open_store_ignores_credentials() {
    let node = start().await;
    for authorization in [String::new(), basic("ada:x"), "Authorization: Bearer x\r\n".to_owned()] {
        assert_eq!(signed(node.address, "POST /script", &authorization).await.0, 200);
        let caller = node.fake.caller.lock().take().unwrap();
        assert_eq!(caller.subject, Subject::Anonymous);
    }
}

#[tokio::test]
async fn a_session_is_opened_used_and_ended() {
    let node = start().await;
    node.auth.declare_first("ada", b"password").await.unwrap();
    let open = async || {
        let (status, head, body) = signed(node.address, "POST /session", &basic("ada:password")).await;
        assert_eq!(status, 200, "{body}");
        assert!(head.contains("cache-control: no-store"), "{head}");
        let opened: serde_json::Value = serde_json::from_str(&body).unwrap();
        assert_eq!(opened["user"], "ada");
        assert!(opened["expires"].as_str().unwrap().parse::<jiff::Timestamp>().is_ok());
        format!("Authorization: Bearer {}\r\n", opened["token"].as_str().unwrap())
    };
    let first = open().await;
    let second = open().await;
    for bearer in [&first, &second] {
        assert_eq!(signed(node.address, "POST /script", bearer).await.0, 200);
    }
    assert_eq!(
        signed(node.address, "POST /session", &first).await.0,
        401,
        "a token opens no other"
    );
    assert_eq!(signed(node.address, "DELETE /session", &first).await.0, 200);
    assert_eq!(signed(node.address, "DELETE /session", &first).await.0, 401);
    assert_eq!(signed(node.address, "POST /script", &first).await.0, 401);
    assert_eq!(signed(node.address, "POST /script", &second).await.0, 200);

    let change = cluster::catalog::CatalogCommand::AlterUser {
        user: cluster::catalog::UserRef {
            name: "ada".into(),
            id: None,
        },
        change: cluster::catalog::UserChange::Password(node.auth.hash(b"other").await.unwrap()),
    };
    node.catalog.propose(change).await.unwrap();
    assert_eq!(
        signed(node.address, "POST /script", &second).await.0,
        401,
        "the user changed"
    );
}

#[tokio::test]
async fn wrong_passwords_get_a_retry_time() {
    let node = start().await;
    node.auth.declare_first("ada", b"password").await.unwrap();
    for what in ["POST /script", "GET /metrics", "POST /session"] {
        assert_eq!(
            signed(node.address, what, &basic(&format!("ada:wrong for {what}")))
                .await
                .0,
            401
        );
    }
    // One more failure, from a clock that is ahead, so that the full delay remains however slow this test runs.
    let clock = node.catalog.view().wrong_passwords("ada").unwrap();
    assert_eq!(clock.count, 3);
    let further = cluster::catalog::CatalogCommand::CountWrongPassword {
        guess: cluster::catalog::Guess(1),
        name: "ada".into(),
        now_ms: clock.last_ms + 60_000,
    };
    node.catalog.propose(further).await.unwrap();
    for what in ["POST /script", "GET /metrics", "POST /session"] {
        let (status, head, body) = signed(node.address, what, &basic("ada:password")).await;
        assert_eq!(status, 429, "{body}");
        assert!(head.contains("retry-after: 2"), "{head}");
        assert!(body.contains(r#""code":"throttled""#), "{body}");
    }
    assert_eq!(node.catalog.view().wrong_passwords("ada").unwrap().count, 4);
}
