//! Tests what the clients of a broker see while it is drained or removed from its cluster.

use futures::StreamExt as _;
use serde_json::json;
use tokio::net::TcpStream;
use tokio::time::timeout;

use crate::support::cli::run_ok_with_stderr;
use crate::support::health::wait_until_healthy;
use crate::support::rest::{call, cluster_with, get, http, send};
use crate::support::{TEST_TIMEOUT, poll_until};

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn subscription_leaves_its_group_before_its_broker_is_removed() {
    let brokers = cluster_with(4, |config| config.groups.session_timeout_ms = 300_000).await;
    let (staying, leaving) = (http(&brokers[0]), http(&brokers[3]));
    wait_until_healthy(&brokers[0]).await;
    let topic = json!({"name": "t", "partitions": 4, "replication_factor": 3});
    assert_eq!(send(leaving, "POST /api/v1/topics", topic).await.0, 201);
    let (url, stream) =
        (format!("ws://{leaving}/ws/v1/consume?topic=t&group=g"), TcpStream::connect(leaving).await);
    let (socket, _) = tokio_tungstenite::client_async(url, stream.unwrap()).await.unwrap();
    let count_members =
        async || get(staying, "/api/v1/groups/g").await.1["members"].as_array().map_or(0, Vec::len);
    poll_until(count_members, |count| *count == 1).await;
    wait_until_healthy(&brokers[0]).await;

    run_ok_with_stderr(&brokers[0], "broker remove 4 --yes").await;
    timeout(TEST_TIMEOUT, socket.count()).await.unwrap();
    poll_until(count_members, |count| *count == 0).await;
    brokers.into_iter().for_each(|broker| broker.node.kill());
}

#[tokio::test(flavor = "multi_thread", worker_threads = 2)]
async fn draining_broker_asks_clients_to_prefer_others() {
    let brokers = cluster_with(3, |_| {}).await;
    wait_until_healthy(&brokers[0]).await;
    let has_header =
        async || call(http(&brokers[2]), "GET /api/v1/topics", "", "").await.1.contains("altair-impaired");
    poll_until(has_header, |has_header| !has_header).await;
    for (command, expected) in [("broker drain 3 --wait", true), ("broker undrain 3", false)] {
        run_ok_with_stderr(&brokers[0], command).await;
        poll_until(has_header, |has_header| *has_header == expected).await;
    }
}
