# A five-broker cluster that tolerates the loss of any two brokers:
#   docker compose -f deploy/compose-5.yml up -d
# From this host, gRPC clients connect to 127.0.0.1:7400 to :7404, and Kafka clients to 127.0.0.1:9092.
# The health endpoint is http://127.0.0.1:8080/health.

x-altair: &altair
  image: ${ALTAIR_IMAGE:-altair:dev}
  command: ["serve"]
  user: "65532:65532"
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]
  restart: unless-stopped
  stop_grace_period: 30s
  stop_signal: SIGTERM
  healthcheck:
    test: ["CMD", "/altair", "health"]
    interval: 2s
    timeout: 3s
    retries: 15
    start_period: 10s

x-environment: &environment
  ALTAIR_CLUSTER__NAME: altair
  ALTAIR_CLUSTER__SEEDS: altair-1:7500,altair-2:7500,altair-3:7500,altair-4:7500,altair-5:7500
  ALTAIR_CLUSTER__BOOTSTRAP_EXPECT: "5"
  ALTAIR_CLUSTER__METADATA_VOTERS: "5"
  ALTAIR_STORAGE__DATA_DIR: /var/lib/altair
  # Listener for Kafka clients in containers on the `clients` network. They bootstrap from altair-1:9192.
  ALTAIR_KAFKA__INTERNAL_ADDR: 0.0.0.0:9192
  ALTAIR_TELEMETRY__LOG_FORMAT: json

services:
  altair-1:
    <<: *altair
    hostname: altair-1
    environment:
      <<: *environment
      ALTAIR_NODE__ID: "1"
      ALTAIR_GRPC__ADDR: 0.0.0.0:7400
      ALTAIR_GRPC__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:7400
      ALTAIR_KAFKA__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:9092
      ALTAIR_HTTP__ADDR: 0.0.0.0:8080
      ALTAIR_HTTP__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:8080
      ALTAIR_PEER__ADDR: 0.0.0.0:7500
      ALTAIR_PEER__ADVERTISE: altair-1:7500
    ports:
      - "${ALTAIR_BIND:-127.0.0.1}:7400:7400"
      - "${ALTAIR_BIND:-127.0.0.1}:8080:8080"
      - "${ALTAIR_BIND:-127.0.0.1}:9092:9092"
    networks: [peers, clients]
    volumes: ["altair-1:/var/lib/altair"]

  altair-2:
    <<: *altair
    hostname: altair-2
    environment:
      <<: *environment
      ALTAIR_NODE__ID: "2"
      ALTAIR_GRPC__ADDR: 0.0.0.0:7401
      ALTAIR_GRPC__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:7401
      ALTAIR_KAFKA__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:9093
      ALTAIR_HTTP__ADDR: 0.0.0.0:8081
      ALTAIR_HTTP__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:8081
      ALTAIR_PEER__ADDR: 0.0.0.0:7500
      ALTAIR_PEER__ADVERTISE: altair-2:7500
    ports:
      - "${ALTAIR_BIND:-127.0.0.1}:7401:7401"
      - "${ALTAIR_BIND:-127.0.0.1}:8081:8081"
      - "${ALTAIR_BIND:-127.0.0.1}:9093:9093"
    networks: [peers, clients]
    volumes: ["altair-2:/var/lib/altair"]

  altair-3:
    <<: *altair
    hostname: altair-3
    environment:
      <<: *environment
      ALTAIR_NODE__ID: "3"
      ALTAIR_GRPC__ADDR: 0.0.0.0:7402
      ALTAIR_GRPC__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:7402
      ALTAIR_KAFKA__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:9094
      ALTAIR_HTTP__ADDR: 0.0.0.0:8082
      ALTAIR_HTTP__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:8082
      ALTAIR_PEER__ADDR: 0.0.0.0:7500
      ALTAIR_PEER__ADVERTISE: altair-3:7500
    ports:
      - "${ALTAIR_BIND:-127.0.0.1}:7402:7402"
      - "${ALTAIR_BIND:-127.0.0.1}:8082:8082"
      - "${ALTAIR_BIND:-127.0.0.1}:9094:9094"
    networks: [peers, clients]
    volumes: ["altair-3:/var/lib/altair"]

  altair-4:
    <<: *altair
    hostname: altair-4
    environment:
      <<: *environment
      ALTAIR_NODE__ID: "4"
      ALTAIR_GRPC__ADDR: 0.0.0.0:7403
      ALTAIR_GRPC__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:7403
      ALTAIR_KAFKA__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:9095
      ALTAIR_HTTP__ADDR: 0.0.0.0:8083
      ALTAIR_HTTP__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:8083
      ALTAIR_PEER__ADDR: 0.0.0.0:7500
      ALTAIR_PEER__ADVERTISE: altair-4:7500
    ports:
      - "${ALTAIR_BIND:-127.0.0.1}:7403:7403"
      - "${ALTAIR_BIND:-127.0.0.1}:8083:8083"
      - "${ALTAIR_BIND:-127.0.0.1}:9095:9095"
    networks: [peers, clients]
    volumes: ["altair-4:/var/lib/altair"]

  altair-5:
    <<: *altair
    hostname: altair-5
    environment:
      <<: *environment
      ALTAIR_NODE__ID: "5"
      ALTAIR_GRPC__ADDR: 0.0.0.0:7404
      ALTAIR_GRPC__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:7404
      ALTAIR_KAFKA__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:9096
      ALTAIR_HTTP__ADDR: 0.0.0.0:8084
      ALTAIR_HTTP__ADVERTISE: ${ALTAIR_HOST:-127.0.0.1}:8084
      ALTAIR_PEER__ADDR: 0.0.0.0:7500
      ALTAIR_PEER__ADVERTISE: altair-5:7500
    ports:
      - "${ALTAIR_BIND:-127.0.0.1}:7404:7404"
      - "${ALTAIR_BIND:-127.0.0.1}:8084:8084"
      - "${ALTAIR_BIND:-127.0.0.1}:9096:9096"
    networks: [peers, clients]
    volumes: ["altair-5:/var/lib/altair"]

networks:
  # Only the brokers use this network, but it does not isolate their peer port: they also listen on port 7500
  # in `clients`. That port is not published, but this host and the containers in `clients` can reach it, so
  # attach only trusted containers to `clients`.
  peers:
    internal: true
  clients: {}

volumes:
  altair-1: {}
  altair-2: {}
  altair-3: {}
  altair-4: {}
  altair-5: {}
