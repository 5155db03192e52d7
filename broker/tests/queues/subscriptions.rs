//! Tests of `altair cli sub` against a broker and a mock webhook endpoint.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::process::{Command, Output, Stdio};
use std::sync::mpsc::{Receiver, Sender, channel};

use crate::support::{PATIENCE, TestBroker, start_with};
use serde_json::{Value, json};

/// A response body that is too long for a table cell on a terminal.
const ANSWER: &str = "there: whoever reads this through a pipe gets it to its end, and does not have to guess what was cut off";

/// Starts an endpoint that responds to every request with `status`. Returns its URL and a channel of the
/// received requests (headers followed by the body).
fn endpoint(status: &'static str) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}/hook", listener.local_addr().unwrap());
    let (tell, requests) = channel();
    std::thread::spawn(move || {
        for stream in listener.incoming().flatten() {
            let tell = tell.clone();
            std::thread::spawn(move || serve(stream, status, &tell));
        }
    });
    (url, requests)
}

fn serve(stream: TcpStream, status: &str, tell: &Sender<String>) {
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
        let _ = tell.send(request);
        let answer = format!("HTTP/1.1 {status}\r\ncontent-length: {}\r\n\r\n{ANSWER}", ANSWER.len());
        if stream.get_mut().write_all(answer.as_bytes()).is_err() {
            return;
        }
    }
}

async fn run(broker: &TestBroker, line: &str) -> Output {
    let mut command = Command::new(env!("CARGO_BIN_EXE_altair"));
    command.args(["cli", "--addr", &broker.node.addresses().grpc.to_string()]).args(line.split(' '));
    command.env_remove("ALTAIR_OUTPUT").env("TOKEN", "Bearer planted").stdin(Stdio::null());
    let ended = tokio::task::spawn_blocking(move || command.output().expect("failed to start altair"));
    tokio::time::timeout(PATIENCE * 2, ended)
        .await
        .expect("timed out waiting for the command to exit")
        .unwrap()
}

/// Runs a command that must succeed and returns its standard output.
async fn fine(broker: &TestBroker, line: &str) -> String {
    let output = run(broker, line).await;
    assert!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
    String::from_utf8(output.stdout).unwrap()
}

async fn json_of(broker: &TestBroker, line: &str) -> Value {
    serde_json::from_str(&fine(broker, &format!("{line} -o json")).await).unwrap()
}

#[tokio::test(flavor = "multi_thread", worker_threads = 4)]
async fn a_subscription_is_made_tried_looked_at_and_deleted() {
    let mut config = crate::support::config();
    config.push.allow = vec!["127.0.0.1".to_owned()];
    let broker = start_with(config).await;
    broker.topic("orders", 1).await;
    let (url, requests) = endpoint("200 OK");
    let next = || requests.recv_timeout(PATIENCE).expect("timed out waiting for a webhook request");

    let create = format!("sub create billing --topic orders --url {url} --header-env authorization=TOKEN -v");
    let made = run(&broker, &create).await;
    let (out, said) = (String::from_utf8_lossy(&made.stdout), String::from_utf8_lossy(&made.stderr));
    assert!(made.status.success() && out.contains("signing secret whsec_"), "{out}{said}");
    assert!(said.contains("Queues/CreateQueue") && !said.contains("planted"), "{said}");

    let tried = json_of(&broker, "sub test billing").await;
    assert_eq!((&tried["status"], &tried["answer"]), (&json!(200), &json!(ANSWER)));
    assert!(next().to_ascii_lowercase().contains("authorization: bearer planted"));

    fine(&broker, "produce orders two-coffees").await;
    assert!(next().ends_with("\r\n\r\ntwo-coffees"));
    fine(&broker, "sub replay billing --from earliest --yes").await;
    assert!(next().ends_with("\r\n\r\ntwo-coffees"), "the replay should resend the record");

    let shown = fine(&broker, "sub describe billing").await;
    assert!(shown.contains(&url) && shown.contains("headers: authorization\n"), "{shown}");
    assert!(shown.contains(ANSWER), "{shown}");
    assert!(!shown.contains("whsec_") && !shown.contains("planted"), "{shown}");
    let list = json_of(&broker, "sub list").await;
    assert_eq!(list["subscriptions"][0]["endpoint"]["circuit"], "closed");
    assert!(!list.to_string().contains("whsec_"), "{list}");

    let new = fine(&broker, "sub rotate-secret billing --overlap 1h -o value").await;
    assert!(new.starts_with("whsec_") && new.lines().count() == 1 && !out.contains(new.trim()), "{new}");

    let (gone, _requests) = endpoint("500 Internal Server Error");
    fine(&broker, &format!("sub update billing --url {gone} --rate 5")).await;
    assert_eq!(run(&broker, "sub test billing").await.status.code(), Some(1));
    fine(&broker, "sub pause billing").await;
    assert_eq!(json_of(&broker, "sub describe billing").await["paused"], true);
    fine(&broker, "sub resume billing").await;
    let other = url.replace("http", "ftp");
    let refused = run(&broker, &format!("sub create other --topic orders --url {other}")).await;
    assert_eq!(refused.status.code(), Some(2), "{}", String::from_utf8_lossy(&refused.stderr));
    fine(&broker, "sub delete billing --yes").await;
    assert_eq!(json_of(&broker, "sub list").await["subscriptions"], json!([]));
    broker.stop().await;
}
