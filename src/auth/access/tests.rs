//! All combinations of roles, scopes and grants.

use super::*;
use cluster::catalog::{
    Acknowledge, CatalogCommand, Grant, PasswordHash, Resource, ScopeName, TopicSpec, UserChange, UserRef,
};
use storage::ids::NodeId;

use crate::Principal;

const ACTIONS: [Action; 5] = [
    Action::Describe,
    Action::Read,
    Action::Write,
    Action::Declare,
    Action::Administer,
];

/// Namespaces `a` and `b`, each with databases `x` and `y`, each with topics `t` and `u`.
fn store() -> CatalogState {
    let mut s = CatalogState::default();
    s.apply(CatalogCommand::JoinNode { node: NodeId(7) }).unwrap();
    for namespace in ["a", "b"] {
        s.apply(CatalogCommand::DefineNamespace {
            name: namespace.into(),
            if_not_exists: false,
            replication: None,
            acknowledge: Acknowledge::Majority,
        })
        .unwrap();
        for database in ["x", "y"] {
            s.apply(CatalogCommand::DefineDatabase {
                namespace: namespace.into(),
                name: database.into(),
                if_not_exists: false,
            })
            .unwrap();
            for topic in ["t", "u"] {
                s.apply(CatalogCommand::DefineTopic {
                    namespace: namespace.into(),
                    database: database.into(),
                    name: topic.into(),
                    if_not_exists: false,
                    spec: TopicSpec {
                        partitions: 1,
                        ..TopicSpec::default()
                    },
                    uuid: uuid::Uuid::new_v4(),
                    now_ms: 1,
                })
                .unwrap();
            }
        }
    }
    s
}

fn define(s: &mut CatalogState, name: &str, scope: ScopeName, role: Role) {
    s.apply(CatalogCommand::DefineUser {
        name: name.into(),
        if_not_exists: false,
        only_first: false,
        subject: None,
        scope,
        role,
        hash: PasswordHash::new("hash"),
    })
    .unwrap();
}

fn grant(s: &mut CatalogState, name: &str, topic: (&str, &str, &str), read: bool, write: bool) {
    let topic = s.topic(topic.0, topic.1, topic.2).unwrap().full_name();
    let user = UserRef {
        name: name.into(),
        id: None,
    };
    let operations = [read.then_some(Operation::Read), write.then_some(Operation::Write)]
        .into_iter()
        .flatten();
    let grants = operations
        .map(|operation| Grant::new(operation, Resource::named(ResourceKind::Topic, &topic)))
        .collect();
    s.apply(CatalogCommand::Grant { user, grants }).unwrap();
}

fn subject(s: &CatalogState, name: &str) -> Subject {
    let user = s.user(name).unwrap();
    Subject::User(Principal {
        name: name.into(),
        id: user.id,
        credential: user.credential,
    })
}

fn scope(text: &str) -> ScopeName {
    match text.split_once('.') {
        None if text.is_empty() => ScopeName::Store,
        None => ScopeName::Namespace(text.into()),
        Some((namespace, name)) => ScopeName::Database {
            namespace: namespace.into(),
            name: name.into(),
        },
    }
}

/// The allowed actions on the store (``), a namespace (`a`), a database (`a.x`) or a topic (`a.x.t`), as first letters.
fn letters(s: &CatalogState, name: &str, on: &str, within: bool) -> String {
    let subject = subject(s, name);
    let permissions = permissions_of(s, &subject).unwrap();
    let parts: Vec<&str> = on.split('.').filter(|part| !part.is_empty()).collect();
    let on = match parts[..] {
        [] => AccessTarget::Store,
        [n] => AccessTarget::Namespace(s.namespace(n).unwrap()),
        [n, d] => AccessTarget::Database(s.database(n, d).unwrap()),
        [n, d, t] => AccessTarget::Topic(s.topic(n, d, t).unwrap()),
        _ => panic!("{on}"),
    };
    let may = |action: &Action| match on {
        AccessTarget::Store if within => permissions.may_within(*action, Scope::Store),
        AccessTarget::Namespace(row) if within => permissions.may_within(*action, Scope::Namespace(row.id)),
        AccessTarget::Database(row) if within => permissions.may_within(*action, Scope::Database(row.id)),
        _ => permissions.may(*action, on),
    };
    ACTIONS
        .iter()
        .zip("drwDA".chars())
        .filter(|(action, _)| may(action))
        .map(|(_, letter)| letter)
        .collect()
}

#[test]
fn roles_apply_within_the_scope_only() {
    let all = |role| match role {
        Role::None => "",
        Role::Viewer => "dr",
        Role::Editor => "drwD",
        Role::Owner => "drwDA",
    };
    for role in [Role::Viewer, Role::Editor, Role::Owner] {
        for (scope_of, there, seen, not_there) in [
            (
                "",
                &["", "a", "b", "a.x", "b.y", "a.x.t", "b.y.u"][..],
                &[][..],
                &[][..],
            ),
            (
                "a",
                &["a", "a.x", "a.y", "a.x.t", "a.y.u"],
                &[],
                &["", "b", "b.x", "b.x.t"],
            ),
            (
                "a.x",
                &["a.x", "a.x.t", "a.x.u"],
                &["a"],
                &["", "b", "a.y", "a.y.t", "b.x", "b.x.t"],
            ),
        ] {
            let mut s = store();
            define(&mut s, "user", scope(scope_of), role);
            for on in there {
                assert_eq!(
                    letters(&s, "user", on, false),
                    all(role),
                    "{role:?} on {scope_of:?}: {on:?}"
                );
            }
            for on in seen {
                assert_eq!(letters(&s, "user", on, false), "d", "{role:?} on {scope_of:?}: {on:?}");
                assert_eq!(
                    letters(&s, "user", on, true),
                    all(role),
                    "{role:?} on {scope_of:?}: {on:?}"
                );
            }
            for on in not_there {
                assert_eq!(letters(&s, "user", on, false), "", "{role:?} on {scope_of:?}: {on:?}");
            }
        }
    }
}

#[test]
fn without_a_role_a_user_has_only_its_grants() {
    for (read, write, letter) in [(true, false, "dr"), (false, true, "dw"), (true, true, "drw")] {
        for scope_of in ["", "a", "a.x"] {
            let mut s = store();
            define(&mut s, "user", scope(scope_of), Role::None);
            grant(&mut s, "user", ("a", "x", "t"), read, write);
            assert_eq!(letters(&s, "user", "a.x.t", false), letter);
            for way in ["a", "a.x"] {
                assert_eq!(letters(&s, "user", way, false), "d", "the way there");
                assert_eq!(letters(&s, "user", way, true), letter);
            }
            assert_eq!(letters(&s, "user", "", true), letter);
            for other in ["", "a.x.u", "a.y", "a.y.t", "b", "b.x", "b.x.t"] {
                assert_eq!(letters(&s, "user", other, false), "", "{other}");
            }
        }
    }
}

#[test]
fn the_first_user_closes_an_open_store() {
    let mut s = store();
    let topic = s.topic("a", "x", "t").unwrap().clone();
    let all = |s: &CatalogState, subject: &Subject| {
        let permissions = permissions_of(s, subject)?;
        assert!(permissions.name().is_none() && permissions.user().is_none());
        Ok(ACTIONS
            .iter()
            .all(|a| permissions.may(*a, AccessTarget::Store) && permissions.may(*a, AccessTarget::Topic(&topic))))
    };
    assert_eq!(all(&s, &Subject::Anonymous), Ok(true));
    define(
        &mut s,
        "ada",
        ScopeName::Database {
            namespace: "a".into(),
            name: "x".into(),
        },
        Role::Viewer,
    );
    assert_eq!(
        all(&s, &Subject::Anonymous),
        Err(NotAuthenticated::AuthenticationRequired)
    );
    assert_eq!(all(&s, &Subject::LocalShell), Ok(true));
    let ada = subject(&s, "ada");
    assert_eq!(permissions_of(&s, &ada).unwrap().name(), Some("ada"));
}

#[test]
fn an_authentication_ends_with_the_user_its_password_or_its_declaration() {
    let ada = UserRef {
        name: "ada".into(),
        id: None,
    };
    let mut s = store();
    define(&mut s, "root", ScopeName::Store, Role::Owner);
    define(&mut s, "ada", ScopeName::Store, Role::Viewer);
    let before = subject(&s, "ada");
    s.apply(CatalogCommand::AlterUser {
        user: ada.clone(),
        change: UserChange::Role(Role::Editor),
    })
    .unwrap();
    let topic = s.topic("a", "x", "t").unwrap().clone();
    assert!(
        permissions_of(&s, &before)
            .unwrap()
            .may(Action::Write, AccessTarget::Topic(&topic)),
        "at once"
    );
    let change = UserChange::Password(PasswordHash::new("other"));
    s.apply(CatalogCommand::AlterUser {
        user: ada.clone(),
        change,
    })
    .unwrap();
    assert_eq!(permissions_of(&s, &before).unwrap_err(), NotAuthenticated::UserChanged);

    let before = subject(&s, "ada");
    s.apply(CatalogCommand::DropUser { user: ada }).unwrap();
    assert_eq!(permissions_of(&s, &before).unwrap_err(), NotAuthenticated::UserChanged);
    define(&mut s, "ada", ScopeName::Store, Role::Owner);
    assert_eq!(
        permissions_of(&s, &before).unwrap_err(),
        NotAuthenticated::UserChanged,
        "another ada"
    );
}

#[test]
fn a_dropped_user_is_refused_in_an_open_store() {
    let mut s = store();
    define(&mut s, "ada", ScopeName::Store, Role::Owner);
    let before = subject(&s, "ada");
    let user = UserRef {
        name: "ada".into(),
        id: None,
    };
    s.apply(CatalogCommand::DropUser { user }).unwrap();
    assert!(s.is_open());
    assert_eq!(permissions_of(&s, &before).unwrap_err(), NotAuthenticated::UserChanged);
}
