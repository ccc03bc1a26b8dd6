"""A pytest fixture that starts a separate broker for each test.

Run it with `pip install pytest confluent-kafka` and `pytest test_with_python.py`.
The command `thalweg` must be on the PATH, or named by the variable THALWEG.
"""

import os
import subprocess
from collections.abc import Iterator

import pytest
from confluent_kafka import Consumer, Producer


@pytest.fixture
def broker() -> Iterator[str]:
    """Yields the address of an empty broker, which is stopped and deleted after the test."""
    thalweg = os.environ.get("THALWEG", "thalweg")
    command = [thalweg, "serve", "--temporary", "--listen", "127.0.0.1:0"]
    with subprocess.Popen(command, stdout=subprocess.PIPE, text=True) as server:
        assert server.stdout
        try:
            yield server.stdout.readline().split()[-1]  # listening on HOST:PORT
        finally:
            server.terminate()


def test_an_order_reaches_billing(broker: str) -> None:
    producer = Producer({"bootstrap.servers": broker})
    producer.produce("orders", key=b"alice", value=b"two teas")
    assert producer.flush(30) == 0

    settings = {"group.id": "billing", "auto.offset.reset": "earliest"}
    with Consumer({"bootstrap.servers": broker, **settings}) as consumer:
        consumer.subscribe(["orders"])
        record = consumer.poll(30)

    assert record is not None
    assert (record.key(), record.value()) == (b"alice", b"two teas")
