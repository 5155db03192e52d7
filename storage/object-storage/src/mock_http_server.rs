//! Mock HTTP servers on loopback for tests.

use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::mpsc::{Receiver, channel};

/// Starts a server that passes each raw request (head and body) to `handler` and responds with the returned
/// status and body. Returns the server's URL and a channel of the received requests.
pub(crate) fn serve(
    mut handler: impl FnMut(&str) -> (u16, String) + Send + 'static,
) -> (String, Receiver<String>) {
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
                "HTTP/1.1 {status} Mock\r\netag: 1\r\ncontent-length: {length}\r\nconnection: close\r\n\r\n{body}"
            );
        }
    });
    (url, requests)
}

/// Starts a server that gives each of `responses` once.
pub(crate) fn serve_in_order(responses: Vec<(u16, String)>) -> (String, Receiver<String>) {
    let mut responses = responses.into_iter();
    serve(move |_| responses.next().unwrap())
}

/// Starts a server that accepts a single connection, and answers its requests with these raw responses.
pub(crate) fn serve_one_connection(responses: Vec<String>) -> String {
    let listener = TcpListener::bind("127.0.0.1:0").unwrap();
    let url = format!("http://{}", listener.local_addr().unwrap());
    std::thread::spawn(move || {
        let (mut stream, _) = listener.accept().unwrap();
        for response in responses {
            read_request(&stream);
            stream.write_all(response.as_bytes()).unwrap();
        }
    });
    url
}

pub(crate) fn error_response(status: u16, code: &str, message: &str) -> (u16, String) {
    (status, format!("<Error><Code>{code}</Code><Message>{message}</Message></Error>"))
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
