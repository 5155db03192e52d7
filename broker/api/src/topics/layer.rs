//! The type that the topic requests are methods of.

use std::sync::Arc;

use crate::access::AccessLayer;
use crate::routing::RoutingLayer;

/// The API layer that manages topics.
pub struct TopicLayer {
    pub(crate) access: AccessLayer,
    pub(crate) routing: Arc<RoutingLayer>,
}
