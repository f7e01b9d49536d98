//! Requests that race with a change of their caller's permissions.

use super::*;
use crate::call::KafkaCall;
use crate::handlers::admin_topics::{create_partitions, delete_topics};
use crate::handlers::configs::alter_configs;
use crate::table::Api;
use auth::{AuthConfig, Subject};
use broker::testing::store::{NODE, Store, partitions};
use cluster::catalog::{CatalogCommand, Role, ScopeName};
use consumer_groups::GroupConfig;
use kafka_protocol::ResponseError;
use kafka_protocol::messages::alter_configs_request::{AlterConfigsResource, AlterableConfig};
use kafka_protocol::messages::create_partitions_request::CreatePartitionsTopic;
use kafka_protocol::messages::*;
use tokio::net::TcpListener;

const TOPIC: &str = "shop.orders.orders";

fn anonymous_call(server: &KafkaServer, key: ApiKey) -> KafkaCall {
    let address = server.port.local_addr();
    KafkaCall {
        arrived: tokio::time::Instant::now(),
        shared: server.shared.clone(),
        peer: Arc::new(KafkaPeer::new(address, address, None)),
        subject: Subject::Anonymous,
        api: Api::of(key as i16).unwrap(),
        version: 1,
        correlation: 0,
        client_id: None,
        throttle: Duration::ZERO,
        is_forwarded: false,
        is_repaired: false,
        refused: None,
        reservation: Default::default(),
    }
}

#[tokio::test]
async fn a_topic_is_not_changed_by_a_caller_who_has_lost_the_permission_meanwhile() {
    let store = Store::new().await;
    let topic = store.topic("orders", partitions(3)).await;
    let catalog = store.broker.catalog();
    let auth = Arc::new(Auth::new(catalog.clone(), AuthConfig::default()));
    let first_user = CatalogCommand::DefineUser {
        name: "root".into(),
        if_not_exists: false,
        only_first: true,
        subject: None,
        scope: ScopeName::Store,
        role: Role::Owner,
        hash: auth.hash(b"secret").await.unwrap(),
    };
    let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
    let config = KafkaConfig::new("store".into());
    let broker = store.broker.clone();
    let groups = Coordinator::new(broker.clone(), GroupConfig::default());
    let server = KafkaServer::start(crate::BoundListener::only(listener), config, NODE, broker, groups, auth);

    let grow = async {
        let topic = CreatePartitionsTopic::default()
            .with_name(TopicName(TOPIC.into()))
            .with_count(4)
            .with_assignments(None);
        let request = CreatePartitionsRequest::default().with_topics(vec![topic]);
        let response = create_partitions(&anonymous_call(&server, ApiKey::CreatePartitions), request).await;
        response.results[0].error_code
    };
    let alter = async {
        let setting = AlterableConfig::default()
            .with_name("retention.ms".into())
            .with_value(Some("60000".into()));
        let resource = AlterConfigsResource::default()
            .with_resource_type(2)
            .with_resource_name(TOPIC.into())
            .with_configs(vec![setting]);
        let request = AlterConfigsRequest::default().with_resources(vec![resource]);
        let response = alter_configs(&anonymous_call(&server, ApiKey::AlterConfigs), request).await;
        response.responses[0].error_code
    };
    let delete = async {
        let request = DeleteTopicsRequest::default().with_topic_names(vec![TopicName(TOPIC.into())]);
        let response = delete_topics(&anonymous_call(&server, ApiKey::DeleteTopics), request).await;
        response.responses[0].error_code
    };
    // The test runs on one thread, so the handlers check the permissions after the first user is proposed, but before
    // that change is applied.
    let (defined, grown, altered, deleted) = tokio::join!(biased; catalog.propose(first_user), grow, alter, delete);
    defined.unwrap();
    assert_eq!(
        [grown, altered, deleted],
        [ResponseError::ClusterAuthorizationFailed.code(); 3]
    );
    assert_eq!(catalog.view().topic_by_id(topic.id), Some(&topic));
}
