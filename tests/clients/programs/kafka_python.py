"""The test driver for kafka-python."""

from kafka import KafkaAdminClient, KafkaConsumer, KafkaProducer, TopicPartition
from kafka.admin import ConfigResource
from kafka.coordinator.assignors.roundrobin import RoundRobinPartitionAssignor
from verbs import serve


class Client:
    def connect(self, address: str, mechanism: str, password: str, ca: str) -> None:
        self.settings = {"bootstrap_servers": address}
        if mechanism:
            self.settings |= {"security_protocol": "SASL_SSL", "ssl_cafile": ca, "sasl_mechanism": mechanism}
            self.settings |= {"sasl_plain_username": "alice", "sasl_plain_password": password}

    def produce(self, topic: str, values: list[str], compression: str, transaction: str, singly: bool) -> int:
        producer = KafkaProducer(
            **self.settings,
            enable_idempotence=True,
            compression_type=None if compression == "none" else compression,
            max_request_size=8 << 20,
            transactional_id=topic if transaction else None,
        )
        if transaction:
            producer.init_transactions()
            producer.begin_transaction()
        sent = []
        for value in values:
            sent.append(producer.send(topic, value.encode(), b"key", [("h", b"header")], partition=0))
            if singly:
                producer.flush()
        offsets: list[int] = [future.get().offset for future in sent]
        if transaction:
            getattr(producer, f"{transaction}_transaction")()
        producer.close()
        return offsets[0]

    def join(self, topic: str, protocol: str) -> None:
        assert protocol == "classic"
        self.consumer = KafkaConsumer(
            topic,
            **self.settings,
            group_id=topic,
            auto_offset_reset="earliest",
            enable_auto_commit=False,
            isolation_level="read_committed",
            fetch_max_wait_ms=100,
            heartbeat_interval_ms=200,
            partition_assignment_strategy=[RoundRobinPartitionAssignor],
        )

    def poll(self, count: int) -> list[object]:
        records = [next(self.consumer) for _ in range(count)]
        self.consumer.commit()
        return [[r.partition, r.offset, r.key.decode(), r.headers[0][1].decode(), r.value.decode()] for r in records]

    def leave(self) -> None:
        self.consumer.close()

    def create(self, topic: str) -> None:
        self.admin = KafkaAdminClient(**self.settings)
        self.admin.create_topics({topic: {"num_partitions": 2, "configs": {"retention.ms": "3600000"}}})

    def alter(self, topic: str) -> None:
        self.admin.alter_configs([ConfigResource("topic", topic, {"retention.ms": "7200000"})])
        self.admin.create_partitions({topic: 3})
        self.admin.delete_records({TopicPartition(topic, 0): 4})

    def describe(self, topic: str) -> list[object]:
        return [
            len(self.admin.describe_topics([topic])[0]["partitions"]),
            self.admin.describe_configs([ConfigResource("topic", topic)])["topic"][topic]["retention.ms"]["value"],
            len(self.admin.describe_groups([topic])[topic]["members"]),
            sum(committed.offset for committed in self.admin.list_group_offsets(topic)[topic].values()),
        ]

    def delete(self, topic: str) -> None:
        self.admin.delete_groups([topic])
        self.admin.delete_topics([topic])
        self.admin.close()


serve(Client())
