"""Wrappers for the server process and the clients' driver processes."""

import json
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from subprocess import PIPE
from typing import Any

HERE = Path(__file__).parent
CACHE = Path(os.environ["THALWEG_CLIENTS_CACHE"])
THALWEG = os.environ["THALWEG"]
TIMEOUT = 60  # seconds after which an operation counts as hung
PASSWORD = "correct-horse-battery"
CODECS = ("none", "gzip", "snappy", "lz4", "zstd")  # indexed by the codec id in a batch header


class Server:
    """`thalweg serve` with a PLAINTEXT and a SASL_SSL listener. Both keep their ports across restarts."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.log = folder / "log"
        self.address = self.tls_address = "127.0.0.1:0"
        self.certificate, key, users = (str(folder / name) for name in ("certificate", "key", "users"))
        self._flags = [f"--dir={folder}/data", f"--certificate={self.certificate}", f"--key={key}"]
        self._flags += [f"--credentials={users}", f"-Xtopic.max.message.bytes={8 << 20}"]
        self._flags += ["-Xgroup.consumer.heartbeat.interval.ms=200", "-Xgroup.consumer.min.heartbeat.interval.ms=200"]
        request = "openssl req -x509 -nodes -newkey ec -pkeyopt ec_paramgen_curve:P-256 -subj /CN=127.0.0.1"
        run(*request.split(), "-addext", "subjectAltName=IP:127.0.0.1", "-keyout", key, "-out", self.certificate)
        run(THALWEG, "users", "add", "alice", "--credentials", users, text=PASSWORD)
        self._start()

    def settings(self) -> dict[str, Any]:
        """Returns the settings for the librdkafka clients that the scenarios use directly."""
        return {"bootstrap.servers": self.address, "reconnect.backoff.max.ms": 100, "log_level": 0}

    def restart(self, how: signal.Signals) -> None:
        self._process.send_signal(how)
        status = self._process.wait(TIMEOUT)
        self._start()
        assert status == (-how if how == signal.SIGKILL else 0), f"the server ended with status {status}"

    def stored(self, topic: str) -> bytes:
        """Returns the first bytes of partition 0."""
        with (self.folder / "data" / f"{topic}-0" / f"{0:020}.log").open("rb") as segment:
            return segment.read(1 << 17)

    def close(self) -> None:
        self._process.kill()
        self._process.wait()

    def _start(self) -> None:
        listen = f"--listen=PLAINTEXT://{self.address},SASL_SSL://{self.tls_address}"
        with self.log.open("a") as log:
            self._process = subprocess.Popen([THALWEG, "serve", listen, *self._flags], stdout=PIPE, stderr=log)
        assert self._process.stdout
        lines = [self._process.stdout.readline().decode() for _ in range(2)]
        assert all(lines), f"the server did not start: {self.log.read_text()}"
        self.address, self.tls_address = (line.split()[-1] for line in lines)


@dataclass
class Client:
    """A client family: its capabilities, and its driver process, which starts on first use."""

    name: str
    command: list[str]
    codecs: tuple[str, ...] = CODECS
    protocols: tuple[str, ...] = ("classic",)
    administers: bool = True
    aborts: bool = True
    outlasts_outages: bool = True
    _process: subprocess.Popen[str] | None = None

    def connect(self, server: Server, mechanism: str = "") -> None:
        if not self._process:
            with server.log.open("a") as log:
                self._process = subprocess.Popen(
                    self.command, stdin=PIPE, stdout=PIPE, stderr=log, text=True, start_new_session=True
                )
        address = server.tls_address if mechanism else server.address
        self.call("connect", address=address, mechanism=mechanism, password=PASSWORD, ca=server.certificate)

    def call(self, verb: str, **arguments: object) -> Any:
        self.send(verb, **arguments)
        return self.receive()

    def send(self, verb: str, **arguments: object) -> None:
        assert self._process
        print(json.dumps({"verb": verb, **arguments}), file=self._process.stdin, flush=True)

    def receive(self) -> Any:
        assert self._process and self._process.stdout
        assert select.select([self._process.stdout], [], [], TIMEOUT)[0], f"{self.name} did not respond in time"
        line = self._process.stdout.readline()
        assert line, f"{self.name} has exited"
        return json.loads(line)

    @contextmanager
    def outage(self) -> Iterator[None]:
        """Suspends a client that gives up after a few attempts, so that the duration of the outage does not matter."""
        assert self._process
        if not self.outlasts_outages:
            self._process.send_signal(signal.SIGSTOP)
        yield
        self._process.send_signal(signal.SIGCONT)

    def close(self) -> None:
        if self._process:
            with suppress(ProcessLookupError):
                os.killpg(self._process.pid, signal.SIGKILL)
            self._process.wait()
            self._process = None


def run(*command: str, text: str = "") -> None:
    done = subprocess.run(command, input=text, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stdout + done.stderr


def assert_equal(got: object, expected: object) -> None:
    assert got == expected, f"got {got!r:.1000}, expected {expected!r:.1000}"


def until(condition: Callable[[], bool], pause: float = 0.05) -> None:
    deadline = time.monotonic() + TIMEOUT
    while not condition():
        assert time.monotonic() < deadline, "timed out waiting for the condition"
        time.sleep(pause)


JVM = ["java", "-XX:TieredStopAtLevel=1", "-XX:+UseSerialGC", "-Dorg.slf4j.simpleLogger.defaultLogLevel=warn"]
BOTH = ("classic", "consumer")
JAVA = Client("java", [*JVM, "-cp", f"{CACHE}/java:{CACHE}/jars/*", "Client"], protocols=BOTH)
LIBRDKAFKA = Client("librdkafka", [sys.executable, f"{HERE}/programs/librdkafka.py"], protocols=BOTH)
# Adjacent entries are tested together in one group, so they alternate between languages.
CLIENTS = [
    LIBRDKAFKA,
    Client("kafka-python", [sys.executable, f"{HERE}/programs/kafka_python.py"]),
    JAVA,
    Client("kcat", [sys.executable, f"{HERE}/programs/kcat.py"], administers=False, aborts=False),
    Client("franz-go", [f"{CACHE}/franz-go"], protocols=BOTH),
    Client("kafkajs", ["node", f"{HERE}/programs/kafkajs.js"], codecs=("none", "gzip"), outlasts_outages=False),
]
