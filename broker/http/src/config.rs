//! Settings of the HTTP frontend.

use std::net::SocketAddr;

use settings::setting_types::{ListenAddressSetting, StringListSetting, StringSetting};
use settings::{AllowedRange, section};

section! {
    /// The HTTP listener: REST API, health checks and metrics.
    pub struct HttpConfig = "http" {
        /// Address to listen on. Port 0 selects a free port.
        pub addr: SocketAddr as ListenAddressSetting [AllowedRange::Any] = SocketAddr::from(([127, 0, 0, 1], 8080));
        /// Address (`host:port`) advertised to clients. If empty, it is derived in the same way as
        /// `grpc.advertise`.
        pub advertise: String as StringSetting [AllowedRange::Any] = String::new();
        /// Additional host names that browsers may use to reach this broker without HTTPS. `*.example.com`
        /// matches all subdomains, and `*` matches any name. IP addresses, private network names and
        /// advertised broker names are always allowed. Clients other than browsers may use any name.
        pub hosts: Vec<String> as StringListSetting [AllowedRange::Any] = Vec::new();
    }
}
