"""Runs Kafka Streams and Kafka Connect while the server is restarted and killed.

Both scenarios have two phases. In the first, one process works through all restarts. In the second, a new process
without local state continues from what the server has stored.
"""

import json
import socket
import subprocess
import tempfile
import threading
from collections.abc import Callable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager
from http.client import HTTPConnection
from pathlib import Path
from signal import SIGKILL, SIGTERM, Signals
from typing import Any

from confluent_kafka import Consumer, KafkaError, Message, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, ConfigResource, ResourceType
from confluent_kafka.cimpl import NewTopic

from processes import CACHE, JVM, TIMEOUT, Server, assert_equal, until

RESTARTS = (SIGTERM, SIGKILL) * 3
PARTITIONS = 3
WORDS = 7


def streams_through_restarts(server: Server, name: str) -> None:
    """Each input must cause exactly one output, and the counts of a word must have no gap and no repetition."""
    source, sink = f"{name}-input", f"{name}-output"
    admin = AdminClient(server.settings())
    for created in admin.create_topics([NewTopic(topic, PARTITIONS) for topic in (source, sink)]).values():
        created.result()
    settings = {
        "application.id": name,
        "processing.guarantee": "exactly_once_v2",
        "statestore.cache.max.bytes": 0,  # The cache would merge the outputs of a word.
        "repartition.purge.interval.ms": 500,
        "group.instance.id": name,  # The second process does not wait for the session of the first to expire.
    }
    producer = Producer(server.settings() | {"enable.idempotence": True})
    inputs = Feed(lambda number: producer.produce(source, f"word-{number % WORDS}", str(number)))

    for restarts in RESTARTS, ():
        with (
            java(server, "StreamsCounter", settings) as process,
            closing(CommittedReader(server, sink, PARTITIONS)) as reader,
        ):
            inputs.run(server, restarts, process, reader.poll)
            outputs = reader.read_to_end()
        # The output can depend on the order in which the partitions were processed, but not its counts or its ids.
        for word in range(WORDS):
            values = [(output.value() or b"").split() for output in outputs if output.key() == b"word-%d" % word]
            ids = list(range(word, inputs.count, WORDS))
            assert_equal([int(count) for count, _ in values], list(range(1, len(ids) + 1)))
            assert_equal(sorted(int(number) for _, number in values), ids)
        assert_equal(len(outputs), inputs.count)
        server.restart(SIGKILL)

    admin = AdminClient(server.settings())
    for topic, policy in (f"{name}-words-repartition", "delete"), (f"{name}-counts-changelog", "compact"):
        (described,) = admin.describe_configs([ConfigResource(ResourceType.TOPIC, topic)]).values()
        assert_equal(described.result()["cleanup.policy"].value, policy)


def connect_through_restarts(server: Server, name: str) -> None:
    """Copies a file to a topic exactly once, and the topic to another file at least once."""
    source, sink = server.folder / f"{name}-input", server.folder / f"{name}-output"
    source.touch()
    sink.touch()
    connectors = {
        "source": {
            "connector.class": "FileConnectors$Source",
            "file": str(source),
            "topic": name,
            "exactly.once.support": "required",
            "topic.creation.default.partitions": "1",
            "topic.creation.default.replication.factor": "1",
        },
        "sink": {"connector.class": "FileConnectors$Sink", "file": str(sink), "topics": name},
    }
    api = ConnectApi()
    settings: dict[str, object] = {
        "group.id": name,
        "listeners": f"http://127.0.0.1:{api.port}",
        "exactly.once.source.support": "enabled",
        "consumer.isolation.level": "read_committed",
        "offset.flush.interval.ms": 200,
        "plugin.discovery": "service_load",  # The default scans every class of every jar.
        "key.converter": "org.apache.kafka.connect.storage.StringConverter",
        "value.converter": "org.apache.kafka.connect.storage.StringConverter",
        "offset.storage.partitions": PARTITIONS,
    }
    for store in "config", "offset", "status":
        settings |= {f"{store}.storage.topic": f"{name}-{store}", f"{store}.storage.replication.factor": 1}

    def append(number: int) -> None:
        with source.open("a") as file:
            file.write(f"{number}\n")

    def copied() -> list[int]:
        return [int(line) for line in sink.read_text().split("\n")[:-1]]

    def check_stored_state() -> None:
        with closing(CommittedReader(server, name, 1)) as reader:
            records = reader.read_to_end()
        assert_equal([int(record.value() or b"") for record in records], list(range(inputs.count)))
        assert_equal(api.offset("source"), {"lines": inputs.count})
        until(lambda: api.offset("sink") == {"kafka_offset": (records[-1].offset() or 0) + 1})
        for connector, config in connectors.items():
            assert_equal(api.call("GET", f"/connectors/{connector}/config"), config | {"name": connector})
            status = api.call("GET", f"/connectors/{connector}/status")
            assert_equal([part["state"] for part in (status["connector"], *status["tasks"])], ["RUNNING"] * 2)

    inputs = Feed(append)
    worker = "org.apache.kafka.connect.cli.ConnectDistributed"
    with java(server, worker, settings) as process:
        api.wait_until_ready(process)
        for connector, config in connectors.items():
            api.call("PUT", f"/connectors/{connector}/config", config)
        inputs.run(server, RESTARTS, process, lambda: len(set(copied())))
        check_stored_state()
        process.terminate()  # The worker leaves its groups, so that the next one gets the tasks at once.
        process.wait(TIMEOUT)
    # A rebalance may redeliver records to a sink, but their first deliveries must be complete and in order.
    before, resume_at = copied(), inputs.count
    assert_equal(list(dict.fromkeys(before)), list(range(resume_at)))

    server.restart(SIGKILL)
    with java(server, worker, settings) as process:
        api.wait_until_ready(process)
        inputs.run(server, (), process, lambda: len(set(copied())))
        check_stored_state()
    assert_equal(copied()[len(before) :], list(range(resume_at, inputs.count)))


class Feed:
    """Sends consecutive numbers into a pipeline. `count` is how many it has sent."""

    def __init__(self, send: Callable[[int], None]) -> None:
        self.count = 0
        self._send = send

    def run(
        self, server: Server, restarts: tuple[Signals, ...], process: subprocess.Popen[bytes], done: Callable[[], int]
    ) -> None:
        """Sends without a pause through all restarts, then waits until `done` has counted every number.

        Each restart waits for the results of numbers that were sent after the previous one. So the pipeline has
        recovered, and has records in flight.
        """
        stop = threading.Event()

        def send_until_stopped() -> None:
            while not stop.wait(0.005):
                self._send(self.count)
                self.count += 1

        def wait_for(count: int) -> None:
            until(lambda: is_running(process) and done() >= count)

        with ThreadPoolExecutor(1) as pool:
            sender = pool.submit(send_until_stopped)
            try:
                for how in restarts:
                    wait_for(self.count + 200)
                    server.restart(how)
                wait_for(self.count + 200)
            finally:
                stop.set()
                sender.result()
        wait_for(self.count)


class CommittedReader:
    """A `read_committed` consumer that collects a topic from its beginning."""

    def __init__(self, server: Server, topic: str, partitions: int) -> None:
        settings = {"group.id": topic, "enable.auto.commit": False, "isolation.level": "read_committed"}
        self._consumer = Consumer(server.settings() | settings | {"check.crcs": True, "fetch.wait.max.ms": 50})
        self._partitions = [TopicPartition(topic, partition, 0) for partition in range(partitions)]
        self._consumer.assign(self._partitions)
        self._records: list[Message] = []

    def poll(self) -> int:
        """Collects the records that have arrived. Returns the total so far."""
        while (record := self._consumer.poll(0)) is not None:
            if error := record.error():
                assert error.code() in (KafkaError._TRANSPORT, KafkaError._ALL_BROKERS_DOWN), error
            else:
                self._records.append(record)
        return len(self._records)

    def read_to_end(self) -> list[Message]:
        """Returns all records, including any duplicates that follow the expected ones."""

        def is_at_end() -> bool:
            self.poll()
            positions = self._consumer.position(self._partitions)
            # The position in an empty partition is negative.
            return all(max(at.offset, 0) >= self._consumer.get_watermark_offsets(at, TIMEOUT)[1] for at in positions)

        until(is_at_end)
        return self._records

    def close(self) -> None:
        self._consumer.close()


class ConnectApi:
    """A client of the Connect worker's REST API. It chooses the port on which the worker must listen."""

    def __init__(self) -> None:
        with socket.create_server(("127.0.0.1", 0)) as listener:
            self.port: int = listener.getsockname()[1]

    def call(self, method: str, path: str, body: object = None) -> Any:
        """Repeats the request while the worker is rebalancing, and returns the response."""
        responses: list[tuple[int, bytes]] = []

        def is_final() -> bool:
            responses.append(self._request(method, path, body))
            return responses[-1][0] != 409

        until(is_final)
        status, text = responses[-1]
        assert status in (200, 201), f"{method} {path}: {status}, {text!r}"
        return json.loads(text)

    def offset(self, connector: str) -> object:
        """Returns the stored offset of the connector's only partition, if there is one."""
        offsets = self.call("GET", f"/connectors/{connector}/offsets")["offsets"]
        return offsets[0]["offset"] if offsets else None

    def wait_until_ready(self, process: subprocess.Popen[bytes]) -> None:
        def is_ready() -> bool:
            try:
                return is_running(process) and self._request("GET", "/health", None)[0] == 200
            except ConnectionError:
                return False

        until(is_ready, pause=0.2)

    def _request(self, method: str, path: str, body: object) -> tuple[int, bytes]:
        with closing(HTTPConnection("127.0.0.1", self.port, timeout=TIMEOUT)) as connection:
            text = None if body is None else json.dumps(body)
            connection.request(method, path, text, {"Content-Type": "application/json"})
            response = connection.getresponse()
            return response.status, response.read()


@contextmanager
def java(server: Server, main: str, settings: Mapping[str, object]) -> Iterator[subprocess.Popen[bytes]]:
    """Runs a class with a file of settings as its argument, and kills it at the end.

    The process gets an empty temporary directory, which is where Streams keeps its state stores.
    """
    with tempfile.TemporaryDirectory(dir=server.folder) as folder, server.log.open("a") as log:
        file = Path(folder, "settings.properties")
        pairs = {"bootstrap.servers": server.address, **settings}
        file.write_text("".join(f"{key}={value}\n" for key, value in pairs.items()))
        command = [*JVM, f"-Djava.io.tmpdir={folder}", "-cp", f"{CACHE}/java:{CACHE}/frameworks/*", main, str(file)]
        with subprocess.Popen(command, stdout=log, stderr=log) as process:
            try:
                yield process
            finally:
                process.kill()


def is_running(process: subprocess.Popen[bytes]) -> bool:
    """Returns true, or fails the scenario."""
    assert process.poll() is None, f"the JVM has exited with status {process.returncode}"
    return True
