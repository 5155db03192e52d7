"""How the benchmarks run Apache Kafka."""

from harness.cluster import ROOT

ORACLE = ROOT / "cluster-test/kafka/oracle"
JAVA_OPTIONS = (
    "-Xms1G -Xmx1G -server -XX:+UseG1GC -XX:MaxGCPauseMillis=20 "
    "-XX:InitiatingHeapOccupancyPercent=35 -XX:+ExplicitGCInvokesConcurrent -XX:MaxInlineLevel=15"
)
"""Those of Kafka's own start scripts."""
