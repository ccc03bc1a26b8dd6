"""Kills the server while one client produces, one commits offsets and one writes transactions.

The committed offsets stay within the logs, because a restart resets offsets that are beyond the end.
"""

import itertools
import os
import threading
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from signal import SIGKILL

from confluent_kafka import Consumer, KafkaError, KafkaException, Message, Producer, TopicPartition

from processes import TIMEOUT, Server, until

KILLS = 100 if os.environ.get("THALWEG_LONG") else 6


def kills_during_mixed_load(server: Server, name: str) -> None:
    plain, left, right = (f"{name}-{part}" for part in ("plain", "left", "right"))
    producer = Producer(server.settings() | {"enable.idempotence": True, "batch.num.messages": 2})
    # After rebootstrapping, librdkafka 2.16 waits for a group coordinator that it has dropped, and sends no offsets.
    transactor = Producer(server.settings() | {"transactional.id": name, "metadata.recovery.strategy": "none"})
    consumers = {topic: Consumer(server.settings() | {"group.id": name}) for topic in (plain, left)}  # per thread
    for client, topic in itertools.product((producer, transactor), (plain, left, right)):
        client.list_topics(topic, TIMEOUT)  # auto-creates the topic
    transactor.init_transactions(TIMEOUT)
    committed: list[int] = []
    interrupted: list[int] = []

    def produce(step: int) -> None:
        sent: list[Message] = []
        numbers = range(10 * step, 10 * step + 10)
        for number in numbers:
            producer.produce(plain, str(number), on_delivery=lambda _, record: sent.append(record))
        producer.flush(TIMEOUT)
        outcomes = [record.error() or record.offset() for record in sent]
        assert outcomes == list(numbers), f"{outcomes} for {numbers}"

    def commit(step: int) -> None:
        retry(lambda: consumers[plain].commit(offsets=[TopicPartition(plain, 0, step % 30)], asynchronous=False))
        retry(lambda: is_committed(plain, step % 30))  # The next commit would hide the loss of this one.

    def transact(step: int) -> None:
        offsets, group = [TopicPartition(left, 0, len(committed) + 1)], consumers[left].consumer_group_metadata()
        transactor.begin_transaction()
        try:
            transactor.produce(left, str(step))
            transactor.produce(right, str(step))
            retry(lambda: transactor.send_offsets_to_transaction(offsets, group, TIMEOUT))
            transactor.flush(TIMEOUT)
            if step % 3 != 1:
                retry(lambda: transactor.commit_transaction(TIMEOUT))
                committed.append(step)
        except KafkaException as exception:  # Reported below: no restart may abort an open transaction.
            if not exception.args[0].txn_requires_abort():
                raise
            interrupted.append(step)
        if committed[-1] != step:
            retry(lambda: transactor.abort_transaction(TIMEOUT))
        retry(lambda: is_committed(left, len(committed)))

    def is_committed(topic: str, offset: int) -> None:
        (found,) = consumers[topic].committed([TopicPartition(topic, 0)], TIMEOUT)
        assert found.offset == offset, f"{found} after a commit of {offset}"

    with consumers[plain], consumers[left]:
        produced, commits, _ = repeat_during_kills(server, produce, commit, transact)
        server.restart(SIGKILL)
        retry(lambda: is_committed(plain, (commits - 1) % 30))
        retry(lambda: is_committed(left, len(committed)))
    assert read(server, plain) == list(range(10 * produced))
    assert read(server, left) == read(server, right) == committed
    assert not interrupted, f"{KILLS} kills failed the transactions {interrupted}"


def repeat_during_kills(server: Server, *jobs: Callable[[int], None]) -> list[int]:
    """Kills the server each time all jobs have made progress. Returns the number of steps of each job."""
    steps = [0] * len(jobs)
    stop = threading.Event()

    def repeat(job: int) -> None:
        try:
            while not stop.is_set():
                jobs[job](steps[job])
                steps[job] += 1
        finally:
            stop.set()

    def advanced(before: list[int]) -> bool:
        return stop.is_set() or all(then + 2 < now for then, now in zip(before, steps, strict=True))

    with ThreadPoolExecutor(len(jobs)) as pool:
        results = pool.map(repeat, range(len(jobs)))
        try:
            for _ in range(KILLS):
                until(partial(advanced, steps.copy()))
                if stop.is_set():
                    break
                server.restart(SIGKILL)
        finally:
            stop.set()
        list(results)
    return steps


def retry(call: Callable[[], object]) -> None:
    """Retries a call while it fails because the server is unreachable."""

    def succeeds() -> bool:
        try:
            call()
        except KafkaException as exception:
            error = exception.args[0]
            if error.retriable() or error.code() in (KafkaError._TRANSPORT, KafkaError._WAIT_COORD):
                return False
            raise
        return True

    until(succeeds)


def read(server: Server, topic: str) -> list[int]:
    settings = {"group.id": topic, "enable.partition.eof": True, "check.crcs": True, "fetch.wait.max.ms": 10}
    numbers: list[int] = []
    with Consumer(server.settings() | settings) as consumer:
        consumer.assign([TopicPartition(topic, 0, 0)])
        while True:
            record = consumer.poll(TIMEOUT)
            assert record is not None, f"{topic} did not reach its end in time"
            if error := record.error():
                assert error.code() == KafkaError._PARTITION_EOF, error
                return numbers
            numbers.append(int(record.value() or b""))
