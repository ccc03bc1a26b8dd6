"""The test driver for kcat, which has no admin commands and commits only when it leaves the group."""

import re
import subprocess

from verbs import LIBRDKAFKA_CLASSIC, LIBRDKAFKA_CONSUMER, librdkafka_settings, serve


class Client:
    def connect(self, **where: str) -> None:
        self.kcat = ["kcat", "-F", "/dev/null", *flags(librdkafka_settings(**where))]

    def produce(self, topic: str, values: list[str], compression: str, transaction: str, singly: bool) -> int:
        command = [*self.kcat, "-PEvv", "-t", topic, "-p0", "-kkey", "-Hh=header", "-z", compression]
        command += ["-Xenable.idempotence=true", f"-Xmessage.max.bytes={8 << 20}"]
        if transaction:
            assert transaction == "commit"
            command += [f"-Xtransactional.id={topic}"]
        if singly:
            command += ["-Xbatch.num.messages=1"]
        done = subprocess.run(command, input="\n".join(values), capture_output=True, text=True, check=False)
        offsets = re.findall(r"delivered to partition 0 \(offset (-?\d+)\)", done.stderr)
        assert (done.returncode, len(offsets)) == (0, len(values)), done.stderr
        return int(offsets[0])

    def join(self, topic: str, protocol: str) -> None:
        assert protocol == "classic"
        command = [*self.kcat, *flags(LIBRDKAFKA_CONSUMER | LIBRDKAFKA_CLASSIC), "-uf", r"%p %o %k %h %s\n"]
        self.consumer = subprocess.Popen([*command, "-G", topic, topic], stdout=subprocess.PIPE, text=True)

    def poll(self, count: int) -> list[object]:
        assert self.consumer.stdout
        lines = [self.consumer.stdout.readline().split() for _ in range(count)]
        return [[int(p), int(offset), key, header.removeprefix("h="), value] for p, offset, key, header, value in lines]

    def leave(self) -> None:
        self.consumer.terminate()
        assert self.consumer.wait() == 0


def flags(settings: dict[str, str]) -> list[str]:
    return [f"-X{key}={value}" for key, value in settings.items()]


serve(Client())
