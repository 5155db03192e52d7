//! The `Altair-Warning` response header, for warnings that arise while a request is parsed or run.
//!
//! They are collected in a task-local variable, because serde passes no context to the types that it deserializes.

use std::cell::RefCell;
use std::collections::BTreeSet;

use http::{HeaderValue, Response};

/// Each record of a batch can cause a warning, and proxies limit the size of headers.
const MAX_WARNINGS: usize = 4;

tokio::task_local! {
    static WARNINGS: RefCell<BTreeSet<String>>;
}

/// Adds a warning to the response. Returns false if there is no response, as for a WebSocket message.
pub(crate) fn warn(warning: Option<String>) -> bool {
    WARNINGS.try_with(|warnings| warnings.borrow_mut().extend(warning)).is_ok()
}

/// Runs a handler, and adds its warnings to its response.
pub(super) async fn with_warnings<B>(handler: impl Future<Output = Response<B>>) -> Response<B> {
    let respond = async {
        let mut response = handler.await;
        for warning in
            WARNINGS.with(RefCell::take).into_iter().take(MAX_WARNINGS).flat_map(HeaderValue::try_from)
        {
            response.headers_mut().append("altair-warning", warning);
        }
        response
    };
    WARNINGS.scope(RefCell::default(), respond).await
}
