use super::*;
use crate::{Acknowledge, CatalogCommand, Guess, Operation, Requester, Resource, TopicSpec};
use std::assert_matches;
use storage::ids::NodeId;
use uuid::Uuid;

const READ: &[Operation] = &[Operation::Read];
const WRITE: &[Operation] = &[Operation::Write];
const BOTH: &[Operation] = &[Operation::Read, Operation::Write];

/// A state with `shop.orders` and its topics `a` and `b`, and `shop.other` with a topic `c`.
fn with_topics() -> CatalogState {
    let mut s = CatalogState::default();
    s.apply(CatalogCommand::JoinNode { node: NodeId(7) }).unwrap();
    s.apply(CatalogCommand::DefineNamespace {
        name: "shop".into(),
        if_not_exists: false,
        replication: None,
        acknowledge: Acknowledge::Majority,
    })
    .unwrap();
    for (database, topics) in [("orders", &["a", "b"][..]), ("other", &["c"])] {
        s.apply(CatalogCommand::DefineDatabase {
            namespace: "shop".into(),
            name: database.into(),
            if_not_exists: false,
        })
        .unwrap();
        for topic in topics {
            s.apply(CatalogCommand::DefineTopic {
                namespace: "shop".into(),
                database: database.into(),
                name: (*topic).into(),
                if_not_exists: false,
                spec: TopicSpec {
                    partitions: 1,
                    ..TopicSpec::default()
                },
                uuid: Uuid::new_v4(),
                now_ms: 1,
            })
            .unwrap();
        }
    }
    s
}

fn orders() -> ScopeName {
    ScopeName::Database {
        namespace: "shop".into(),
        name: "orders".into(),
    }
}

fn define(name: &str, scope: ScopeName, role: Role) -> CatalogCommand {
    CatalogCommand::DefineUser {
        name: name.into(),
        if_not_exists: false,
        only_first: false,
        subject: None,
        scope,
        role,
        hash: PasswordHash::new("hash"),
    }
}

fn user(name: &str) -> UserRef {
    UserRef {
        name: name.into(),
        id: None,
    }
}

fn role(name: &str, role: Role) -> CatalogCommand {
    CatalogCommand::AlterUser {
        user: user(name),
        change: UserChange::Role(role),
    }
}

fn grants(s: &CatalogState, name: &str, operations: &[Operation]) -> Vec<Grant> {
    let topic = s.topics().find(|topic| topic.name == name).unwrap();
    operations
        .iter()
        .map(|operation| Grant::new(*operation, Resource::named(ResourceKind::Topic, topic.full_name())))
        .collect()
}

fn grant(s: &CatalogState, name: &str, on: &str, operations: &[Operation]) -> CatalogCommand {
    CatalogCommand::Grant {
        user: user(name),
        grants: grants(s, on, operations),
    }
}

fn revoke(s: &CatalogState, name: &str, on: &str, operations: &[Operation]) -> CatalogCommand {
    CatalogCommand::Revoke {
        user: user(name),
        grants: grants(s, on, operations),
    }
}

#[test]
fn identities_of_users_are_never_given_twice() {
    let mut s = with_topics();
    assert!(s.is_open());
    s.apply(define("root", ScopeName::Store, Role::Owner)).unwrap();
    assert!(!s.is_open());
    s.apply(define("ada", orders(), Role::Viewer)).unwrap();
    let first = s.user("ada").unwrap().clone();
    assert_matches!(
        s.apply(define("ada", ScopeName::Store, Role::Owner)),
        Err(CatalogError::NameTaken {
            kind: ObjectKind::User,
            ..
        })
    );
    s.apply(CatalogCommand::DropUser { user: user("ada") }).unwrap();
    s.apply(define("ada", orders(), Role::Viewer)).unwrap();
    assert!(s.user("ada").unwrap().id > first.id);
    let of_before = UserRef {
        name: "ada".into(),
        id: Some(first.id),
    };
    for command in [
        CatalogCommand::DropUser {
            user: of_before.clone(),
        },
        CatalogCommand::AlterUser {
            user: of_before.clone(),
            change: UserChange::Role(Role::Owner),
        },
        CatalogCommand::Grant {
            user: of_before,
            grants: grants(&s, "a", READ),
        },
    ] {
        assert_eq!(s.apply(command), Err(unknown(ObjectKind::User, "ada")));
    }
}

#[test]
fn each_password_has_a_number_of_its_own() {
    let mut s = with_topics();
    s.apply(define("ada", ScopeName::Store, Role::Owner)).unwrap();
    let change = UserChange::Password(PasswordHash::new("other"));
    s.apply(CatalogCommand::CountWrongPassword {
        guess: Guess(1),
        name: "ada".into(),
        now_ms: 5,
    })
    .unwrap();
    s.apply(CatalogCommand::AlterUser {
        user: user("ada"),
        change,
    })
    .unwrap();
    let ada = s.user("ada").unwrap();
    assert_eq!((ada.credential, ada.hash.expose()), (2, "other"));
    assert_eq!(s.wrong_passwords("ada"), None, "they were wrong for another password");
    s.apply(role("ada", Role::Owner)).unwrap();
    assert_eq!(s.user("ada").unwrap().credential, 2);
}

#[test]
fn the_first_user_is_declared_first_only() {
    let mut s = with_topics();
    let first = |name: &str| match define(name, ScopeName::Store, Role::Owner) {
        CatalogCommand::DefineUser {
            name,
            scope,
            role,
            hash,
            ..
        } => CatalogCommand::DefineUser {
            name,
            if_not_exists: false,
            only_first: true,
            subject: None,
            scope,
            role,
            hash,
        },
        other => other,
    };
    s.apply(first("ada")).unwrap();
    s.apply(first("bob")).unwrap();
    s.apply(first("ada")).unwrap();
    assert_eq!(s.users().map(|u| u.name.as_str()).collect::<Vec<_>>(), ["ada"]);
}

#[test]
fn grants_add_up_and_leave_the_role_alone() {
    let mut s = with_topics();
    s.apply(define("root", ScopeName::Store, Role::Owner)).unwrap();
    s.apply(define("ada", orders(), Role::Owner)).unwrap();
    let before = s.charges.clone();
    let held = |s: &CatalogState| Vec::from(s.user("ada").unwrap().grants.clone());
    for operations in [READ, WRITE, READ] {
        s.apply(grant(&s, "ada", "a", operations)).unwrap();
    }
    assert_eq!(held(&s), grants(&s, "a", BOTH));
    s.apply(revoke(&s, "ada", "a", READ)).unwrap();
    assert_eq!(held(&s), grants(&s, "a", WRITE));
    s.apply(revoke(&s, "ada", "a", BOTH)).unwrap();
    assert_eq!((held(&s), s.user("ada").unwrap().role), (Vec::new(), Role::Owner));
    assert_eq!(s.charges, before);
    assert_eq!(
        s.apply(grant(&s, "ada", "c", READ)),
        Err(CatalogError::OutsideScope { name: "ada".into() })
    );
}

#[test]
fn the_last_owner_of_the_store_stays_while_it_has_users() {
    let mut s = with_topics();
    s.apply(define("root", ScopeName::Store, Role::Owner)).unwrap();
    s.apply(define("ada", orders(), Role::Owner)).unwrap();
    let before = s.clone();
    let last = Err(CatalogError::LastOwner { name: "root".into() });
    let drop_root = CatalogCommand::DropUser { user: user("root") };
    assert_eq!(s.apply(drop_root.clone()), last);
    assert_eq!(s.apply(role("root", Role::Editor)), last);
    assert_eq!(s, before);
    let second = define("second", ScopeName::Store, Role::Owner);
    s.apply(CatalogCommand::Batch(vec![drop_root.clone(), second])).unwrap();
    assert!(s.user("root").is_none());
    s.apply(CatalogCommand::DropUser { user: user("ada") }).unwrap();
    s.apply(CatalogCommand::DropUser { user: user("second") }).unwrap();
    assert!(s.is_open(), "without the last user the store is open");
}

/// A store that never had an owner loses nothing: an operator with access to the data directory can still declare an
/// owner.
#[test]
fn a_store_may_begin_with_users_without_an_owner() {
    let mut s = with_topics();
    s.apply(define("ada", orders(), Role::Viewer)).unwrap();
    s.apply(define("bob", ScopeName::Store, Role::Editor)).unwrap();
    s.apply(CatalogCommand::DropUser { user: user("ada") }).unwrap();
    s.apply(role("bob", Role::Owner)).unwrap();
}

#[test]
fn a_scope_with_users_cannot_be_dropped() {
    let mut s = with_topics();
    s.apply(define("root", ScopeName::Store, Role::Owner)).unwrap();
    s.apply(define("ada", orders(), Role::Viewer)).unwrap();
    for name in ["a", "b"] {
        let topic = s.topic("shop", "orders", name).unwrap().id;
        s.apply(CatalogCommand::DropTopic { topic }).unwrap();
    }
    let drop_orders = CatalogCommand::DropDatabase {
        namespace: "shop".into(),
        name: "orders".into(),
    };
    let refused = s.apply(drop_orders.clone()).unwrap_err();
    assert_eq!(
        refused.to_string(),
        "database orders still holds 1 user, for example ada"
    );
    s.apply(CatalogCommand::DropUser { user: user("ada") }).unwrap();
    s.apply(drop_orders).unwrap();
    let nowhere = define("bob", orders(), Role::Viewer);
    assert_eq!(s.apply(nowhere), Err(unknown(ObjectKind::Database, "orders")));
}

#[test]
fn users_and_wrong_passwords_are_stored() {
    use super::super::state::Rows;
    let mut s = with_topics();
    s.apply(define("root", ScopeName::Store, Role::Owner)).unwrap();
    s.apply(define("ada", orders(), Role::Editor)).unwrap();
    s.apply(grant(&s, "ada", "a", READ)).unwrap();
    s.apply(grant(&s, "ada", "b", BOTH)).unwrap();
    s.apply(CatalogCommand::CountWrongPassword {
        guess: Guess(1),
        name: "nobody".into(),
        now_ms: 5,
    })
    .unwrap();
    let text = serde_json::to_vec(&Rows::from(&s)).unwrap();
    assert_eq!(CatalogState::from(serde_json::from_slice::<Rows>(&text).unwrap()), s);
}

#[test]
fn commands_about_users_read_as_they_were_written() {
    let s = with_topics();
    for command in [
        define("ada", ScopeName::Store, Role::Owner),
        define("ada", ScopeName::Namespace("shop".into()), Role::Editor),
        define("ada", orders(), Role::Viewer),
        role("ada", Role::Editor),
        CatalogCommand::AlterUser {
            user: UserRef {
                name: "ada".into(),
                id: Some(UserId(3)),
            },
            change: UserChange::Password(PasswordHash::new("hash")),
        },
        CatalogCommand::DropUser { user: user("ada") },
        grant(&s, "ada", "a", READ),
        revoke(&s, "ada", "a", BOTH),
        CatalogCommand::CountWrongPassword {
            guess: Guess(1),
            name: "\u{e4}\n".into(),
            now_ms: 7,
        },
        CatalogCommand::ForgetWrongPasswords { name: "ada".into() },
    ] {
        let bytes = serde_json::to_vec(&command).unwrap();
        assert_eq!(serde_json::from_slice::<CatalogCommand>(&bytes).unwrap(), command);
    }
}

fn requested(by: Requester, command: CatalogCommand) -> CatalogCommand {
    CatalogCommand::OnBehalfOf {
        by,
        command: Box::new(command),
    }
}

#[test]
fn only_one_first_user_wins_a_race() {
    let mut s = with_topics();
    let first = |name| requested(Requester::Anonymous, define(name, ScopeName::Store, Role::Owner));
    s.apply(first("ada")).unwrap();
    assert_eq!(s.apply(first("bob")), Err(CatalogError::RequesterChanged));
    assert_eq!(s.users().count(), 1);
}

#[test]
fn commands_are_refused_after_the_requester_changed() {
    let mut s = with_topics();
    s.apply(define("root", ScopeName::Store, Role::Owner)).unwrap();
    for change in [
        role("mallory", Role::Editor),
        CatalogCommand::AlterUser {
            user: user("mallory"),
            change: UserChange::Password(PasswordHash::new("other")),
        },
        revoke(&s, "mallory", "a", READ),
        CatalogCommand::DropUser { user: user("mallory") },
    ] {
        let mut s = s.clone();
        s.apply(define("mallory", ScopeName::Store, Role::Owner)).unwrap();
        let by = Requester::from(s.user("mallory").map(|user| &**user));
        s.apply(requested(by, define("in_time", ScopeName::Store, Role::Owner)))
            .unwrap();
        s.apply(change).unwrap();
        let late = requested(by, define("late", ScopeName::Store, Role::Owner));
        assert_eq!(s.apply(late), Err(CatalogError::RequesterChanged));
        assert!(s.user("late").is_none());
    }
}
