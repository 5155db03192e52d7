//! Headers of gRPC and HTTP responses.

/// Present while the responding broker is slow, has a faulty disk or is poorly connected to its cluster. The
/// response is valid, but a client that knows another broker should send its next requests there.
pub const IMPAIRED_BROKER: &str = "altair-impaired";

/// The client ID with which the user agent of the CLI begins.
pub const CLI_CLIENT_ID: &str = "altair-cli";
