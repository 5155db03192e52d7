#!/bin/sh
# librdkafka's tests expect this script in $KAFKA_PATH/bin.
exec "$(dirname "$0")/kafka-run-class.sh" org.apache.kafka.tools.TopicCommand "$@"
