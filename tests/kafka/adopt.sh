#!/usr/bin/env bash
# Starts a broker on copies of the NAME-N partition directories in LOGS, so that
# Kafka's clients can read them.
#   adopt.sh LOGS DATA_DIR PORT [KEY=VALUE...]      (stop: broker.sh stop DATA_DIR)
# A new broker creates the topics and stops. Its files are then replaced and it is
# restarted. Every file is copied except partition.metadata, because the broker
# assigns the topic ID.
set -euo pipefail
here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
. "$here/common.sh"
[ $# -ge 3 ] || { echo "usage: adopt.sh LOGS DATA_DIR PORT [KEY=VALUE...]" >&2; exit 2; }
need_cache
logs=$1 data=$2 port=$3
shift 3
[ ! -e "$data/logs" ] || { echo "adopt.sh: $data is not new" >&2; exit 2; }
server=127.0.0.1:$port

declare -A partitions=()
for dir in "$logs"/*-[0-9]*/; do
    name=$(basename "$dir")
    topic=${name%-*} number=${name##*-}
    compgen -G "$dir*.log" >/dev/null || continue
    if [ "$number" -ge "${partitions[$topic]:-0}" ]; then partitions[$topic]=$((number + 1)); fi
done
"$here/broker.sh" start "$data" "$port" log.retention.ms=-1 "$@" >/dev/null
topics=()
for topic in "${!partitions[@]}"; do
    case $topic in
    __consumer_offsets) topics+=("$topic=50") ;; # the group coordinator looks for a group in hash % 50
    __*) ;;
    *) topics+=("$topic=${partitions[$topic]}") ;;
    esac
done
"$here/run.sh" "$here/Topics.java" "$server" "${topics[@]}"
"$here/broker.sh" stop "$data"
for dir in "$logs"/*-[0-9]*/; do
    own=$data/logs/$(basename "$dir")
    [ -d "$own" ] || continue
    find "$own" -type f ! -name partition.metadata -delete
    for file in "$dir"*; do
        case ${file##*/} in
        partition.metadata) ;;
        *) if [ -f "$file" ]; then cp "$file" "$own/"; fi ;;
        esac
    done
done
# These files describe the empty partitions, so they are now stale.
rm -f "$data"/logs/{recovery-point-offset-checkpoint,replication-offset-checkpoint,log-start-offset-checkpoint}
"$here/broker.sh" start "$data" "$port" log.retention.ms=-1 "$@"
