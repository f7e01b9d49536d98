//! The steps of Apache Kafka's quickstart, with its tools and its names.

use super::store::TestStore;
use super::worker::{Worker, java};
use super::{run, until};
use harness::program::piped;

const EVENTS: &str = "This is my first event\nThis is my second event\n";

#[test]
#[ignore = "needs Java"]
fn kafkas_quickstart_runs_on_three_nodes() {
    run(scenario, 3);
}

fn scenario(members: usize) {
    let store = TestStore::start(members);
    let tool = |class: &str, arguments: &str, input: &str| {
        let mut command = java();
        command.arg(format!("org.apache.kafka.tools.{class}"));
        command
            .args(["--bootstrap-server", &store.bootstrap()])
            .args(arguments.split(' '));
        String::from_utf8(piped(&mut command, input.as_bytes())).expect("text")
    };
    let topics = |arguments: &str| tool("TopicCommand", arguments, "");
    topics("--create --topic quickstart-events");
    let described = topics("--describe --topic quickstart-events");
    assert!(
        described.contains("Topic: quickstart-events\tPartition: 0"),
        "{described}"
    );
    tool("ConsoleProducer", "--topic quickstart-events", EVENTS);
    let read = "--topic quickstart-events --from-beginning --max-messages 2";
    assert_eq!(tool("consumer.ConsoleConsumer", read, ""), EVENTS);

    let dir = tempfile::tempdir().expect("a temporary directory");
    let input = dir.path().join("test.txt");
    let output = dir.path().join("test.sink.txt");
    std::fs::write(&input, "foo\nbar\n").expect("a file");
    let source = "name=local-file-source\nconnector.class=FileStreamSource\ntopic=connect-test";
    let sink = "name=local-file-sink\nconnector.class=FileStreamSink\ntopics=connect-test";
    let [source, sink] =
        [(source, &input), (sink, &output)].map(|(text, file)| format!("{text}\nfile={}", file.display()));
    let _worker = Worker::standalone(&store.bootstrap(), &[&source, &sink]);
    let copied = || std::fs::read_to_string(&output).unwrap_or_default();
    until("the file is copied", copied, |text| text == "foo\nbar\n");

    topics("--delete --if-exists --topic quickstart-events");
    assert_eq!(topics("--list"), "connect-test\n");
}
