#!/usr/bin/env bash
# Writes topics with transactions to a Kafka broker in DATA_DIR/logs (Transactions.java).
# Then lists them in OUT_DIR with Kafka's consumer (Reader.java). Always stops the broker.
#   transactions.sh DATA_DIR OUT_DIR PORT
# Exit 77: no cache or no java.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/common.sh"
[ $# -eq 3 ] || { echo "usage: transactions.sh DATA_DIR OUT_DIR PORT" >&2; exit 2; }
need_cache
data=$1 out=$2 port=$3
mkdir -p "$data" "$out"
trap '"$here/broker.sh" stop "$data" >/dev/null 2>&1 || true' EXIT

# Compact and delete without delay, and disable time-based retention, since the timestamps are old.
"$here/broker.sh" start "$data" "$port" log.retention.ms=-1 log.cleaner.backoff.ms=50 \
    log.initial.task.delay.ms=100 log.retention.check.interval.ms=200 log.segment.delete.delay.ms=0 >/dev/null
"$here/run.sh" "$here/Transactions.java" "127.0.0.1:$port" "$data/logs"
"$here/run.sh" "$here/Reader.java" "127.0.0.1:$port" "$out"
"$here/broker.sh" stop "$data"
