#!/usr/bin/env bash
# Runs one of Kafka's classes (or a .java source file) with the cached jars.
#   run.sh CLASS [ARGS...]
# THALWEG_KAFKA_LOG sets the log level (default error), and
# THALWEG_KAFKA_JVM replaces the default JVM flags, which are tuned for a
# quick start. Exit 77: no cache or no java.
set -euo pipefail
. "$(dirname "${BASH_SOURCE[0]}")/common.sh"
[ $# -ge 1 ] || { echo "usage: run.sh CLASS [ARGS...]" >&2; exit 2; }
need_cache
# shellcheck disable=SC2086
exec java ${THALWEG_KAFKA_JVM:--Xmx256m -XX:+UseSerialGC -XX:TieredStopAtLevel=1 -Xshare:auto} \
    -Dorg.slf4j.simpleLogger.defaultLogLevel="${THALWEG_KAFKA_LOG:-error}" \
    -Dlog4j2.disable.jmx=true \
    -cp "$KAFKA_CACHE/libs/*" "$@"
