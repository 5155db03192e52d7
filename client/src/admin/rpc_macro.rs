//! The macro that generates admin handles from a list of RPCs, one per line.

use std::time::Duration;

/// Defines a handle for a service whose RPCs any broker can serve. Each line becomes a method and specifies
/// the request and response types, the retry policy and, for slow RPCs, the extra time that the broker may
/// take. `as` forwards the method to an RPC of another service.
macro_rules! calls {
    (
        $(#[$admin_doc:meta])*
        $admin:ident, $service:ident:
        $(
            $(#[$doc:meta])*
            $name:ident($request:ident) -> $response:ident, $repeat:ident
            $(, $wait:expr)? $(, as $other:ident.$call:ident)?;
        )+
    ) => {
        $(#[$admin_doc])*
        #[derive(Debug, Clone)]
        pub struct $admin {
            pub(super) core: std::sync::Arc<crate::shared_client_state::ClientCore>,
        }

        /// Raw RPCs, for tools that need every field of the protocol messages.
        impl $admin {
            pub(crate) fn new(core: std::sync::Arc<crate::shared_client_state::ClientCore>) -> Self {
                Self { core }
            }

            $(
                $(#[$doc])*
                ///
                /// # Errors
                /// Returns [`ClientError::Failed`] if the request definitely had no effect, and
                /// [`ClientError::Unknown`] if it may have taken effect.
                pub async fn $name(&self, request: pb::$request) -> Result<pb::$response, ClientError> {
                    let wait = std::time::Duration::ZERO $(+ crate::admin::rpc_macro::wait(&request, $wait))?;
                    let call = |connection: crate::connection_pool::CheckedOutConnection, request| async move {
                        calls!(@call connection, request, $service.$name $(, $other.$call)?).await
                    };
                    self.core.call_any_broker(crate::retry::RetryCondition::$repeat, wait, call, request).await
                }
            )+
        }
    };
    (@call $connection:ident, $request:ident, $service:ident.$name:ident) => {
        $connection.$service().$name($request)
    };
    (@call $connection:ident, $request:ident, $service:ident.$name:ident, $other:ident.$call:ident) => {
        $connection.$other().$call($request)
    };
}

pub(super) use calls;

/// Returns the time that a broker may take for `request` in addition to the normal request timeout.
pub(super) fn wait<Q>(request: &Q, timeout_for: impl Fn(&Q) -> Duration) -> Duration {
    timeout_for(request)
}
