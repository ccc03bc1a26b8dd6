#!/usr/bin/env bash
# Runs the scripts in groups/ with Kafka's broker and consumers, and writes their
# transcripts to OUT_DIR (Groups.java).
#   groups.sh DATA_DIR OUT_DIR PORT [SCRIPTS_DIR]
# groups.sh DATA_DIR groups PORT regenerates the checked-in transcripts.
# Exit 77: no cache or no java.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/common.sh"
[ $# -ge 3 ] || { echo "usage: groups.sh DATA_DIR OUT_DIR PORT [SCRIPTS_DIR]" >&2; exit 2; }
need_cache
data=$1 out=$2 port=$3 scripts=${4:-$here/groups}
mkdir -p "$data" "$out"
trap '"$here/broker.sh" stop "$data" >/dev/null 2>&1 || true' EXIT

# Session timeouts and heartbeat intervals short enough for a test.
# groups/README.md documents these values.
export THALWEG_KAFKA_TTL=600
"$here/broker.sh" start "$data" "$port" offsets.topic.num.partitions=5 group.min.session.timeout.ms=500 \
    group.consumer.min.session.timeout.ms=500 group.consumer.session.timeout.ms=3000 \
    group.consumer.min.heartbeat.interval.ms=50 group.consumer.heartbeat.interval.ms=50 >/dev/null
# Many scripts are about errors, which the clients log.
THALWEG_KAFKA_LOG=${THALWEG_KAFKA_LOG:-off} "$here/run.sh" "$here/Groups.java" "127.0.0.1:$port" "$scripts" "$out"
"$here/broker.sh" stop "$data"
