"""The scenarios that each client family must pass. `run` starts this as: scenarios.py SKIPPED FAMILY...

Each scenario uses the same name for its topic, its group and its transactional id.
"""

import json
import os
import random
import re
import sys
import tempfile
import traceback
from collections.abc import Callable, Iterator
from contextlib import ExitStack, closing
from functools import partial
from pathlib import Path
from signal import SIGKILL, SIGTERM
from typing import Any

from confluent_kafka import ConsumerGroupState, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, OffsetSpec
from confluent_kafka.cimpl import NewTopic

from frameworks import connect_through_restarts, streams_through_restarts
from kills import kills_during_mixed_load
from processes import CLIENTS, CODECS, HERE, JAVA, LIBRDKAFKA, TIMEOUT, Client, Server, assert_equal, run, until

Scenario = Callable[[Server, str], None]
DEFAULT_PRODUCE = {"compression": "none", "transaction": "", "singly": False}


def compression(client: Client, codec: str, server: Server, topic: str) -> None:
    prepare(server, topic, client)
    values = [value * 50 for value in numbers(200)]
    assert_equal(produce(client, topic, values, compression=codec), 0)
    assert_equal(CODECS[server.stored(topic)[22] & 7], codec)  # A client may silently skip compression.
    consume(client, topic, rows(values))


def large_records(client: Client, server: Server, topic: str) -> None:
    """The record is five times a consumer's default fetch size per partition."""
    prepare(server, topic, client)
    values = ["before", random.Random(0).randbytes(5 << 19).hex(), "after"]
    produce(client, topic, values)
    consume(client, topic, rows(values))


def tls(client: Client, mechanism: str, server: Server, topic: str) -> None:
    prepare(server, topic)
    client.connect(server, mechanism)
    values = [value * 5000 for value in numbers(10)]
    produce(client, topic, values)
    consume(client, topic, rows(values))


def offsets_after_a_restart(client: Client, server: Server, topic: str) -> None:
    prepare(server, topic, client)
    for start, how in (0, None), (10, SIGTERM), (20, SIGKILL):
        if how:
            server.restart(how)
        assert_equal(produce(client, topic, numbers(10)), start)
        consume(client, topic, rows(numbers(10), start))


def kills_while_producing(client: Client, server: Server, topic: str) -> None:
    """Each kill follows a write, often before its response, so that the producer resends a stored batch."""
    prepare(server, topic, client)
    values = numbers(300)
    client.send("produce", topic=topic, values=values, **DEFAULT_PRODUCE | {"singly": True})
    for value in values[10:200:80]:
        until(partial(lambda wanted: wanted in server.stored(topic), value.encode()), pause=0.002)
        with client.outage():
            server.restart(SIGKILL)
    assert_equal(client.receive(), 0)
    assert_equal(offset(server, topic, OffsetSpec.latest()), len(values))
    consume(client, topic, rows(values))


def transactions(client: Client, server: Server, topic: str) -> None:
    aborter = client if client.aborts else LIBRDKAFKA
    prepare(server, topic, client, aborter)
    assert_equal(produce(client, topic, ["a", "b"], transaction="commit"), 0)
    assert_equal(produce(aborter, topic, ["c", "d"], transaction="abort"), 3)
    assert_equal(produce(client, topic, ["e", "f"], transaction="commit"), 6)
    consume(client, topic, rows(["a", "b"]) + rows(["e", "f"], 6))


def administration(client: Client, server: Server, topic: str) -> None:
    client.connect(server)
    client.call("create", topic=topic)
    produce(client, topic, numbers(10))
    client.call("join", topic=topic, protocol="classic")
    client.call("poll", count=10)
    assert_equal(client.call("describe", topic=topic), [2, "3600000", 1, 10])
    client.call("leave")
    client.call("alter", topic=topic)
    assert_equal(client.call("describe", topic=topic), [3, "7200000", 0, 10])
    assert_equal(offset(server, topic, OffsetSpec.earliest()), 4)
    client.call("delete", topic=topic)
    admin = AdminClient(server.settings())
    assert topic not in admin.list_topics(timeout=TIMEOUT).topics
    assert topic not in [group.group_id for group in admin.list_consumer_groups().result().valid]


def group(first: Client, second: Client, protocol: str, server: Server, topic: str) -> None:
    """A second member takes half of the partitions, then the rest with their offsets when the first leaves."""
    prepare(server, topic, first, second, partitions=4)
    admin, producer = AdminClient(server.settings()), Producer(server.settings())

    def settled(shares: list[int]) -> bool:
        found = admin.describe_consumer_groups([topic])[topic].result()
        if found.state != ConsumerGroupState.STABLE:
            return False
        assert_equal(found.type.name.lower(), protocol)
        return [len(member.assignment.topic_partitions) for member in found.members] == shares

    def fill(start: int) -> list[Any]:
        sent = [row for partition in range(4) for row in rows(numbers(5), start, partition)]
        for partition, _, key, header, value in sent:
            producer.produce(topic, value, key, partition, headers={"h": header})
        assert_equal(producer.flush(TIMEOUT), 0)
        return sent

    for member, shares in (first, [4]), (second, [2, 2]):
        member.call("join", topic=topic, protocol=protocol)
        member.send("poll", count=10)
        until(partial(settled, shares))
    sent = fill(0)
    assert_equal(sorted(first.receive() + second.receive()), sent)
    first.call("leave")
    second.send("poll", count=20)
    until(partial(settled, [4]))
    sent = fill(5)
    assert_equal(sorted(second.receive()), sent)
    second.call("leave")


def tool(main: str, steps: list[tuple[str, str]], server: Server, topic: str) -> None:
    """Runs a tool on a transaction of ten records and a group that has read them. `@` stands for their name."""
    prepare(server, topic, JAVA)
    produce(JAVA, topic, numbers(10), transaction="commit")
    consume(JAVA, topic, rows(numbers(10)))
    file = server.folder / "offsets.json"
    file.write_text(json.dumps({"version": 1, "partitions": [{"topic": topic, "partition": 0, "offset": 4}]}))
    words = {"SERVER": f"--bootstrap-server={server.address}", "FILE": str(file)}
    for line, expected in steps:
        arguments = [words.get(word, word) for word in line.replace("@", topic).split()]
        status, printed = JAVA.call("tool", main=main, arguments=arguments, text="h:header\tkey\ttyped\n")
        printed = " ".join(printed.split())
        assert status == 0 and re.search(expected.replace("@", topic), printed), f"{line}: {status}, {printed}"
    if main.endswith("ConsoleProducer"):
        consume(JAVA, topic, rows(["typed"], 11))


# For each tool: command lines, each with a regular expression that its output must match.
TOOLS = {
    "org.apache.kafka.tools.TopicCommand": [
        ("SERVER --create --topic @-new --config cleanup.policy=compact", "Created topic @-new"),
        ("SERVER --alter --topic @-new --partitions 3", "^$"),
        ("SERVER --describe --topic @-new", "PartitionCount: 3 ReplicationFactor: 1 .*cleanup.policy=compact"),
        ("SERVER --delete --topic @-new", "^$"),
        ("SERVER --list --topic @.*", "^@$"),
    ],
    "kafka.admin.ConfigCommand": [
        ("SERVER --topic @ --alter --add-config retention.ms=7200000", "Completed"),
        ("SERVER --topic @ --describe", "retention.ms=7200000"),
        ("SERVER --topic @ --alter --delete-config retention.ms", "Completed"),
        ("SERVER --topic @ --describe --all", "retention.ms=604800000"),
        ("SERVER --entity-type brokers --describe --all", "group.consumer.heartbeat.interval.ms=200"),
    ],
    "org.apache.kafka.tools.consumer.group.ConsumerGroupCommand": [
        ("SERVER --list --state", "@ Empty"),
        ("SERVER --group @ --topic @ --reset-offsets --to-offset 3 --execute", "@ @ 0 3"),
        ("SERVER --group @ --describe", "@ @ 0 3 11 8"),
        ("SERVER --group @ --delete", "was successful"),
    ],
    "org.apache.kafka.tools.GetOffsetShell": [
        ("SERVER --topic @", "^@:0:11$"),
        ("SERVER --topic @ --time 1000", "^@:0:0$"),
    ],
    "org.apache.kafka.tools.DeleteRecordsCommand": [("SERVER --offset-json-file FILE", "@-0 low_watermark: 4")],
    "org.apache.kafka.tools.LogDirsCommand": [("SERVER --describe --topic-list @", '"partition":"@-0","size":[1-9]')],
    "org.apache.kafka.tools.BrokerApiVersionsCommand": [("SERVER", r"Fetch\(1\): 4 to \d+ \[usable")],
    "org.apache.kafka.tools.ClusterTool": [
        ("cluster-id SERVER", r"^Cluster ID: [\w-]{22}$"),
        ("list-endpoints SERVER", r"127\.0\.0\.1"),
    ],
    "org.apache.kafka.tools.TransactionsCommand": [
        ("SERVER list", r"@ \d+ \d+ CompleteCommit"),
        ("SERVER describe --transactional-id @", r"@ \d+ \d+ CompleteCommit 60000"),
        ("SERVER describe-producers --topic @ --partition 0", r" 9 \d+ None$"),
    ],
    "org.apache.kafka.tools.ConsoleProducer": [
        ("SERVER --topic @ --reader-property parse.key=true --reader-property parse.headers=true", "^$"),
    ],
    "org.apache.kafka.tools.consumer.ConsoleConsumer": [
        ("SERVER --topic @ --from-beginning --max-messages 3", "<0> <1> <2>$"),
        ("SERVER --topic @ --partition 0 --offset 8 --max-messages 2", "^<8> <9>$"),
    ],
}


def example(_server: Server, _topic: str) -> None:
    run(sys.executable, "-m", "pytest", "-p", "no:cacheprovider", f"{HERE}/../../cli/examples/test_with_python.py")


def prepare(server: Server, topic: str, *clients: Client, partitions: int = 1) -> None:
    admin = AdminClient(server.settings())
    admin.create_topics([NewTopic(topic, partitions)])[topic].result()
    for client in clients:
        client.connect(server)


def produce(client: Client, topic: str, values: list[str], **how: str) -> object:
    return client.call("produce", topic=topic, values=values, **DEFAULT_PRODUCE | how)


def consume(client: Client, topic: str, expected: list[Any]) -> None:
    client.call("join", topic=topic, protocol="classic")
    assert_equal(client.call("poll", count=len(expected)), expected)
    client.call("leave")


def offset(server: Server, topic: str, which: OffsetSpec) -> object:
    admin = AdminClient(server.settings())
    (future,) = admin.list_offsets({TopicPartition(topic, 0): which}).values()
    return future.result().offset


def numbers(count: int) -> list[str]:
    return [f"<{number}>" for number in range(count)]


def rows(values: list[str], start: int = 0, partition: int = 0) -> list[Any]:
    return [[partition, at, "key", "header", value] for at, value in enumerate(values, start)]


def scenarios(families: list[str]) -> Iterator[tuple[str, Scenario]]:
    clients = [client for client in CLIENTS if client.name in families]
    for client in clients:
        for codec in client.codecs:
            yield f"{client.name}: compression {codec}", partial(compression, client, codec)
        for mechanism in "SCRAM-SHA-256", "SCRAM-SHA-512", "PLAIN":
            yield f"{client.name}: TLS with {mechanism}", partial(tls, client, mechanism)
        for scenario in large_records, offsets_after_a_restart, kills_while_producing, transactions:
            yield f"{client.name}: {scenario.__name__.replace('_', ' ')}", partial(scenario, client)
        if client.administers:
            yield f"{client.name}: administration", partial(administration, client)
    for protocol in "classic", "consumer":
        ring = [client for client in CLIENTS if client in (LIBRDKAFKA, *clients) and protocol in client.protocols]
        for first, second in zip(ring, ring[1:] + ring[:1], strict=True):
            if first is not second:
                yield f"{first.name} and {second.name}: {protocol} group", partial(group, first, second, protocol)
    if "tools" in families:
        for main, steps in TOOLS.items():
            yield f"tools: {main.rpartition('.')[2]}", partial(tool, main, steps)
    if "streams" in families:
        yield "streams: exactly once through restarts", streams_through_restarts
    if "connect" in families:
        yield "connect: source and sink through restarts", connect_through_restarts
    if LIBRDKAFKA in clients:
        yield "librdkafka: kills during mixed load", kills_during_mixed_load
        yield "librdkafka: the example", example


def all_pass(server: Server, skipped: str, *families: str) -> bool:
    passed = failed = 0
    for name, scenario in scenarios(list(families)):
        if not re.search(os.environ.get("THALWEG_ONLY", ""), name):
            continue
        server.log.write_text("")
        try:
            scenario(server, re.sub(r"\W+", "-", name))
            print(f"ok: {name}", flush=True)
            passed += 1
        except Exception:  # noqa: BLE001
            print(f"FAILED: {name}\n{traceback.format_exc()}{server.log.read_text()[-3000:]}", flush=True)
            failed += 1
            for client in CLIENTS:
                client.close()
    print(f"{passed} passed, {failed} failed, {skipped} skipped")
    if passed + failed == 0 and os.environ.get("THALWEG_ONLY"):
        sys.exit("THALWEG_ONLY matches no scenario")
    return failed == 0


def main() -> None:
    with tempfile.TemporaryDirectory() as folder, closing(Server(Path(folder))) as server, ExitStack() as stack:
        for client in CLIENTS:
            stack.callback(client.close)
        sys.exit(0 if all_pass(server, *sys.argv[1:]) else 1)


if __name__ == "__main__":
    main()
