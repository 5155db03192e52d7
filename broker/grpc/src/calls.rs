//! Services of `altair.v1`, most of whose calls are rows of a table.

use api::Api;
use engine::runtime::Tasks;

use super::with_workers::WithWorkers;

/// Answers the calls of all services.
pub(super) struct Service {
    pub(super) api: Api,
    pub(super) tasks: Tasks,
    pub(super) with_workers: WithWorkers,
}

/// Calls of a service: what each takes and answers, how long it may take, and how. Those that need more than this stand behind the
/// `--`, written out.
macro_rules! calls {
    (
        $service:ident, |$api:ident, $context:ident|
        $(
            $call:ident(pb::$request:ident $({ $($field:tt)* })? $(as $whole:ident)?)
                -> pb::$response:ident within $timeout:ident $body:block
        )*
        $(-- $($methods:tt)*)?
    ) => {
        #[tonic::async_trait]
        impl $service for $crate::service::GrpcService {
            $(
                async fn $call(
                    &self,
                    request: tonic::Request<pb::$request>,
                ) -> Result<tonic::Response<pb::$response>, tonic::Status> {
                    let ($api, $context) = (&self.api, $crate::context::request_context(&request, $timeout));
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
