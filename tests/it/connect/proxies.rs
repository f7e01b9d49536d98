//! `HTTP_PROXY`. The proxy and all servers are on loopback.

use super::file::ConnectorFile;
use super::{Broker, Run};
use harness::registry::RegistryServer;
use harness::wait::until;

/// A connector file whose commands have a proxy, and further `variables`.
fn behind(proxy: &RegistryServer, variables: &str, text: &str) -> ConnectorFile {
    let mut file = ConnectorFile::with_text(text);
    let proxy = proxy.address;
    file.by = format!(
        "exec env -u NO_PROXY -u no_proxy -u AWS_ACCESS_KEY_ID -u AWS_CONTAINER_CREDENTIALS_RELATIVE_URI \
         HTTP_PROXY=http://ada:s3cret@{proxy} {variables} \"$0\" \"$@\""
    );
    file
}

#[test]
fn loopback_is_reached_directly_and_the_proxy_of_other_hosts_is_logged() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let [proxy, registry] = [(); 2].map(|()| runtime.block_on(RegistryServer::start()));
    let broker = Broker::start();
    let topic = broker.topic("proxied", 1);
    let run = Run::start();
    let check = |url: &str| {
        let text = format!(
            "{}group.id = \"g\"\n[source]\ntopics = [\"{topic}\"]\n[deliver]\nurl = \"{}\"\n\
             [registry]\nurl = \"{url}\"",
            broker.section(),
            run.url
        );
        let output = behind(&proxy, "", &text).run("check", &[], "");
        assert_eq!(output.status, Some(0), "{}{}", output.out, output.errors);
        output.errors
    };
    assert!(!check(&registry.url()).contains("proxy"));
    assert_eq!((proxy.requests().len(), registry.requests().len()), (0, 1));
    // Only the proxy gets this name, and responds itself.
    let log = check("http://registry.invalid");
    assert_eq!(proxy.requests(), ["http://registry.invalid/schemas/types"]);
    let line = format!("http://registry.invalid is reached through the proxy {}", proxy.url());
    assert!(log.contains(&line) && !log.contains("s3cret"), "{log}");
}

#[test]
fn the_credentials_of_a_container_are_fetched_directly() {
    let runtime = tokio::runtime::Runtime::new().expect("a runtime");
    let [proxy, endpoint] = [(); 2].map(|()| runtime.block_on(RegistryServer::start()));
    let broker = Broker::own();
    let text = format!(
        "{}security.protocol = \"SASL_PLAINTEXT\"\nsasl.mechanism = \"OAUTHBEARER\"\n\
         sasl.oauthbearer.method = \"aws-msk-iam\"\nsasl.oauthbearer.aws.region = \"eu-west-1\"\n\
         [produce]\ntopics = [\"t\"]",
        broker.section()
    );
    let variables = format!("AWS_CONTAINER_CREDENTIALS_FULL_URI={}/credentials", endpoint.url());
    let file = behind(&proxy, &variables, &text);
    let _running = file.start("check", &[]);
    until("credentials are requested", || {
        !(endpoint.requests().is_empty() && proxy.requests().is_empty())
    });
    assert!(proxy.requests().is_empty());
}
