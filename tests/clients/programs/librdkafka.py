"""The test driver for librdkafka, through confluent-kafka."""

from typing import Any

from confluent_kafka import Consumer, ConsumerGroupTopicPartitions, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, AlterConfigOpType, ConfigEntry, ConfigResource
from confluent_kafka.cimpl import NewPartitions, NewTopic
from verbs import LIBRDKAFKA_CLASSIC, LIBRDKAFKA_CONSUMER, librdkafka_settings, serve


class Client:
    def connect(self, **where: str) -> None:
        self.settings: dict[str, Any] = librdkafka_settings(**where)

    def produce(self, topic: str, values: list[str], compression: str, transaction: str, singly: bool) -> int | None:
        settings = {"enable.idempotence": True, "compression.type": compression, "message.max.bytes": 8 << 20}
        producer = Producer(self.settings | settings | ({"transactional.id": topic} if transaction else {}))
        if transaction:
            producer.init_transactions()
            producer.begin_transaction()
        sent: list[Message] = []
        for value in values:
            producer.produce(topic, value, "key", 0, headers={"h": "header"}, on_delivery=lambda _, r: sent.append(r))
            if singly:
                producer.flush()
        producer.flush()
        for record in sent:
            assert not record.error(), record.error()
        if transaction:
            getattr(producer, f"{transaction}_transaction")()
        return sent[0].offset()

    def join(self, topic: str, protocol: str) -> None:
        settings = {"group.id": topic, "group.protocol": protocol, "enable.auto.commit": "false"}
        classic = LIBRDKAFKA_CLASSIC if protocol == "classic" else {}
        self.consumer = Consumer(self.settings | LIBRDKAFKA_CONSUMER | classic | settings)
        self.consumer.subscribe([topic])

    def poll(self, count: int) -> list[object]:
        rows: list[object] = []
        while len(rows) < count:
            r: Any = self.consumer.poll()
            assert not r.error(), r.error()
            rows.append([r.partition(), r.offset(), r.key().decode(), r.headers()[0][1].decode(), r.value().decode()])
        self.consumer.commit(asynchronous=False)
        return rows

    def leave(self) -> None:
        self.consumer.close()

    def create(self, topic: str) -> None:
        self.admin = AdminClient(self.settings)
        result(self.admin.create_topics([NewTopic(topic, 2, 1, config={"retention.ms": "3600000"})]))

    def alter(self, topic: str) -> None:
        entry = ConfigEntry("retention.ms", "7200000", incremental_operation=AlterConfigOpType.SET)
        result(self.admin.incremental_alter_configs([ConfigResource("topic", topic, incremental_configs=[entry])]))
        result(self.admin.create_partitions([NewPartitions(topic, 3)]))
        result(self.admin.delete_records([TopicPartition(topic, 0, 4)]))

    def describe(self, topic: str) -> list[object]:
        offsets = result(self.admin.list_consumer_group_offsets([ConsumerGroupTopicPartitions(topic)]))
        return [
            len(self.admin.list_topics().topics[topic].partitions),
            result(self.admin.describe_configs([ConfigResource("topic", topic)]))["retention.ms"].value,
            len(result(self.admin.describe_consumer_groups([topic])).members),
            sum(partition.offset for partition in offsets.topic_partitions),
        ]

    def delete(self, topic: str) -> None:
        result(self.admin.delete_consumer_groups([topic]))
        result(self.admin.delete_topics([topic]))
        del self.admin


def result(futures: dict[Any, Any]) -> Any:
    (future,) = futures.values()
    return future.result()


serve(Client())
