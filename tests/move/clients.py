"""What the tests do through Kafka's protocol, on Kafka and on a store alike."""

import time
from contextlib import closing
from functools import cached_property

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka import admin

PASSWORD = "correct-horse"
# Seconds for a step that must happen, far above any normal duration.
TIMEOUT = 180
# With these settings, Kafka compacts a record soon after the next one.
COMPACTED = {"cleanup.policy": "compact", "segment.ms": 100, "min.cleanable.dirty.ratio": 0.01}


def until(what, attempt):
    """Repeats `attempt` until it returns a true value. It may fail meanwhile, as it does while a server starts."""
    deadline = time.monotonic() + TIMEOUT
    while True:
        try:
            if last := attempt():
                return last
        except (KafkaException, OSError) as error:
            last = error
        assert time.monotonic() < deadline, f"timed out: {what}: {last}"
        time.sleep(0.1)


def results(futures):
    return [future.result(TIMEOUT) for future in futures.values()]


def numbered(count, size=0):
    return [{"key": f"key-{number}", "value": str(number).ljust(size)} for number in range(count)]


def acl(user, operation, kind, name, pattern="LITERAL", host="*", permission="ALLOW"):
    return admin.AclBinding(kind, name, pattern, f"User:{user}", host, operation, permission)


# All that the mover needs in Kafka. librdkafka calls the cluster a broker.
MOVER_ACLS = [
    acl("mover", "DESCRIBE", "BROKER", "kafka-cluster"),
    acl("mover", "DESCRIBE", "GROUP", "*"),
    acl("mover", "READ", "TOPIC", "*"),
    acl("mover", "DESCRIBE_CONFIGS", "TOPIC", "*"),
]
ANY_ACL = admin.AclBindingFilter("ANY", None, "ANY", None, None, "ANY", "ANY")


class Endpoint:
    """A cluster as one user reaches it. Changes return once the broker shows them."""

    def __init__(self, settings):
        self.settings = settings

    @staticmethod
    def signed_in(address, mechanism, user, authority):
        settings = {"bootstrap.servers": address, "security.protocol": "SASL_PLAINTEXT"}
        if authority:
            settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": str(authority)}
        return Endpoint(settings | {"sasl.mechanism": mechanism, "sasl.username": user, "sasl.password": PASSWORD})

    def java_settings(self):
        settings = dict(self.settings)
        if authority := settings.pop("ssl.ca.location", None):
            settings |= {"ssl.truststore.type": "PEM", "ssl.truststore.location": authority}
        if user := settings.pop("sasl.username", None):
            module = "plain.Plain" if settings["sasl.mechanism"] == "PLAIN" else "scram.Scram"
            credentials = f'username="{user}" password="{settings.pop("sasl.password")}"'
            login = f"org.apache.kafka.common.security.{module}LoginModule"
            settings["sasl.jaas.config"] = f"{login} required {credentials};"
        return settings

    @cached_property
    def admin(self):
        return admin.AdminClient(self.settings | {"log_level": 0, "allow.auto.create.topics": False})

    def all_topics(self):
        return set(self.admin.list_topics(timeout=TIMEOUT).topics)

    def topics(self):
        return {name for name in self.all_topics() if not name.startswith("__")}

    def create(self, topic, settings=None, partitions=1):
        config = {name: str(value) for name, value in (settings or {}).items()}
        results(self.admin.create_topics([admin.NewTopic(topic, partitions, config=config)]))
        until("the topic is led", lambda: topic in self.all_topics() and self.ends(topic, partitions))

    def create_many(self, topics, settings=None):
        """Creates topics with one partition. They may not have leaders yet."""
        results(self.admin.create_topics([admin.NewTopic(topic, 1, config=settings or {}) for topic in topics]))
        until("the topics are listed", lambda: self.topics().issuperset(topics))

    def delete(self, *topics):
        if topics:
            results(self.admin.delete_topics(list(topics)))
            until("the topics are gone", lambda: self.all_topics().isdisjoint(topics))

    def grow(self, topic, partitions):
        results(self.admin.create_partitions([admin.NewPartitions(topic, partitions)]))
        until("the partitions are led", lambda: self.ends(topic, partitions))

    def setting(self, topic, name):
        return results(self.admin.describe_configs([admin.ConfigResource("TOPIC", topic)]))[0][name].value

    def alter(self, topic, name, value):
        entry = admin.ConfigEntry(name, value, incremental_operation=admin.AlterConfigOpType.SET)
        resource = admin.ConfigResource("TOPIC", topic, incremental_configs=[entry])
        results(self.admin.incremental_alter_configs([resource]))
        until("the setting applies", lambda: self.setting(topic, name) == value)

    def reset(self, topic, name):
        entry = admin.ConfigEntry(name, None, incremental_operation=admin.AlterConfigOpType.DELETE)
        resource = admin.ConfigResource("TOPIC", topic, incremental_configs=[entry])
        results(self.admin.incremental_alter_configs([resource]))

    def ends(self, topic, partitions=1):
        # librdkafka would not look for new partitions by itself.
        self.admin.list_topics(topic, TIMEOUT)
        request = {TopicPartition(topic, number): admin.OffsetSpec.latest() for number in range(partitions)}
        return [found.offset for found in results(self.admin.list_offsets(request, request_timeout=5))]

    def trim(self, topic, start):
        results(self.admin.delete_records([TopicPartition(topic, 0, start)]))

    def producer(self, settings=None):
        defaults = {"message.max.bytes": 50_000_000, "log_level": 0}
        return Producer(self.settings | defaults | (settings or {}))

    def produce(self, topic, records, producer=None):
        """Sends records, each given as the arguments of `Producer.produce`, and waits for their acknowledgements."""
        producer = self.producer() if producer is None else producer
        producer.list_topics(topic, TIMEOUT)
        errors = []
        for record in records:
            producer.produce(topic, **record, on_delivery=lambda error, _: errors.append(error))
        assert producer.flush(TIMEOUT) == 0
        if error := next(filter(None, errors), None):
            raise KafkaException(error)

    def begin(self, topic, records):
        """Returns a producer that has written the records in a transaction, which is still open."""
        producer = self.producer({"transactional.id": f"writer-of-{topic}", "transaction.timeout.ms": 600_000})
        producer.init_transactions(TIMEOUT)
        producer.begin_transaction()
        self.produce(topic, records, producer)
        return producer

    def end(self, topic, commit_or_abort):
        """Ends a transaction on a topic with one partition, and waits for its marker."""
        before = self.ends(topic)
        commit_or_abort(TIMEOUT)
        until("the marker is written", lambda: self.ends(topic) > before)

    def consumer(self, group, settings=None):
        defaults = {"group.id": group, "auto.offset.reset": "earliest", "enable.auto.commit": False, "log_level": 0}
        return closing(Consumer(self.settings | defaults | (settings or {})))

    def read(self, topic, group="reader"):
        """The records of partition 0, from the group's position or the start until librdkafka reports the end."""
        with self.consumer(group, {"enable.partition.eof": True, "fetch.wait.max.ms": 10}) as consumer:
            consumer.assign([TopicPartition(topic, 0)])
            records = []
            while True:
                record = consumer.poll(TIMEOUT)
                assert record is not None, f"a consumer does not reach the end of {topic}"
                if not record.error():
                    records.append(record)
                elif record.error().code() == KafkaError._PARTITION_EOF:
                    return records
                else:
                    raise KafkaException(record.error())

    def compact(self, topic, is_done):
        """Writes further records, so that segments end, until the topic's keys meet the condition."""

        def attempt():
            self.produce(topic, [{"key": "padding", "value": "x" * 1000}])
            return is_done([record.key().decode() for record in self.read(topic)])

        until(f"{topic} is compacted", attempt)

    def commit(self, group, topic, offset, **details):
        with self.consumer(group) as consumer:
            consumer.commit(offsets=[TopicPartition(topic, 0, offset, **details)], asynchronous=False)

    def commit_many(self, topics_by_group, offset):
        for group, topic in topics_by_group.items():
            request = ConsumerGroupTopicPartitions(group, [TopicPartition(topic, 0, offset)])
            results(self.admin.alter_consumer_group_offsets([request]))

    def produce_to_each(self, topics, records):
        producer = self.producer({"linger.ms": 100})
        for topic in topics:
            self.produce(topic, records, producer)

    def position(self, group, topic):
        with self.consumer(group) as consumer:
            return consumer.committed([TopicPartition(topic, 0)], TIMEOUT)[0]

    def until_empty(self, group):
        until(f"{group} has no members", lambda: not results(self.admin.describe_consumer_groups([group]))[0].members)

    def add_scram_users(self, users):
        kind = admin.ScramCredentialInfo(admin.ScramMechanism.SCRAM_SHA_512, 4096)
        credentials = [admin.UserScramCredentialUpsertion(user, kind, PASSWORD.encode()) for user in users]
        results(self.admin.alter_user_scram_credentials(credentials))

    def set_acls(self, acls):
        results(self.admin.delete_acls([ANY_ACL]))
        if acls:
            results(self.admin.create_acls(acls))
        until("the ACLs apply", lambda: self.acls() == set(acls))

    def acls(self):
        return set(self.admin.describe_acls(ANY_ACL).result(TIMEOUT))
