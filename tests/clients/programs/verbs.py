"""The command loop that the Python drivers share. The README lists the verbs."""

import json
import sys


def serve(client: object) -> None:
    """Calls the method that each input line names, and prints its result. An error ends the program."""
    for line in sys.stdin:
        request = json.loads(line)
        print(json.dumps(getattr(client, request.pop("verb"))(**request)), flush=True)


def librdkafka_settings(address: str, mechanism: str = "", password: str = "", ca: str = "") -> dict[str, str]:
    settings = {"bootstrap.servers": address, "reconnect.backoff.max.ms": "100"}
    if mechanism:
        settings |= {"security.protocol": "SASL_SSL", "ssl.ca.location": ca}
        settings |= {"sasl.mechanism": mechanism, "sasl.username": "alice", "sasl.password": password}
    return settings


LIBRDKAFKA_CONSUMER = {"auto.offset.reset": "earliest", "check.crcs": "true", "fetch.wait.max.ms": "100"}
LIBRDKAFKA_CLASSIC = {"partition.assignment.strategy": "roundrobin", "heartbeat.interval.ms": "200"}
