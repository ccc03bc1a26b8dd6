#!/usr/bin/env bash
# Regenerates tests/fixtures/kafka-<version>-consumer-groups/ by running random scenarios
# against Kafka's consumer group coordinator (ConsumerGroupStories.java).
#   make-consumer-groups.sh [OUT_DIR [FIRST_SEED END_SEED STEPS]]
# Exit 77: no cache or no java.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
# The first Kafka version that writes the same records as thalweg (KIP-1251, KIP-1263).
export THALWEG_KAFKA_VERSION=${THALWEG_KAFKA_VERSION:-4.4.0}
. "$here/common.sh"
need_cache
out=${1:-$here/../fixtures/kafka-$KAFKA_VERSION-consumer-groups}
classes=$(mktemp -d)
trap 'rm -rf "$classes"' EXIT
javac -cp "$KAFKA_CACHE/libs/*" -d "$classes" "$here/ConsumerGroupStories.java"
mkdir -p "$out"
java -XX:TieredStopAtLevel=1 -Dorg.slf4j.simpleLogger.defaultLogLevel=error \
    -cp "$classes:$KAFKA_CACHE/libs/*" org.apache.kafka.coordinator.group.ConsumerGroupStories \
    "${2:-0}" "${3:-8}" "${4:-120}" >"$out/stories.txt"
