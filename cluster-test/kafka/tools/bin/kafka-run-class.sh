#!/bin/sh
# librdkafka's tests expect this script in $KAFKA_PATH/bin. KAFKA_JARS is the `libraries` directory that the
# `oracle` script installs.
exec "$(dirname "$0")/../../oracle" "$(dirname "$KAFKA_JARS")" run "$@"
