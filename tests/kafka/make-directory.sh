#!/usr/bin/env bash
# Regenerates tests/fixtures/kafka-<version>-directory/ with a Kafka broker: its whole
# data directory after a clean shutdown, with deleted records and with committed
# offsets for groups of every protocol.
#   make-directory.sh [OUT_DIR [PORT]]
# Exit 77: no cache or no java.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/common.sh"
need_cache
out=${1:-$here/../fixtures/kafka-$KAFKA_VERSION-directory}
port=${2:-29092}
server=127.0.0.1:$port
run=$here/run.sh
tools=org.apache.kafka.tools
work=$(mktemp -d)
finish() {
    "$here/broker.sh" stop "$work/data" >/dev/null 2>&1 || true
    rm -rf "$work"
}
trap finish EXIT

mkdir "$work/data"
"$here/broker.sh" start "$work/data" "$port" log.retention.ms=-1 offsets.topic.num.partitions=3 \
    share.coordinator.state.topic.num.partitions=1
"$run" $tools.TopicCommand --bootstrap-server "$server" --create --topic orders --partitions 2 --replication-factor 1
for round in 1 2; do
    for number in 0 1 2 3 4; do echo "key-$number:value-$round-$number"; done |
        "$run" $tools.ConsoleProducer --bootstrap-server "$server" --topic orders \
            --reader-property parse.key=true --reader-property key.separator=:
done
consume() { # GROUP [ARGS...]: commits when it closes
    "$run" $tools.consumer.ConsoleConsumer --bootstrap-server "$server" --topic orders --group "$1" \
        --from-beginning --max-messages 10 --timeout-ms 30000 "${@:2}" >/dev/null
}
consume classic
consume modern --command-property group.protocol=consumer
"$run" $tools.consumer.ConsoleShareConsumer --bootstrap-server "$server" --topic orders --group shared \
    --max-messages 1 --timeout-ms 5000 >/dev/null || true
cat >"$work/delete.json" <<'JSON'
{"version":1,"partitions":[{"topic":"orders","partition":0,"offset":2},{"topic":"orders","partition":1,"offset":1}]}
JSON
"$run" $tools.DeleteRecordsCommand --bootstrap-server "$server" --offset-json-file "$work/delete.json"
"$here/broker.sh" stop "$work/data"

mkdir -p "$out"
if [ -f "$out/HOW.md" ]; then cp "$out/HOW.md" "$work/"; fi
rm -rf "${out:?}"
cp -r "$work/data/logs" "$out"
rm -f "$out/.lock"
if [ -f "$work/HOW.md" ]; then cp "$work/HOW.md" "$out/"; fi
# Binary files: no line ending conversion.
echo '* -text' >"$out/.gitattributes"
(cd "$out" && pwd)
