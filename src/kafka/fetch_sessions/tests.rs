use super::*;
use cluster::catalog::{MAX_NAME, MAX_TOPIC_NAME};
use kafka_protocol::messages::TopicName;
use kafka_protocol::messages::fetch_request::FetchPartition;
use kafka_protocol::protocol::StrBytes;
use storage::ids::UserId;

fn topic(name: &'static str, partitions: &[i32]) -> FetchTopic {
    FetchTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str(name)))
        .with_partitions(
            partitions
                .iter()
                .map(|p| FetchPartition::default().with_partition(*p).with_fetch_offset(7))
                .collect(),
        )
}

fn forgotten(name: &'static str, partitions: &[i32]) -> ForgottenTopic {
    ForgottenTopic::default()
        .with_topic(TopicName(StrBytes::from_static_str(name)))
        .with_partitions(partitions.to_vec())
}

fn start(sessions: &FetchSessions, topics: Vec<FetchTopic>) -> Option<i32> {
    let begun = sessions.begin(Account::default(), 0, 0, false, topics, vec![]);
    let context = begun.unwrap();
    assert!(!context.changed_only);
    context.session.map(|s| {
        let number = s.number;
        s.put_back(context.wants, context.idle);
        number
    })
}

fn go_on(
    sessions: &FetchSessions,
    number: i32,
    epoch: i32,
    topics: Vec<FetchTopic>,
    gone: Vec<ForgottenTopic>,
) -> Result<Vec<(StrBytes, i32)>, ResponseError> {
    let context = sessions.begin(Account::default(), number, epoch, false, topics, gone)?;
    let wants = context.wants;
    let partitions = wants.partitions.iter();
    let names: Vec<_> = partitions
        .map(|p| (wants.topics[p.topic].name.clone(), p.partition))
        .collect();
    assert_eq!(context.changed_only, !names.is_empty());
    match context.session {
        Some(session) => session.put_back(wants, context.idle),
        None => assert!(names.is_empty()),
    }
    Ok(names)
}

fn named(list: &[(&'static str, i32)]) -> Vec<(StrBytes, i32)> {
    list.iter().map(|(n, p)| (StrBytes::from_static_str(n), *p)).collect()
}

#[test]
fn a_session_lives_by_its_epochs() {
    let sessions = FetchSessions::new(10);
    let id = start(&sessions, vec![topic("a", &[0, 1])]).unwrap();
    assert_eq!(
        go_on(&sessions, id, 1, vec![], vec![]).unwrap(),
        named(&[("a", 0), ("a", 1)])
    );
    assert_eq!(
        go_on(&sessions, id, 2, vec![topic("b", &[5]), topic("a", &[1])], vec![]).unwrap(),
        named(&[("a", 0), ("a", 1), ("b", 5)])
    );
    // Epochs that were already used are refused, and so is an epoch that is too high.
    for wrong in [2, 4, 1] {
        assert_eq!(
            go_on(&sessions, id, wrong, vec![], vec![]),
            Err(ResponseError::InvalidFetchSessionEpoch)
        );
    }
    assert_eq!(
        go_on(
            &sessions,
            id,
            3,
            vec![],
            vec![forgotten("a", &[0, 9]), forgotten("x", &[0])]
        )
        .unwrap(),
        named(&[("a", 1), ("b", 5)])
    );
    assert_eq!(
        go_on(&sessions, id ^ 1, 1, vec![], vec![]),
        Err(ResponseError::FetchSessionIdNotFound)
    );
    assert!(matches!(
        sessions.begin(Account::default(), id, 4, true, vec![], vec![]),
        Err(ResponseError::FetchSessionTopicIdError)
    ));
    // Forgetting all partitions ends the session.
    let all = vec![forgotten("a", &[1]), forgotten("b", &[5])];
    assert!(go_on(&sessions, id, 4, vec![], all).unwrap().is_empty());
    assert_eq!(
        go_on(&sessions, id, 5, vec![], vec![]),
        Err(ResponseError::FetchSessionIdNotFound)
    );
    assert_eq!(sessions.kept.lock().memory.used(), 0);
}

/// Regression: the topic names of a session were slices of its requests, so each session kept a whole frame in memory.
#[test]
fn a_session_does_not_keep_its_requests_in_memory() {
    let sessions = FetchSessions::new(10);
    let frame = bytes::Bytes::from(b"ab and much more".to_vec());
    let named = |at: usize| {
        let name = StrBytes::from_utf8(frame.slice(at..at + 1)).unwrap();
        vec![topic("", &[0]).with_topic(TopicName(name))]
    };
    let id = start(&sessions, named(0)).unwrap();
    assert!(frame.is_unique());
    assert_eq!(go_on(&sessions, id, 1, named(1), vec![]).unwrap().len(), 2);
    assert!(frame.is_unique());
}

#[test]
fn a_full_fetch_that_names_a_session_ends_it() {
    let sessions = FetchSessions::new(10);
    let id = start(&sessions, vec![topic("a", &[0])]).unwrap();
    assert!(matches!(
        sessions.begin(Account::default(), id, -1, false, vec![topic("a", &[0])], vec![]),
        Ok(FetchContext { session: None, .. })
    ));
    assert_eq!(
        go_on(&sessions, id, 1, vec![], vec![]),
        Err(ResponseError::FetchSessionIdNotFound)
    );
}

#[test]
fn a_fetch_that_is_dropped_takes_its_session_along() {
    let sessions = FetchSessions::new(10);
    let id = start(&sessions, vec![topic("a", &[0])]).unwrap();
    let taken = sessions.begin(Account::default(), id, 1, false, vec![], vec![]);
    assert_eq!(
        go_on(&sessions, id, 1, vec![], vec![]),
        Err(ResponseError::InvalidFetchSessionEpoch)
    );
    drop(taken);
    assert_eq!(
        go_on(&sessions, id, 2, vec![], vec![]),
        Err(ResponseError::FetchSessionIdNotFound)
    );
    assert_eq!(sessions.kept.lock().memory.used(), 0);
}

#[tokio::test(start_paused = true)]
async fn when_full_only_a_stale_session_gives_way() {
    let sessions = FetchSessions::new(2);
    let first = start(&sessions, vec![topic("a", &[0])]).unwrap();
    tokio::time::advance(Duration::from_secs(1)).await;
    let second = start(&sessions, vec![topic("a", &[0])]).unwrap();
    assert_eq!(start(&sessions, vec![topic("a", &[0])]), None);
    tokio::time::advance(EVICTION_AGE - Duration::from_millis(500)).await;
    assert!(start(&sessions, vec![topic("a", &[0])]).is_some());
    assert_eq!(
        go_on(&sessions, first, 1, vec![], vec![]),
        Err(ResponseError::FetchSessionIdNotFound)
    );
    assert!(go_on(&sessions, second, 1, vec![], vec![]).is_ok());
    assert!(
        FetchSessions::new(0)
            .begin(Account::default(), 0, 0, false, vec![topic("a", &[0])], vec![])
            .is_ok()
    );
}

#[test]
fn topics_that_come_and_go_do_not_pile_up() {
    let sessions = FetchSessions::new(2);
    let id = start(&sessions, vec![topic("a", &[0]), topic("b", &[0])]).unwrap();
    assert_eq!(
        go_on(&sessions, id, 1, vec![], vec![forgotten("a", &[0])]).unwrap(),
        named(&[("b", 0)])
    );
    assert_eq!(
        go_on(&sessions, id, 2, vec![topic("a", &[3])], vec![]).unwrap(),
        named(&[("b", 0), ("a", 3)])
    );
    assert_eq!(
        go_on(&sessions, id, 3, vec![], vec![forgotten("b", &[0])]).unwrap(),
        named(&[("a", 3)])
    );
    let begun = sessions.begin(Account::default(), id, 4, false, vec![], vec![]);
    let context = begun.unwrap();
    assert!(context.changed_only);
    assert_eq!(context.wants.topics.len(), 1);
}

#[test]
fn a_partition_named_twice_is_one() {
    let wants = RequestedPartitions::new(vec![topic("a", &[1, 0]), topic("b", &[5]), topic("a", &[2, 1, 1])]);
    let names: Vec<_> = wants
        .partitions
        .iter()
        .map(|p| (wants.topics[p.topic].name.clone(), p.partition))
        .collect();
    assert_eq!(names, named(&[("a", 1), ("a", 0), ("b", 5), ("a", 2)]));
}

#[test]
fn a_session_is_not_there_for_other_users() {
    let user = |id| Account {
        user: Some(UserId(id)),
        ..Account::default()
    };
    let sessions = FetchSessions::new(10);
    let begun = sessions.begin(user(1), 0, 0, false, vec![topic("a", &[0])], vec![]);
    let context = begun.unwrap();
    assert!(!context.changed_only, "a session begins in full");
    let session = context.session.unwrap();
    let id = session.number;
    session.put_back(context.wants, context.idle);
    for other in [user(2), Account::default()] {
        assert_eq!(
            sessions.begin(other, id, 1, false, vec![], vec![]).err(),
            Some(ResponseError::FetchSessionIdNotFound)
        );
        // Other users can't end the session either.
        let _ = sessions.begin(other, id, -1, false, vec![topic("a", &[0])], vec![]);
    }
    assert!(sessions.begin(user(1), id, 1, false, vec![], vec![]).is_ok());
}

#[test]
fn topic_names_count_towards_the_memory_of_sessions() {
    let sessions = FetchSessions::new(10_000);
    let named = |len: usize| {
        let name = |n| TopicName(StrBytes::from_string(format!("{n:0len$}")));
        Vec::from_iter((0..1000).map(|n| topic("", &[]).with_topic(name(n))))
    };
    assert_eq!(start(&sessions, named(32_000)), None);
    let kept = (0..1000).take_while(|_| start(&sessions, named(600)).is_some()).count();
    assert!((1..MAX_TOTAL_BYTES / 600_000).contains(&kept), "{kept}");

    let sessions = FetchSessions::new(1);
    let number = start(&sessions, vec![topic("a", &[0])]).unwrap();
    let long = named(32_000)
        .swap_remove(0)
        .with_partitions(vec![FetchPartition::default()]);
    go_on(&sessions, number, 1, vec![long], vec![]).unwrap();
    assert_eq!(
        sessions.kept.lock().memory.used(),
        0,
        "a session that grows too much ends"
    );
}

#[test]
fn the_longest_topic_name_gets_a_session() {
    let name = [MAX_NAME, MAX_NAME, MAX_TOPIC_NAME]
        .map(|len| "x".repeat(len))
        .join(".");
    let longest = topic("", &[0]).with_topic(TopicName(StrBytes::from_string(name)));
    assert!(start(&FetchSessions::new(1), vec![longest]).is_some());
}
