//! Tests of `altair cli sub` against a broker and a mock webhook endpoint.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::support::{TEST_TIMEOUT, TestBroker, start_with};
use serde_json::{Value, json};

/// A response body that is too long for a table cell on a terminal.
const RESPONSE_BODY: &str = "there: whoever reads this through a pipe gets it to its end, and does not have to guess what was cut off";

/// Starts an endpoint that responds to every request with `status`. Returns its URL and a channel of the
/// received requests (headers followed by the body).
fn start_endpoint(status: &'static str) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let sender = sender.clone();
            std::thread::spawn(move || serve(stream, status, &sender));
        }
    });
    (url, requests)
}

fn serve(stream: TcpStream, status: &str, sender: &Sender<String>) {
    let mut stream = BufReader::new(stream);
    loop {
        let (mut request, mut length) = (String::new(), 0);
        while !request.ends_with("\r\n\r\n") {
            let before = request.len();
            if stream.read_line(&mut request).unwrap_or(0) == 0 {
                return;
            }
            let line = request[before..].to_ascii_lowercase();
            if let Some(value) = line.strip_prefix("content-length:") {
                length = value.trim().parse().unwrap();
            }
        }
        let mut body = vec![0; length];
        stream.read_exact(&mut body).unwrap();
        request.push_str(&String::from_utf8_lossy(&body));
        let _ = sender.send(request);
        let response =
            format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{RESPONSE_BODY}", RESPONSE_BODY.len());
        if stream.get_mut().write_all(response.as_bytes()).is_err() {
            return;
        }
    }
}

async fn run(broker: &TestBroker, args: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--addr", &broker.node.addresses().grpc.to_string()]).args(args.split(' '));
    command.env_remove("ALTAIR_OUTPUT").env("TOKEN", "Bearer planted").stdin(Stdio::null());
    let task = tokio::task::spawn_blocking(move || command.output().expect("failed to start altair"));
    tokio::time::timeout(TEST_TIMEOUT * 2, task)
        .await
        .expect("timed out waiting for the command to exit")
        .unwrap()
}

/// Runs a command that must succeed and returns its standard output.
async fn run_ok(broker: &TestBroker, args: &str) -> String {
    let output = run(broker, args).await;
    assert!(output.status.success(), "{args}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn run_json(broker: &TestBroker, args: &str) -> Value {
    serde_json::from_str(&run_ok(broker, &format!("{args} -o json")).await).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn subscription_can_be_created_tested_described_and_deleted() {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    broker.topic("orders", 1).await;
    let (url, requests) = start_endpoint("200 OK");
    let next_request =
        || requests.recv_timeout(TEST_TIMEOUT).expect("timed out waiting for a webhook request");

    let create = format!("sub create billing --topic orders --url {url} --header-env authorization=TOKEN -v");
    let created = run(&broker, &create).await;
    let (stdout, stderr) =
        (String::from_utf8_lossy(&created.stdout), String::from_utf8_lossy(&created.stderr));
    assert!(created.status.success() && stdout.contains("signing secret whsec_"), "{stdout}{stderr}");
    assert!(stderr.contains("Queues/PutQueue") && !stderr.contains("planted"), "{stderr}");

    let tested = run_json(&broker, "sub test billing").await;
    assert_eq!((&tested["status"], &tested["answer"]), (&json!(200), &json!(RESPONSE_BODY)));
    assert!(next_request().to_ascii_lowercase().contains("authorization: bearer planted"));

    run_ok(&broker, "produce orders two-coffees").await;
    assert!(next_request().ends_with("\r\n\r\ntwo-coffees"));
    run_ok(&broker, "sub replay billing --from earliest --yes").await;
    assert!(next_request().ends_with("\r\n\r\ntwo-coffees"), "the replay should resend the record");

    let description = run_ok(&broker, "sub describe billing").await;
    assert!(description.contains(&url) && description.contains("headers: authorization\n"), "{description}");
    assert!(description.contains(RESPONSE_BODY), "{description}");
    assert!(!description.contains("whsec_") && !description.contains("planted"), "{description}");
    let list = run_json(&broker, "sub list").await;
    assert_eq!(list["subscriptions"][0]["endpoint"]["circuit"], "closed");
    assert!(!list.to_string().contains("whsec_"), "{list}");

    let secret = run_ok(&broker, "sub rotate-secret billing --overlap 1h -o value").await;
    assert!(
        secret.starts_with("whsec_") && secret.lines().count() == 1 && !stdout.contains(secret.trim()),
        "{secret}"
    );

    let (failing_url, _requests) = start_endpoint("500 Internal Server Error");
    run_ok(&broker, &format!("sub update billing --url {failing_url} --rate 5")).await;
    assert_eq!(run(&broker, "sub test billing").await.status.code(), Some(1));
    run_ok(&broker, "sub pause billing").await;
    assert_eq!(run_json(&broker, "sub describe billing").await["paused"], true);
    run_ok(&broker, "sub resume billing").await;
    let ftp_url = url.replace("http", "ftp");
    let rejected = run(&broker, &format!("sub create other --topic orders --url {ftp_url}")).await;
    assert_eq!(rejected.status.code(), Some(2), "{}", String::from_utf8_lossy(&rejected.stderr));
    run_ok(&broker, "sub delete billing --yes").await;
    assert_eq!(run_json(&broker, "sub list").await["subscriptions"], json!([]));
    broker.stop().await;
}
