//! The type that implements all `altair.v1` services, and the `calls!` macro that declares most of their
//! RPCs.

use api::Api;
use engine::runtime::TaskScope;

use super::receive_flow_control::UnsettledLeaseRegistry;

/// Implements the RPCs of all services.
pub(super) struct GrpcService {
    pub(super) api: Api,
    pub(super) tasks: TaskScope,
    /// `limits.message_bytes`.
    pub(super) max_message_bytes: usize,
    pub(super) deliveries: UnsettledLeaseRegistry,
}

/// Implements a service from a list of RPCs, each with its request type, response type, timeout and body.
/// RPCs that do not fit this form are written as ordinary methods after the `--`.
macro_rules! calls {
    (
        $service:ident, |$api:ident, $context:ident|
        $(
            $call:ident(pb::$request:ident $({ $($field:tt)* })? $(as $whole:ident)?)
                -> pb::$response:ident within $timeout:ident $body:block
        )*
        $(-- $($methods:tt)*)?
    ) => {
        // The methods of the generated traits have defaults, but a broker must implement all of them.
        #[warn(clippy::missing_trait_methods)]
        #[tonic::async_trait]
        impl $service for $crate::shared_service_impl::GrpcService {
            $(
                async fn $call(
                    &self,
                    request: tonic::Request<pb::$request>,
                ) -> Result<tonic::Response<pb::$response>, tonic::Status> {
                    let ($api, $context) = (&self.api, $crate::request_context::request_context(&request, $timeout));
                    $(let pb::$request { $($field)* } = request.into_inner();)?
                    $(let $whole = request.into_inner();)?
                    Ok(tonic::Response::new($body))
                }
            )*
            $($($methods)*)?
        }
    };
}

pub(super) use calls;
