//! Configuration of the gRPC frontend.

use std::net::SocketAddr;

use settings::setting_types::{ListenAddressSetting, StringSetting};
use settings::{AllowedRange, section};

section! {
    /// The gRPC listener, used by clients and tools.
    pub struct GrpcConfig = "grpc" {
        /// Address to listen on. Port 0 selects a free port.
        pub addr: SocketAddr as ListenAddressSetting [AllowedRange::Any] = SocketAddr::from(([127, 0, 0, 1], 7400));
        /// Address (`host:port`) advertised to clients. If empty, the listen address is used; if that is a
        /// wildcard address, the host of `peer.advertise` or `peer.addr` is used.
        pub advertise: String as StringSetting [AllowedRange::Any] = String::new();
    }
}
