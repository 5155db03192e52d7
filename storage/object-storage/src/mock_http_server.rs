//! A mock HTTP server on loopback for tests. It serves one request per connection.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

/// Starts a server that passes each raw request (head and body) to `handler` and responds with the returned
/// status and body. Returns the server's URL and a channel of the received requests.
pub(crate) fn serve(handler: impl Fn(&str) -> (u16, String) + Send + 'static) -> (String, Receiver<String>) {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    let (sender, requests) = channel();
    std::thread::spawn(move || {
        for mut stream in listener.incoming().flatten() {
            let request = read_request(&stream);
            let (status, body) = handler(&request);
            // The test may already have dropped the receiver.
            let _ = sender.send(request);
            let length = body.len();
            let _ = write!(
                stream,
                "HTTP/1.1 {status} Mock\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
        }
    });
    (url, requests)
}

fn read_request(stream: &TcpStream) -> String {
    let (mut stream, mut request, mut length) = (BufReader::new(stream), String::new(), 0);
    while !request.ends_with("\r\n\r\n") {
        let mut line = String::new();
        assert!(stream.read_line(&mut line).unwrap() > 0, "incomplete request: {request}");
        if let Some(bytes) = line.to_ascii_lowercase().strip_prefix("content-length:") {
            length = bytes.trim().parse().unwrap();
        }
        request.push_str(&line);
    }
    let mut body = vec![0; length];
    stream.read_exact(&mut body).unwrap();
    request + &String::from_utf8_lossy(&body)
}
