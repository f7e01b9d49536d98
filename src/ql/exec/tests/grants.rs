//! Properties of permissions, over generated users and statements.

use super::*;
use auth::topic_names::TopicNames;
use auth::{AccessTarget, Action, permissions_of};
use cluster::catalog::{Operation, ResourceKind, Scope};
use rand::SeedableRng;
use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use std::collections::BTreeSet;

const TEAMS: [&str; 3] = ["shop.orders", "shop.stock", "other.orders"];
const ROLES: [&str; 4] = ["none", "viewer", "editor", "owner"];
const GROUPS: [&str; 3] = ["g", "g1", "h"];
const ACTIONS: [Action; 7] = [
    Action::Describe,
    Action::Read,
    Action::Move,
    Action::Write,
    Action::Delete,
    Action::AlterConfigs,
    Action::Administer,
];

/// One action that a user may perform on one object.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Permission {
    user: String,
    /// The index in [`ACTIONS`].
    action: usize,
    object: Object,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Object {
    Scope(Scope),
    Topic(storage::ids::TopicId),
    Queue(storage::ids::TopicId, &'static str),
    KafkaGroup(Scope, &'static str),
}

fn all_permissions(store: &Store) -> BTreeSet<Permission> {
    let view = store.broker.catalog().view();
    let mut all = BTreeSet::new();
    for user in view.users() {
        let permissions = permissions_of(&view, &store.subject(&user.name)).unwrap();
        for (index, action) in ACTIONS.into_iter().enumerate() {
            let mut record = |object, is_allowed| {
                if is_allowed {
                    all.insert(Permission {
                        user: user.name.clone(),
                        action: index,
                        object,
                    });
                }
            };
            for topic in view.topics() {
                record(
                    Object::Topic(topic.id),
                    permissions.may(action, AccessTarget::Topic(topic)),
                );
                for group in GROUPS {
                    record(
                        Object::Queue(topic.id, group),
                        permissions.may_message_group(action, topic, group),
                    );
                }
            }
            for scope in view.users().map(|user| user.scope).collect::<BTreeSet<_>>() {
                record(
                    Object::Scope(scope),
                    permissions.may(action, AccessTarget::of_scope(&view, scope).unwrap()),
                );
                for group in GROUPS {
                    record(
                        Object::KafkaGroup(scope, group),
                        permissions.may_group(action, scope, group, &TopicNames::default()),
                    );
                }
            }
        }
    }
    all
}

fn pick<T: Clone>(random: &mut StdRng, among: &[T]) -> T {
    among.choose(random).unwrap().clone()
}

/// Declares two users with random roles on each team, two on a namespace, and two on the store. The users of the first
/// team are returned first.
async fn define_users(store: &Store, random: &mut StdRng) -> Vec<String> {
    let mut users = Vec::new();
    let wider = ["ON NAMESPACE shop".to_owned(), String::new()];
    for on in TEAMS.map(|team| format!("ON {team}")).into_iter().chain(wider) {
        for roles in [&ROLES[..2], &ROLES[..]] {
            let name = format!("u{}", users.len());
            store.define(&name, &on, pick(random, roles)).await;
            users.push(name);
        }
    }
    users
}

/// A random grant: the text between GRANT and TO.
fn any_grant(random: &mut StdRng) -> String {
    let team = pick(random, &TEAMS);
    let targets = [
        (ResourceKind::Topic, format!("{team}.orders")),
        (ResourceKind::Topic, format!("PREFIX '' IN {team}")),
        (ResourceKind::Group, format!("GROUP '{}'", pick(random, &GROUPS))),
        (
            ResourceKind::Group,
            format!("GROUP PREFIX '{}'", pick(random, &["", "g"])),
        ),
        (ResourceKind::Store, "STORE".to_owned()),
    ];
    let (kind, target) = pick(random, &targets);
    let operations = [Operation::Read, pick(random, kind.operations())];
    format!("{} ON {target}", pick(random, &operations))
}

#[tokio::test(flavor = "multi_thread")]
async fn a_grant_takes_nothing_away_and_its_revocation_undoes_it() {
    for seed in 0..6 {
        let random = &mut StdRng::seed_from_u64(seed);
        let store = Store::with_root().await;
        let users = define_users(&store, random).await;
        let mut granted = BTreeSet::new();
        let mut before = all_permissions(&store);
        for _ in 0..50 {
            let user = pick(random, &users);
            let grant = any_grant(random);
            let (operation, target) = grant.split_once(' ').unwrap();
            // `REVOKE all` would also end the earlier grants on the same name.
            let is_new = granted.insert((user.clone(), target.to_owned())) || operation != "all";
            let is_new = granted.insert((user.clone(), grant.clone())) && is_new;
            let statement = format!("GRANT {grant} TO {user}");
            let result = store.run_as(store.subject("root"), &statement).await;
            let after = all_permissions(&store);
            assert!(before.is_subset(&after), "seed {seed}: {statement}");
            assert!(
                after.difference(&before).all(|won| won.user == user),
                "seed {seed}: {statement}"
            );
            if is_new && result.is_ok() {
                store.as_user("root", &format!("REVOKE {grant} FROM {user}")).await;
                assert!(
                    all_permissions(&store) == before,
                    "seed {seed}: {statement} leaves a trace"
                );
                store.as_user("root", &statement).await;
            }
            before = after;
        }
    }
}

/// A random statement, which may address the objects of any team.
fn any_statement(random: &mut StdRng, users: &[String]) -> String {
    let users = pick(random, &[&users[..2], users]);
    let user = pick(random, users);
    let grant = any_grant(random);
    let group = pick(random, &GROUPS);
    let team = pick(random, &TEAMS);
    let topic = format!("{}.orders", pick(random, &[TEAMS[0], team]));
    let statements = [
        format!("GRANT {grant} TO {user}"),
        format!("GRANT read ON GROUP '{group}' TO {user}"),
        format!("REVOKE {grant} FROM {user}"),
        format!("ALTER USER {user} SET ROLE {}", pick(random, &ROLES)),
        format!("CREATE {topic} = {{ customer: 1 }}"),
        format!("READ FROM {topic} FOR CONSUMER '{group}'"),
        format!("READ FROM {topic} FOR CONSUMER 'kafka:{group}'"),
        format!("READ FROM {topic} FOR CONSUMER 'kafka:@{team}:{group}'"),
        format!("DEFINE GROUP '{group}' ON TOPIC {topic} ACK DEADLINE 1h"),
        format!("DROP GROUP '{group}' ON TOPIC {topic}"),
        format!("DROP TOPIC {topic}; DEFINE TOPIC {topic}"),
    ];
    pick(random, &statements)
}

/// The permissions of these users, and the results that the store shows them.
async fn observe(store: &Store, users: &[String]) -> (Vec<Permission>, Vec<String>) {
    let mut responses = Vec::new();
    for user in users {
        let script = format!("INFO FOR USER {user}; INFO FOR TOPICS; INFO FOR GROUPS; INFO FOR QUEUES");
        responses.push(store.as_user(user, &script).await);
    }
    let permissions = all_permissions(store)
        .into_iter()
        .filter(|right| users.contains(&right.user));
    (permissions.collect(), responses)
}

#[tokio::test(flavor = "multi_thread")]
async fn no_statement_of_one_team_changes_the_responses_of_another() {
    for seed in 0..3 {
        let random = &mut StdRng::seed_from_u64(seed);
        let store = Store::with_root().await;
        let users = define_users(&store, random).await;
        store.define("boss", "ON shop.orders", "owner").await;
        for _ in 0..60 {
            // Some generated statements are invalid.
            let _ = store
                .run_as(store.subject("root"), &any_statement(random, &users))
                .await;
        }
        let others = &users[2..2 * TEAMS.len()];
        let before = observe(&store, others).await;
        let mut applied = 0;
        for _ in 0..80 {
            let caller = pick(random, &["boss", "boss", "u0", "u1"]);
            let statement = any_statement(random, &users);
            applied += usize::from(store.run_as(store.subject(caller), &statement).await.is_ok());
            assert_eq!(
                observe(&store, others).await,
                before,
                "seed {seed}: {caller}: {statement}"
            );
        }
        assert!(applied > 10, "seed {seed}: only {applied} statements were applied");
    }
}
