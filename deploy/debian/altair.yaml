# Broker configuration. Validate it with `altair check-config --config /etc/altair/altair.yaml`.
# All keys are documented in /usr/share/doc/altair/config.md.gz.
#
# By default, the broker forms a single-broker cluster that is reachable only from this machine. For a
# three-broker cluster, uncomment the settings below and fill in your host names BEFORE the first start. A
# broker that has bootstrapped its own cluster cannot join another one.
node:
  id: 1                         # must be unique in the cluster, and cannot be changed later
storage:
  data_dir: /var/lib/altair
#cluster:
#  name: shop
#  seeds: [altair-1:7500, altair-2:7500, altair-3:7500]
#  bootstrap_expect: 3          # wait for three new brokers before bootstrapping the cluster
#grpc:
#  addr: 0.0.0.0:7400           # the Kafka listener uses port 9092 on the same interface
#http:
#  addr: 0.0.0.0:8080
#peer:
#  addr: 0.0.0.0:7500
#  advertise: altair-1:7500     # this machine's host name, as other brokers and clients resolve it
