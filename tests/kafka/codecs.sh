#!/usr/bin/env bash
# Writes the same records in every codec and level, and keyed records that Kafka's
# producer partitions, to a Kafka broker in DATA_DIR/logs (Codecs.java). Then lists
# them in OUT_DIR with Kafka's consumer (Reader.java). Always stops the broker.
#   codecs.sh DATA_DIR OUT_DIR PORT
# Exit 77: no cache or no java.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/common.sh"
[ $# -eq 3 ] || { echo "usage: codecs.sh DATA_DIR OUT_DIR PORT" >&2; exit 2; }
need_cache
data=$1 out=$2 port=$3
mkdir -p "$data" "$out"
trap '"$here/broker.sh" stop "$data" >/dev/null 2>&1 || true' EXIT

"$here/broker.sh" start "$data" "$port" log.retention.ms=-1 >/dev/null
"$here/run.sh" "$here/Codecs.java" "127.0.0.1:$port"
"$here/run.sh" "$here/Reader.java" "127.0.0.1:$port" "$out"
"$here/broker.sh" stop "$data"
